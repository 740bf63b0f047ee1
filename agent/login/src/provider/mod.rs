//! HTTP requests to login providers, which are identity providers, the Kubernetes API and AWS.
//!
//! Validates provider addresses, enforces a request timeout, and builds errors that identify the provider. Redirects
//! are not followed, and callers interpret the responses.

mod cache;

use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use http::header::{ACCEPT, AUTHORIZATION, LOCATION};
use http::{Response, Uri, request};
use serde::de::DeserializeOwned;
use weft_outbound::ProviderClient;
use weft_proto::duration;

pub(crate) use cache::ProviderCache;

use crate::error::LoginError;

/// Timeout for a request, from connecting until the response has been fully read.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(5);
pub(crate) const HTTPS_RULE: &str =
    "must begin with https:// (http:// only for loopback addresses)";

/// A provider's URL and the CA certificates used to verify its TLS certificate.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct ProviderAddress {
    url: String,
    ca_certificates: Arc<str>,
}

impl ProviderAddress {
    /// The reason id of a failure that a retry may overcome.
    pub(crate) const UNREACHABLE: &str = "login.provider.unreachable";

    /// Creates an address. Fails if the URL or the certificates are invalid, or if the URL uses plain HTTP for a
    /// non-loopback host.
    pub(crate) fn new(url: &str, ca_certificates: &str) -> Result<Self, String> {
        let address = Self::for_key_set(url, ca_certificates)?;
        if address.is_protected() {
            Ok(address)
        } else {
            Err(format!("{url:?} {HTTPS_RULE}"))
        }
    }

    /// Returns `true` if the address uses HTTPS or loopback, so that responses cannot be read or modified in transit.
    pub(crate) fn is_protected(&self) -> bool {
        let uri = self.uri();
        uri.scheme_str() == Some("https") || uri.host().is_some_and(is_loopback)
    }

    /// Like [`Self::new`], but also accepts plain HTTP. Public keys are not secret, and the agent's settings determine
    /// whether plain HTTP is allowed.
    pub(crate) fn for_key_set(url: &str, ca_certificates: &str) -> Result<Self, String> {
        let uri: Uri = url.parse().map_err(|_| format!("{url:?} is not a URL"))?;
        let authority = uri.authority().map_or("", |authority| authority.as_str());
        if authority.contains('@') {
            return Err("a URL with a user name or password is not supported".to_owned());
        }
        if authority.is_empty() || !matches!(uri.scheme_str(), Some("http" | "https")) {
            return Err(format!("{url:?} {HTTPS_RULE}"));
        }
        if !ca_certificates.is_empty() {
            weft_outbound::parse_roots(ca_certificates)?;
        }
        Ok(Self {
            url: url.to_owned(),
            ca_certificates: ca_certificates.into(),
        })
    }

    pub(crate) fn url(&self) -> &str {
        &self.url
    }

    pub(crate) fn uri(&self) -> Uri {
        self.url.parse().unwrap_or_default()
    }

    /// Returns this address with `path` appended. `path` must start with a slash.
    pub(crate) fn with_path(&self, path: &str) -> Self {
        Self {
            url: format!("{}{path}", self.url.trim_end_matches('/')),
            ca_certificates: Arc::clone(&self.ca_certificates),
        }
    }

    /// Validates an endpoint URL advertised by the provider. If this address uses HTTPS, the endpoint must use HTTPS
    /// too.
    pub(crate) fn endpoint(&self, url: &str) -> Result<Self, LoginError> {
        let endpoint = Self::new(url, "").map_err(|error| self.unusable_response(&error))?;
        if self.url.starts_with("https:") && !url.starts_with("https:") {
            return Err(self.unusable_response(&format!("{url:?} does not begin with https://")));
        }
        Ok(Self {
            ca_certificates: Arc::clone(&self.ca_certificates),
            ..endpoint
        })
    }

    pub(crate) fn unreachable(&self, error: &str) -> LoginError {
        LoginError::Provider {
            reason: Self::UNREACHABLE,
            message: format!(
                "cannot reach the login provider {}: {error}. Retry; if this persists, an operator must check the \
                 provider and its address in the auth method",
                self.url
            ),
        }
    }

    /// Builds the error for a response that violates the provider's protocol.
    pub(crate) fn unusable_response(&self, error: &str) -> LoginError {
        LoginError::Provider {
            reason: "login.provider.response",
            message: format!(
                "unusable response of the login provider {}: {error}. An operator must check the settings of the auth \
                 method and the provider",
                self.url
            ),
        }
    }

    /// Parses the body of a successful response.
    pub(crate) fn read_json<T: DeserializeOwned>(
        &self,
        response: &Response<Bytes>,
    ) -> Result<T, LoginError> {
        let body = self.successful_body(response)?;
        serde_json::from_slice(body).map_err(|error| self.unusable_response(&error.to_string()))
    }

    pub(crate) fn successful_body<'r>(
        &self,
        response: &'r Response<Bytes>,
    ) -> Result<&'r [u8], LoginError> {
        let status = response.status();
        if status.is_success() {
            return Ok(response.body());
        }
        let location = response.headers().get(LOCATION);
        let location = location.and_then(|value| value.to_str().ok());
        Err(self.unusable_response(&match location {
            Some(to) if status.is_redirection() => {
                format!("it redirects to {to:?}, which is not followed")
            }
            _ => format!("status {status}"),
        }))
    }
}

/// Sends requests to providers, with a timeout.
#[derive(Clone)]
pub(crate) struct ProviderConnector(Arc<dyn ProviderClient>);

impl ProviderConnector {
    pub(crate) fn new(client: Arc<dyn ProviderClient>) -> Self {
        Self(client)
    }

    /// Sends `request` to `address`, and asks for a response in JSON.
    pub(crate) async fn call(
        &self,
        address: &ProviderAddress,
        request: request::Builder,
        body: impl Into<Bytes>,
    ) -> Result<Response<Bytes>, LoginError> {
        // The Kubernetes API server serves its keys only as `application/jwk-set+json`.
        let request = request.header(ACCEPT, "application/json, application/jwk-set+json");
        self.send(address, request, body.into()).await
    }

    /// Sends `request` to `address`.
    pub(crate) async fn send(
        &self,
        address: &ProviderAddress,
        request: request::Builder,
        body: Bytes,
    ) -> Result<Response<Bytes>, LoginError> {
        let request = request.uri(address.url.as_str()).body(body);
        let mut request = request.map_err(|error| address.unreachable(&error.to_string()))?;
        if let Some(credential) = request.headers_mut().get_mut(AUTHORIZATION) {
            credential.set_sensitive(true);
        }
        let sending = self.0.send(request, &address.ca_certificates);
        match tokio::time::timeout(RESPONSE_TIMEOUT, sending).await {
            Ok(response) => response.map_err(|error| address.unreachable(&error)),
            Err(_) => {
                let limit = duration::format(RESPONSE_TIMEOUT);
                Err(address.unreachable(&format!("no response within {limit}")))
            }
        }
    }
}

pub(crate) fn is_loopback(host: &str) -> bool {
    let host = host.trim_start_matches('[').trim_end_matches(']');
    let address: Option<IpAddr> = host.parse().ok();
    host.eq_ignore_ascii_case("localhost") || address.is_some_and(|address| address.is_loopback())
}
