//! Validates the time, issuer and audience claims of a token after its signature has been verified.
//!
//! Implements `BoundIssuer`, `BoundAudiences` and the three leeway settings with Consul's semantics. The caller passes
//! in the current time.
//!
//! See "JSON Web Token (JWT) auth method" in the Consul docs, RFC 7519 §4.1 and OpenID Connect Core §3.1.3.7.

use std::time::Duration;

use serde_json::Value;
use weft_identity::jwt::{audiences, time_claim};
use weft_proto::clock::rfc3339;
use weft_proto::duration;
use weft_proto::ids::UnixMillis;

use crate::error::LoginError;

/// Rules for the standard claims of a token.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct ClaimRules {
    /// The `BoundIssuer` setting. If empty, the issuer is not checked.
    pub(crate) issuer: String,
    /// The `BoundAudiences` setting. The token must list at least one of these audiences.
    pub(crate) audiences: Vec<String>,
    /// Lifetime of a token with no `exp` claim, in seconds from its issue time.
    pub(crate) expiration_leeway: i64,
    /// For a token with no `iat` or `nbf` claim, the number of seconds before `exp` at which it becomes valid.
    pub(crate) not_before_leeway: i64,
    /// Tolerated clock skew, in seconds.
    pub(crate) clock_skew_leeway: i64,
}

impl ClaimRules {
    /// Validates the claims of a token that was verified with static keys or keys from `JWKSURL`.
    pub(crate) fn check(&self, claims: &Value, now: UnixMillis) -> Result<(), LoginError> {
        self.check_times(claims, now)?;
        if !self.issuer.is_empty() {
            check_issuer(claims, &self.issuer)?;
        }
        if self.audiences.is_empty() && !audiences(claims).is_empty() {
            return Err(wrong_audience(
                "audience claim found in JWT but no audiences are bound: an operator must list accepted ones in \
                 BoundAudiences",
            ));
        }
        self.check_audience(claims)
    }

    /// Validates the claims of a token from an OpenID Connect provider. The token must have an `exp` claim, and its
    /// issuer must equal `issuer`.
    pub(crate) fn check_oidc_token(
        &self,
        claims: &Value,
        issuer: &str,
        now: UnixMillis,
    ) -> Result<(), LoginError> {
        if seconds(claims, "exp")? == 0 {
            return Err(without_expiry("the token has no expiration time"));
        }
        self.check_times(claims, now)?;
        check_issuer(claims, issuer)?;
        if !self.issuer.is_empty() {
            check_issuer(claims, &self.issuer)?;
        }
        self.check_audience(claims)
    }

    fn check_times(&self, claims: &Value, now: UnixMillis) -> Result<(), LoginError> {
        let expiry = seconds(claims, "exp")?;
        let issued = seconds(claims, "iat")?.max(seconds(claims, "nbf")?);
        let (start, end) = match (issued, expiry) {
            (0, 0) => {
                let text = "no issue time, notbefore, or expiration time encoded in token";
                return Err(without_expiry(text));
            }
            (0, expiry) => (expiry.saturating_sub(self.not_before_leeway), expiry),
            (issued, 0) => (issued, issued.saturating_add(self.expiration_leeway)),
            (issued, expiry) => (issued, expiry),
        };
        let now_seconds = i64::try_from(now.get() / 1_000).unwrap_or(i64::MAX);
        let ago = now_seconds.saturating_sub(end);
        if ago > self.clock_skew_leeway {
            if expiry == 0 {
                return Err(self.too_old_without_expiry(now_seconds.saturating_sub(issued)));
            }
            let ago = format_seconds(ago);
            return Err(LoginError::denied(
                "login.token.expired",
                format!(
                    "the token expired {ago} ago: log in with a new one. If it is new, compare clocks: this server's \
                     shows {}",
                    rfc3339(now)
                ),
            ));
        }
        let ahead = start.saturating_sub(now_seconds);
        if ahead > self.clock_skew_leeway {
            if issued == 0 {
                return Err(self.too_early_without_start(expiry.saturating_sub(now_seconds)));
            }
            let ahead = format_seconds(ahead);
            return Err(LoginError::denied(
                "login.token.not_yet_valid",
                format!(
                    "the token becomes valid in {ahead}. An operator must compare the clocks of its issuer and of this \
                     server, which shows {}",
                    rfc3339(now)
                ),
            ));
        }
        Ok(())
    }

    fn too_old_without_expiry(&self, age_seconds: i64) -> LoginError {
        let message = format!(
            "the token has no exp claim, so it is valid for only {}, and it is {} old: log in with a new one. Its issuer \
             can add exp, or an operator can raise ExpirationLeeway",
            format_seconds(self.expiration_leeway),
            format_seconds(age_seconds)
        );
        LoginError::denied("login.token.expired", message)
    }

    fn too_early_without_start(&self, seconds_left: i64) -> LoginError {
        let message = format!(
            "the token has no iat or nbf claim, so it is valid only for the last {} before it expires, which is in {}. Its \
             issuer must add iat; for an auth method of type jwt, an operator can raise NotBeforeLeeway instead",
            format_seconds(self.not_before_leeway),
            format_seconds(seconds_left)
        );
        LoginError::denied("login.token.not_yet_valid", message)
    }

    fn check_audience(&self, claims: &Value) -> Result<(), LoginError> {
        if self.audiences.is_empty() {
            return Ok(());
        }
        check_audience(claims, &self.audiences)
    }
}

/// Checks that the token is for at least one of the `accepted` audiences.
pub(crate) fn check_audience(claims: &Value, accepted: &[String]) -> Result<(), LoginError> {
    let found = audiences(claims);
    if found
        .iter()
        .any(|name| accepted.iter().any(|accepted| accepted == name))
    {
        return Ok(());
    }
    Err(wrong_audience(&format!(
        "aud claim does not match any bound audience: the token is for {found:?}, this auth method accepts {accepted:?}"
    )))
}

fn format_seconds(seconds: i64) -> String {
    duration::format(Duration::from_secs(seconds.unsigned_abs()))
}

fn wrong_audience(message: &str) -> LoginError {
    LoginError::denied("login.token.audience", message)
}

fn without_expiry(message: &str) -> LoginError {
    LoginError::denied("login.token.no_expiry", message)
}

fn check_issuer(claims: &Value, expected: &str) -> Result<(), LoginError> {
    let found = claims.get("iss").and_then(Value::as_str);
    if found == Some(expected) {
        return Ok(());
    }
    let found = found.unwrap_or_default();
    Err(LoginError::denied(
        "login.token.issuer",
        format!("the token was issued by {found:?}; this auth method accepts {expected:?}"),
    ))
}

/// Returns a time claim as Unix seconds, or 0 if the claim is absent.
fn seconds(claims: &Value, name: &str) -> Result<i64, LoginError> {
    let time = time_claim(claims, name);
    let time = time.map_err(|message| LoginError::denied("login.token.malformed", message))?;
    Ok(time.unwrap_or_default())
}
