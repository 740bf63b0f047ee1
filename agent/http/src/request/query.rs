//! Query string parsing and percent-encoding, compatible with Go's `net/url`.
//!
//! [`QueryString`] supports repeated names, names without a value, and `+` as a space. The parameters are interpreted
//! by [`super::options`] and by the handlers.
//!
//! See the Go documentation of `url.ParseQuery`.

use std::borrow::Cow;

use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};

/// Maximum number of query parameters per request. Legitimate requests use far fewer.
pub(crate) const PARAMETERS_MAX: usize = 512;

/// Maximum number of characters of an invalid name-value pair to include in an error.
const ERROR_PAIR_CHARS_MAX: usize = 80;

/// A parsed query string that preserves the order of the parameters.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct QueryString {
    pairs: Vec<(String, String)>,
}

/// Error returned when parsing a query string fails.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum QueryStringError {
    /// More parameters than [`PARAMETERS_MAX`].
    TooMany,
    /// A pair contains an invalid escape or a semicolon. Skipping the pair could silently drop a filter.
    Broken(String),
}

impl QueryString {
    /// Parses a query string. Rejects the same pairs as Go's parser.
    pub(crate) fn parse(text: &str) -> Result<Self, QueryStringError> {
        let mut pairs = Vec::new();
        for pair in text.split('&').filter(|pair| !pair.is_empty()) {
            let (name, value) = pair.split_once('=').unwrap_or((pair, ""));
            let (false, Some(name), Some(value)) =
                (pair.contains(';'), unescape(name), unescape(value))
            else {
                return Err(QueryStringError::Broken(
                    pair.chars().take(ERROR_PAIR_CHARS_MAX).collect(),
                ));
            };
            if pairs.len() == PARAMETERS_MAX {
                return Err(QueryStringError::TooMany);
            }
            pairs.push((name, value));
        }
        Ok(Self { pairs })
    }

    /// Returns the first value of a parameter. A parameter without a value yields an empty string.
    pub(crate) fn get(&self, name: &str) -> Option<&str> {
        self.pairs
            .iter()
            .find(|(key, _)| key == name)
            .map(|(_, value)| value.as_str())
    }

    /// Returns `true` if the parameter is present, with or without a value.
    pub(crate) fn has(&self, name: &str) -> bool {
        self.get(name).is_some()
    }

    /// Removes all values of a parameter.
    pub(crate) fn remove(&mut self, name: &str) {
        self.pairs.retain(|(key, _)| key != name);
    }

    /// Encodes the parameters, sorted by name, for use in error messages. Omits `token`, because error messages are
    /// logged.
    pub(crate) fn encode(&self) -> String {
        let shown = self.pairs.iter().filter(|(name, _)| name != "token");
        let mut pairs: Vec<_> = shown.collect();
        pairs.sort_by(|a, b| a.0.cmp(&b.0));
        let encoded = pairs
            .iter()
            .map(|(name, value)| format!("{}={}", escape(name), escape(value)));
        encoded.collect::<Vec<_>>().join("&")
    }

    /// Returns all values of a repeatable parameter.
    pub(crate) fn all<'a>(&'a self, name: &'a str) -> impl Iterator<Item = &'a str> {
        self.pairs
            .iter()
            .filter(move |(key, _)| key == name)
            .map(|(_, value)| value.as_str())
    }
}

/// Escapes a component of a query string like Go.
fn escape(text: &str) -> String {
    percent_encode(text, false).replace("%20", "+")
}

/// Unescapes a component of a query string: `%xx`, and `+` for a space. Invalid UTF-8 is replaced.
fn unescape(text: &str) -> Option<String> {
    if !text.bytes().any(|byte| matches!(byte, b'%' | b'+')) {
        return Some(text.to_owned());
    }
    let bytes = percent_decode(text.replace('+', " ").as_bytes())?.into_owned();
    Some(
        String::from_utf8(bytes)
            .unwrap_or_else(|error| String::from_utf8_lossy(error.as_bytes()).into_owned()),
    )
}

/// Percent-encodes all characters except the unreserved characters of RFC 3986. If `path` is true, slashes are also
/// left unescaped.
#[must_use]
pub fn percent_encode(text: &str, path: bool) -> String {
    const ESCAPED: &AsciiSet = &NON_ALPHANUMERIC
        .remove(b'-')
        .remove(b'.')
        .remove(b'_')
        .remove(b'~');
    const ESCAPED_IN_PATH: &AsciiSet = &ESCAPED.remove(b'/');
    utf8_percent_encode(text, if path { ESCAPED_IN_PATH } else { ESCAPED }).to_string()
}

/// Decodes `%xx` escapes in a single pass. Returns `None` if an escape is invalid.
pub(crate) fn percent_decode(bytes: &[u8]) -> Option<Cow<'_, [u8]>> {
    if !bytes.contains(&b'%') {
        return Some(Cow::Borrowed(bytes));
    }
    let mut out = Vec::with_capacity(bytes.len());
    let mut at = 0;
    while at < bytes.len() {
        if bytes[at] == b'%' {
            let high = hex(*bytes.get(at + 1)?)?;
            let low = hex(*bytes.get(at + 2)?)?;
            out.push(high << 4 | low);
            at += 3;
        } else {
            out.push(bytes[at]);
            at += 1;
        }
    }
    Some(Cow::Owned(out))
}

fn hex(digit: u8) -> Option<u8> {
    char::from(digit)
        .to_digit(16)
        .and_then(|value| u8::try_from(value).ok())
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn paths_and_values_are_escaped_byte_by_byte() {
        assert_eq!(
            percent_encode("/v1/kv/a b/é//", true),
            "/v1/kv/a%20b/%C3%A9//"
        );
        assert_eq!(percent_encode("a/b&c=d+e", false), "a%2Fb%26c%3Dd%2Be");
    }

    #[test]
    fn parses_repeated_and_valueless_parameters() {
        let query = QueryString::parse("recurse&tag=a&tag=b%20c&x=1+2&&separator=/").unwrap();
        assert!(query.has("recurse"));
        assert_eq!(query.get("recurse"), Some(""));
        assert_eq!(query.all("tag").collect::<Vec<_>>(), ["a", "b c"]);
        assert_eq!(query.get("x"), Some("1 2"));
        assert_eq!(query.get("separator"), Some("/"));
    }

    #[test]
    fn malformed_pair_is_rejected_and_included_in_error() {
        for (text, pair) in [
            ("a=1&bad=%zz", "bad=%zz"),
            ("%=1&a", "%=1"),
            ("y;z=1", "y;z=1"),
        ] {
            assert_eq!(
                QueryString::parse(text),
                Err(QueryStringError::Broken(pair.into()))
            );
        }
        let Err(QueryStringError::Broken(pair)) =
            QueryString::parse(&format!("{}=%z", "x".repeat(9_000)))
        else {
            panic!("refused");
        };
        assert_eq!(pair.len(), ERROR_PAIR_CHARS_MAX);
    }

    #[test]
    fn encode_sorts_parameters_by_name_and_omits_token() {
        assert_eq!(
            QueryString::parse("b=x/y&a&token=t&c=1+2")
                .unwrap()
                .encode(),
            "a=&b=x%2Fy&c=1+2"
        );
    }

    #[test]
    fn too_many_parameters_are_rejected() {
        assert_eq!(
            QueryString::parse(&"a&".repeat(PARAMETERS_MAX + 1)),
            Err(QueryStringError::TooMany)
        );
        assert!(QueryString::parse(&"a&".repeat(PARAMETERS_MAX)).is_ok());
    }

    #[test]
    fn escapes_are_decoded_once() {
        assert_eq!(
            percent_decode(b"a%2Fb%252F%ff").unwrap().as_ref(),
            b"a/b%2F\xff"
        );
        assert_eq!(percent_decode(b"a%2"), None);
        assert_eq!(percent_decode(b"a%g0"), None);
    }

    proptest! {
        #[test]
        fn parser_does_not_panic_on_arbitrary_input(text: String) {
            let _ = QueryString::parse(&text);
            let _ = percent_decode(text.as_bytes());
        }
    }
}
