//! Propagation of request deadlines through headers.
//!
//! Parses and formats the timeout headers, and ensures that a timeout never increases from one hop to the next.
//! Timeouts are enforced elsewhere. See `Timeout` in the gRPC docs, "gRPC over HTTP2".

use std::time::Duration;

/// Header that carries the response timeout of the caller's proxy, in milliseconds.
pub const EXPECTED: &str = "x-envoy-expected-rq-timeout-ms";
/// Header that carries a gRPC client's timeout for the whole call.
pub const GRPC_TIMEOUT: &str = "grpc-timeout";
/// Maximum number of digits in a `grpc-timeout` value.
const DIGITS_MAX: usize = 8;

/// Timeouts from the headers of a request. The values are never zero, because zero means "no timeout" elsewhere.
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

    /// Returns the timeouts to propagate to the next hop: the received timeouts minus the elapsed time `took`, capped
    /// at this proxy's `limit`.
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

    /// Returns `true` if either timeout has expired after `took`. Allows 2 ms of slack, because the next hop receives
    /// timeouts rounded down to milliseconds and expires slightly earlier.
    #[must_use]
    pub fn has_passed(self, took: Duration) -> bool {
        self.grpc
            .into_iter()
            .chain(self.expected)
            .any(|time| took + Duration::from_millis(2) >= time)
    }

    /// Returns the timeouts as header name-value pairs.
    pub fn fields(self) -> impl Iterator<Item = (&'static str, String)> {
        let expected = self
            .expected
            .map(|time| (EXPECTED, time.as_millis().to_string()));
        expected
            .into_iter()
            .chain(self.grpc.map(|time| (GRPC_TIMEOUT, text(time))))
    }
}

/// Parses a `grpc-timeout` value. Returns `None` if the value is malformed, in which case the header is ignored.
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

/// Formats a `grpc-timeout` value. Rounds down to a coarser unit if the microseconds do not fit in 8 digits.
#[must_use]
pub fn text(left: Duration) -> String {
    let units = [(left.as_micros(), 'u'), (left.as_millis(), 'm')];
    let fit = units.into_iter().find(|(count, _)| *count < 100_000_000);
    let (count, unit) = fit.unwrap_or((u128::from(left.as_secs()).min(99_999_999), 'S'));
    format!("{count}{unit}")
}

/// Returns the shorter of two timeouts, where zero means no timeout.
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
    fn grpc_timeout_round_trips_through_header_format() {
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
    fn propagated_deadline_never_increases() {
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
