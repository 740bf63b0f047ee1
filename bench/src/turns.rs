//! Interleaves measurements in short time slices.
//!
//! The speed of a shared machine varies by a third within seconds. Sequential measurements would differ by as much,
//! which would hide small differences between programs. This module schedules the slices, and sums their wall time and
//! CPU time.

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use anyhow::Result;
use tokio::sync::{Mutex, OwnedMutexGuard};
use tokio::task::LocalSet;

use crate::procfs::ThreadTimes;
use crate::stopwatch::BenchStopwatch;

const SLICE: Duration = Duration::from_millis(100);
/// Warm-up before each slice after the first, during which interrupted requests complete.
const RESUMING: Duration = Duration::from_millis(25);

tokio::task_local! {
    /// The lock guard that allows the current measurement to run. It is `None` while the measurement waits for its
    /// turn.
    static TURN: Rc<RefCell<Option<OwnedMutexGuard<()>>>>;
}

/// Runs `measurements` one at a time. Control passes to the next measurement when the current measurement ends, and
/// after each time slice of [`measure`].
pub(crate) async fn in_turns<F: Future>(
    measurements: impl IntoIterator<Item = F>,
) -> Vec<F::Output> {
    let turns = Arc::new(Mutex::new(()));
    let all = measurements.into_iter().map(|measurement| async {
        let turn = Arc::clone(&turns).lock_owned().await;
        // Yield, so that the other measurements can queue for the lock.
        tokio::task::yield_now().await;
        TURN.scope(Rc::new(RefCell::new(Some(turn))), measurement)
            .await
    });
    futures::future::join_all(all).await
}

/// Yields to the other measurements, and waits for the next turn. Does nothing outside [`in_turns`].
pub(crate) async fn pass_turn() {
    let Ok(own) = TURN.try_with(Rc::clone) else {
        return;
    };
    let turns = own
        .take()
        .map(|turn| Arc::clone(OwnedMutexGuard::mutex(&turn)));
    if let Some(turns) = turns {
        let next = turns.lock_owned().await;
        own.replace(Some(next));
    }
}

/// Runs `measurement` to completion without yielding to other measurements.
pub(crate) async fn uninterrupted<F: Future>(measurement: F) -> F::Output {
    TURN.scope(Rc::default(), measurement).await
}

/// Sleeps for `time`, and lets the other measurements sleep concurrently.
pub(crate) async fn wait_together(time: Duration) {
    let waited = BenchStopwatch::start();
    pass_turn().await;
    tokio::time::sleep(time.saturating_sub(waited.elapsed())).await;
}

/// Measures the fraction of one CPU that idle processes use during `time`.
pub(crate) async fn idle_cpu_share(pids: &[u32], time: Duration) -> Result<f64> {
    let threads = ThreadTimes::of(pids)?;
    let clock = BenchStopwatch::start();
    wait_together(time).await;
    let share = threads.used_since()?.as_secs_f64() / clock.elapsed().as_secs_f64();
    // Let the other builds finish their idle measurements before the caller starts to send load.
    pass_turn().await;
    Ok(share)
}

/// Wall time and CPU time, summed over the slices of a measurement.
#[derive(Default)]
pub(crate) struct MeasuredTime {
    pub(crate) elapsed: Duration,
    /// CPU time of the measured processes.
    pub(crate) cpu: Duration,
    /// CPU time of this process.
    pub(crate) generator_cpu: Duration,
}

/// Runs the tasks of `load` for `warm_up`, and then for `time`, during which `measuring` is set. Within [`in_turns`], that
/// time is divided into slices.
pub(crate) async fn measure(
    load: &LocalSet,
    warm_up: Duration,
    time: Duration,
    pids: &[u32],
    measuring: &Cell<bool>,
) -> Result<MeasuredTime> {
    let slice = TURN.try_with(|_| SLICE).unwrap_or(time);
    let mut all = MeasuredTime::default();
    let mut before = warm_up;
    while all.elapsed < time {
        pass_turn().await;
        load.run_until(tokio::time::sleep(before)).await;
        let threads = ThreadTimes::of(pids)?;
        let own = ThreadTimes::of(&[std::process::id()])?;
        let clock = BenchStopwatch::start();
        measuring.set(true);
        load.run_until(tokio::time::sleep(slice)).await;
        measuring.set(false);
        all.elapsed += clock.elapsed();
        all.cpu += threads.used_since()?;
        all.generator_cpu += own.used_since()?;
        before = RESUMING;
    }
    Ok(all)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn measurements_alternate_and_never_run_together() {
        let order = RefCell::new(String::new());
        let steps = |name: char| {
            let order = &order;
            async move {
                for _ in 0..3 {
                    order.borrow_mut().push(name);
                    tokio::task::yield_now().await;
                    order.borrow_mut().push(name);
                    pass_turn().await;
                }
                name
            }
        };
        assert_eq!(in_turns(['a', 'b'].map(steps)).await, ['a', 'b']);
        assert_eq!(order.take(), "aabbaabbaabb");
    }
}
