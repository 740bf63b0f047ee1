//! Requests to Vault with a valid token.
//!
//! Owns: the token, its renewal, when to log in again, time limits, and the cause of a failure.
//! Never: waits for a Vault that has just been silent: for a moment, further requests fail at once.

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
/// Time for which requests fail at once after one without a response.
const SILENT_PAUSE: Duration = Duration::from_secs(2);
/// Pauses between logins that do not help.
const LOGIN_BACKOFF: Backoff = Backoff::new(Duration::from_secs(1), Duration::from_secs(10));
const LOOKUP: &str = "auth/token/lookup-self";
/// Maximum length of Vault's own message in an error, in characters.
const MESSAGE_CHARS_MAX: usize = 300;

/// A connection to one Vault.
pub struct VaultClient {
    settings: VaultSettings,
    transport: Arc<dyn VaultTransport>,
    clock: Arc<dyn Clock>,
    /// Locked during a login, so that concurrent requests share it.
    session: tokio::sync::Mutex<VaultSession>,
    /// The last request without a response, and until when it counts, on the monotonic clock.
    silence: Mutex<Option<(Duration, VaultError)>>,
}

struct VaultSession {
    token: Option<Secret<String>>,
    /// Why there is no token.
    failure: Option<VaultError>,
    backoff: Backoff,
    /// On the monotonic clock.
    next_login: Duration,
}

/// A request to a path below `/v1/`.
#[derive(Clone, Copy)]
pub(crate) struct VaultRequest<'a> {
    /// Empty: that of the settings.
    pub(crate) namespace: &'a str,
    pub(crate) path: &'a str,
    /// `None`: the path is read.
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

/// How long the token lasts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TokenValidity {
    /// When to call [`VaultClient::keep_token`] again at the latest.
    pub check_after: Duration,
    /// The end of a token that can neither be renewed nor replaced by a login.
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
            silence: Mutex::default(),
        }
    }

    /// Renews the token in the second half of its TTL, and logs in again when it nears its maximum TTL.
    ///
    /// Errors: there is no valid token.
    pub async fn keep_token(&self) -> Result<TokenValidity, VaultError> {
        let about = self.json(VaultRequest::new(LOOKUP, None)).await?;
        let seconds = |value: &Value| Duration::from_secs(value.as_u64().unwrap_or_default());
        let about = &about["data"];
        let mut left = seconds(&about["ttl"]);
        let granted = seconds(&about["creation_ttl"]);
        let mut validity = TokenValidity {
            check_after: Duration::MAX,
            ends_at: None,
        };
        if about["expire_time"].is_null() {
            return Ok(validity);
        }
        let mut is_ending = about["renewable"] != true;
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

    /// Checks that the token may write to a path, without doing so. A token that may not ask passes.
    pub(crate) async fn require_update(
        &self,
        namespace: &str,
        path: &str,
    ) -> Result<(), VaultError> {
        // Vault answers for the namespace of the token.
        if !namespace.is_empty() && namespace != self.settings.namespace {
            return Ok(());
        }
        let question = json!({"paths": [path]});
        let request = VaultRequest::new("sys/capabilities-self", Some(&question));
        let response = self.send(request, Some(&self.token().await?)).await?;
        let answer: Value = serde_json::from_slice(response.body()).unwrap_or_default();
        let allows = |one: &Value| one == "update" || one == "root";
        match answer["data"][path].as_array() {
            Some(capabilities) if !capabilities.iter().any(allows) => Err(denied("update", path)),
            _ => Ok(()),
        }
    }

    /// The JSON of a successful response; null if it has none.
    pub(crate) async fn json(&self, request: VaultRequest<'_>) -> Result<Value, VaultError> {
        let body = self.call(request).await?;
        Ok(serde_json::from_slice(&body).unwrap_or_default())
    }

    /// The body of a successful response.
    pub(crate) async fn call(&self, request: VaultRequest<'_>) -> Result<Bytes, VaultError> {
        let mut token = self.token().await?;
        let mut response = self.send(request, Some(&token)).await?;
        // The token may have been revoked, or the role may have other policies by now.
        if response.status() == StatusCode::FORBIDDEN
            && let Some(other) = self.other_token(&token).await?
        {
            token = other;
            response = self.send(request, Some(&token)).await?;
        }
        match response.status() {
            status if status.is_success() => Ok(response.into_body()),
            StatusCode::FORBIDDEN => Err(self.why_forbidden(request, &token).await),
            _ => Err(self.refusal(request.path, &response)),
        }
    }

    /// Vault answers in the same way if the token is invalid and if it lacks a permission.
    async fn why_forbidden(&self, request: VaultRequest<'_>, token: &Secret<String>) -> VaultError {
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

    /// Another token than `refused`; `None`: there is none now.
    async fn other_token(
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
        // Vault's absence has a pause of its own.
        let is_away =
            |why: &VaultError| matches!(why.fault, VaultFault::Unreachable | VaultFault::Sealed);
        if !token.as_ref().is_err_and(is_away) {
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

    /// Sends a request, and follows a standby's redirect to the active server.
    async fn send(
        &self,
        request: VaultRequest<'_>,
        token: Option<&Secret<String>>,
    ) -> Result<Response<Bytes>, VaultError> {
        if let Some((until, why)) = &*self.silence.lock()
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
        *self.silence.lock() = Some((self.clock.monotonic() + SILENT_PAUSE, why.clone()));
        Err(why)
    }

    fn http_request(
        &self,
        request: VaultRequest<'_>,
        url: &str,
        token: Option<&Secret<String>>,
    ) -> Result<Request<Bytes>, String> {
        let method = request.body.map_or(Method::GET, |_| Method::POST);
        // Vault Agent can be set to refuse requests without this header.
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

/// A text in the `data` of a response.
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
