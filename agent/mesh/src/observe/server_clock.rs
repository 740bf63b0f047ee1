//! The clock of the server that receives this node's reports.
//!
//! Owns: the conversion of this agent's times. Never: reads a clock.

use std::time::Duration;

use weft_base::saturating_millis;

/// Difference from which a clock is corrected. Traffic that was reported by the old one has to be reported again.
const CORRECTION_MIN_MILLIS: u64 = 2_000;

/// A server's clock, in relation to this agent's monotonic clock.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ServerClock {
    /// Unix time in milliseconds, by the server, when the agent's monotonic clock was at zero.
    origin_millis: u64,
}

impl ServerClock {
    /// A clock that shows `server_time_millis` (Unix time) at `now`. It is slow by the age of the message with that time.
    #[must_use]
    pub fn new(server_time_millis: u64, now: Duration) -> Self {
        Self {
            origin_millis: server_time_millis.saturating_sub(saturating_millis(now)),
        }
    }

    /// Unix time in milliseconds at `time` of the agent's monotonic clock.
    #[must_use]
    pub fn at(self, time: Duration) -> u64 {
        self.origin_millis.saturating_add(saturating_millis(time))
    }

    /// Whether this clock is slow by seconds, as `other` shows. A clock that is ahead of `other` may be right: the other
    /// message may have been late.
    #[must_use]
    pub const fn is_behind(self, other: Self) -> bool {
        other.origin_millis.saturating_sub(self.origin_millis) >= CORRECTION_MIN_MILLIS
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_late_message_does_not_set_the_clock() {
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
