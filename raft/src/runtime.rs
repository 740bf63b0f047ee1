//! The async runtime for openraft. Spawns tasks and generates random numbers through tokio, or through the current
//! simulated process in a simulation.

use std::cell::Cell;
use std::future::{Future, poll_fn};
use std::pin::{Pin, pin};
use std::task::{Context, Poll};
use std::time::Duration;

use openraft::rt::{AsyncRuntime, OptionalSend};
use openraft_rt_tokio::TokioRuntime;
use rand::SeedableRng;
use rand::rngs::StdRng;
use tokio::runtime::Handle;
use tokio::task::JoinHandle;

use crate::simulation::current_process;

/// Spawns a task on the current runtime.
pub(crate) fn spawn<F>(work: F) -> JoinHandle<F::Output>
where
    F: Future + Send + 'static,
    F::Output: Send + 'static,
{
    match current_process() {
        Some(process) => process.spawn(work),
        None => tokio::spawn(work),
    }
}

/// Spawns a task on `runtime`. A simulation has only one runtime.
pub(crate) fn spawn_on<F>(runtime: &Handle, work: F) -> JoinHandle<F::Output>
where
    F: Future + Send + 'static,
    F::Output: Send + 'static,
{
    match current_process() {
        Some(process) => process.spawn(work),
        None => runtime.spawn(work),
    }
}

thread_local! {
    /// True if the most recently polled future is a pending [`with_own_timeout`].
    static HAS_OWN_TIMEOUT: Cell<bool> = const { Cell::new(false) };
}

/// Exempts `work` from the timeout that openraft wraps around it. `work` must enforce a timeout itself.
///
/// openraft's vote timeout is fixed to the minimum election timeout, which is too short for a voter with a slow disk.
pub(crate) async fn with_own_timeout<T>(work: impl Future<Output = T>) -> T {
    let mut work = pin!(work);
    poll_fn(|cx| {
        let polled = work.as_mut().poll(cx);
        HAS_OWN_TIMEOUT.set(polled.is_pending());
        polled
    })
    .await
}

/// A tokio timeout that does not fire while the inner future is inside [`with_own_timeout`].
pub(crate) struct ExtensibleTimeout<F>(Pin<Box<tokio::time::Timeout<F>>>);

impl<F: Future> Future for ExtensibleTimeout<F> {
    type Output = Result<F::Output, tokio::time::error::Elapsed>;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Self::Output> {
        HAS_OWN_TIMEOUT.set(false);
        // tokio polls the inner future even after the deadline, so the future keeps making progress.
        match (self.0.as_mut().poll(cx), HAS_OWN_TIMEOUT.take()) {
            (Poll::Ready(Err(_)), true) => Poll::Pending,
            (polled, _) => polled,
        }
    }
}

/// Runtime for openraft. Delegates to tokio, but lets a simulation control task scheduling and random numbers.
#[derive(Debug)]
pub(crate) struct RaftRuntime(TokioRuntime);

impl AsyncRuntime for RaftRuntime {
    type JoinError = <TokioRuntime as AsyncRuntime>::JoinError;
    type JoinHandle<T: OptionalSend + 'static> = JoinHandle<T>;
    type Sleep = <TokioRuntime as AsyncRuntime>::Sleep;
    type Instant = <TokioRuntime as AsyncRuntime>::Instant;
    type TimeoutError = <TokioRuntime as AsyncRuntime>::TimeoutError;
    type Timeout<R, T: Future<Output = R> + OptionalSend> = ExtensibleTimeout<T>;
    type ThreadLocalRng = StdRng;
    type Mpsc = <TokioRuntime as AsyncRuntime>::Mpsc;
    type Watch = <TokioRuntime as AsyncRuntime>::Watch;
    type Oneshot = <TokioRuntime as AsyncRuntime>::Oneshot;
    type Mutex<T: OptionalSend + 'static> = <TokioRuntime as AsyncRuntime>::Mutex<T>;

    fn spawn<T>(future: T) -> Self::JoinHandle<T::Output>
    where
        T: Future + OptionalSend + 'static,
        T::Output: OptionalSend + 'static,
    {
        spawn(future)
    }

    fn sleep(duration: Duration) -> Self::Sleep {
        TokioRuntime::sleep(duration)
    }

    fn sleep_until(deadline: Self::Instant) -> Self::Sleep {
        TokioRuntime::sleep_until(deadline)
    }

    fn timeout<R, F: Future<Output = R> + OptionalSend>(
        duration: Duration,
        future: F,
    ) -> Self::Timeout<R, F> {
        ExtensibleTimeout(Box::pin(TokioRuntime::timeout(duration, future)))
    }

    fn timeout_at<R, F: Future<Output = R> + OptionalSend>(
        deadline: Self::Instant,
        future: F,
    ) -> Self::Timeout<R, F> {
        ExtensibleTimeout(Box::pin(TokioRuntime::timeout_at(deadline, future)))
    }

    fn is_panic(join_error: &Self::JoinError) -> bool {
        TokioRuntime::is_panic(join_error)
    }

    /// Creates a new generator on each call, which is cheap because this is only called a few times per election.
    fn thread_rng() -> StdRng {
        match current_process() {
            Some(process) => process.random_generator(),
            None => StdRng::from_rng(&mut TokioRuntime::thread_rng()),
        }
    }

    fn new(threads: usize) -> Self {
        Self(TokioRuntime::new(threads))
    }

    fn block_on<F, T>(&mut self, future: F) -> T
    where
        F: Future<Output = T>,
    {
        self.0.block_on(future)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn with_own_timeout_bypasses_openraft_timeout() {
        let limit = Duration::from_secs(1);
        let work = || tokio::time::sleep(Duration::from_secs(2));
        assert!(
            RaftRuntime::timeout(limit, with_own_timeout(work()))
                .await
                .is_ok()
        );
        assert!(RaftRuntime::timeout(limit, work()).await.is_err());
    }
}
