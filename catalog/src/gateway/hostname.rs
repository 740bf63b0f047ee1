//! Intersects the host names of listeners and routes, and orders host names by specificity.
//!
//! Supports the forms `*`, `*.example.com`, `web.ingress.*` and `api.example.com`. Matching of individual requests
//! happens elsewhere.
//!
//! See "Hostname" in the Kubernetes Gateway API.

use std::cmp::Reverse;

/// Wildcard that matches all host names.
pub(super) const ANY_HOST: &str = "*";

/// Lowercases a host name and strips its port and trailing dot. An empty name becomes `*`.
pub(super) fn normalise(hostname: &str) -> String {
    let is_port = |text: &str| !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_digit());
    let host = match hostname.rsplit_once(':') {
        Some((host, port)) if is_port(port) => host,
        _ => hostname,
    };
    match host.trim_end_matches('.') {
        "" => ANY_HOST.to_owned(),
        host => host.to_ascii_lowercase(),
    }
}

/// Returns the intersection of two normalized host name patterns, or `None` if they do not overlap.
pub(super) fn intersect<'a>(one: &'a str, other: &'a str) -> Option<&'a str> {
    if covers(one, other) {
        Some(other)
    } else {
        covers(other, one).then_some(one)
    }
}

/// Returns `true` if the pattern `wide` matches every host that `narrow` matches.
fn covers(wide: &str, narrow: &str) -> bool {
    if wide == ANY_HOST || wide == narrow {
        return true;
    }
    let suffix = wide.strip_prefix('*');
    suffix.is_some_and(|suffix| narrow.len() > suffix.len() && narrow.ends_with(suffix))
}

/// Sort key that orders normalized host names from most to least specific.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct HostOrder {
    wildcard: HostWildcard,
    length: Reverse<usize>,
    pub(super) hostname: String,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum HostWildcard {
    Absent,
    First,
    Last,
    Everything,
}

impl HostOrder {
    pub(super) fn new(hostname: &str) -> Self {
        let wildcard = match hostname {
            ANY_HOST => HostWildcard::Everything,
            name if name.starts_with('*') => HostWildcard::First,
            name if name.ends_with('*') => HostWildcard::Last,
            _ => HostWildcard::Absent,
        };
        Self {
            wildcard,
            length: Reverse(hostname.len()),
            hostname: hostname.to_owned(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn intersect_returns_more_specific_hostname() {
        for (one, other, expected) in [
            ("*", "*", Some("*")),
            ("*", "a.example.com", Some("a.example.com")),
            ("*.example.com", "a.example.com", Some("a.example.com")),
            ("*.example.com", "b.a.example.com", Some("b.a.example.com")),
            ("*.example.com", "*.a.example.com", Some("*.a.example.com")),
            ("*.example.com", "example.com", None),
            ("*.example.com", "a.example.org", None),
            ("*.example.com", "badexample.com", None),
            ("a.example.com", "b.example.com", None),
        ] {
            assert_eq!(intersect(one, other), expected, "{one} {other}");
            assert_eq!(intersect(other, one), expected, "{other} {one}");
        }
    }

    #[test]
    fn hostnames_sort_from_most_to_least_specific() {
        let sorted = [
            "api.example.com",
            "a.example.com",
            "*.a.example.com",
            "*.example.com",
            "web.ingress.*",
            "*",
        ];
        let mut names = sorted;
        names.reverse();
        names.sort_by_key(|name| HostOrder::new(name));
        assert_eq!(names, sorted);
        for (written, expected) in [
            ("API.Example.com.:8080", "api.example.com"),
            ("", "*"),
            ("web.ingress.*", "web.ingress.*"),
        ] {
            assert_eq!(normalise(written), expected);
        }
    }
}
