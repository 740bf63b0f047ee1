//! Deterministic simulation of servers as processes that share one thread and use seeded random numbers. Processes can
//! be paused and killed.
//!
//! When several tasks are woken together, tokio may pick their order at random. To make runs reproducible, a simulated
//! task only makes progress when the scheduler selects it, one task at a time in order of task number.
//!
//! A real server has no current process, and its tasks are scheduled by tokio directly.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::future::{Future, poll_fn};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};

use parking_lot::Mutex;
use rand::SeedableRng;
use rand::rngs::StdRng;
use tokio::task::{AbortHandle, JoinHandle};

/// Minimum length of the task list before finished tasks are pruned from it.
const TASKS_PRUNE_MIN: usize = 64;

thread_local! {
    /// The process to which the running task belongs.
    static CURRENT: RefCell<Option<SimulatedProcess>> = const { RefCell::new(None) };
}

/// Returns the process of the running task, or `None` outside of a simulation.
pub(crate) fn current_process() -> Option<SimulatedProcess> {
    CURRENT.with_borrow(Clone::clone)
}

/// Runs the tasks of a simulation one at a time in a deterministic order. All tasks must be on the same current-thread
/// runtime.
#[derive(Clone, Default)]
pub struct SimulatedScheduler(Arc<Mutex<SchedulerState>>);

#[derive(Default)]
struct SchedulerState {
    /// Tasks that are ready to run, keyed by task number.
    ready: BTreeMap<u64, Waker>,
    /// The task that may run now.
    turn: Option<u64>,
    /// Number of the most recently scheduled task. Scheduling continues round-robin from here, so that no task starves.
    last: u64,
    /// Total number of tasks spawned.
    tasks: u64,
    /// Waker of the scheduler task.
    waker: Option<Waker>,
}

impl SimulatedScheduler {
    /// Starts a scheduler on the current tokio runtime. It runs until that runtime shuts down.
    #[must_use]
    pub fn start() -> Self {
        let scheduler = Self::default();
        let state = scheduler.0.clone();
        tokio::spawn(poll_fn(move |cx| state.lock().schedule_next(cx)));
        scheduler
    }

    /// Creates a process with no tasks. `seed` seeds its random number generator.
    #[must_use]
    pub fn process(&self, seed: u64) -> SimulatedProcess {
        SimulatedProcess {
            scheduler: self.clone(),
            state: Arc::new(Mutex::new(ProcessState {
                rng: StdRng::seed_from_u64(seed),
                tasks: Vec::new(),
                prune_at: TASKS_PRUNE_MIN,
                is_paused: false,
                is_dead: false,
                woken: BTreeMap::new(),
            })),
        }
    }

    fn next_number(&self) -> u64 {
        let mut state = self.0.lock();
        state.tasks += 1;
        state.tasks
    }

    /// Returns `true` if the task is scheduled to run. If not, queues the task to be woken when it is scheduled.
    fn take_turn(&self, number: u64, cx: &Context<'_>) -> bool {
        let mut state = self.0.lock();
        if state.turn == Some(number) {
            state.turn = None;
            return true;
        }
        state.ready.insert(number, cx.waker().clone());
        if let Some(waker) = &state.waker {
            waker.wake_by_ref();
        }
        false
    }
}

impl SchedulerState {
    /// Schedules the next ready task. tokio polls the scheduler again only after that task and all previously woken
    /// tasks, so the set of ready tasks does not depend on the wake order.
    fn schedule_next(&mut self, cx: &Context<'_>) -> Poll<()> {
        let after_last = self.ready.range(self.last + 1..).next();
        let next = after_last.or_else(|| self.ready.first_key_value());
        let next = next.map(|(number, _)| *number);
        if let Some(number) = next
            && let Some(task) = self.ready.remove(&number)
        {
            self.turn = Some(number);
            self.last = number;
            task.wake();
            cx.waker().wake_by_ref();
        }
        self.waker = Some(cx.waker().clone());
        Poll::Pending
    }
}

/// A simulated process. Child tasks inherit the process of the task that spawned them. Clones refer to the same
/// process.
#[derive(Clone)]
pub struct SimulatedProcess {
    scheduler: SimulatedScheduler,
    state: Arc<Mutex<ProcessState>>,
}

struct ProcessState {
    rng: StdRng,
    /// Abort handles of all running tasks. May also contain finished tasks that have not been pruned yet.
    tasks: Vec<AbortHandle>,
    prune_at: usize,
    is_paused: bool,
    is_dead: bool,
    /// Tasks that were woken while the process was paused, keyed by task number.
    woken: BTreeMap<u64, Waker>,
}

impl SimulatedProcess {
    /// Spawns `work` as a task of this process. If the process has been killed, the task is aborted immediately.
    pub fn spawn<T: Send + 'static>(
        &self,
        work: impl Future<Output = T> + Send + 'static,
    ) -> JoinHandle<T> {
        let task = tokio::spawn(SimulatedTask {
            number: self.scheduler.next_number(),
            process: self.clone(),
            work: Box::pin(work),
        });
        let mut state = self.state.lock();
        if state.is_dead {
            task.abort();
        } else {
            state.tasks.push(task.abort_handle());
        }
        if state.tasks.len() >= state.prune_at {
            state.tasks.retain(|task| !task.is_finished());
            state.prune_at = TASKS_PRUNE_MIN.max(state.tasks.len() * 2);
        }
        task
    }

    /// Kills the process, like SIGKILL. All its tasks are aborted and dropped.
    pub fn kill(&self) {
        let tasks = {
            let mut state = self.state.lock();
            state.is_dead = true;
            state.woken.clear();
            std::mem::take(&mut state.tasks)
        };
        for task in tasks {
            task.abort();
        }
    }

    /// Pauses the process until [`Self::resume`] is called, like SIGSTOP. The clock keeps advancing.
    pub fn pause(&self) {
        self.state.lock().is_paused = true;
    }

    /// Resumes a paused process.
    pub fn resume(&self) {
        let woken = {
            let mut state = self.state.lock();
            state.is_paused = false;
            std::mem::take(&mut state.woken)
        };
        woken.into_values().for_each(Waker::wake);
    }

    /// Returns a random number generator that depends only on the process's seed and the number of previous calls.
    pub(crate) fn random_generator(&self) -> StdRng {
        StdRng::from_rng(&mut self.state.lock().rng)
    }

    /// Returns `true` if the task is scheduled and its process is not paused.
    fn may_run(&self, number: u64, cx: &Context<'_>) -> bool {
        if !self.scheduler.take_turn(number, cx) {
            return false;
        }
        let mut state = self.state.lock();
        if state.is_paused {
            state.woken.insert(number, cx.waker().clone());
        }
        !state.is_paused
    }
}

/// A task of a simulated process.
struct SimulatedTask<T> {
    number: u64,
    process: SimulatedProcess,
    work: Pin<Box<dyn Future<Output = T> + Send>>,
}

impl<T> Future for SimulatedTask<T> {
    type Output = T;

    fn poll(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<T> {
        let task = self.get_mut();
        if !task.process.may_run(task.number, cx) {
            return Poll::Pending;
        }
        let _running = CurrentProcessGuard::enter(&task.process);
        task.work.as_mut().poll(cx)
    }
}

/// Restores the previous current process when it is dropped.
struct CurrentProcessGuard(Option<SimulatedProcess>);

impl CurrentProcessGuard {
    fn enter(process: &SimulatedProcess) -> Self {
        Self(CURRENT.replace(Some(process.clone())))
    }
}

impl Drop for CurrentProcessGuard {
    fn drop(&mut self) {
        CURRENT.set(self.0.take());
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use tokio::sync::watch;
    use tokio::time::{Instant, sleep};

    use super::*;

    fn simulate<T>(work: impl Future<Output = T>) -> T {
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_time()
            .start_paused(true)
            .build()
            .unwrap();
        runtime.block_on(work)
    }

    /// Returns the order in which tasks run when they are woken by the same watch channel.
    async fn order_of_waiters() -> Vec<u64> {
        let process = SimulatedScheduler::start().process(1);
        let order = Arc::new(Mutex::new(Vec::new()));
        let change = watch::Sender::new(0);
        let waiters: Vec<_> = (0..20)
            .map(|number| {
                let mut changed = change.subscribe();
                let order = order.clone();
                process.spawn(async move {
                    for _ in 0..5 {
                        changed.changed().await.unwrap();
                        order.lock().push(number);
                    }
                })
            })
            .collect();
        for n in 1..=5 {
            sleep(Duration::from_millis(1)).await;
            change.send(n).unwrap();
        }
        for waiter in waiters {
            waiter.await.unwrap();
        }
        let order = order.lock();
        order.clone()
    }

    #[test]
    fn tasks_woken_together_run_in_deterministic_order() {
        let first = simulate(order_of_waiters());
        assert_eq!(first.len(), 100);
        for _ in 0..20 {
            assert_eq!(simulate(order_of_waiters()), first);
        }
    }

    #[test]
    fn pause_suspends_tasks_and_kill_drops_tasks() {
        simulate(async {
            let process = SimulatedScheduler::start().process(1);
            let begun = Instant::now();
            let sleeper = process.spawn(async move {
                sleep(Duration::from_secs(1)).await;
                begun.elapsed()
            });
            let held = Arc::new(());
            let weak = Arc::downgrade(&held);
            let forever = process.spawn(async move {
                std::future::pending::<()>().await;
                drop(held);
            });
            sleep(Duration::from_millis(1)).await;
            process.pause();
            sleep(Duration::from_secs(5)).await;
            assert!(!sleeper.is_finished());
            process.resume();
            assert!(sleeper.await.unwrap() > Duration::from_secs(5));

            assert!(weak.upgrade().is_some());
            process.kill();
            assert!(forever.await.unwrap_err().is_cancelled());
            assert!(weak.upgrade().is_none());
            assert!(process.spawn(async {}).await.is_err());
        });
    }
}
