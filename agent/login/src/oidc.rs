//! Browser logins using the OpenID Connect authorization code flow with PKCE.
//!
//! Builds the authorization URL, exchanges the authorization code, and validates the ID token. Opening the browser and
//! listening for the redirect is left to `weft login`.
//!
//! See OpenID Connect Core 1.0 §3.1, RFC 6749 §4.1 and RFC 7636 (PKCE).

mod state;

use std::collections::BTreeMap;
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use http::header::{AUTHORIZATION, CONTENT_TYPE};
use http::{Request, Response, Uri};
use serde::Deserialize;
use serde_json::Value;
use weft_outbound::{escape, form_encoded};
use weft_proto::ids::UnixMillis;
use weft_proto::v1;

use state::{BrowserLogin, BrowserLoginKey};

use crate::bearer_token::parse_bearer;
use crate::claim_rules::check_audience;
use crate::claims::LoginClaims;
use crate::error::LoginError;
use crate::provider::{ProviderAddress, is_loopback};
use crate::provider_metadata::ProviderMetadata;
use crate::settings::{MethodSettings, OidcSettings};
use crate::verifier::LoginVerifier;

/// Maximum time between issuing the authorization URL and receiving the callback.
const LOGIN_TIMEOUT: Duration = Duration::from_secs(10 * 60);
/// Tolerated clock skew between the server that starts a login and the server that completes it.
const CLOCK_DIFFERENCE_MAX: Duration = Duration::from_secs(60);
/// Maximum number of characters of a provider's error to include in an error message.
const ERROR_CHARS_MAX: usize = 200;

/// The provider's response to an authorization code exchange.
#[derive(Deserialize)]
struct TokenResponse {
    id_token: Option<String>,
    access_token: Option<String>,
    error: Option<String>,
    error_description: Option<String>,
}

impl LoginVerifier {
    /// Starts a browser login and returns the authorization URL to open.
    ///
    /// `client_nonce` is a random string that the client sends again with the callback. If it has at least 16
    /// characters, any server can complete the login. With a shorter nonce, only this server can complete the login,
    /// and only until it restarts. `meta` describes the login.
    ///
    /// Fails with [`LoginError::Denied`] if `redirect_uri` is not allowed, or with [`LoginError::Provider`] if the
    /// provider's metadata is unavailable.
    pub async fn oidc_auth_url(
        &self,
        method: &v1::AclAuthMethod,
        redirect_uri: &str,
        client_nonce: &str,
        meta: &BTreeMap<String, String>,
    ) -> Result<String, LoginError> {
        let settings = oidc_settings(method)?;
        if !is_allowed_redirect(redirect_uri, &settings.redirect_uris) {
            return Err(LoginError::denied(
                "login.oidc.redirect_uri",
                format!(
                    "unauthorized redirect_uri: {redirect_uri}. An operator can add it to AllowedRedirectURIs of the \
                     auth method"
                ),
            ));
        }
        let metadata = self.providers.metadata(&settings.discovery).await?;
        let endpoint = endpoint(
            &settings,
            metadata.authorization_endpoint.as_deref(),
            "authorization_endpoint",
        )?;
        let key = BrowserLoginKey::new(&method.name, client_nonce, self.state_secret.reveal());
        let sealed = key.seal(&BrowserLogin {
            redirect_uri: redirect_uri.to_owned(),
            began_millis: self.clock.wall().get(),
            meta: meta.clone(),
        })?;
        let scopes = std::iter::once("openid").chain(settings.scopes.iter().map(String::as_str));
        let scopes = scopes.collect::<Vec<_>>().join(" ");
        let acr_values = settings.acr_values.join(" ");
        let mut fields = vec![
            ("response_type", "code"),
            ("client_id", settings.client_id.as_str()),
            ("redirect_uri", redirect_uri),
            ("scope", scopes.as_str()),
            ("state", sealed.state.as_str()),
            ("nonce", sealed.nonce.as_str()),
            ("code_challenge", sealed.code_challenge.as_str()),
            ("code_challenge_method", "S256"),
        ];
        if !acr_values.is_empty() {
            fields.push(("acr_values", acr_values.as_str()));
        }
        let separator = if endpoint.url().contains('?') {
            '&'
        } else {
            '?'
        };
        Ok(format!(
            "{}{separator}{}",
            endpoint.url(),
            form_encoded(&fields)
        ))
    }

    /// Completes a browser login using the `state` and `code` from the provider's redirect.
    ///
    /// Fails with [`LoginError::Denied`] if the user must restart the login, or with [`LoginError::Provider`] if a
    /// request to the provider fails.
    pub async fn oidc_callback(
        &self,
        method: &v1::AclAuthMethod,
        state: &str,
        code: &str,
        client_nonce: &str,
    ) -> Result<LoginClaims, LoginError> {
        let settings = oidc_settings(method)?;
        if code.is_empty() {
            return Err(restart_login_error("the provider has sent no code"));
        }
        let key = BrowserLoginKey::new(&method.name, client_nonce, self.state_secret.reveal());
        let (login, sealed) = key.open(state).ok_or_else(|| {
            restart_login_error(
                "it was started with another ClientNonce, or at a server that has restarted",
            )
        })?;
        check_age(&login, self.clock.wall())?;
        let metadata = self.providers.metadata(&settings.discovery).await?;
        let fields = [
            ("grant_type", "authorization_code"),
            ("code", code),
            ("redirect_uri", login.redirect_uri.as_str()),
            ("code_verifier", sealed.code_verifier.as_str()),
        ];
        let tokens = self.exchange_code(&settings, &metadata, &fields).await?;
        let mut claims = self
            .verify_id_token(&settings, &metadata, &tokens, &sealed.nonce)
            .await?;
        if settings.token.mappings.is_incomplete(&claims) {
            self.add_user_info(&settings, &metadata, &tokens, &mut claims)
                .await;
        }
        if settings.logs_claims {
            tracing::debug!(auth_method = %method.name, %claims, "login with an OpenID Connect provider");
        }
        LoginClaims::from_token_claims(&claims, &settings.token.mappings, login.meta)
    }

    async fn exchange_code(
        &self,
        settings: &OidcSettings,
        metadata: &ProviderMetadata,
        fields: &[(&str, &str)],
    ) -> Result<TokenResponse, LoginError> {
        let endpoint = endpoint(
            settings,
            metadata.token_endpoint.as_deref(),
            "token_endpoint",
        )?;
        let id = settings.client_id.as_str();
        let mut fields = fields.to_vec();
        let mut request = Request::builder()
            .method("POST")
            .header(CONTENT_TYPE, "application/x-www-form-urlencoded");
        match &settings.client_secret {
            // A public client sends its id but no secret (RFC 6749 §4.1.3).
            None => fields.push(("client_id", id)),
            Some(secret) if metadata.wants_secret_in_form() => {
                fields.extend([
                    ("client_id", id),
                    ("client_secret", secret.reveal().as_str()),
                ]);
            }
            Some(secret) => {
                let credential =
                    STANDARD.encode(format!("{}:{}", escape(id), escape(secret.reveal())));
                request = request.header(AUTHORIZATION, format!("Basic {credential}"));
            }
        }
        let connector = &self.providers.connector;
        let response = connector
            .call(&endpoint, request, form_encoded(&fields))
            .await?;
        read_tokens(settings, &endpoint, &response)
    }

    async fn verify_id_token(
        &self,
        settings: &OidcSettings,
        metadata: &ProviderMetadata,
        tokens: &TokenResponse,
        nonce: &str,
    ) -> Result<Value, LoginError> {
        let id_token = tokens.id_token.as_deref().ok_or_else(|| {
            settings
                .discovery
                .unusable_response("it has sent no ID token")
        })?;
        let token = parse_bearer(id_token, &settings.token.algorithms)?;
        let key_set = settings.discovery.endpoint(&metadata.jwks_uri)?;
        let claims = self.providers.verify_signature(&token, &key_set).await?;
        let rules = &settings.token.rules;
        rules.check_oidc_token(&claims, &metadata.issuer, self.clock.wall())?;
        check_audience(&claims, std::slice::from_ref(&settings.client_id))?;
        if claims.get("nonce").and_then(Value::as_str) != Some(nonce) {
            return Err(restart_login_error("the ID token belongs to another login"));
        }
        Ok(claims)
    }

    /// Adds claims that are available only from the provider's `userinfo` endpoint. On failure, logs a warning and
    /// leaves `claims` unchanged, so binding rules are evaluated without the extra claims.
    async fn add_user_info(
        &self,
        settings: &OidcSettings,
        metadata: &ProviderMetadata,
        tokens: &TokenResponse,
        claims: &mut Value,
    ) {
        let (Some(url), Some(token)) = (&metadata.userinfo_endpoint, &tokens.access_token) else {
            return;
        };
        match self.user_info(settings, url, token).await {
            // Use the response only if its `sub` matches the ID token (OpenID Connect Core §5.3.2).
            Ok(info) if info.get("sub") == claims.get("sub") => add_missing(claims, info),
            Ok(_) => {
                tracing::warn!(provider.url = %url, "ignored information about a different user than the user who is logging in");
            }
            Err(error) => {
                tracing::warn!(provider.url = %url, reason = error.reason(), %error, "cannot read additional claims of a user");
            }
        }
    }

    async fn user_info(
        &self,
        settings: &OidcSettings,
        url: &str,
        access_token: &str,
    ) -> Result<Value, LoginError> {
        let endpoint = settings.discovery.endpoint(url)?;
        let request = Request::builder().header(AUTHORIZATION, format!("Bearer {access_token}"));
        let connector = &self.providers.connector;
        let response = connector.call(&endpoint, request, Bytes::new()).await?;
        endpoint.read_json(&response)
    }
}

fn oidc_settings(method: &v1::AclAuthMethod) -> Result<OidcSettings, LoginError> {
    let flag = match MethodSettings::parse(method)? {
        MethodSettings::Oidc(settings) => return Ok(settings),
        MethodSettings::Jwt(_) | MethodSettings::Kubernetes(_) => "-bearer-token-file=FILE",
        MethodSettings::AwsIam(_) => "-aws-auto-bearer-token",
    };
    Err(LoginError::denied(
        "login.method_type",
        format!(
            "the auth method {name:?} is not for logins in the browser: use `weft login -method={name} {flag}`",
            name = method.name
        ),
    ))
}

fn endpoint(
    settings: &OidcSettings,
    url: Option<&str>,
    name: &str,
) -> Result<ProviderAddress, LoginError> {
    let url = url.ok_or_else(|| {
        let message = format!("its metadata has no {name}");
        settings.discovery.unusable_response(&message)
    })?;
    settings.discovery.endpoint(url)
}

fn check_age(login: &BrowserLogin, now: UnixMillis) -> Result<(), LoginError> {
    let began = Duration::from_millis(login.began_millis);
    let now = Duration::from_millis(now.get());
    if began > now + CLOCK_DIFFERENCE_MAX || now.saturating_sub(began) > LOGIN_TIMEOUT {
        return Err(restart_login_error("it took more than 10 minutes"));
    }
    Ok(())
}

fn read_tokens(
    settings: &OidcSettings,
    endpoint: &ProviderAddress,
    response: &Response<Bytes>,
) -> Result<TokenResponse, LoginError> {
    // Parse the body regardless of the status code, because error responses are also JSON (RFC 6749 §5.2).
    let tokens: Option<TokenResponse> = serde_json::from_slice(response.body()).ok();
    let error = tokens.as_ref().and_then(|tokens| tokens.error.as_deref());
    let description = tokens
        .as_ref()
        .and_then(|tokens| tokens.error_description.as_deref())
        .unwrap_or_default();
    let description: String = description.chars().take(ERROR_CHARS_MAX).collect();
    match error {
        None => endpoint.read_json(response),
        Some("invalid_grant") => Err(restart_login_error(&format!(
            "the provider does not accept the code: {description:?}"
        ))),
        Some(error) => {
            let error: String = error.chars().take(ERROR_CHARS_MAX).collect();
            let remedy = if settings.client_secret.is_none() {
                ". The auth method has no OIDCClientSecret: set it, or register a public client"
            } else {
                ""
            };
            Err(endpoint.unusable_response(&format!(
                "it refuses the client of the auth method: {error:?} {description:?}{remedy}"
            )))
        }
    }
}

fn add_missing(claims: &mut Value, info: Value) {
    if let (Value::Object(claims), Value::Object(info)) = (claims, info) {
        for (name, value) in info {
            let claim = claims.entry(name).or_insert(Value::Null);
            if claim.is_null() {
                *claim = value;
            }
        }
    }
}

fn restart_login_error(why: &str) -> LoginError {
    let message = format!("Provider login failed: {why}. Start the login again");
    LoginError::denied("login.oidc", message)
}

/// Returns `true` if `uri` is an allowed redirect URI. The port is ignored for loopback addresses (RFC 8252 §7.3).
fn is_allowed_redirect(uri: &str, allowed: &[String]) -> bool {
    let portless = without_loopback_port(uri);
    allowed.iter().any(|allowed| {
        allowed == uri || (portless.is_some() && without_loopback_port(allowed) == portless)
    })
}

/// Returns the scheme, host and path of a loopback URI, or `None` if `uri` is not a loopback URI.
fn without_loopback_port(uri: &str) -> Option<(String, String, String)> {
    if uri.contains(['#', '@']) {
        return None;
    }
    let uri: Uri = uri.parse().ok()?;
    let host = uri.host().filter(|host| is_loopback(host))?;
    let path = uri.path_and_query().map_or("/", |path| path.as_str());
    Some((
        uri.scheme_str()?.to_owned(),
        host.to_owned(),
        path.to_owned(),
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn redirect_uri_must_match_allowlist_ignoring_loopback_port() {
        let allowed = [
            "http://localhost:8550/oidc/callback".to_owned(),
            "https://consul.example/ui/oidc/callback".to_owned(),
        ];
        for (uri, expected) in [
            ("http://localhost:8550/oidc/callback", true),
            ("http://localhost:41234/oidc/callback", true),
            ("http://localhost/oidc/callback", true),
            ("https://consul.example/ui/oidc/callback", true),
            ("http://localhost:8550/other", false),
            ("https://localhost:8550/oidc/callback", false),
            ("http://127.0.0.1:8550/oidc/callback", false),
            ("https://consul.example:444/ui/oidc/callback", false),
            ("http://localhost@evil.example/oidc/callback", false),
            ("http://localhost.evil.example/oidc/callback", false),
            ("", false),
        ] {
            assert_eq!(is_allowed_redirect(uri, &allowed), expected, "{uri}");
        }
    }
}
