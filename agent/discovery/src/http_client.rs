//! HTTP client for cloud provider APIs.
//!
//! Enforces timeouts and a response size limit, and retries throttled requests. Redirects are not followed, so
//! credentials are never sent to an unintended host.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use http::header::RETRY_AFTER;
use http::{HeaderMap, Request, StatusCode, request};
use rustls::{ClientConfig, RootCertStore};
use serde::de::DeserializeOwned;
use serde_json::Value;
use weft_base::Backoff;
use weft_outbound::ConnectionOptions;
use weft_outbound::{AddressPolicy, ClientIdentity};

use crate::context::DiscoveryContext;
use crate::error::{DiscoveryError, read_file};

/// Timeout for a single API request.
const API_TIMEOUT: Duration = Duration::from_secs(15);
/// Timeout for a single metadata service request. It is short because the service does not exist outside the cloud.
const METADATA_TIMEOUT: Duration = Duration::from_secs(2);
/// Maximum response size (16 MiB). A page of 100 pods can be several MiB.
const RESPONSE_BYTES_MAX: usize = 16 << 20;
/// Maximum number of attempts for a request while the provider is overloaded.
const ATTEMPTS_MAX: u32 = 5;
const BACKOFF: Backoff = Backoff::new(Duration::from_millis(500), Duration::from_secs(10));
/// Error codes that indicate throttling in responses with a status other than 429.
const THROTTLING_CODES: [&str; 3] = [
    "RequestLimitExceeded",
    "rateLimitExceeded",
    "userRateLimitExceeded",
];
/// Maximum number of characters of a provider's response to include in an error message.
const SHOWN_CHARS_MAX: usize = 300;

/// Sends requests to one provider.
pub(crate) struct CloudHttpClient {
    tls: Arc<ClientConfig>,
    timeout: Duration,
    /// The proxy from `HTTPS_PROXY`, and the hosts from `NO_PROXY` that bypass it.
    proxy: Option<(http::Uri, Vec<String>)>,
    /// Name to verify in the server's certificate, if it differs from the URL's host.
    pub(crate) server_name: Option<String>,
}

impl CloudHttpClient {
    /// Creates a client for public APIs that trusts the operating system's CA certificates.
    pub(crate) fn for_api(context: &DiscoveryContext) -> Result<Self, DiscoveryError> {
        Self::with_further_roots(context, RootCertStore::empty())
    }

    /// Like [`Self::for_api`], but also trusts the CA certificates in the file that `AWS_CA_BUNDLE` names.
    pub(crate) fn with_aws_ca_bundle(context: &DiscoveryContext) -> Result<Self, DiscoveryError> {
        let Some(file) = context.variable(&["AWS_CA_BUNDLE"]).map(Path::new) else {
            return Self::for_api(context);
        };
        let roots = weft_outbound::parse_roots(&read_file(file)?)
            .map_err(|cause| DiscoveryError::file(file, cause))?;
        Self::with_further_roots(context, roots)
    }

    fn with_further_roots(
        context: &DiscoveryContext,
        mut roots: RootCertStore,
    ) -> Result<Self, DiscoveryError> {
        // Tolerate missing system roots. Plain HTTP does not need them, and an HTTPS request will fail with an error
        // about the missing issuer.
        if let Ok(system) = weft_outbound::system_roots() {
            roots.roots.extend(system.roots);
        }
        let client = Self::with_tls(roots, None)?;
        let Some(proxy) = context.variable(&["HTTPS_PROXY", "https_proxy"]) else {
            return Ok(client);
        };
        let proxy = proxy
            .parse()
            .map_err(|_| DiscoveryError::Setting("HTTPS_PROXY is not a URL".to_owned()))?;
        let direct = context
            .variable(&["NO_PROXY", "no_proxy"])
            .unwrap_or_default()
            .split(',');
        let direct = direct.map(|host| {
            host.trim()
                .trim_start_matches(['*', '.'])
                .to_ascii_lowercase()
        });
        let is_off = context.variable(&["NO_PROXY", "no_proxy"]) == Some("*");
        Ok(Self {
            proxy: (!is_off).then(|| (proxy, direct.collect())),
            ..client
        })
    }

    fn route(&self, uri: &http::Uri) -> ConnectionOptions {
        let host = format!(".{}", uri.host().unwrap_or_default().to_ascii_lowercase());
        let proxy = self.proxy.as_ref().filter(|(_, direct)| {
            uri.scheme_str() == Some("https")
                && !direct
                    .iter()
                    .any(|domain| host.ends_with(&format!(".{domain}")))
        });
        ConnectionOptions {
            proxy: proxy.map(|(proxy, _)| proxy.clone()),
            server_name: self.server_name.clone(),
        }
    }

    /// Creates a client for an instance metadata service, which does not use TLS.
    pub(crate) fn for_metadata() -> Result<Self, DiscoveryError> {
        let client = Self::with_tls(RootCertStore::empty(), None)?;
        Ok(Self {
            timeout: METADATA_TIMEOUT,
            ..client
        })
    }

    pub(crate) fn with_tls(
        roots: RootCertStore,
        identity: Option<ClientIdentity>,
    ) -> Result<Self, DiscoveryError> {
        let tls = weft_outbound::tls_config(roots, identity)
            .map_err(|error| DiscoveryError::Setting(format!("TLS: {error}")))?;
        Ok(Self {
            tls,
            timeout: API_TIMEOUT,
            proxy: None,
            server_name: None,
        })
    }

    /// Sends a request, retrying with backoff while the provider is throttling or overloaded.
    ///
    /// Fails only if no complete response is received. A response with an error status is returned as `Ok`.
    pub(crate) async fn send(
        &self,
        request: request::Builder,
        body: impl Into<Bytes>,
    ) -> Result<CloudResponse, DiscoveryError> {
        let request = request
            .body(body.into())
            .map_err(|error| DiscoveryError::Setting(format!("invalid address: {error}")))?;
        let mut attempt = 1;
        loop {
            let response = self.send_once(request.clone(), self.timeout).await?;
            if attempt == ATTEMPTS_MAX || !response.is_throttled() {
                return Ok(response);
            }
            let wait = response
                .retry_after()
                .unwrap_or(BACKOFF.pause_after(attempt - 1))
                .min(BACKOFF.max());
            tracing::debug!(
                host = request.uri().host(),
                status = response.status.as_u16(),
                ?wait,
                "the cloud limits the rate of requests"
            );
            tokio::time::sleep(wait).await;
            attempt += 1;
        }
    }

    /// Sends a request without retrying it.
    pub(crate) async fn send_once(
        &self,
        request: Request<Bytes>,
        timeout: Duration,
    ) -> Result<CloudResponse, DiscoveryError> {
        let host = request
            .uri()
            .authority()
            .map_or_else(String::new, ToString::to_string);
        let unreachable = |cause: String| DiscoveryError::Unreachable {
            host: host.clone(),
            cause,
        };
        match tokio::time::timeout(timeout, self.exchange(request)).await {
            Ok(response) => response.map_err(unreachable),
            Err(_) => Err(unreachable(format!("no response within {timeout:?}"))),
        }
    }

    async fn exchange(&self, mut request: Request<Bytes>) -> Result<CloudResponse, String> {
        let route = self.route(request.uri());
        request.extensions_mut().insert(route);
        let tls = || Ok(self.tls.clone());
        let (head, body) =
            weft_outbound::fetch(request, AddressPolicy::Any, tls, RESPONSE_BYTES_MAX)
                .await?
                .into_parts();
        Ok(CloudResponse {
            status: head.status,
            headers: head.headers,
            body,
        })
    }
}

/// A fully buffered HTTP response.
pub(crate) struct CloudResponse {
    pub(crate) status: StatusCode,
    pub(crate) headers: HeaderMap,
    pub(crate) body: Bytes,
}

impl CloudResponse {
    /// Deserializes the JSON body of a successful response.
    ///
    /// For an error response, `remedy` maps the status code to the advice included in the error message.
    pub(crate) fn json<T: DeserializeOwned>(
        &self,
        operation: &'static str,
        remedy: impl FnOnce(StatusCode) -> String,
    ) -> Result<T, DiscoveryError> {
        if !self.status.is_success() {
            let remedy = remedy(self.status);
            return Err(self.refused(operation, self.error_text(), remedy));
        }
        serde_json::from_slice(&self.body)
            .map_err(|error| DiscoveryError::unusable(operation, error))
    }

    pub(crate) fn refused(
        &self,
        operation: &'static str,
        answer: String,
        remedy: String,
    ) -> DiscoveryError {
        DiscoveryError::Refused {
            operation,
            status: self.status,
            answer: answer.trim_end_matches('.').to_owned(),
            remedy,
        }
    }

    /// Returns the value of a header, or `None` if the header is missing or is not text.
    pub(crate) fn header(&self, name: &str) -> Option<&str> {
        self.headers.get(name)?.to_str().ok()
    }

    pub(crate) fn text(&self) -> String {
        String::from_utf8_lossy(&self.body).trim().to_owned()
    }

    /// Extracts the message from an error response. Each provider uses a different JSON field for it.
    fn error_text(&self) -> String {
        let body: Value = serde_json::from_slice(&self.body).unwrap_or_default();
        let places = ["/error/message", "/error_description", "/message", "/error"];
        let mut texts = places
            .iter()
            .filter_map(|place| body.pointer(place)?.as_str());
        let text = texts.next().map_or_else(|| self.text(), str::to_owned);
        truncate_message(&text)
    }

    fn is_throttled(&self) -> bool {
        let is_overloaded = matches!(self.status.as_u16(), 429 | 500 | 502 | 503 | 504);
        let has_code = || {
            let text = self.text();
            THROTTLING_CODES.iter().any(|code| text.contains(code))
        };
        is_overloaded || (self.status.is_client_error() && has_code())
    }

    pub(crate) fn retry_after(&self) -> Option<Duration> {
        let seconds = self.headers.get(RETRY_AFTER)?.to_str().ok()?.parse().ok()?;
        Some(Duration::from_secs(seconds))
    }
}

/// Parses an absolute HTTP or HTTPS URL.
pub(crate) fn parse_url(url: &str) -> Result<http::Uri, DiscoveryError> {
    let uri: Option<http::Uri> = url.parse().ok();
    uri.filter(|uri| matches!(uri.scheme_str(), Some("http" | "https")))
        .ok_or_else(|| {
            DiscoveryError::Setting(format!("{url:?} is not a URL that begins with https://"))
        })
}

/// Returns the first line of a provider's message, truncated to the length limit.
pub(crate) fn truncate_message(text: &str) -> String {
    let line = text.lines().next().unwrap_or_default();
    line.chars().take(SHOWN_CHARS_MAX).collect()
}
