//! Time sources. I/O drivers hold a [`Clock`], while pure logic takes `now` as a parameter.

use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use crate::ids::UnixMillis;

/// A time source. Implemented by the system clock and by the simulator.
pub trait Clock: Send + Sync + 'static {
    /// Returns the monotonic time since an arbitrary starting point. Never decreases.
    fn monotonic(&self) -> Duration;
    /// Returns the wall-clock time, which may jump in either direction.
    fn wall(&self) -> UnixMillis;

    /// Returns the time until the next multiple of `period`. Periodic tasks that sleep for this duration wake up
    /// together, which matters because wakeups dominate the CPU usage of an idle process (ADR 68).
    fn until_tick(&self, period: Duration) -> Duration {
        until_multiple(self.monotonic(), period)
    }
}

/// Returns the time from `now` to the next multiple of `period`. If that multiple is imminent, it is skipped, because
/// the timer probably fired slightly early.
#[must_use]
pub fn until_multiple(now: Duration, period: Duration) -> Duration {
    let passed = now.as_nanos().checked_rem(period.as_nanos()).unwrap_or(0);
    let left = period.saturating_sub(Duration::from_nanos(u64::try_from(passed).unwrap_or(0)));
    if left < period / 16 {
        left + period
    } else {
        left
    }
}

/// The operating system's clocks.
#[derive(Debug)]
pub struct SystemClock {
    start: Instant,
}

impl SystemClock {
    /// Creates a clock with its monotonic time starting at zero.
    #[must_use]
    #[expect(
        clippy::disallowed_methods,
        reason = "the one place that reads the system clock"
    )]
    pub fn new() -> Self {
        Self {
            start: Instant::now(),
        }
    }
}

impl Default for SystemClock {
    fn default() -> Self {
        Self::new()
    }
}

impl Clock for SystemClock {
    fn monotonic(&self) -> Duration {
        self.start.elapsed()
    }

    #[expect(
        clippy::disallowed_methods,
        reason = "the one place that reads the system clock"
    )]
    fn wall(&self) -> UnixMillis {
        let since = SystemTime::now()
            .duration_since(UNIX_EPOCH)
            .unwrap_or_default();
        UnixMillis(u64::try_from(since.as_millis()).unwrap_or(u64::MAX))
    }
}

/// Formats a time as RFC 3339 in UTC with millisecond precision, such as `2026-11-23T09:31:53.250Z`.
#[must_use]
pub fn rfc3339(at: UnixMillis) -> String {
    let seconds = at.get() / 1000;
    let millis = at.get() % 1000;
    let days = seconds / 86_400;
    let of_day = seconds % 86_400;
    let (year, month, day) = civil(days);
    let hour = of_day / 3600;
    let minute = of_day / 60 % 60;
    let second = of_day % 60;
    // Format by hand, because this runs for every log line and a general-purpose formatter is ten times slower.
    let mut text = *b"0000-00-00T00:00:00.000Z";
    for (from, to, number) in [
        (0, 4, year),
        (5, 7, month),
        (8, 10, day),
        (11, 13, hour),
        (14, 16, minute),
        (17, 19, second),
        (20, 23, millis),
    ] {
        let mut rest = number;
        for digit in text[from..to].iter_mut().rev() {
            *digit = b'0' + (rest % 10) as u8;
            rest /= 10;
        }
    }
    String::from_utf8(text.to_vec()).unwrap_or_default()
}

const MONTHS: [&str; 12] = [
    "Jan", "Feb", "Mar", "Apr", "May", "Jun", "Jul", "Aug", "Sep", "Oct", "Nov", "Dec",
];

/// Parses an HTTP `Date` header in the format that RFC 9110 requires servers to send: `Mon, 23 Nov 2026 09:31:53 GMT`.
#[must_use]
pub fn from_http_date(text: &str) -> Option<UnixMillis> {
    let (_, text) = text.strip_suffix(" GMT")?.split_once(", ")?;
    let parts: Vec<&str> = text.split([' ', ':']).collect();
    let [day, month, year, hour, minute, second] = parts[..] else {
        return None;
    };
    let number = |text: &str, below: u64| text.parse().ok().filter(|n| *n < below);
    let month = MONTHS.iter().position(|name| *name == month)? as u64 + 1;
    let days = days_until(number(year, 10_000)?, month, number(day, 32)?)?;
    let minutes = (days * 24 + number(hour, 24)?) * 60 + number(minute, 60)?;
    Some(UnixMillis((minutes * 60 + number(second, 61)?) * 1_000))
}

/// Parses an RFC 3339 timestamp as produced by Go, with optional fractional seconds and either `Z` or a UTC offset.
#[must_use]
pub fn from_rfc3339(text: &str) -> Option<UnixMillis> {
    let (date, time) = text.split_once('T')?;
    let (time, zone) = time.split_at(time.find(['Z', '+', '-'])?);
    let (time, fraction) = time.split_once('.').unwrap_or((time, ""));
    let parts: Vec<&str> = date.split('-').collect();
    let [year, month, day] = parts[..] else {
        return None;
    };
    let month = MONTHS.get(month.parse::<usize>().ok()?.checked_sub(1)?)?;
    // Reuse the HTTP date parser, which takes the same components in a different order.
    let seconds = from_http_date(&format!(", {day} {month} {year} {time} GMT"))?;
    let fraction: String = fraction.chars().chain("000".chars()).take(3).collect();
    let millis = seconds.get() + fraction.parse::<u64>().ok()?;
    millis
        .checked_add_signed(-offset_millis(zone)?)
        .map(UnixMillis)
}

/// Parses a UTC offset such as `Z` or `+02:00` into milliseconds ahead of UTC.
fn offset_millis(zone: &str) -> Option<i64> {
    if zone == "Z" {
        return Some(0);
    }
    let (hours, minutes) = zone.get(1..)?.split_once(':')?;
    let minutes =
        i64::from(hours.parse::<u8>().ok()?) * 60 + i64::from(minutes.parse::<u8>().ok()?);
    let ahead = minutes * 60_000;
    Some(if zone.starts_with('-') { -ahead } else { ahead })
}

/// Returns the number of days from 1970-01-01 to the given date, or `None` for earlier dates. This is the inverse of
/// [`civil`].
fn days_until(year: u64, month: u64, day: u64) -> Option<u64> {
    let year = year.checked_sub(u64::from(month <= 2))?;
    let era = year / 400;
    let year_of_era = year % 400;
    let of_year = (153 * ((month + 9) % 12) + 2) / 5 + day.checked_sub(1)?;
    let of_era = year_of_era * 365 + year_of_era / 4 - year_of_era / 100 + of_year;
    (era * 146_097 + of_era).checked_sub(719_468)
}

/// Converts days since 1970-01-01 to a year, month and day. The algorithm uses 400-year eras that start in March.
fn civil(days: u64) -> (u64, u64, u64) {
    const DAYS_PER_ERA: u64 = 146_097;
    // Shift the epoch from 1970-01-01 to 0000-03-01.
    let shifted = days + 719_468;
    let era = shifted / DAYS_PER_ERA;
    let of_era = shifted % DAYS_PER_ERA;
    let year_of_era = (of_era - of_era / 1_460 + of_era / 36_524 - of_era / 146_096) / 365;
    let of_year = of_era - (365 * year_of_era + year_of_era / 4 - year_of_era / 100);
    let march_month = (5 * of_year + 2) / 153;
    let day = of_year - (153 * march_month + 2) / 5 + 1;
    let month = if march_month < 10 {
        march_month + 3
    } else {
        march_month - 9
    };
    (era * 400 + year_of_era + u64::from(month <= 2), month, day)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rfc3339_formats_known_dates() {
        for (millis, text) in [
            (0, "1970-01-01T00:00:00.000Z"),
            (951_782_399_999, "2000-02-28T23:59:59.999Z"),
            (951_782_400_000, "2000-02-29T00:00:00.000Z"),
            (1_795_426_313_250, "2026-11-23T09:31:53.250Z"),
            (4_107_542_400_000, "2100-03-01T00:00:00.000Z"),
        ] {
            assert_eq!(rfc3339(UnixMillis(millis)), text);
        }
    }

    #[test]
    fn from_rfc3339_parses_fractional_seconds_and_offsets() {
        for (text, millis) in [
            ("2026-11-23T09:31:53.250Z", Some(1_795_426_313_250)),
            ("2026-11-23T09:31:53.250999999Z", Some(1_795_426_313_250)),
            ("2026-11-23T11:31:53.25+02:00", Some(1_795_426_313_250)),
            ("2026-11-23T04:01:53.25-05:30", Some(1_795_426_313_250)),
            ("1970-01-01T00:00:00+01:00", None),
            ("2026-11-23", None),
            ("2026-13-23T09:31:53Z", None),
            ("2026-11-23T09:31:53.xZ", None),
            ("2026-11-23T09:31:53+999999999999999999:00", None),
            ("tomorrow", None),
        ] {
            assert_eq!(from_rfc3339(text), millis.map(UnixMillis), "{text}");
        }
    }

    #[test]
    fn from_http_date_parses_valid_dates_and_rejects_invalid_dates() {
        for (text, millis) in [
            ("Thu, 01 Jan 1970 00:00:00 GMT", Some(0)),
            ("Sun, 06 Nov 1994 08:49:37 GMT", Some(784_111_777_000)),
            ("Tue, 29 Feb 2000 00:00:00 GMT", Some(951_782_400_000)),
            ("Mon, 23 Nov 2026 09:31:53 GMT", Some(1_795_426_313_000)),
            ("Wed, 31 Dec 1969 23:59:59 GMT", None),
            ("Sunday, 06-Nov-94 08:49:37 GMT", None),
            ("Sun, 06 Nov 1994 08:49 GMT", None),
            ("Sun, 00 Nov 1994 08:49:37 GMT", None),
            ("Sun, 06 Nov 1994 25:49:37 GMT", None),
            ("", None),
        ] {
            assert_eq!(from_http_date(text), millis.map(UnixMillis), "{text}");
        }
    }

    #[test]
    fn until_multiple_aligns_wakeups_to_period() {
        let millis = Duration::from_millis;
        for (now, wake) in [
            (0, 1_000),
            (1, 1_000),
            (900, 1_000),
            (999, 2_000),
            (1_000, 2_000),
        ] {
            assert_eq!(
                millis(now) + until_multiple(millis(now), millis(1_000)),
                millis(wake)
            );
        }
    }
}
