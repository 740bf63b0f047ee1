//! Lookup table that maps exact hostnames and wildcard patterns to values.
//!
//! Defines pattern precedence and hostname normalization. Checking that a certificate is valid for a hostname is left
//! to the client. See `domains` in the Envoy docs, "Virtual hosts".

use std::borrow::Cow;
use std::collections::HashMap;

/// Maximum length of a hostname (RFC 1035 §2.3.4). Longer names match only the `*` pattern.
const HOST_BYTES_MAX: usize = 253;

/// A map from hostname patterns to values. The order of precedence is: exact name, longest suffix pattern
/// (`*.example.com`), longest prefix pattern (`api.*`), and finally `*`.
#[derive(Debug)]
pub struct HostTable<T> {
    exact: HashMap<Box<str>, T>,
    /// Suffix patterns, keyed by the part after the `*`, such as `.example.com`.
    suffixes: HashMap<Box<str>, T>,
    /// Prefix patterns, keyed by the part before the `*`, such as `api.`.
    prefixes: HashMap<Box<str>, T>,
    any: Option<T>,
}

impl<T> Default for HostTable<T> {
    fn default() -> Self {
        Self {
            exact: HashMap::new(),
            suffixes: HashMap::new(),
            prefixes: HashMap::new(),
            any: None,
        }
    }
}

impl<T> HostTable<T> {
    /// Inserts a value for a hostname or pattern. An existing value is not replaced. An empty pattern is treated as
    /// `*`.
    pub fn insert(&mut self, pattern: &str, value: T) {
        let pattern = pattern.to_ascii_lowercase();
        let (values, key) = match (pattern.strip_prefix('*'), pattern.strip_suffix('*')) {
            (Some(""), _) => {
                self.any.get_or_insert(value);
                return;
            }
            (Some(suffix), _) => (&mut self.suffixes, suffix),
            (None, Some(prefix)) => (&mut self.prefixes, prefix),
            (None, None) if pattern.is_empty() => {
                self.any.get_or_insert(value);
                return;
            }
            (None, None) => (&mut self.exact, pattern.as_str()),
        };
        values.entry(key.into()).or_insert(value);
    }

    /// Returns the best match for `host`, which must have been normalized with [`normalized_host`].
    #[must_use]
    pub fn find(&self, host: &str) -> Option<&T> {
        // Skip pattern matching for overlong names, because a name with many dots would take quadratic time.
        if host.len() > HOST_BYTES_MAX {
            return self.any.as_ref();
        }
        let exact = self.exact.get(host);
        let suffix = || {
            let dots = host
                .match_indices('.')
                .filter(|_| !self.suffixes.is_empty());
            dots.map(|(dot, _)| &host[dot..])
                .find_map(|suffix| self.suffixes.get(suffix))
        };
        let prefix = || {
            let dots = host
                .rmatch_indices('.')
                .filter(|_| !self.prefixes.is_empty());
            dots.map(|(dot, _)| &host[..=dot])
                .find_map(|prefix| self.prefixes.get(prefix))
        };
        exact.or_else(suffix).or_else(prefix).or(self.any.as_ref())
    }
}

/// Returns the lowercase host of an authority (`api.example.com:443`), without the port and trailing dot. Allocates
/// only if the host contains uppercase letters.
#[must_use]
pub fn normalized_host(authority: &str) -> Cow<'_, str> {
    let host = match authority.rfind(':') {
        // A colon inside brackets is part of an IPv6 address, not a port separator.
        Some(colon) if !authority[colon..].contains(']') => &authority[..colon],
        _ => authority,
    };
    let host = host.strip_suffix('.').unwrap_or(host);
    if host.bytes().any(|byte| byte.is_ascii_uppercase()) {
        Cow::Owned(host.to_ascii_lowercase())
    } else {
        Cow::Borrowed(host)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn most_specific_host_pattern_takes_precedence() {
        let patterns = [
            "*",
            "*.example.com",
            "*.b.example.com",
            "API.example.com",
            "web.ingress.*",
            "web.*",
        ];
        let mut table = HostTable::default();
        for pattern in patterns {
            table.insert(pattern, pattern);
            table.insert(pattern, "a second value");
        }
        let long = format!("{}example.com", "a.".repeat(10_000));
        for (authority, expected) in [
            ("api.example.com", "API.example.com"),
            ("Api.Example.Com.:8443", "API.example.com"),
            ("x.example.com", "*.example.com"),
            ("x.b.example.com", "*.b.example.com"),
            ("y.x.b.example.com", "*.b.example.com"),
            ("example.com", "*"),
            ("web.ingress.consul", "web.ingress.*"),
            ("web.ingress.dc1.consul", "web.ingress.*"),
            ("web.other", "web.*"),
            ("[::1]:80", "*"),
            ("[::1]", "*"),
            ("", "*"),
            (long.as_str(), "*"),
        ] {
            let host = normalized_host(authority);
            assert_eq!(table.find(&host), Some(&expected), "{authority}");
        }
        assert_eq!(HostTable::<()>::default().find("api.example.com"), None);
    }
}
