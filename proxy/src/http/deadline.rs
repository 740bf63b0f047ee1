//! Request timeouts of gRPC clients.
//!
//! Owns: the format of `grpc-timeout`. Never: waits.
//! Source: gRPC docs, "gRPC over HTTP2", `Timeout`.

use std::time::Duration;

/// Name of the header.
pub const GRPC_TIMEOUT: &str = "grpc-timeout";
/// Maximum number of digits.
const DIGITS_MAX: usize = 8;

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
}
