//! Event timestamps with microsecond precision, which the wall time of [`Clock`] does not provide.

use std::io::Write as _;
use std::time::Duration;

use weft_proto::clock::{Clock, rfc3339};
use weft_proto::ids::UnixMillis;

/// Converts monotonic times to RFC 3339.
#[derive(Debug, Default)]
pub(crate) struct AuditEventTime {
    /// Unix time in microseconds at which the monotonic clock was zero.
    epoch_micros: u64,
    /// The most recently formatted second. `text` caches its formatted form, up to and including the decimal point.
    second: u64,
    text: String,
}

impl AuditEventTime {
    /// Recomputes the offset between the wall clock and the monotonic clock, because the wall clock may have been
    /// adjusted.
    pub(crate) fn update(&mut self, clock: &dyn Clock) {
        let wall = clock.wall().get().saturating_mul(1_000);
        let epoch = wall.saturating_sub(whole_micros(clock.monotonic()));
        // The wall clock is truncated to milliseconds, so the largest offset observed is the most accurate.
        if epoch > self.epoch_micros || epoch + 1_000 < self.epoch_micros {
            self.epoch_micros = epoch;
        }
    }

    /// Appends the monotonic time `at` to `line` as an RFC 3339 timestamp.
    pub(crate) fn write(&mut self, line: &mut Vec<u8>, at: Duration) {
        let micros = self.epoch_micros + whole_micros(at);
        let second = micros / 1_000_000;
        if second != self.second || self.text.is_empty() {
            self.text = rfc3339(UnixMillis(second * 1_000));
            self.text.truncate("0000-00-00T00:00:00.".len());
            self.second = second;
        }
        line.extend_from_slice(self.text.as_bytes());
        // Writing to a `Vec` cannot fail.
        let _ = write!(line, "{:06}Z", micros % 1_000_000);
    }
}

fn whole_micros(time: Duration) -> u64 {
    u64::try_from(time.as_micros()).unwrap_or(u64::MAX / 2)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tests::AuditTestClock;

    #[test]
    fn timestamps_have_microsecond_precision_and_track_wall_clock() {
        let clock = AuditTestClock::default();
        let mut time = AuditEventTime::default();
        let text = |time: &mut AuditEventTime, at| {
            let mut line = Vec::new();
            time.write(&mut line, Duration::from_micros(at));
            String::from_utf8(line).unwrap()
        };
        // The true time is 250.9 ms past the second, which the wall clock truncates to .250.
        clock.set(1_795_426_313_250, 5_000_900);
        time.update(&clock);
        assert_eq!(text(&mut time, 5_000_901), "2026-11-23T09:31:53.250001Z");
        // A reading taken just after the wall clock ticks gives the exact offset.
        clock.set(1_795_426_313_251, 5_001_001);
        time.update(&clock);
        assert_eq!(text(&mut time, 5_000_901), "2026-11-23T09:31:53.250900Z");
        assert_eq!(text(&mut time, 5_750_001), "2026-11-23T09:31:54.000000Z");
        // An administrator sets the clock back by an hour.
        clock.set(1_795_422_713_251, 5_001_001);
        time.update(&clock);
        assert_eq!(text(&mut time, 5_001_001), "2026-11-23T08:31:53.251000Z");
    }
}
