//! Determines how long an idle HTTP/1 connection remains eligible for reuse.
//!
//! If a server closes an idle connection while a request is in flight, the proxy cannot determine whether the request
//! was read, so only idempotent requests can be retried. To avoid this race, the proxy stops using a connection before
//! the server would close it.

use std::time::Duration;

use super::head::{HeaderLine, KnownHeader};

/// Idle timeout used if there is no configured value and the server does not advertise a timeout. For comparison,
/// gunicorn closes idle connections after 2 s, and Node.js, uvicorn and Apache after 5 s.
pub const DEFAULT_IDLE_TIME: Duration = Duration::from_secs(1);
/// Upper bound on an idle timeout advertised by a server. Also the idle timeout for connections between proxies.
pub const LONG_IDLE_TIME: Duration = Duration::from_secs(30);
/// Margin for the network transit time of a response and the next request, which the server also counts as idle time.
const SAFETY_MARGIN: Duration = Duration::from_secs(1);

/// Returns a safe idle timeout based on the response's `Keep-Alive: timeout=` parameter, or `None` if the parameter is
/// absent.
#[must_use]
pub fn advertised_idle_time(fields: &[HeaderLine], bytes: &[u8]) -> Option<Duration> {
    let headers = fields.iter().filter(|field| {
        field.known == KnownHeader::HopByHop
            && bytes[field.name.clone()].eq_ignore_ascii_case(b"keep-alive")
    });
    let timeout = headers
        .flat_map(|field| bytes[field.value.clone()].split(|byte| matches!(byte, b',' | b';')))
        .filter_map(parse_timeout)
        .min()?;
    Some(timeout.saturating_sub(SAFETY_MARGIN.min(timeout / 2)))
}

fn parse_timeout(parameter: &[u8]) -> Option<Duration> {
    let (name, value) = std::str::from_utf8(parameter).ok()?.split_once('=')?;
    let seconds: u32 = value.trim().trim_matches('"').parse().ok()?;
    let is_timeout = name.trim().eq_ignore_ascii_case("timeout");
    is_timeout.then(|| Duration::from_secs(seconds.into()))
}

/// Returns the effective idle timeout of a connection. An `advertised` timeout overrides the default, but can only
/// shorten a `configured` timeout.
#[must_use]
pub fn idle_time(
    configured: Option<Duration>,
    advertised: Option<Duration>,
    default: Duration,
) -> Duration {
    match advertised {
        Some(advertised) => advertised.min(configured.unwrap_or(LONG_IDLE_TIME)),
        None => configured.unwrap_or(default),
    }
}

#[cfg(test)]
mod tests {
    use super::super::head::{RequestSummary, ResponseHead};
    use super::*;

    #[test]
    fn idle_timeout_is_shorter_than_advertised_server_timeout() {
        for (header, configured_millis, expected_millis) in [
            ("X-Other: timeout=9", None, 1_000),
            ("Keep-Alive: timeout=5, max=100", None, 4_000),
            ("keep-alive: max=7,Timeout = \"2\"", None, 1_000),
            ("Keep-Alive: timeout=1", None, 500),
            ("Keep-Alive: timeout=0", None, 0),
            (
                "Keep-Alive: timeout=9\r\nKeep-Alive: timeout=3",
                None,
                2_000,
            ),
            ("Keep-Alive: timeout=3600", None, 30_000),
            ("Keep-Alive: timeout=-1, max=5", None, 1_000),
            ("Keep-Alive: timeout=99999999999999999999", None, 1_000),
            ("Keep-Alive: max=5", Some(60_000), 60_000),
            ("Keep-Alive: timeout=5", Some(60_000), 4_000),
            ("Keep-Alive: timeout=75", Some(60_000), 60_000),
            ("Keep-Alive: timeout=5", Some(0), 0),
        ] {
            let bytes = format!("HTTP/1.1 200 OK\r\n{header}\r\n\r\n").into_bytes();
            let summary = RequestSummary {
                head: false,
                upgrade: false,
                chunks: true,
            };
            let mut head = ResponseHead::default();
            head.parse(&bytes, summary).unwrap().unwrap();
            let advertised = advertised_idle_time(&head.fields, &bytes);
            let configured = configured_millis.map(Duration::from_millis);
            assert_eq!(
                idle_time(configured, advertised, DEFAULT_IDLE_TIME),
                Duration::from_millis(expected_millis),
                "{header}"
            );
        }
    }
}
