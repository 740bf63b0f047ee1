//! Extracts tokens from the headers, query parameters or cookies of a request.
//!
//! The tokens are not parsed here. See RFC 6750 §2 and RFC 6265 §4.2.1.

use std::fmt;

use weft_catalog::request_conditions::RequestAttributes;

use super::plan::TokenLocation;
use super::refusal::TokenRefusal;

impl TokenLocation {
    /// Returns the token at this location, if any.
    ///
    /// Returns an error if there are multiple values, because the application might use a different value than the
    /// proxy verified.
    pub(super) fn find<'r>(
        &self,
        request: &RequestAttributes<'r>,
    ) -> Result<Option<&'r str>, TokenRefusal> {
        let found: Vec<&[u8]> = match self {
            Self::Header { name, prefix, .. } => {
                let values = (request.field)(name);
                let is_token = |value: &&[u8]| after_prefix(value, prefix).is_some();
                // If any value is a token, collect all values of the header, because the application might treat an
                // additional value as a second token.
                if values.iter().any(is_token) {
                    let values = values.into_iter();
                    let tokens = values.map(|value| after_prefix(value, prefix).unwrap_or(value));
                    tokens.collect()
                } else {
                    Vec::new()
                }
            }
            Self::Query(name) => {
                let pairs = request.query.split('&').filter(|pair| !pair.is_empty());
                let pairs = pairs.map(|pair| pair.split_once('=').unwrap_or((pair, "")));
                let same = pairs.filter(|(key, _)| is_parameter(key, name));
                same.map(|(_, value)| value.as_bytes()).collect()
            }
            Self::Cookie(name) => {
                let lines = (request.field)("cookie").into_iter();
                let pairs = lines.flat_map(|line| line.split(|byte| *byte == b';'));
                let values = pairs.filter_map(|pair| {
                    let pair = pair.trim_ascii().strip_prefix(name.as_bytes())?;
                    pair.trim_ascii_start().strip_prefix(b"=")
                });
                let values = values.map(|value| unquoted(value.trim_ascii()));
                values.collect()
            }
        };
        match found[..] {
            [] | [b""] => Ok(None),
            // Tokens are ASCII. Replace invalid UTF-8 with a placeholder that is later rejected as malformed.
            [token] => Ok(Some(std::str::from_utf8(token).unwrap_or("?"))),
            _ => Err(TokenRefusal::new(
                "jwt.malformed",
                format!("the request has the {self} several times"),
            )),
        }
    }
}

impl fmt::Display for TokenLocation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Header { name, .. } => write!(f, "header {name}"),
            Self::Query(name) => write!(f, "parameter {name}"),
            Self::Cookie(name) => write!(f, "cookie {name}"),
        }
    }
}

/// Strips `prefix` from a header value, ignoring case (RFC 9110 §11.1).
fn after_prefix<'v>(value: &'v [u8], prefix: &str) -> Option<&'v [u8]> {
    let (start, rest) = value.split_at_checked(prefix.len())?;
    let is_same = start.eq_ignore_ascii_case(prefix.as_bytes());
    is_same.then(|| rest.trim_ascii())
}

/// Returns `true` if the query key `key` equals `name` after percent-decoding, as an application would compare it.
fn is_parameter(key: &str, name: &str) -> bool {
    let mut rest = key.as_bytes();
    let digit = |byte: &u8| char::from(*byte).to_digit(16);
    let decoded = std::iter::from_fn(|| {
        let (first, after) = rest.split_first()?;
        rest = after;
        if *first == b'%'
            && let [high, low, after @ ..] = after
            && let (Some(high), Some(low)) = (digit(high), digit(low))
        {
            rest = after;
            return u8::try_from(high * 16 + low).ok();
        }
        Some(if *first == b'+' { b' ' } else { *first })
    });
    decoded.eq(name.bytes())
}

fn unquoted(value: &[u8]) -> &[u8] {
    let inner = value.strip_prefix(b"\"");
    inner
        .and_then(|inner| inner.strip_suffix(b"\""))
        .unwrap_or(value)
}
