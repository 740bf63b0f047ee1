//! Normalizes lenient URL forms that Go accepts, and that therefore appear in Consul configurations.

use std::borrow::Cow;

/// Builds an HTTP request target. An empty path becomes `/` (RFC 9112, 3.2.1), even if a query follows.
#[must_use]
pub fn request_target(path: &str, query: Option<&str>) -> String {
    let path = if path.is_empty() { "/" } else { path };
    query.map_or_else(|| path.to_owned(), |query| format!("{path}?{query}"))
}

/// Inserts `localhost` into a URL that has a port but no host.
#[must_use]
pub fn with_host(url: &str) -> Cow<'_, str> {
    let is_port = |rest: &str| {
        let authority = rest.split(['/', '?', '#']).next().unwrap_or_default();
        authority
            .strip_prefix(':')
            .is_some_and(|port| port.parse::<u16>().is_ok())
    };
    match url.split_once("://") {
        Some((scheme, rest)) if is_port(rest) => format!("{scheme}://localhost{rest}").into(),
        _ => url.into(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn missing_path_and_host_are_filled_with_defaults() {
        assert_eq!(request_target("", Some("probe=1")), "/?probe=1");
        assert_eq!(request_target("/up", None), "/up");
        assert_eq!(with_host("http://:9000?a"), "http://localhost:9000?a");
        for complete in ["http://db:9000/", "http://:secret@db/", "http:///up"] {
            assert_eq!(with_host(complete), complete);
        }
    }
}
