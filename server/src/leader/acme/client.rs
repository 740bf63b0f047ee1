//! How the servers reach certificate authorities.
//!
//! Owns: the rules for requests to them: HTTPS only, a time limit, and the time after which a busy authority accepts the
//! next request.
//! Never: opens a connection; the transport does, which the agent supplies.

use std::pin::Pin;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use http::header::RETRY_AFTER;
use http::uri::Scheme;
use http::{Request, Response, StatusCode};
use http_body_util::BodyExt as _;
use instant_acme::{BodyWrapper, BytesResponse, Error, HttpClient};
use parking_lot::Mutex;

use super::metrics::AcmeMetrics;

/// Time for a response.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(30);
/// Longest pause that an authority can impose.
const RETRY_AFTER_MAX: Duration = Duration::from_secs(24 * 3_600);

/// Sends requests to certificate authorities.
#[async_trait]
pub trait AcmeTransport: Send + Sync {
    /// Sends one request, and follows no redirect. `ca_certificates`: those that verify the server, as PEM; empty: those
    /// of the operating system.
    ///
    /// Errors: why there is no response, for people.
    async fn send(
        &self,
        request: Request<Bytes>,
        ca_certificates: &str,
    ) -> Result<Response<Bytes>, String>;
}

/// What the leader needs to order certificates.
#[derive(Default)]
pub(crate) struct AcmeClient {
    pub(crate) transport: OnceLock<Arc<dyn AcmeTransport>>,
    pub(crate) metrics: AcmeMetrics,
}

/// Calls one certificate authority.
#[derive(Clone)]
pub(super) struct DirectoryClient {
    transport: Arc<dyn AcmeTransport>,
    ca_certificates: Arc<str>,
    retry_after: Arc<Mutex<Option<Duration>>>,
}

impl DirectoryClient {
    pub(super) fn new(transport: Arc<dyn AcmeTransport>, ca_certificates: &str) -> Self {
        Self {
            transport,
            ca_certificates: ca_certificates.into(),
            retry_after: Arc::default(),
        }
    }

    /// The pause that the authority requested in its last response.
    pub(super) fn retry_after(&self) -> Option<Duration> {
        *self.retry_after.lock()
    }

    async fn send(&self, request: Request<BodyWrapper<Bytes>>) -> Result<BytesResponse, Error> {
        let failed = |why: String| Error::Other(why.into());
        let (head, body) = request.into_parts();
        // The directory names the other URLs. None of them may lead to a service without TLS in the servers' network.
        if head.uri.scheme() != Some(&Scheme::HTTPS) {
            return Err(failed(format!("{} is not an https:// URL", head.uri)));
        }
        let body = match body.collect().await {
            Ok(body) => body.to_bytes(),
            Err(never) => match never {},
        };
        let host = head.uri.host().unwrap_or_default().to_owned();
        let request = Request::from_parts(head, body);
        let sending = self.transport.send(request, &self.ca_certificates);
        let response = tokio::time::timeout(REQUEST_TIMEOUT, sending).await;
        let late = |_| failed(format!("{host} did not respond within 30 seconds"));
        let response = response.map_err(late)?.map_err(failed)?;
        *self.retry_after.lock() = requested_pause(&response);
        let (parts, body) = response.into_parts();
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

fn requested_pause(response: &Response<Bytes>) -> Option<Duration> {
    let busy = [
        StatusCode::TOO_MANY_REQUESTS,
        StatusCode::SERVICE_UNAVAILABLE,
    ];
    let header = response.headers().get(RETRY_AFTER);
    let header = header.filter(|_| busy.contains(&response.status()))?;
    let date = |header: &http::HeaderValue| httpdate::parse_http_date(header.to_str().ok()?).ok();
    // A date is compared with the authority's own clock.
    let until_date = || {
        date(header)?
            .duration_since(date(response.headers().get(http::header::DATE)?)?)
            .ok()
    };
    let seconds = header.to_str().ok()?.trim().parse().ok();
    Some(
        seconds
            .map(Duration::from_secs)
            .or_else(until_date)?
            .min(RETRY_AFTER_MAX),
    )
}
