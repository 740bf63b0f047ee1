//! Adaptive limit on a tunnel's unsent bytes (ADR 62).
//!
//! The frames of all streams share one send queue, so the queue is limited to what the link transmits in a few
//! milliseconds. Performs no I/O: the caller passes in the time.

use std::time::Duration;

use tokio::time::Instant;

use crate::wire::RECORD_BYTES;

const FIRST_BYTES: usize = 128 << 10;
const BYTES_MAX: usize = 8 << 20;
/// Minimum transmission time that the queue should cover. With a shorter queue, the link would go idle whenever this
/// thread is delayed.
const QUEUE_TIME_MIN: Duration = Duration::from_millis(4);
/// Maximum length of a measurement period while writes are blocked.
const PERIOD_MAX: Duration = Duration::from_millis(200);

/// Limit on unsent bytes, applied to both the socket's send queue and the tunnel's output buffer.
#[derive(Debug)]
pub(super) struct SendQueueLimit {
    bytes: usize,
    /// Start of the current measurement period.
    since: Instant,
    written: usize,
    /// True if a write blocked during this period. If not, the measured rate is limited by the applications rather than
    /// the link.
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

    /// Records a write. `is_blocked` is true if the socket did not accept all of the data.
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
            // Allow a longer queue on high-latency links, where a little extra delay is negligible.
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
    fn queue_limit_tracks_link_rate_not_application_rate() {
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
