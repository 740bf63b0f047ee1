//! Protects the API against cross-origin browser requests and DNS rebinding.
//!
//! Any web page can make a browser send requests to this API, even if the API is only reachable from the local machine.
//! Cross-origin requests are therefore rejected. Non-browser clients do not send the relevant headers and are not
//! affected by this check.
//!
//! A page can appear to be same-origin if its host name resolves to this machine (DNS rebinding). Such requests are
//! detected by their `Host` header.
//!
//! Tokens are not inspected here. Forwarded requests were already checked by the forwarding agent.
//!
//! See Fetch Metadata Request Headers (W3C), the Fetch standard ("Origin header") and RFC 6761 §6.3.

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

/// Host names that containers use to reach the host machine. They are resolved only by the container engine, never by
/// public DNS.
const CONTAINER_HOST_NAMES: [&str; 2] = ["host.docker.internal", "host.containers.internal"];

impl HttpApi {
    /// Rejects cross-origin browser requests and possible DNS rebinding requests.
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
        // With ACLs enabled, DNS rebinding is not a concern: the page would need a token, which browsers do not attach
        // automatically.
        if !source.is_loopback || self.deps.access.is_enabled() {
            return Ok(());
        }
        match host.map(without_port) {
            Some(host) if !host.is_empty() && !self.is_trusted_host(host) => {
                Err(unknown_host(host))
            }
            _ => Ok(()),
        }
    }

    /// Returns `true` if `origin` is allowed, either by the CORS header in `http_config.response_headers` or because
    /// its host is listed in `http_config.allowed_hosts`.
    fn allows_origin(&self, origin: Option<&str>) -> bool {
        let mut headers = self.config.response_headers.iter();
        let allowed = headers.any(|(name, value)| {
            let value = value.as_bytes();
            name == ACCESS_CONTROL_ALLOW_ORIGIN
                && (value == b"*" || origin.is_some_and(|origin| value == origin.as_bytes()))
        });
        let host = origin.and_then(|origin| Some(without_port(origin.split_once("://")?.1)));
        allowed || host.is_some_and(|host| self.is_allowed_host(host))
    }

    /// Returns `true` if `host` is an IP address or a trusted name for this machine, which a remote page cannot use for
    /// DNS rebinding.
    fn is_trusted_host(&self, host: &str) -> bool {
        let host = host.strip_suffix('.').unwrap_or(host);
        let is = |name: &str| host.eq_ignore_ascii_case(name);
        is("localhost")
            || is_ipv4_address(host)
            || host.parse::<IpAddr>().is_ok()
            || ends_with_label(host, "localhost")
            || self.is_node_name(host)
            || CONTAINER_HOST_NAMES.iter().any(|name| is(name))
            || self.is_allowed_host(host)
    }

    /// Returns `true` if `host` is this agent's node name, either bare (`web1`) or as a DNS name
    /// (`web1.node.dc1.consul`).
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

    /// Returns `true` if `host` is listed in `http_config.allowed_hosts`.
    fn is_allowed_host(&self, host: &str) -> bool {
        let mut names = self.config.allowed_hosts.iter();
        names.any(|name| name.eq_ignore_ascii_case(host))
    }
}

/// Returns `true` if `host` consists only of digits and dots. Browsers never resolve such a host through DNS. This is a
/// fast path: most clients send an IPv4 address, and parsing it on every request is slower.
fn is_ipv4_address(host: &str) -> bool {
    let mut bytes = host.bytes();
    !host.is_empty() && bytes.all(|byte| byte.is_ascii_digit() || byte == b'.')
}

/// Returns `true` if `host` is a subdomain of `domain`.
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

/// Returns the host and port that the client requested.
fn requested_host(head: &Parts) -> Option<&str> {
    let authority = head.uri.authority().map(http::uri::Authority::as_str);
    authority.or_else(|| text(head, HOST))
}

/// Strips the port and any IPv6 brackets from `host`.
fn without_port(host: &str) -> &str {
    if let Some(address) = host.strip_prefix('[') {
        return address.split(']').next().unwrap_or(address);
    }
    host.split(':').next().unwrap_or(host)
}

/// Returns `true` if a web page from a different origin sent the request. `host` is the requested host and port.
fn is_from_other_origin(head: &Parts, host: Option<&str>) -> bool {
    match text(head, FETCH_SITE) {
        // The value `none` indicates that the user typed the URL.
        Some("same-origin" | "none") => false,
        Some(_) => !is_top_level_navigation(head),
        // Fall back to `Origin`, because browsers only send `Sec-Fetch-Site` to HTTPS and loopback addresses.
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

/// Returns `true` if the request is a top-level navigation, e.g. from a clicked link. The linking page cannot read the
/// response.
fn is_top_level_navigation(head: &Parts) -> bool {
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
    fn cross_origin_requests_are_detected_from_browser_headers() {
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
    fn host_matching_strips_port_and_respects_label_boundaries() {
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
