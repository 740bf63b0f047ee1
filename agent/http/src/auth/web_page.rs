//! Requests of web pages.
//!
//! A browser sends requests to this API for any page that it shows, even if only its own machine can reach the API. Only
//! pages of this API's origin may use it. A page can pretend to be one if its own host name resolves to this machine
//! (DNS rebinding); its requests then have that name in `Host`.
//!
//! Owns: refusing both. Programs do not send the headers of browsers, and are not affected by the first check.
//! Never: looks at tokens. Requests that another agent forwards were checked there.
//! Source: Fetch Metadata Request Headers (W3C); Fetch standard, "Origin header"; RFC 6761 §6.3.

use std::net::IpAddr;

use http::header::{ACCESS_CONTROL_ALLOW_ORIGIN, HOST, HeaderName, ORIGIN};
use http::request::Parts;
use http::{Method, StatusCode};

use crate::api::HttpApi;
use crate::request::error::ApiError;
use crate::request::request_checks::HeadSummary;
use crate::router::ConnectionSource;

const FETCH_SITE: HeaderName = HeaderName::from_static("sec-fetch-site");
const FETCH_MODE: HeaderName = HeaderName::from_static("sec-fetch-mode");
const FETCH_DESTINATION: HeaderName = HeaderName::from_static("sec-fetch-dest");

/// Names of the host for containers on it. Only their engine resolves them, never a name server on the Internet.
const CONTAINER_HOST_NAMES: [&str; 2] = ["host.docker.internal", "host.containers.internal"];

impl HttpApi {
    /// Refuses requests of web pages from other origins.
    pub(crate) fn check_web_page(
        &self,
        head: &Parts,
        summary: HeadSummary,
        source: ConnectionSource,
    ) -> Result<(), ApiError> {
        let host = requested_host(head);
        if summary.has_browser_headers
            && is_from_other_origin(head, host)
            && !self.allows_origin(text(head, ORIGIN))
        {
            return Err(other_origin(text(head, ORIGIN)));
        }
        // With ACLs, a page needs a token, which the browser does not add by itself.
        if !source.is_loopback || self.deps.access.is_enabled() {
            return Ok(());
        }
        match host.map(without_port) {
            Some(host) if !host.is_empty() && !self.is_own_name(host) => Err(unknown_host(host)),
            _ => Ok(()),
        }
    }

    /// Whether the configuration allows pages of an origin: by `http_config.response_headers`, or because a reverse
    /// proxy publishes this API there.
    fn allows_origin(&self, origin: Option<&str>) -> bool {
        let mut headers = self.config.response_headers.iter();
        let allowed = headers.any(|(name, value)| {
            let value = value.as_bytes();
            name == ACCESS_CONTROL_ALLOW_ORIGIN
                && (value == b"*" || origin.is_some_and(|origin| value == origin.as_bytes()))
        });
        let host = origin.and_then(|origin| Some(without_port(origin.split_once("://")?.1)));
        allowed || host.is_some_and(|host| self.is_published_name(host))
    }

    /// Whether only this machine can have this name, so that no page from elsewhere can.
    fn is_own_name(&self, host: &str) -> bool {
        let host = host.strip_suffix('.').unwrap_or(host);
        let is = |name: &str| host.eq_ignore_ascii_case(name);
        is("localhost")
            || is_ipv4_address(host)
            || host.parse::<IpAddr>().is_ok()
            || ends_with_label(host, "localhost")
            || self.is_node_name(host)
            || CONTAINER_HOST_NAMES.iter().any(|name| is(name))
            || self.is_published_name(host)
    }

    /// Whether `host` is the name of this agent's node, also as a DNS name: `web1` or `web1.node.dc1.consul`.
    fn is_node_name(&self, host: &str) -> bool {
        let info = &self.deps.info;
        let node = &info.node_name;
        let domain = info.domain.trim_end_matches('.');
        if host.eq_ignore_ascii_case(node) {
            return true;
        }
        let begins = host
            .get(..node.len())
            .is_some_and(|start| start.eq_ignore_ascii_case(node));
        !node.is_empty()
            && !domain.is_empty()
            && begins
            && host[node.len()..].starts_with('.')
            && ends_with_label(host, domain)
    }

    /// Whether `http_config.allowed_hosts` has this name.
    fn is_published_name(&self, host: &str) -> bool {
        let mut names = self.config.allowed_hosts.iter();
        names.any(|name| name.eq_ignore_ascii_case(host))
    }
}

/// Whether `host` has only digits and dots: browsers never look such a host up. Most clients send one, and parsing it for
/// each request takes longer.
fn is_ipv4_address(host: &str) -> bool {
    let mut bytes = host.bytes();
    !host.is_empty() && bytes.all(|byte| byte.is_ascii_digit() || byte == b'.')
}

/// Whether `host` is a name below `domain`.
fn ends_with_label(host: &str, domain: &str) -> bool {
    let Some(at) = host.len().checked_sub(domain.len()).filter(|at| *at > 0) else {
        return false;
    };
    host.as_bytes()[at - 1] == b'.'
        && host
            .get(at..)
            .is_some_and(|end| end.eq_ignore_ascii_case(domain))
}

fn text(head: &Parts, name: HeaderName) -> Option<&str> {
    head.headers.get(name)?.to_str().ok()
}

/// Host and port that the client requested.
fn requested_host(head: &Parts) -> Option<&str> {
    let authority = head.uri.authority().map(http::uri::Authority::as_str);
    authority.or_else(|| text(head, HOST))
}

/// `host` without its port and the brackets of an IPv6 address.
fn without_port(host: &str) -> &str {
    if let Some(address) = host.strip_prefix('[') {
        return address.split(']').next().unwrap_or(address);
    }
    host.split(':').next().unwrap_or(host)
}

/// Whether a page of another origin sent the request. `host`: the requested host and port.
fn is_from_other_origin(head: &Parts, host: Option<&str>) -> bool {
    match text(head, FETCH_SITE) {
        // `none`: the user entered the address.
        Some("same-origin" | "none") => false,
        Some(_) => !is_followed_link(head),
        // Browsers send `Sec-Fetch-Site` only to secure addresses and to loopback ones.
        None => head.headers.get(ORIGIN).is_some_and(|origin| {
            let origin = origin.to_str().unwrap_or_default();
            let page = origin.split_once("://").map(|(_, host)| host);
            let same = page
                .zip(host)
                .map(|(page, host)| page.eq_ignore_ascii_case(host));
            same != Some(true)
        }),
    }
}

/// Whether the user followed a link to this address. The page with the link cannot read the response.
fn is_followed_link(head: &Parts) -> bool {
    head.method == Method::GET
        && text(head, FETCH_MODE) == Some("navigate")
        && text(head, FETCH_DESTINATION) == Some("document")
}

fn other_origin(origin: Option<&str>) -> ApiError {
    let origin = origin.unwrap_or("another origin");
    let text = format!(
        "Web pages of {origin} may not use this API. To allow it, set Access-Control-Allow-Origin in http_config.response_headers; if a reverse proxy publishes the API there, add the name to http_config.allowed_hosts"
    );
    ApiError::new(StatusCode::FORBIDDEN, "http.cross_origin", text)
}

fn unknown_host(host: &str) -> ApiError {
    let text = format!(
        "This agent is not known as {host:?}, so the request may come from a web page that pretends to be local. If clients or a reverse proxy use this name, add it to http_config.allowed_hosts"
    );
    ApiError::new(StatusCode::FORBIDDEN, "http.host", text)
}

#[cfg(test)]
mod tests {
    use http::Request;

    use super::*;

    fn head(method: Method, headers: &[(&str, &str)]) -> Parts {
        let mut request = Request::builder().method(method).uri("/v1/kv/a");
        for (name, value) in headers {
            request = request.header(*name, *value);
        }
        request.body(()).unwrap().into_parts().0
    }

    #[test]
    fn browser_headers_identify_the_page_of_a_request() {
        type Headers<'a> = &'a [(&'static str, &'static str)];
        const LINK: [(&str, &str); 3] = [
            ("sec-fetch-site", "cross-site"),
            ("sec-fetch-mode", "navigate"),
            ("sec-fetch-dest", "document"),
        ];
        let frame = [LINK[0], LINK[1], ("sec-fetch-dest", "iframe")];
        let here = ("origin", "http://10.0.0.1:8500");
        let cases: [(Method, Headers<'_>, bool); 11] = [
            (Method::PUT, &[], false),
            (Method::PUT, &[("sec-fetch-site", "same-origin")], false),
            (Method::GET, &[("sec-fetch-site", "none")], false),
            (Method::GET, &[("sec-fetch-site", "same-site")], true),
            (Method::GET, &[("sec-fetch-site", "cross-site")], true),
            (Method::GET, &LINK, false),
            (Method::POST, &LINK, true),
            (Method::GET, &frame, true),
            (Method::PUT, &[here], false),
            (Method::PUT, &[("origin", "http://evil.example")], true),
            (Method::PUT, &[("origin", "null")], true),
        ];
        for (method, headers, foreign) in cases {
            let head = head(method, headers);
            let found = is_from_other_origin(&head, Some("10.0.0.1:8500"));
            assert_eq!(found, foreign, "{headers:?}");
        }
    }

    #[test]
    fn ports_and_brackets_do_not_belong_to_a_name() {
        for (host, name) in [
            ("localhost:8500", "localhost"),
            ("localhost", "localhost"),
            ("[::1]:8500", "::1"),
            ("127.0.0.1:80", "127.0.0.1"),
            ("", ""),
        ] {
            assert_eq!(without_port(host), name);
        }
        assert!(ends_with_label("a.LOCALHOST", "localhost"));
        assert!(!ends_with_label("evillocalhost", "localhost"));
        assert!(!ends_with_label("localhost", "localhost"));
        assert!(!ends_with_label("é", "localhost"));
    }
}
