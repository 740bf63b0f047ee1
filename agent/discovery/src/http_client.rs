//! The HTTP client for clouds.
//!
//! Owns: time limits, the maximum size of a response, and retries while a provider limits the rate of requests.
//! Never: follows redirects, so that no credential leaves the host that it is for.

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
use crate::error::DiscoveryError;

/// Time limit of one request to an API.
const API_TIMEOUT: Duration = Duration::from_secs(15);
/// Time limit of one request to a metadata service. Outside the cloud, nothing answers at its address.
const METADATA_TIMEOUT: Duration = Duration::from_secs(2);
/// Maximum size of a response: 16 MiB, because a page of 100 pods may have several.
const RESPONSE_BYTES_MAX: usize = 16 << 20;
/// Maximum number of times that a request is sent while the provider is overloaded.
const ATTEMPTS_MAX: u32 = 5;
const BACKOFF: Backoff = Backoff::new(Duration::from_millis(500), Duration::from_secs(10));
/// Codes in responses with which providers limit the rate under another status than 429.
const THROTTLING_CODES: [&str; 3] = [
    "RequestLimitExceeded",
    "rateLimitExceeded",
    "userRateLimitExceeded",
];
/// Maximum length of a provider's text in an error message.
const SHOWN_CHARS_MAX: usize = 300;

/// Sends requests to one provider.
pub(crate) struct CloudHttpClient {
    tls: Arc<ClientConfig>,
    timeout: Duration,
    /// `HTTPS_PROXY`, and the hosts of `NO_PROXY`.
    proxy: Option<(http::Uri, Vec<String>)>,
    /// The name in the server's certificate, if it is not that of the URL.
    pub(crate) server_name: Option<String>,
}

impl CloudHttpClient {
    /// A client for public APIs, which verifies them by the operating system's CA certificates.
    pub(crate) fn for_api(context: &DiscoveryContext) -> Result<Self, DiscoveryError> {
        // An address without TLS needs no roots; one with it names the missing issuer.
        let client = Self::with_tls(
            weft_outbound::system_roots().unwrap_or_else(|_| RootCertStore::empty()),
            None,
        )?;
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

    /// A client for the metadata service of a machine, which has no TLS.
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

    /// Sends a request, and repeats it with growing pauses while the provider answers that there are too many.
    ///
    /// Errors: there was no complete response. One with an error status is a success here.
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
            let response = self.send_once(request.clone()).await?;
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

    async fn send_once(&self, request: Request<Bytes>) -> Result<CloudResponse, DiscoveryError> {
        let host = request
            .uri()
            .authority()
            .map_or_else(String::new, ToString::to_string);
        let unreachable = |cause: String| DiscoveryError::Unreachable {
            host: host.clone(),
            cause,
        };
        match tokio::time::timeout(self.timeout, self.exchange(request)).await {
            Ok(response) => response.map_err(unreachable),
            Err(_) => Err(unreachable(format!(
                "no response within {:?}",
                self.timeout
            ))),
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

/// A complete response.
pub(crate) struct CloudResponse {
    pub(crate) status: StatusCode,
    headers: HeaderMap,
    body: Bytes,
}

impl CloudResponse {
    /// The body of a successful response.
    ///
    /// `remedy`: what to do if the call was refused, by its status.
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

    pub(crate) fn text(&self) -> String {
        String::from_utf8_lossy(&self.body).trim().to_owned()
    }

    /// The message in an error response: each provider has another place for it.
    fn error_text(&self) -> String {
        let body: Value = serde_json::from_slice(&self.body).unwrap_or_default();
        let places = ["/error/message", "/error_description", "/message", "/error"];
        let mut texts = places
            .iter()
            .filter_map(|place| body.pointer(place)?.as_str());
        let text = texts.next().map_or_else(|| self.text(), str::to_owned);
        shortened(&text)
    }

    fn is_throttled(&self) -> bool {
        let is_overloaded = matches!(self.status.as_u16(), 429 | 500 | 502 | 503 | 504);
        let has_code = || {
            let text = self.text();
            THROTTLING_CODES.iter().any(|code| text.contains(code))
        };
        is_overloaded || (self.status.is_client_error() && has_code())
    }

    fn retry_after(&self) -> Option<Duration> {
        let seconds = self.headers.get(RETRY_AFTER)?.to_str().ok()?.parse().ok()?;
        Some(Duration::from_secs(seconds))
    }
}

/// The first line of a provider's message, of limited length.
pub(crate) fn shortened(text: &str) -> String {
    let line = text.lines().next().unwrap_or_default();
    line.chars().take(SHOWN_CHARS_MAX).collect()
}
