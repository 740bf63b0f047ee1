//! Encodes and parses join tokens, which an operator copies from a server to a new machine.

use aws_lc_rs::digest::{SHA256, digest};
use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use bytes::Bytes;
use prost::Message as _;
use weft_proto::ids::UnixMillis;
use weft_proto::v1;

/// Length of a token's secret in bytes.
pub const SECRET_BYTES: usize = 32;
/// Prefix of every join token. The number is the format version.
const PREFIX: &str = "weft-join-1.";
/// Maximum length of an encoded token, in bytes.
const TEXT_BYTES_MAX: usize = 64 * 1024;

/// A join token, which contains a secret and everything a new machine needs to find and authenticate the servers.
#[derive(Clone)]
pub struct JoinToken(v1::JoinTicket);

impl std::fmt::Debug for JoinToken {
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(out, "JoinToken for node {:?}, secret hidden", self.0.node)
    }
}

/// Error returned when a string is not a usable join token.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum JoinTokenError {
    /// The string is truncated or is not a join token.
    #[error(
        "this is not a join token, or it is incomplete: a join token begins with {PREFIX} and has no spaces; copy all of it from the output of `weft join-token create`"
    )]
    Form,
    #[error("this join token has expired; create a new token with `weft join-token create`")]
    Expired,
}

impl JoinToken {
    /// Creates a token from `ticket`.
    #[must_use]
    pub const fn new(ticket: v1::JoinTicket) -> Self {
        Self(ticket)
    }

    /// Parses a token, ignoring surrounding whitespace. `now` is the wall-clock time.
    ///
    /// A token is treated as expired only one day after its expiry time, because the local clock may be wrong. The
    /// servers enforce the exact expiry.
    ///
    /// Returns a [`JoinTokenError`] if the token is malformed or expired.
    pub fn parse(text: &str, now: UnixMillis) -> Result<Self, JoinTokenError> {
        const DAY_MILLIS: u64 = 86_400_000;
        let text = text.trim();
        let body = text
            .strip_prefix(PREFIX)
            .filter(|body| body.len() <= TEXT_BYTES_MAX)
            .ok_or(JoinTokenError::Form)?;
        let bytes = URL_SAFE_NO_PAD
            .decode(body)
            .map_err(|_| JoinTokenError::Form)?;
        let ticket = v1::JoinTicket::decode(&bytes[..]).map_err(|_| JoinTokenError::Form)?;
        let ticket = Self(ticket);
        let whole = ticket.0.secret.len() == SECRET_BYTES
            && ticket.0.node.is_empty() != ticket.0.node_prefix.is_empty()
            && !ticket.0.servers.is_empty()
            && !ticket.0.ca_der.is_empty();
        if !whole {
            return Err(JoinTokenError::Form);
        }
        if ticket.0.expires_millis.saturating_add(DAY_MILLIS) < now.get() {
            return Err(JoinTokenError::Expired);
        }
        Ok(ticket)
    }

    /// Encodes the token as a string. The string contains the secret, so show it only once, to the operator who created
    /// the token.
    #[must_use]
    pub fn text(&self) -> String {
        format!("{PREFIX}{}", URL_SAFE_NO_PAD.encode(self.0.encode_to_vec()))
    }

    #[must_use]
    pub const fn ticket(&self) -> &v1::JoinTicket {
        &self.0
    }
}

/// Generates a random secret. Returns `None` if the system's random number generator fails.
#[must_use]
pub fn new_secret() -> Option<Bytes> {
    let mut secret = [0_u8; SECRET_BYTES];
    aws_lc_rs::rand::fill(&mut secret).ok()?;
    Some(Bytes::copy_from_slice(&secret))
}

/// Returns the SHA-256 hash of a secret. Servers store this hash instead of the secret.
#[must_use]
pub fn secret_hash(secret: &[u8]) -> Bytes {
    Bytes::copy_from_slice(digest(&SHA256, secret).as_ref())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ticket() -> v1::JoinTicket {
        v1::JoinTicket {
            secret: vec![7; SECRET_BYTES].into(),
            node: "web-1".into(),
            datacenter: "dc1".into(),
            domain: "consul".into(),
            servers: vec!["10.0.0.11:8300".into()],
            ca_der: vec![Bytes::from_static(b"ca")],
            node_prefix: String::new(),
            expires_millis: 1_800_000_000_000,
        }
    }

    #[test]
    fn token_round_trips_and_truncated_or_expired_token_is_rejected() {
        let now = UnixMillis(1_800_000_000_000);
        let text = JoinToken::new(ticket()).text();
        let back = JoinToken::parse(&format!("  {text}\n"), now).unwrap();
        assert_eq!(*back.ticket(), ticket());
        assert!(!format!("{back:?}").contains('7'), "{back:?}");
        for cut in [0, 5, PREFIX.len(), text.len() / 2, text.len() - 4] {
            assert_eq!(
                JoinToken::parse(&text[..cut], now).unwrap_err(),
                JoinTokenError::Form,
                "{cut}"
            );
        }
        for strange in ["", "hvs.CAES", "weft-join-2.AAAA", "weft-join-1.!!!"] {
            assert_eq!(
                JoinToken::parse(strange, now).unwrap_err(),
                JoinTokenError::Form
            );
        }
        let later = UnixMillis(now.get() + 2 * 86_400_000);
        assert_eq!(
            JoinToken::parse(&text, later).unwrap_err(),
            JoinTokenError::Expired
        );
    }
}
