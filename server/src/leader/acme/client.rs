//! HTTP client for ACME CAs.
//!
//! Enforces HTTPS, a request timeout and the CA's `Retry-After` header. Connections are opened by a transport that the
//! agent supplies.

use std::pin::Pin;
use std::sync::{Arc, OnceLock};
use std::time::{Duration, UNIX_EPOCH};

use async_trait::async_trait;
use bytes::Bytes;
use http::header::RETRY_AFTER;
use http::uri::Scheme;
use http::{HeaderMap, Request, Response, StatusCode};
use http_body_util::BodyExt as _;
use instant_acme::{BodyWrapper, BytesResponse, Error, HttpClient};
use parking_lot::Mutex;
use weft_outbound::retry_after;
use weft_proto::clock::Clock;
use weft_proto::ids::UnixMillis;

use super::metrics::AcmeMetrics;

/// Timeout for a request to the CA.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(30);
/// Maximum `Retry-After` value that is honored. The rate limits of Let's Encrypt span up to seven days.
const RETRY_AFTER_MAX: Duration = Duration::from_secs(30 * 24 * 3_600);

/// Sends requests to certificate authorities.
#[async_trait]
pub trait AcmeTransport: Send + Sync {
    /// Sends one request without following redirects. `ca_certificates` contains the PEM roots used to verify the
    /// server, or is empty to use the system roots.
    ///
    /// Returns a human-readable error message if no response is received.
    async fn send(
        &self,
        request: Request<Bytes>,
        ca_certificates: &str,
    ) -> Result<Response<Bytes>, String>;
}

/// The transport and metrics that the leader uses to order certificates.
#[derive(Default)]
pub(crate) struct AcmeClient {
    pub(crate) transport: OnceLock<Arc<dyn AcmeTransport>>,
    pub(crate) metrics: AcmeMetrics,
}

/// HTTP client for one CA, used for a single attempt.
#[derive(Clone)]
pub(super) struct DirectoryClient {
    transport: Arc<dyn AcmeTransport>,
    clock: Arc<dyn Clock>,
    ca_certificates: Arc<str>,
    /// The response to the last request, or `None` if no response was received.
    last_response: Arc<Mutex<Option<LastResponse>>>,
}

#[derive(Clone, Copy)]
struct LastResponse {
    status: StatusCode,
    retry_after: Option<Duration>,
}

impl DirectoryClient {
    pub(super) fn new(
        transport: Arc<dyn AcmeTransport>,
        clock: Arc<dyn Clock>,
        ca_certificates: &str,
    ) -> Self {
        Self {
            transport,
            clock,
            ca_certificates: ca_certificates.into(),
            last_response: Arc::default(),
        }
    }

    /// Returns the `Retry-After` delay if the CA rejected the last request because of a rate limit or an outage.
    pub(super) fn retry_after(&self) -> Option<Duration> {
        let last = (*self.last_response.lock())?;
        let is_busy = matches!(
            last.status,
            StatusCode::TOO_MANY_REQUESTS | StatusCode::SERVICE_UNAVAILABLE
        );
        last.retry_after.filter(|_| is_busy)
    }

    /// Returns the status of the last response, or `None` if the last request received no response.
    pub(super) fn last_status(&self) -> Option<StatusCode> {
        self.last_response.lock().map(|last| last.status)
    }

    async fn send(&self, request: Request<BodyWrapper<Bytes>>) -> Result<BytesResponse, Error> {
        let failed = |why: String| Error::Other(why.into());
        let (head, body) = request.into_parts();
        // The URLs come from the CA's directory. Require HTTPS so that they cannot point at a plaintext service in the
        // servers' network.
        if head.uri.scheme() != Some(&Scheme::HTTPS) {
            return Err(failed(format!("{} is not an https:// URL", head.uri)));
        }
        let body = match body.collect().await {
            Ok(body) => body.to_bytes(),
            Err(never) => match never {},
        };
        let host = head.uri.host().unwrap_or_default().to_owned();
        // Some steps send a fallback request after an error. That request must also respect `Retry-After`.
        if self.retry_after().is_some() {
            return Err(failed(format!(
                "{host} is busy, and has asked for a pause with Retry-After"
            )));
        }
        *self.last_response.lock() = None;
        let request = Request::from_parts(head, body);
        let sending = self.transport.send(request, &self.ca_certificates);
        let response = tokio::time::timeout(REQUEST_TIMEOUT, sending).await;
        let late = |_| failed(format!("{host} did not respond within 30 seconds"));
        let response = response.map_err(late)?.map_err(failed)?;
        let (mut parts, body) = response.into_parts();
        let retry_after = parse_retry_after(&parts.headers, self.clock.wall());
        // instant-acme reads the header too, and panics if adding the value to the current time overflows.
        match retry_after {
            Some(pause) => parts.headers.insert(RETRY_AFTER, pause.as_secs().into()),
            None => parts.headers.remove(RETRY_AFTER),
        };
        *self.last_response.lock() = Some(LastResponse {
            status: parts.status,
            retry_after,
        });
        Ok(BytesResponse {
            parts,
            body: Box::new(body),
        })
    }
}

impl HttpClient for DirectoryClient {
    fn request(
        &self,
        request: Request<BodyWrapper<Bytes>>,
    ) -> Pin<Box<dyn Future<Output = Result<BytesResponse, Error>> + Send>> {
        let client = self.clone();
        Box::pin(async move { client.send(request).await })
    }
}

/// Parses `Retry-After` as seconds or as a date (RFC 9110 §10.2.3), capped at [`RETRY_AFTER_MAX`].
fn parse_retry_after(headers: &HeaderMap, now: UnixMillis) -> Option<Duration> {
    let pause = retry_after(headers, UNIX_EPOCH + Duration::from_millis(now.get()))?;
    Some(pause.min(RETRY_AFTER_MAX))
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicUsize, Ordering};

    use http::header::DATE;
    use weft_proto::clock::SystemClock;

    use super::*;

    const HOUR: u64 = 3_600;

    #[test]
    fn retry_after_parses_long_delays_as_seconds_or_date() {
        let in_two_days = "Sat, 03 Jan 1970 00:00:00 GMT";
        for (value, date, expected) in [
            ("122400", None, Some(34 * HOUR)),
            ("604800", None, Some(168 * HOUR)),
            ("99999999999999999999999", None, Some(720 * HOUR)),
            (
                in_two_days,
                Some("Thu, 01 Jan 1970 14:00:00 GMT"),
                Some(34 * HOUR),
            ),
            (in_two_days, None, Some(47 * HOUR)),
            (in_two_days, Some("Sun, 04 Jan 1970 00:00:00 GMT"), Some(0)),
            ("soon", None, None),
            ("", None, None),
        ] {
            let mut headers = HeaderMap::new();
            headers.insert(RETRY_AFTER, value.parse().unwrap());
            headers.extend(date.map(|date| (DATE, date.parse().unwrap())));
            let pause = parse_retry_after(&headers, UnixMillis(HOUR * 1_000));
            assert_eq!(pause, expected.map(Duration::from_secs), "{value} {date:?}");
        }
    }

    /// Mock CA that counts requests and rejects them with a `Retry-After` of `u64::MAX`.
    #[derive(Default)]
    struct BusyAuthority(AtomicUsize);

    #[async_trait]
    impl AcmeTransport for BusyAuthority {
        async fn send(&self, _: Request<Bytes>, _: &str) -> Result<Response<Bytes>, String> {
            self.0.fetch_add(1, Ordering::Relaxed);
            let response = Response::builder()
                .status(503)
                .header(RETRY_AFTER, u64::MAX);
            Ok(response.body(Bytes::new()).unwrap())
        }
    }

    #[tokio::test]
    async fn client_sends_no_further_requests_after_retry_after() {
        let authority = Arc::new(BusyAuthority::default());
        let client = DirectoryClient::new(authority.clone(), Arc::new(SystemClock::new()), "");
        let request = || {
            Request::get("https://ca.example/order")
                .body(BodyWrapper::default())
                .unwrap()
        };
        let response = client.send(request()).await.unwrap();
        assert_eq!(response.parts.headers[RETRY_AFTER], "2592000");
        assert!(client.send(request()).await.is_err());
        assert_eq!(authority.0.load(Ordering::Relaxed), 1);
        assert_eq!(client.retry_after(), Some(RETRY_AFTER_MAX));
    }
}
