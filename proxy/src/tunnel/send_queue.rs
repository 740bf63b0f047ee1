//! Keeps the queue of a tunnel's unsent bytes short, because the frames of all its streams wait in it (ADR 62).
//!
//! Owns: the limit, which is what the link carries in a few milliseconds. Never: reads a clock, or touches a socket.

use std::time::Duration;

use tokio::time::Instant;

use crate::wire::RECORD_BYTES;

const FIRST_BYTES: usize = 128 << 10;
const BYTES_MAX: usize = 8 << 20;
/// Time for which the queue should last at least. With less, the link is idle whenever this thread is late.
const QUEUE_TIME_MIN: Duration = Duration::from_millis(4);
/// Longest measurement while writes have to wait.
const PERIOD_MAX: Duration = Duration::from_millis(200);

/// The number of bytes that may wait in the socket, and again in front of it.
#[derive(Debug)]
pub(super) struct SendQueueLimit {
    bytes: usize,
    /// Beginning of the current measurement.
    since: Instant,
    written: usize,
    /// Without a write that had to wait, the rate is that of the applications, not of the link.
    was_blocked: bool,
}

impl SendQueueLimit {
    pub(super) const fn new(now: Instant) -> Self {
        Self {
            bytes: FIRST_BYTES,
            since: now,
            written: 0,
            was_blocked: false,
        }
    }

    pub(super) const fn bytes(&self) -> usize {
        self.bytes
    }

    /// Records a write. `is_blocked`: the socket has not accepted everything.
    pub(super) fn wrote(
        &mut self,
        count: usize,
        is_blocked: bool,
        round_trip: Option<Duration>,
        now: impl FnOnce() -> Instant,
    ) {
        self.written += count;
        let is_complete = self.written >= 8 * self.bytes;
        if !is_complete && !is_blocked {
            return;
        }
        let now = now();
        let took = now - self.since;
        if is_complete || took >= PERIOD_MAX {
            // On a long link, a little more waiting is not noticed.
            let time = QUEUE_TIME_MIN.max(round_trip.unwrap_or_default() / 4);
            let fitting = (self.written as f64 * time.div_duration_f64(took)) as usize;
            if fitting >= 2 * self.bytes {
                self.bytes = (2 * self.bytes).min(BYTES_MAX);
            } else if fitting < self.bytes / 2 && self.was_blocked {
                self.bytes = (self.bytes / 2).max(RECORD_BYTES);
            }
            self.since = now;
            self.written = 0;
            self.was_blocked = false;
        }
        self.was_blocked |= is_blocked;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_queue_follows_the_rate_of_the_link_and_not_that_of_the_applications() {
        let mut now = Instant::now();
        let mut limit = SendQueueLimit::new(now);
        for (bytes_a_millisecond, is_blocked, expected) in [
            (2_500, false, FIRST_BYTES),
            (2_500, true, RECORD_BYTES),
            (1_250_000, true, 4 << 20),
            (12_500, true, 64 << 10),
        ] {
            for _ in 0..2_000 {
                now += Duration::from_millis(1);
                limit.wrote(bytes_a_millisecond, is_blocked, None, || now);
            }
            assert_eq!(limit.bytes(), expected, "{bytes_a_millisecond}");
        }
    }
}
