//! Converts this agent's monotonic timestamps to the clock of the server that receives its reports.
//!
//! Does not read any clock. The caller passes in the time.

use std::time::Duration;

use weft_base::saturating_millis;

/// Minimum clock difference that triggers a correction. After a correction, traffic has to be reported again.
const CORRECTION_MIN_MILLIS: u64 = 2_000;

/// A server's wall clock, expressed relative to this agent's monotonic clock.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ServerClock {
    /// The server's Unix time in milliseconds at the moment when the agent's monotonic clock was zero.
    origin_millis: u64,
}

impl ServerClock {
    /// Creates a clock that reads `server_time_millis` (Unix time) at `now`. The clock lags by the latency of the
    /// message that carried the timestamp.
    #[must_use]
    pub fn new(server_time_millis: u64, now: Duration) -> Self {
        Self {
            origin_millis: server_time_millis.saturating_sub(saturating_millis(now)),
        }
    }

    /// Converts the agent's monotonic `time` to the server's Unix time in milliseconds.
    #[must_use]
    pub fn at(self, time: Duration) -> u64 {
        self.origin_millis.saturating_add(saturating_millis(time))
    }

    /// Converts the server's Unix time in milliseconds to the agent's monotonic time.
    pub(crate) const fn monotonic_at(self, millis: u64) -> Duration {
        Duration::from_millis(millis.saturating_sub(self.origin_millis))
    }

    /// Returns `true` if this clock is at least `CORRECTION_MIN_MILLIS` behind `other`. Being ahead is not treated as
    /// an error, because the message that `other` is based on may have been delayed.
    #[must_use]
    pub const fn is_behind(self, other: Self) -> bool {
        other.origin_millis.saturating_sub(self.origin_millis) >= CORRECTION_MIN_MILLIS
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn delayed_message_does_not_trigger_clock_correction() {
        let at = Duration::from_millis;
        let clock = ServerClock::new(1_000_000, at(400));
        assert_eq!(clock.at(at(1_400)), 1_001_000);
        assert_eq!(clock.at(at(0)), 999_600);
        let late = ServerClock::new(1_000_000, at(60_400));
        assert!(!clock.is_behind(late));
        assert!(late.is_behind(clock));
        assert!(!clock.is_behind(ServerClock::new(1_002_999, at(1_400))));
        assert!(clock.is_behind(ServerClock::new(1_003_000, at(1_400))));
    }
}
