//! A single timer shared by all request timeouts on a connection.
//!
//! The underlying Tokio timer is reset only when it fires or when a new deadline is earlier than the current deadline.
//! This avoids the cost of starting and cancelling a timer for every request. The caller decides how to handle a
//! timeout.

use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use tokio::time::{Instant, Sleep, sleep_until};

/// Substitute for timeouts that are too long to represent as an `Instant`.
const FAR_FUTURE: Duration = Duration::from_hours(24 * 365 * 30);

/// A timer that is reused for successive deadlines.
#[derive(Default)]
pub struct ConnectionTimer(Option<Pin<Box<Sleep>>>);

impl ConnectionTimer {
    /// Returns `Ready` once `deadline` has passed. Always returns `Pending` if `deadline` is `None`.
    pub fn poll(&mut self, deadline: Option<Instant>, cx: &mut Context<'_>) -> Poll<()> {
        let Some(deadline) = deadline else {
            return Poll::Pending;
        };
        let sleep = self
            .0
            .get_or_insert_with(|| Box::pin(sleep_until(deadline)));
        if deadline < sleep.deadline() {
            sleep.as_mut().reset(deadline);
        }
        loop {
            ready!(sleep.as_mut().poll(cx));
            if sleep.deadline() >= deadline {
                return Poll::Ready(());
            }
            // The timer fired for an earlier request's deadline, so re-arm it.
            sleep.as_mut().reset(deadline);
        }
    }
}

/// Sets `deadline` to `limit` from now. Does nothing if the deadline is already set or if `limit` is zero (no timeout).
pub fn start(deadline: &mut Option<Instant>, limit: Duration) {
    if deadline.is_none() && !limit.is_zero() {
        let now = Instant::now();
        *deadline = Some(now.checked_add(limit).unwrap_or_else(|| now + FAR_FUTURE));
    }
}

#[cfg(test)]
mod tests {
    use std::future::poll_fn;

    use super::*;

    #[test]
    fn timer_fires_at_deadline_regardless_of_previous_deadlines() {
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_time()
            .start_paused(true)
            .build()
            .unwrap();
        runtime.block_on(async {
            let mut timer = ConnectionTimer::default();
            let seconds = Duration::from_secs;
            // Each case contains the timeout to wait for, and a timeout that is started first and then abandoned.
            for (awaited, abandoned) in [(5, 9), (20, 1), (1, 60), (30, 31), (2, 2)] {
                let began = Instant::now();
                let mut deadline = None;
                start(&mut deadline, seconds(abandoned));
                let first = poll_fn(|cx| Poll::Ready(timer.poll(deadline, cx))).await;
                assert!(first.is_pending());
                deadline = Some(began + seconds(awaited));
                poll_fn(|cx| timer.poll(deadline, cx)).await;
                assert_eq!(began.elapsed().as_secs(), awaited);
            }
            let mut none = None;
            start(&mut none, Duration::ZERO);
            assert!(none.is_none());
            start(&mut none, Duration::MAX);
            assert!(none.is_some());
        });
    }
}
