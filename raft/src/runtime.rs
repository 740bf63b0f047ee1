//! Tasks and random numbers: tokio's, or in a simulation those of the current process.
//!
//! Owns: openraft's runtime.
//! Never: starts a thread.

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
    /// Whether the future that was just polled is a [`with_own_timeout`].
    static HAS_OWN_TIMEOUT: Cell<bool> = const { Cell::new(false) };
}

/// Exempts `work` from the timeout in which openraft awaits it; it must have its own. openraft has no setting for the timeout
/// of a vote: it is the shortest election timeout, in which a voter with a slow disk can never reply.
pub(crate) async fn with_own_timeout<T>(work: impl Future<Output = T>) -> T {
    let mut work = pin!(work);
    poll_fn(|cx| {
        let polled = work.as_mut().poll(cx);
        HAS_OWN_TIMEOUT.set(polled.is_pending());
        polled
    })
    .await
}

/// tokio's timeout, except around [`with_own_timeout`].
pub(crate) struct ExtensibleTimeout<F>(Pin<Box<tokio::time::Timeout<F>>>);

impl<F: Future> Future for ExtensibleTimeout<F> {
    type Output = Result<F::Output, tokio::time::error::Elapsed>;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Self::Output> {
        HAS_OWN_TIMEOUT.set(false);
        // tokio polls the future first, also after the deadline.
        match (self.0.as_mut().poll(cx), HAS_OWN_TIMEOUT.take()) {
            (Poll::Ready(Err(_)), true) => Poll::Pending,
            (polled, _) => polled,
        }
    }
}

/// openraft's runtime: tokio, except for what a simulation has to control.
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

    /// Called a few times per election, so a new generator each time costs nothing.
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
    async fn only_work_with_its_own_timeout_outlasts_that_of_openraft() {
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
