//! The `Retry-After` header (RFC 9110 §10.2.3).

use std::time::{Duration, SystemTime};

use http::HeaderMap;
use http::header::{DATE, RETRY_AFTER};

/// Parses the `Retry-After` header, given in seconds or as a date, into a delay. Returns `None` if the header is
/// missing or invalid.
///
/// To avoid clock skew, a date is compared with the response's `Date` header, falling back to `now`. The delay is
/// unbounded, so the caller must cap it.
#[must_use]
pub fn retry_after(headers: &HeaderMap, now: SystemTime) -> Option<Duration> {
    let value = headers.get(RETRY_AFTER)?.to_str().ok()?.trim();
    if !value.is_empty() && value.bytes().all(|byte| byte.is_ascii_digit()) {
        return Some(Duration::from_secs(value.parse().unwrap_or(u64::MAX)));
    }
    let until = httpdate::parse_http_date(value).ok()?;
    let server_time = headers
        .get(DATE)
        .and_then(|date| httpdate::parse_http_date(date.to_str().ok()?).ok());
    Some(
        until
            .duration_since(server_time.unwrap_or(now))
            .unwrap_or_default(),
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn retry_after_parses_seconds_and_http_dates() {
        let now = httpdate::parse_http_date("Mon, 04 Jan 2027 12:00:00 GMT").unwrap();
        for (value, date, seconds) in [
            ("120", None, Some(120)),
            ("99999999999999999999999", None, Some(u64::MAX)),
            ("Mon, 04 Jan 2027 12:00:30 GMT", None, Some(30)),
            ("Monday, 04-Jan-27 12:00:30 GMT", None, Some(30)),
            ("Mon, 04 Jan 2027 11:00:30 GMT", None, Some(0)),
            (
                "Mon, 04 Jan 2027 11:00:30 GMT",
                Some("Mon, 04 Jan 2027 11:00:00 GMT"),
                Some(30),
            ),
            ("Mon, 04 Jan 2027 12:00:30 GMT", Some("today"), Some(30)),
            ("-1", None, None),
            ("", None, None),
        ] {
            let mut headers = HeaderMap::new();
            headers.insert(RETRY_AFTER, value.parse().unwrap());
            headers.extend(date.map(|date| (DATE, date.parse().unwrap())));
            assert_eq!(
                retry_after(&headers, now),
                seconds.map(Duration::from_secs),
                "{value}"
            );
        }
    }
}
