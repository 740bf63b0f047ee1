//! Authenticated requests to Vault.
//!
//! Manages the token, including renewal and re-login, applies timeouts, and classifies failures. After a request
//! receives no response, further requests fail immediately for a short time instead of waiting for Vault.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use http::header::LOCATION;
use http::{Method, Request, Response, StatusCode};
use parking_lot::Mutex;
use serde_json::{Value, json};
use weft_base::{Backoff, saturating_millis};
use weft_identity::Secret;
use weft_proto::clock::Clock;
use weft_proto::duration;
use weft_proto::ids::UnixMillis;

use crate::error::{VaultError, VaultFault};
use crate::login::read_credential;
use crate::settings::{VaultCredentials, VaultSettings};
use crate::transport::VaultTransport;

const TIMEOUT: Duration = Duration::from_secs(3);
/// How long requests fail immediately after a request to Vault receives no response.
const FAIL_FAST_PERIOD: Duration = Duration::from_secs(2);
/// Backoff between repeated login attempts.
const LOGIN_BACKOFF: Backoff = Backoff::new(Duration::from_secs(1), Duration::from_secs(10));
const LOOKUP: &str = "auth/token/lookup-self";
/// Maximum number of characters of Vault's error message to include in an error.
const MESSAGE_CHARS_MAX: usize = 300;

/// A client for a single Vault address.
pub struct VaultClient {
    settings: VaultSettings,
    transport: Arc<dyn VaultTransport>,
    clock: Arc<dyn Clock>,
    /// The lock is held during a login, so that concurrent requests share one login.
    session: tokio::sync::Mutex<VaultSession>,
    /// The monotonic time until which requests fail immediately, and the error to return. Set when Vault does not
    /// respond.
    recent_outage: Mutex<Option<(Duration, VaultError)>>,
}

struct VaultSession {
    token: Option<Secret<String>>,
    /// The error from the last login attempt, if it failed.
    failure: Option<VaultError>,
    backoff: Backoff,
    /// Earliest monotonic time for the next login attempt.
    next_login: Duration,
}

/// A request to a Vault path under `/v1/`.
#[derive(Clone, Copy)]
pub(crate) struct VaultRequest<'a> {
    /// Vault namespace. If empty, the namespace from the settings is used.
    pub(crate) namespace: &'a str,
    pub(crate) path: &'a str,
    /// JSON body of a POST request, or `None` for a GET request.
    pub(crate) body: Option<&'a Value>,
    pub(crate) timeout: Duration,
}

impl<'a> VaultRequest<'a> {
    pub(crate) const fn new(path: &'a str, body: Option<&'a Value>) -> Self {
        Self {
            namespace: "",
            path,
            body,
            timeout: TIMEOUT,
        }
    }
}

/// The remaining validity of the Vault token.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TokenValidity {
    /// Maximum time to wait before calling [`VaultClient::keep_token`] again.
    pub check_after: Duration,
    /// Expiry time of the token. Set only if the token cannot be renewed or replaced by logging in again.
    pub ends_at: Option<UnixMillis>,
}

impl VaultClient {
    #[must_use]
    pub fn new(settings: VaultSettings, clock: Arc<dyn Clock>) -> Self {
        let transport = Arc::new(settings.tls.clone());
        Self::with_transport(settings, clock, transport)
    }

    pub(crate) fn with_transport(
        settings: VaultSettings,
        clock: Arc<dyn Clock>,
        transport: Arc<dyn VaultTransport>,
    ) -> Self {
        let session = VaultSession {
            token: None,
            failure: None,
            backoff: LOGIN_BACKOFF,
            next_login: Duration::ZERO,
        };
        Self {
            settings,
            transport,
            clock,
            session: session.into(),
            recent_outage: Mutex::default(),
        }
    }

    /// Renews the token once half of its TTL has elapsed, and logs in again when it approaches its maximum TTL.
    ///
    /// # Errors
    ///
    /// Returns an error if no valid token is available.
    pub async fn keep_token(&self) -> Result<TokenValidity, VaultError> {
        let token_info = self.json(VaultRequest::new(LOOKUP, None)).await?;
        let seconds = |value: &Value| Duration::from_secs(value.as_u64().unwrap_or_default());
        let token_info = &token_info["data"];
        let mut left = seconds(&token_info["ttl"]);
        let granted = seconds(&token_info["creation_ttl"]);
        let mut validity = TokenValidity {
            check_after: Duration::MAX,
            ends_at: None,
        };
        if token_info["expire_time"].is_null() {
            return Ok(validity);
        }
        let mut is_ending = token_info["renewable"] != true;
        if left <= granted / 2 && !is_ending {
            let request = json!({"increment": granted.as_secs()});
            let renewed = self.json(VaultRequest::new("auth/token/renew-self", Some(&request)));
            left = seconds(&renewed.await?["auth"]["lease_duration"]);
            is_ending = left <= granted / 2;
            tracing::debug!(ttl = %duration::format(left), "renewed the token for Vault");
        }
        validity.check_after = left / 4;
        match &self.settings.credentials {
            VaultCredentials::Login(_) if is_ending && left <= granted / 2 => {
                self.log_in(&mut *self.session.lock().await).await?;
            }
            VaultCredentials::Login(_) => {}
            _ => {
                let left = saturating_millis(left);
                let end = UnixMillis(self.clock.wall().get().saturating_add(left));
                validity.ends_at = is_ending.then_some(end);
            }
        }
        Ok(validity)
    }

    /// Checks that the token has permission to write to `path`, without writing. Succeeds if the token is not allowed
    /// to query its own capabilities.
    pub(crate) async fn require_update(
        &self,
        namespace: &str,
        path: &str,
    ) -> Result<(), VaultError> {
        // Skip the check for other namespaces, because Vault reports capabilities only for the token's namespace.
        if !namespace.is_empty() && namespace != self.settings.namespace {
            return Ok(());
        }
        let query = json!({"paths": [path]});
        let request = VaultRequest::new("sys/capabilities-self", Some(&query));
        let response = self.send(request, Some(&self.token().await?)).await?;
        let answer: Value = serde_json::from_slice(response.body()).unwrap_or_default();
        let allows = |one: &Value| one == "update" || one == "root";
        match answer["data"][path].as_array() {
            Some(capabilities) if !capabilities.iter().any(allows) => Err(denied("update", path)),
            _ => Ok(()),
        }
    }

    /// Sends a request and returns the JSON response, or null if the response body is not JSON.
    pub(crate) async fn json(&self, request: VaultRequest<'_>) -> Result<Value, VaultError> {
        let body = self.call(request).await?;
        Ok(serde_json::from_slice(&body).unwrap_or_default())
    }

    /// Sends an authenticated request and returns the response body on success.
    pub(crate) async fn call(&self, request: VaultRequest<'_>) -> Result<Bytes, VaultError> {
        let mut token = self.token().await?;
        let mut response = self.send(request, Some(&token)).await?;
        // Retry with a new token, because the old token may have been revoked or the role's policies may have changed.
        if response.status() == StatusCode::FORBIDDEN
            && let Some(other) = self.replacement_token(&token).await?
        {
            token = other;
            response = self.send(request, Some(&token)).await?;
        }
        match response.status() {
            status if status.is_success() => Ok(response.into_body()),
            StatusCode::FORBIDDEN => Err(self.diagnose_forbidden(request, &token).await),
            _ => Err(self.refusal(request.path, &response)),
        }
    }

    /// Determines the cause of a 403 response by looking up the token. Vault returns 403 both for an invalid token and
    /// for a missing permission.
    async fn diagnose_forbidden(
        &self,
        request: VaultRequest<'_>,
        token: &Secret<String>,
    ) -> VaultError {
        let lookup = self
            .send(VaultRequest::new(LOOKUP, None), Some(token))
            .await;
        match lookup {
            Ok(response) if response.status() == StatusCode::FORBIDDEN => {
                let text = format!(
                    "Vault does not accept the token: it has expired or was revoked, or it may not read {LOOKUP}"
                );
                VaultError::new(VaultFault::Token, text)
            }
            Ok(_) if request.path.ends_with("sign-self-issued") => {
                denied("update and sudo", request.path)
            }
            Ok(_) => denied(request.body.map_or("read", |_| "update"), request.path),
            Err(why) => why,
        }
    }

    async fn token(&self) -> Result<Secret<String>, VaultError> {
        let mut session = self.session.lock().await;
        match (&session.token, &session.failure) {
            (Some(token), _) => Ok(token.clone()),
            (None, Some(failure)) if self.clock.monotonic() < session.next_login => {
                Err(failure.clone())
            }
            (None, _) => self.log_in(&mut session).await,
        }
    }

    /// Returns a replacement for the `refused` token, logging in again if the backoff allows it. Returns `None` if no
    /// different token is available.
    async fn replacement_token(
        &self,
        refused: &Secret<String>,
    ) -> Result<Option<Secret<String>>, VaultError> {
        let mut session = self.session.lock().await;
        let is_refused = |token: &Secret<String>| token.reveal() == refused.reveal();
        if session.token.as_ref().is_none_or(is_refused)
            && self.clock.monotonic() >= session.next_login
        {
            self.log_in(&mut session).await?;
        }
        Ok(session.token.clone().filter(|token| !is_refused(token)))
    }

    async fn log_in(&self, session: &mut VaultSession) -> Result<Secret<String>, VaultError> {
        let token = self.new_token().await;
        let now = self.clock.monotonic();
        if now > session.next_login + LOGIN_BACKOFF.max() {
            session.backoff.reset();
        }
        // Skip the login backoff if Vault is unreachable or sealed, because outages are throttled separately.
        let is_unavailable =
            |why: &VaultError| matches!(why.fault, VaultFault::Unreachable | VaultFault::Sealed);
        if !token.as_ref().is_err_and(is_unavailable) {
            session.next_login = now + session.backoff.fail();
        }
        session.failure = token.as_ref().err().cloned();
        if let Ok(token) = &token {
            session.token = Some(token.clone());
        }
        token
    }

    async fn new_token(&self) -> Result<Secret<String>, VaultError> {
        let unusable = |why: String| {
            VaultError::new(VaultFault::Token, format!("cannot log in to Vault: {why}"))
        };
        let login = match &self.settings.credentials {
            VaultCredentials::Token(token) => return Ok(token.clone()),
            VaultCredentials::TokenFile(path) => {
                return read_credential(path, false).map_err(unusable);
            }
            VaultCredentials::Login(login) => login,
        };
        let path = format!("auth/{}/login", login.mount_path);
        let body = login.body().map_err(unusable)?;
        let response = self
            .send(VaultRequest::new(&path, Some(&body)), None)
            .await?;
        let answer: Value = serde_json::from_slice(response.body()).unwrap_or_default();
        let Some(token) = answer["auth"]["client_token"].as_str() else {
            let why = self.refusal(&path, &response);
            return Err(match why.fault {
                VaultFault::Unreachable | VaultFault::Sealed => why,
                _ => unusable(why.to_string()),
            });
        };
        tracing::info!(vault.auth_method = %login.mount_path, "logged in to Vault");
        Ok(Secret::new(token.to_owned()))
    }

    /// Sends a request, following a standby server's redirect to the active Vault server.
    async fn send(
        &self,
        request: VaultRequest<'_>,
        token: Option<&Secret<String>>,
    ) -> Result<Response<Bytes>, VaultError> {
        if let Some((until, why)) = &*self.recent_outage.lock()
            && self.clock.monotonic() < *until
        {
            return Err(why.clone());
        }
        let address = &self.settings.address;
        let sending = async {
            let url = format!("{address}/v1/{}", request.path);
            let response = self
                .transport
                .send(self.http_request(request, &url, token)?)
                .await?;
            let location = response
                .headers()
                .get(LOCATION)
                .and_then(|url| url.to_str().ok());
            let is_as_secure =
                |url: &&str| url.starts_with("https:") || address.starts_with("http:");
            match location.filter(is_as_secure) {
                Some(url) if response.status() == StatusCode::TEMPORARY_REDIRECT => {
                    self.transport
                        .send(self.http_request(request, url, token)?)
                        .await
                }
                _ => Ok(response),
            }
        };
        let why = match tokio::time::timeout(request.timeout, sending).await {
            Ok(Ok(response)) => return Ok(response),
            Ok(Err(why)) => why,
            Err(_) => format!("no response within {}", duration::format(request.timeout)),
        };
        let why = VaultError::new(
            VaultFault::Unreachable,
            format!("cannot reach Vault at {address}: {why}"),
        );
        *self.recent_outage.lock() = Some((self.clock.monotonic() + FAIL_FAST_PERIOD, why.clone()));
        Err(why)
    }

    fn http_request(
        &self,
        request: VaultRequest<'_>,
        url: &str,
        token: Option<&Secret<String>>,
    ) -> Result<Request<Bytes>, String> {
        let method = request.body.map_or(Method::GET, |_| Method::POST);
        // Vault Agent can be configured to reject requests without the `x-vault-request` header.
        let mut http = Request::builder()
            .method(method)
            .uri(url)
            .header("x-vault-request", "true");
        if let Some(token) = token {
            http = http.header("x-vault-token", token.reveal());
        }
        let namespaces = [request.namespace, &self.settings.namespace];
        if let Some(namespace) = namespaces.into_iter().find(|name| !name.is_empty()) {
            http = http.header("x-vault-namespace", namespace);
        }
        let body = request.body.map(Value::to_string).unwrap_or_default();
        http.body(body.into()).map_err(|why| why.to_string())
    }

    fn refusal(&self, path: &str, response: &Response<Bytes>) -> VaultError {
        let answer: Value = serde_json::from_slice(response.body()).unwrap_or_default();
        let errors = answer["errors"]
            .as_array()
            .into_iter()
            .flatten()
            .filter_map(Value::as_str);
        let words: Vec<&str> = errors.flat_map(str::split_whitespace).collect();
        let message: String = words.join(" ").chars().take(MESSAGE_CHARS_MAX).collect();
        let address = &self.settings.address;
        let status = response.status();
        let fault = match status {
            _ if message.contains("is sealed") => {
                return VaultError::new(
                    VaultFault::Sealed,
                    format!("Vault at {address} is sealed"),
                );
            }
            StatusCode::NOT_FOUND => VaultFault::NotFound,
            StatusCode::TOO_MANY_REQUESTS
            | StatusCode::BAD_GATEWAY
            | StatusCode::SERVICE_UNAVAILABLE
            | StatusCode::GATEWAY_TIMEOUT => VaultFault::Unreachable,
            _ => VaultFault::Refused,
        };
        VaultError::new(
            fault,
            format!("Vault at {address} returned {status} for {path}: {message}"),
        )
    }
}

fn denied(capability: &str, path: &str) -> VaultError {
    let text = format!("the policies of the Vault token lack {capability} on the path {path}");
    VaultError::new(VaultFault::Denied, text)
}

/// Returns the non-empty string field `name` from the `data` object of a response.
pub(crate) fn data_text(answer: &Value, name: &str) -> Result<String, VaultError> {
    let text = answer["data"][name]
        .as_str()
        .filter(|text| !text.is_empty());
    let missing = || {
        VaultError::new(
            VaultFault::Refused,
            format!("Vault's response has no {name}"),
        )
    };
    text.map(str::to_owned).ok_or_else(missing)
}
