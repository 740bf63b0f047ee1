//! Query strings and percent-encoding as in Go's `net/url`.
//!
//! Owns: [`QueryString`], a parsed query string: repeated names, names without a value, `+` as a space.
//! Never: interprets a parameter; [`super::options`] and the handlers do.
//! Source: Go documentation, `url.ParseQuery`.

use std::borrow::Cow;

use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};

/// Maximum number of parameters of a request; users need only a fraction of it.
pub(crate) const PARAMETERS_MAX: usize = 512;

/// Maximum length of an invalid pair in an error.
const PAIR_SHOWN: usize = 80;

/// A parsed query string, in the order written.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct QueryString {
    pairs: Vec<(String, String)>,
}

/// Why a query string was refused.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum QueryStringError {
    /// More parameters than [`PARAMETERS_MAX`].
    TooMany,
    /// A pair with a broken escape or a semicolon. If it were ignored, a filter could be lost.
    Broken(String),
}

impl QueryString {
    /// Parses a query string. Refuses the same pairs as Go's parser.
    pub(crate) fn parse(text: &str) -> Result<Self, QueryStringError> {
        let mut pairs = Vec::new();
        for pair in text.split('&').filter(|pair| !pair.is_empty()) {
            let (name, value) = pair.split_once('=').unwrap_or((pair, ""));
            let (false, Some(name), Some(value)) =
                (pair.contains(';'), unescape(name), unescape(value))
            else {
                return Err(QueryStringError::Broken(
                    pair.chars().take(PAIR_SHOWN).collect(),
                ));
            };
            if pairs.len() == PARAMETERS_MAX {
                return Err(QueryStringError::TooMany);
            }
            pairs.push((name, value));
        }
        Ok(Self { pairs })
    }

    /// First value of a parameter; empty if it has none.
    pub(crate) fn get(&self, name: &str) -> Option<&str> {
        self.pairs
            .iter()
            .find(|(key, _)| key == name)
            .map(|(_, value)| value.as_str())
    }

    /// Whether a parameter is present, with or without a value.
    pub(crate) fn has(&self, name: &str) -> bool {
        self.get(name).is_some()
    }

    /// The parameters sorted by name and escaped again, for error texts. A token is left out, because they are logged.
    pub(crate) fn encode(&self) -> String {
        let shown = self.pairs.iter().filter(|(name, _)| name != "token");
        let mut pairs: Vec<_> = shown.collect();
        pairs.sort_by(|a, b| a.0.cmp(&b.0));
        let encoded = pairs
            .iter()
            .map(|(name, value)| format!("{}={}", escape(name), escape(value)));
        encoded.collect::<Vec<_>>().join("&")
    }

    /// All values of a repeatable parameter.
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

/// Escapes all characters except RFC 3986's unreserved ones, and slashes if `path` is set.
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

/// Decodes `%xx` once. Returns `None` if an escape is broken.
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
    fn names_repeat_and_stand_alone() {
        let query = QueryString::parse("recurse&tag=a&tag=b%20c&x=1+2&&separator=/").unwrap();
        assert!(query.has("recurse"));
        assert_eq!(query.get("recurse"), Some(""));
        assert_eq!(query.all("tag").collect::<Vec<_>>(), ["a", "b c"]);
        assert_eq!(query.get("x"), Some("1 2"));
        assert_eq!(query.get("separator"), Some("/"));
    }

    #[test]
    fn a_pair_that_cannot_be_read_is_refused_with_its_text() {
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
        assert_eq!(pair.len(), PAIR_SHOWN);
    }

    #[test]
    fn parameters_are_written_by_name() {
        assert_eq!(
            QueryString::parse("b=x/y&a&token=t&c=1+2")
                .unwrap()
                .encode(),
            "a=&b=x%2Fy&c=1+2"
        );
    }

    #[test]
    fn parameters_are_bounded() {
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
        fn any_text_is_parsed_without_panic(text: String) {
            let _ = QueryString::parse(&text);
            let _ = percent_decode(text.as_bytes());
        }
    }
}
