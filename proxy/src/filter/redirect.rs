//! Responses of the proxy itself, and the address to which a request is redirected.
//!
//! Owns: which parts of the request's own address stay. Never: decides whether a request is redirected.
//! Source: RFC 9110 §10.2.2.

use crate::control;
use crate::gateway::host_table::normalized_host;

/// An answer that needs no application.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RouteResponse {
    /// Status 404: a gateway has no route for the request.
    NotFound,
    /// Status 500: the rule for the request cannot serve it.
    NoService,
    /// A redirect. Empty parts of the address stay as they are in the request.
    Redirect {
        /// 301, 302, 303, 307 or 308.
        status: u16,
        scheme: String,
        host: String,
        /// Zero: that of the request, or with a scheme its default port.
        port: u16,
        path: String,
    },
}

impl RouteResponse {
    /// Status and address of a redirect; `None`: the response is none.
    #[must_use]
    pub fn redirect(&self) -> Option<(u16, RedirectAddress<'_>)> {
        let Self::Redirect {
            status,
            scheme,
            host,
            port,
            path,
        } = self
        else {
            return None;
        };
        let address = RedirectAddress {
            scheme,
            host,
            port: *port,
            path,
        };
        Some((*status, address))
    }

    /// Whether the response can be sent.
    #[must_use]
    pub fn is_valid(&self) -> bool {
        let redirect = self.redirect();
        redirect.is_none_or(|(status, address)| {
            matches!(status, 301 | 302 | 303 | 307 | 308) && address.is_valid()
        })
    }
}

/// Parts of an address. Empty ones stay as they are in the request.
#[derive(Clone, Copy, Debug, Default)]
pub struct RedirectAddress<'a> {
    pub scheme: &'a str,
    pub host: &'a str,
    /// Zero: that of the request, or with a scheme its default port.
    pub port: u16,
    pub path: &'a str,
}

impl RedirectAddress<'_> {
    /// Value of the `Location` header. The parameters describe the request; `target`: its path and query.
    #[must_use]
    pub fn location(&self, scheme: &str, authority: &str, target: &str) -> String {
        let own_port = authority
            .rsplit_once(':')
            .and_then(|(_, port)| port.parse().ok());
        let port = match (self.scheme, self.port) {
            ("", 0) => own_port.unwrap_or_default(),
            (_, port) => port,
        };
        let scheme = match self.scheme {
            "" => scheme,
            changed => changed,
        };
        // Always with a host: a path that begins with two slashes would lead to another one.
        let mut out = format!("{scheme}://");
        match self.host {
            "" => out.push_str(&normalized_host(authority)),
            changed => out.push_str(changed),
        }
        if !matches!((scheme, port), (_, 0) | ("http", 80) | ("https", 443)) {
            out.push_str(&format!(":{port}"));
        }
        if self.path.is_empty() {
            return out + target;
        }
        let query = target.find('?').filter(|_| !self.path.contains('?'));
        out + self.path + query.map_or("", |at| &target[at..])
    }

    /// Whether the parts can be in a header: they have no characters that must be percent-encoded.
    #[must_use]
    pub fn is_valid(&self) -> bool {
        let parts = [self.scheme, self.host, self.path];
        let mut bytes = parts.iter().flat_map(|part| part.bytes());
        bytes.all(|byte| byte.is_ascii_graphic())
            && matches!(self.path.chars().next(), None | Some('/'))
    }
}

/// Status of [`RouteResponse::NotFound`].
const NOT_FOUND: u32 = 404;

impl From<&RouteResponse> for control::RouteResponseMessage {
    fn from(response: &RouteResponse) -> Self {
        match response {
            RouteResponse::NotFound => Self {
                status: NOT_FOUND,
                ..Self::default()
            },
            RouteResponse::NoService => Self {
                status: 500,
                ..Self::default()
            },
            RouteResponse::Redirect {
                status,
                scheme,
                host,
                port,
                path,
            } => Self {
                status: u32::from(*status),
                scheme: scheme.clone(),
                host: host.clone(),
                port: u32::from(*port),
                path: path.clone(),
            },
        }
    }
}

impl From<control::RouteResponseMessage> for RouteResponse {
    fn from(message: control::RouteResponseMessage) -> Self {
        match (u16::try_from(message.status), u16::try_from(message.port)) {
            (Ok(status @ 300..400), Ok(port)) => Self::Redirect {
                status,
                scheme: message.scheme,
                host: message.host,
                port,
                path: message.path,
            },
            (Ok(500), _) => Self::NoService,
            // Including responses of a later version: the request must not be forwarded.
            _ => Self::NotFound,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_gateway_keeps_the_parts_that_are_empty() {
        for ((scheme, host, port, path), expected) in [
            (("", "", 0, "/new"), "http://example.com:8080/new?a=1"),
            (("", "", 0, "/new?b=2"), "http://example.com:8080/new?b=2"),
            (("https", "", 0, ""), "https://example.com//old?a=1"),
            (("https", "", 443, ""), "https://example.com//old?a=1"),
            (("https", "", 8443, ""), "https://example.com:8443//old?a=1"),
            (
                ("", "example.net", 0, ""),
                "http://example.net:8080//old?a=1",
            ),
            (("", "", 81, "/"), "http://example.com:81/?a=1"),
        ] {
            let address = RedirectAddress {
                scheme,
                host,
                port,
                path,
            };
            assert!(address.is_valid());
            let location = address.location("http", "Example.com:8080", "//old?a=1");
            assert_eq!(location, expected);
        }
        for path in ["new", "/a\r\nb: c", "/a b"] {
            let address = RedirectAddress {
                path,
                ..RedirectAddress::default()
            };
            assert!(!address.is_valid(), "{path:?}");
        }
    }
}
