//! Timeouts that travel with a request.
//!
//! Owns: the format of their headers, and that they never grow on the way. Never: waits.
//! Source: gRPC docs, "gRPC over HTTP2", `Timeout`.

use std::time::Duration;

/// Header with the time that the caller's proxy waits for a response, in milliseconds.
pub const EXPECTED: &str = "x-envoy-expected-rq-timeout-ms";
/// Header with the time that a gRPC client waits for the end of its call.
pub const GRPC_TIMEOUT: &str = "grpc-timeout";
/// Maximum number of digits.
const DIGITS_MAX: usize = 8;

/// The timeouts in the headers of a request. None is zero, which would mean no timeout.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RequestDeadlines {
    pub grpc: Option<Duration>,
    pub expected: Option<Duration>,
}

impl RequestDeadlines {
    /// Parses the values of [`GRPC_TIMEOUT`] and [`EXPECTED`].
    #[must_use]
    pub fn parse(grpc: Option<&[u8]>, expected: Option<&[u8]>) -> Self {
        let millis = expected.and_then(|text| std::str::from_utf8(text).ok()?.parse().ok());
        Self {
            grpc: grpc
                .and_then(parse)
                .map(|time| time.max(Duration::from_nanos(1))),
            expected: millis
                .filter(|millis| *millis > 0)
                .map(Duration::from_millis),
        }
    }

    /// What is passed on by a proxy that has had the request for `took`, and waits for `limit` from now on.
    #[must_use]
    pub fn passed_on(self, took: Duration, limit: Option<Duration>) -> Self {
        let left = |time: Duration| {
            time.saturating_sub(took)
                .min(limit.unwrap_or(Duration::MAX))
        };
        Self {
            grpc: self
                .grpc
                .map(|time| left(time).max(Duration::from_nanos(1))),
            expected: self
                .expected
                .map(left)
                .or(limit)
                .map(|time| time.max(Duration::from_millis(1))),
        }
    }

    /// Whether one of them has passed after `took`. The next hop gets them in whole milliseconds, and so ends a little earlier.
    #[must_use]
    pub fn has_passed(self, took: Duration) -> bool {
        self.grpc
            .into_iter()
            .chain(self.expected)
            .any(|time| took + Duration::from_millis(2) >= time)
    }

    /// Names and values of the headers.
    pub fn fields(self) -> impl Iterator<Item = (&'static str, String)> {
        let expected = self
            .expected
            .map(|time| (EXPECTED, time.as_millis().to_string()));
        expected
            .into_iter()
            .chain(self.grpc.map(|time| (GRPC_TIMEOUT, text(time))))
    }
}

/// Parses a header's value; `None`: it is malformed, and the header is ignored.
#[must_use]
pub fn parse(text: &[u8]) -> Option<Duration> {
    let (unit, digits) = text.split_last()?;
    let is_number = digits.iter().all(u8::is_ascii_digit);
    if digits.is_empty() || digits.len() > DIGITS_MAX || !is_number {
        return None;
    }
    let count: u64 = std::str::from_utf8(digits).ok()?.parse().ok()?;
    Some(match unit {
        b'H' => Duration::from_secs(count * 3_600),
        b'M' => Duration::from_secs(count * 60),
        b'S' => Duration::from_secs(count),
        b'm' => Duration::from_millis(count),
        b'u' => Duration::from_micros(count),
        b'n' => Duration::from_nanos(count),
        _ => return None,
    })
}

/// Formats a header's value. Rounds down if 8 digits are not enough for microseconds.
#[must_use]
pub fn text(left: Duration) -> String {
    let units = [(left.as_micros(), 'u'), (left.as_millis(), 'm')];
    let fit = units.into_iter().find(|(count, _)| *count < 100_000_000);
    let (count, unit) = fit.unwrap_or((u128::from(left.as_secs()).min(99_999_999), 'S'));
    format!("{count}{unit}")
}

/// The smaller of two timeouts, where zero means no timeout.
#[must_use]
pub fn sooner(one: Duration, other: Duration) -> Duration {
    match (one.is_zero(), other.is_zero()) {
        (true, _) => other,
        (_, true) => one,
        _ => one.min(other),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_formatted_timeout_parses_back() {
        for (written, read) in [
            ("1H", Some(3_600_000_000)),
            ("2M", Some(120_000_000)),
            ("5S", Some(5_000_000)),
            ("100m", Some(100_000)),
            ("7u", Some(7)),
            ("0n", Some(0)),
            ("123456789m", None),
            ("m", None),
            ("-1S", None),
            ("5s", None),
            ("", None),
        ] {
            assert_eq!(
                parse(written.as_bytes()),
                read.map(Duration::from_micros),
                "{written}"
            );
        }
        for micros in [
            1,
            99_999_999,
            100_000_000,
            99_999_999_000,
            5_000_000_000_000,
        ] {
            let left = Duration::from_micros(micros);
            let again = parse(text(left).as_bytes()).unwrap();
            assert!(
                again <= left && again.as_secs() == left.as_secs(),
                "{left:?}"
            );
        }
    }

    #[test]
    fn a_deadline_that_is_passed_on_never_grows() {
        for (grpc, expected, limit_seconds, passed) in [
            ("", "", None, ""),
            ("", "", Some(60), "60000"),
            ("", "500", Some(60), "400"),
            ("", "500", None, "400"),
            ("5S", "5000", Some(1), "1000 1000000u"),
            ("1S", "", None, "900000u"),
            ("0n", "50", Some(60), "1 0u"),
        ] {
            let received =
                RequestDeadlines::parse(Some(grpc.as_bytes()), Some(expected.as_bytes()));
            let sent = received.passed_on(
                Duration::from_millis(100),
                limit_seconds.map(Duration::from_secs),
            );
            assert_eq!(
                sent.fields()
                    .map(|(_, value)| value)
                    .collect::<Vec<_>>()
                    .join(" "),
                passed
            );
        }
    }
}
