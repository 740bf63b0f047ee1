//! Parses and validates the token expiry fields `ExpirationTTL` and `ExpirationTime`.
//!
//! The caller passes in the current time.
//!
//! See the Consul HTTP API docs, "ACL Tokens".

use std::time::Duration;

use serde_json::Value;
use weft_proto::clock::from_rfc3339;
use weft_proto::duration;
use weft_proto::ids::UnixMillis;
use weft_proto::json::{DecodeError, JsonObject};
use weft_proto::v1;

use super::json::NO_TIME;
use crate::request::error::ApiError;

/// Minimum TTL of an expiring token.
pub(super) const TOKEN_TTL_MIN: Duration = Duration::from_secs(60);
/// Maximum TTL of an expiring token.
pub(super) const TOKEN_TTL_MAX: Duration = Duration::from_secs(86_400);

/// Returns `true` if the token has expired. An expired token grants no permissions and will be deleted soon.
pub(super) fn is_expired(token: &v1::AclToken, now: UnixMillis) -> bool {
    token.expires_millis != 0 && token.expires_millis <= now.get()
}

/// The token expiry specified in a request.
#[derive(Debug, Default)]
pub(super) struct RequestedExpiry {
    ttl_nanos: i64,
    pub(super) time: Option<UnixMillis>,
}

impl RequestedExpiry {
    pub(super) fn parse(object: &JsonObject<'_>) -> Result<Self, DecodeError> {
        let ttl_nanos = match object.get("ExpirationTTL") {
            Some(Value::String(text)) if text.is_empty() => 0,
            Some(Value::String(text)) => duration::parse_nanos(text)
                .map_err(|error| object.bad_value("ExpirationTTL", error))?,
            _ => object.signed("ExpirationTTL")?,
        };
        let text = object.text("ExpirationTime")?;
        let time = if text.is_empty() || text == NO_TIME {
            None
        } else {
            let invalid =
                || object.bad_value("ExpirationTime", format_args!("{text:?} is not a time"));
            Some(from_rfc3339(&text).ok_or_else(invalid)?)
        };
        Ok(Self { ttl_nanos, time })
    }

    /// Returns the expiry time for a new token in Unix milliseconds, or 0 if the token never expires.
    pub(super) fn for_new_token(&self, now: UnixMillis) -> Result<u64, ApiError> {
        let expires = match (self.ttl_nanos, self.time) {
            (0, None) => return Ok(0),
            (0, Some(time)) => time.get(),
            (ttl, _) if ttl < 0 => {
                let ttl = duration::format_nanos(ttl);
                return Err(refused(format!(
                    "Token Expiration TTL '{ttl}' should be > 0"
                )));
            }
            (_, Some(_)) => {
                let text = "Token Expiration TTL and Expiration Time cannot both be set";
                return Err(refused(text.to_owned()));
            }
            (ttl, None) => now.get().saturating_add(ttl.unsigned_abs() / 1_000_000),
        };
        check_lifetime(now, expires)?;
        Ok(expires)
    }

    /// Returns the name of the request field that specifies the expiry.
    pub(super) const fn field(&self) -> &'static str {
        match self.ttl_nanos {
            0 => "ExpirationTime",
            _ => "ExpirationTTL",
        }
    }

    /// Returns `true` if the requested expiry is absent or equal to the expiry of `token`.
    pub(super) fn matches_token(&self, token: &v1::AclToken) -> bool {
        self.ttl_nanos == 0
            && self
                .time
                .is_none_or(|time| time.get() == token.expires_millis)
    }
}

/// Rejects a new token if its lifetime is outside the allowed range.
pub(super) fn check_lifetime(now: UnixMillis, expires_millis: u64) -> Result<(), ApiError> {
    let Some(millis) = expires_millis.checked_sub(now.get()) else {
        let text = "ExpirationTime cannot be before CreateTime";
        return Err(refused(text.to_owned()));
    };
    let lifetime = Duration::from_millis(millis);
    let (limit, bound) = if lifetime > TOKEN_TTL_MAX {
        ("more", TOKEN_TTL_MAX)
    } else if lifetime < TOKEN_TTL_MIN {
        ("less", TOKEN_TTL_MIN)
    } else {
        return Ok(());
    };
    Err(refused(format!(
        "ExpirationTime cannot be {limit} than {} in the future (was {})",
        duration::format(bound),
        duration::format(lifetime)
    )))
}

fn refused(text: String) -> ApiError {
    ApiError::internal("acl.token.expiry", text)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    const NOW: UnixMillis = UnixMillis(1_795_426_313_250);

    fn parse(body: &Value) -> Result<RequestedExpiry, DecodeError> {
        RequestedExpiry::parse(&JsonObject::root(body).unwrap())
    }

    #[test]
    fn token_ttl_must_be_between_one_minute_and_one_day() {
        for (body, expected) in [
            (json!({}), Ok(0)),
            (json!({"ExpirationTTL": ""}), Ok(0)),
            (json!({"ExpirationTTL": "1h"}), Ok(NOW.get() + 3_600_000)),
            (
                json!({"ExpirationTTL": 60_000_000_000_u64}),
                Ok(NOW.get() + 60_000),
            ),
            (
                json!({"ExpirationTime": "2026-11-23T10:31:53.25Z"}),
                Ok(NOW.get() + 3_600_000),
            ),
            (json!({"ExpirationTime": NO_TIME}), Ok(0)),
            (
                json!({"ExpirationTTL": "59s"}),
                Err("ExpirationTime cannot be less than 1m0s in the future (was 59s)"),
            ),
            (
                json!({"ExpirationTTL": "25h"}),
                Err("ExpirationTime cannot be more than 24h0m0s in the future (was 25h0m0s)"),
            ),
            (
                json!({"ExpirationTTL": "-1s"}),
                Err("Token Expiration TTL '-1s' should be > 0"),
            ),
            (
                json!({"ExpirationTime": "2020-01-01T00:00:00Z"}),
                Err("ExpirationTime cannot be before CreateTime"),
            ),
            (
                json!({"ExpirationTTL": "1h", "ExpirationTime": "2026-11-23T10:31:53Z"}),
                Err("Token Expiration TTL and Expiration Time cannot both be set"),
            ),
        ] {
            let found = parse(&body).unwrap().for_new_token(NOW);
            let found = found.map_err(|error| error.text.into_owned());
            assert_eq!(found, expected.map_err(str::to_owned), "{body}");
        }
    }

    #[test]
    fn unparsable_expiration_time_is_rejected() {
        let error = parse(&json!({"ExpirationTime": "tomorrow"})).unwrap_err();
        assert_eq!(
            error.to_string(),
            "field ExpirationTime: \"tomorrow\" is not a time"
        );
    }

    #[test]
    fn token_update_cannot_change_expiry() {
        let token = v1::AclToken {
            expires_millis: NOW.get(),
            ..v1::AclToken::default()
        };
        for (body, same) in [
            (json!({}), true),
            (json!({"ExpirationTime": "2026-11-23T09:31:53.25Z"}), true),
            (json!({"ExpirationTime": "2026-11-23T09:31:54Z"}), false),
            (json!({"ExpirationTTL": "1h"}), false),
        ] {
            assert_eq!(parse(&body).unwrap().matches_token(&token), same, "{body}");
        }
        assert!(is_expired(&token, NOW));
        assert!(!is_expired(&v1::AclToken::default(), NOW));
    }
}
