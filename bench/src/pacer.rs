//! Starts requests at precise times.
//!
//! This module avoids tokio's timers, which fire up to a millisecond late. That error is several times the latency that
//! a proxy adds, and would hide it.

use std::io;
use std::time::Duration;

use tokio::sync::mpsc;

use crate::stopwatch::BenchStopwatch;

/// A clock that ticks at a fixed rate. It has a thread of its own, which mostly sleeps.
#[derive(Debug)]
pub(crate) struct Pacer {
    due: mpsc::UnboundedReceiver<Duration>,
    clock: BenchStopwatch,
}

impl Pacer {
    /// Starts a pacer whose first tick is due after `first`.
    pub(crate) fn start(first: Duration, every: Duration) -> io::Result<Self> {
        let (ticks, due) = mpsc::unbounded_channel();
        let clock = BenchStopwatch::start();
        let tick = move || {
            let mut next = first;
            loop {
                std::thread::sleep(next.saturating_sub(clock.elapsed()));
                // Stop the thread once the receiver has been dropped.
                if ticks.send(next).is_err() {
                    return;
                }
                next += every;
            }
        };
        std::thread::Builder::new()
            .name("pacer".to_owned())
            .spawn(tick)?;
        Ok(Self { due, clock })
    }

    /// Waits for the next tick, or returns immediately if it is overdue. Returns the tick's scheduled time, for use
    /// with [`Pacer::since`].
    pub(crate) async fn tick(&mut self) -> io::Result<Duration> {
        // The channel stays open, because the sending thread runs until this receiver is dropped.
        self.due
            .recv()
            .await
            .ok_or(io::ErrorKind::BrokenPipe.into())
    }

    /// Returns the time elapsed since the scheduled time `due`.
    pub(crate) fn since(&self, due: Duration) -> Duration {
        self.clock.elapsed().saturating_sub(due)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn ticks_are_never_early_and_none_is_skipped() {
        let first = Duration::from_millis(2);
        let every = Duration::from_millis(1);
        let mut pacer = Pacer::start(first, every).unwrap();
        for count in 0..40 {
            let due = pacer.tick().await.unwrap();
            assert_eq!(due, first + every * count);
            assert!(pacer.clock.elapsed() >= due);
            if count == 10 {
                std::thread::sleep(Duration::from_millis(20));
            }
        }
    }
}
