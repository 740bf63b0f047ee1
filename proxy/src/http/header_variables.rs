//! Expands variables such as `%REQ(x-user)%` in header values from config entries.
//!
//! The variable names are the same as in Envoy. Only values available at the time the header is written can be used.
//! [`super::forward`] writes the resulting headers. See the Envoy docs, "Custom request/response headers".

use std::borrow::Cow;
use std::net::SocketAddr;

use weft_catalog::request_conditions::RequestAttributes;

use super::client_cert::ClientCertificate;
use crate::filter::headers::HeaderChanges;

/// A parsed header variable. The name excludes the surrounding `%` characters.
#[derive(Clone, Debug, PartialEq, Eq)]
enum HeaderVariable<'a> {
    RemoteAddress,
    RemoteIp,
    Protocol,
    UpstreamAddress,
    UpstreamIp,
    UpstreamPort,
    UpstreamService,
    Attempt,
    PeerCertificate,
    PeerFingerprint,
    PeerUris,
    PeerDnsNames,
    /// The value of the first header present from a `?`-separated list of request headers, optionally truncated to a
    /// maximum length.
    Request(&'a str, Option<usize>),
}

/// The request data available to header variables.
pub struct HeaderVariables<'a, 'r> {
    pub request: &'a RequestAttributes<'r>,
    /// HTTP version of the client.
    pub protocol: &'a str,
    /// Address of the client, or `None` for a Unix socket.
    pub client: Option<SocketAddr>,
    /// The endpoint that the request is sent to.
    pub upstream: Option<SocketAddr>,
    /// Name of the destination service.
    pub service: &'a str,
    /// Attempt number, starting at 1.
    pub attempt: u32,
    /// Client certificate. Only set at gateways, and only if the client presented a certificate.
    pub certificate: Option<&'a ClientCertificate>,
}

impl<'a> HeaderVariable<'a> {
    fn parse(name: &'a str) -> Option<Self> {
        Some(match name {
            "DOWNSTREAM_REMOTE_ADDRESS" => Self::RemoteAddress,
            "DOWNSTREAM_REMOTE_ADDRESS_WITHOUT_PORT" => Self::RemoteIp,
            "PROTOCOL" => Self::Protocol,
            "DOWNSTREAM_PEER_CERT" => Self::PeerCertificate,
            "DOWNSTREAM_PEER_FINGERPRINT_256" => Self::PeerFingerprint,
            "DOWNSTREAM_PEER_URI_SAN" => Self::PeerUris,
            "DOWNSTREAM_PEER_DNS_SAN" => Self::PeerDnsNames,
            "UPSTREAM_HOST" | "UPSTREAM_REMOTE_ADDRESS" => Self::UpstreamAddress,
            "UPSTREAM_REMOTE_ADDRESS_WITHOUT_PORT" => Self::UpstreamIp,
            "UPSTREAM_REMOTE_PORT" => Self::UpstreamPort,
            "UPSTREAM_CLUSTER" => Self::UpstreamService,
            "UPSTREAM_REQUEST_ATTEMPT_COUNT" => Self::Attempt,
            _ => {
                let (names, length) = name.strip_prefix("REQ(")?.split_once(')')?;
                let length = match length {
                    "" => None,
                    length => Some(length.strip_prefix(':')?.parse().ok()?),
                };
                Self::Request(names, length)
            }
        })
    }
}

impl HeaderVariables<'_, '_> {
    /// Returns `changes` with all variables expanded. A header that expands to an empty value is removed, so that a
    /// client cannot supply the header itself.
    #[must_use]
    pub fn fill<'c>(&self, changes: &'c HeaderChanges) -> Cow<'c, HeaderChanges> {
        let mut values = changes.set.iter().chain(&changes.add);
        if !values.any(|(_, value)| value.contains('%')) {
            return Cow::Borrowed(changes);
        }
        let mut filled = HeaderChanges {
            remove: changes.remove.clone(),
            ..HeaderChanges::default()
        };
        for (name, value) in &changes.set {
            match self.expand(value) {
                empty if empty.is_empty() && !value.is_empty() => filled.remove.push(name.clone()),
                value => filled.set.push((name.clone(), value)),
            }
        }
        let added = changes.add.iter();
        let added = added.map(|(name, value)| (name.clone(), self.expand(value)));
        filled.add = added.filter(|(_, value)| !value.is_empty()).collect();
        Cow::Owned(filled)
    }

    fn expand(&self, value: &str) -> String {
        let mut out = String::with_capacity(value.len());
        let mut rest = value;
        while let Some((before, inner)) = rest.split_once('%') {
            out.push_str(before);
            let named = inner.split_once('%');
            let named = named.map(|(name, after)| (name, HeaderVariable::parse(name), after));
            rest = match named {
                Some((_, Some(variable), after)) => {
                    out.push_str(&self.value(&variable));
                    after
                }
                // Copy an unknown variable verbatim. Its closing `%` must not be treated as the start of another
                // variable.
                Some((name, None, after)) if is_variable_name(name) => {
                    out.extend(["%", name, "%"]);
                    after
                }
                // `%%` is an escaped `%`, and a lone `%` is copied as is.
                _ => {
                    out.push('%');
                    inner.strip_prefix('%').unwrap_or(inner)
                }
            };
        }
        out + rest
    }

    /// Returns the value of `variable`, or an empty string if the value is unavailable.
    fn value(&self, variable: &HeaderVariable<'_>) -> String {
        let text = |value: Option<String>| value.unwrap_or_default();
        match variable {
            HeaderVariable::RemoteAddress => text(self.client.map(|at| at.to_string())),
            HeaderVariable::RemoteIp => text(self.client.map(|at| at.ip().to_string())),
            HeaderVariable::PeerCertificate => text(self.certificate.map(|one| one.pem.clone())),
            HeaderVariable::PeerFingerprint => {
                text(self.certificate.map(|one| one.fingerprint.clone()))
            }
            HeaderVariable::PeerUris => text(self.certificate.map(|one| one.uris.clone())),
            HeaderVariable::PeerDnsNames => text(self.certificate.map(|one| one.dns_names.clone())),
            HeaderVariable::Protocol => self.protocol.to_owned(),
            HeaderVariable::UpstreamAddress => text(self.upstream.map(|at| at.to_string())),
            HeaderVariable::UpstreamIp => text(self.upstream.map(|at| at.ip().to_string())),
            HeaderVariable::UpstreamPort => text(self.upstream.map(|at| at.port().to_string())),
            HeaderVariable::UpstreamService => self.service.to_owned(),
            HeaderVariable::Attempt => self.attempt.to_string(),
            HeaderVariable::Request(names, length) => {
                let mut value = text(names.split('?').find_map(|name| self.field(name)));
                value.truncate(value.floor_char_boundary(length.unwrap_or(value.len())));
                value
            }
        }
    }

    fn field(&self, name: &str) -> Option<String> {
        let request = self.request;
        let name = match name.to_ascii_lowercase().as_str() {
            ":method" => return Some(request.method.to_owned()),
            ":path" if request.query.is_empty() => return Some(request.path.to_owned()),
            ":path" => return Some(format!("{}?{}", request.path, request.query)),
            ":authority" => "host",
            _ => name,
        };
        let values = (request.field)(name);
        let joined = (!values.is_empty()).then(|| values.join(&b","[..]))?;
        Some(String::from_utf8_lossy(&joined).into_owned())
    }
}

/// Returns the unsupported variables in `value`, including the surrounding `%` characters. Such variables are sent
/// verbatim.
#[must_use]
pub fn unknown_variables(value: &str) -> Vec<String> {
    let mut unknown = Vec::new();
    let mut rest = value;
    while let Some((_, inner)) = rest.split_once('%') {
        rest = match inner.split_once('%') {
            Some((name, after)) if is_variable_name(name) => {
                if HeaderVariable::parse(name).is_none() {
                    unknown.push(format!("%{name}%"));
                }
                after
            }
            _ => inner.strip_prefix('%').unwrap_or(inner),
        };
    }
    unknown
}

/// Returns `true` if `name` looks like a variable name rather than part of a percent-encoded byte such as `%2F`.
fn is_variable_name(name: &str) -> bool {
    let word = name.split('(').next().unwrap_or_default();
    let is_word = word
        .bytes()
        .all(|byte| byte.is_ascii_uppercase() || byte == b'_');
    is_word && !word.is_empty() && (word.len() >= 8 || word != name)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn filled(set: &[(&str, &str)], add: &[(&str, &str)]) -> HeaderChanges {
        let pairs = |pairs: &[(&str, &str)]| {
            let pairs = pairs.iter();
            let pairs = pairs.map(|(name, value)| ((*name).to_owned(), (*value).to_owned()));
            pairs.collect()
        };
        let changes = HeaderChanges {
            set: pairs(set),
            add: pairs(add),
            remove: vec![],
        };
        let request = RequestAttributes {
            method: "GET",
            path: "/a",
            query: "b=1",
            field: &|name| match name {
                "x-user" => vec![&b"ann"[..]],
                "host" => vec![&b"db"[..]],
                _ => vec![],
            },
        };
        let variables = HeaderVariables {
            certificate: Default::default(),
            request: &request,
            protocol: "HTTP/1.1",
            client: Some("192.0.2.1:4000".parse().unwrap()),
            upstream: Some("[2001:db8::1]:21000".parse().unwrap()),
            service: "db",
            attempt: 2,
        };
        variables.fill(&changes).into_owned()
    }

    #[test]
    fn header_variables_are_expanded() {
        for (value, expected) in [
            ("plain", "plain"),
            ("%DOWNSTREAM_REMOTE_ADDRESS_WITHOUT_PORT%", "192.0.2.1"),
            ("a %DOWNSTREAM_REMOTE_ADDRESS% b", "a 192.0.2.1:4000 b"),
            ("%PROTOCOL%/%UPSTREAM_CLUSTER%", "HTTP/1.1/db"),
            ("%UPSTREAM_HOST%", "[2001:db8::1]:21000"),
            (
                "%UPSTREAM_REMOTE_ADDRESS_WITHOUT_PORT% %UPSTREAM_REMOTE_PORT%",
                "2001:db8::1 21000",
            ),
            ("%UPSTREAM_REQUEST_ATTEMPT_COUNT%", "2"),
            ("%REQ(x-none?x-user)%", "ann"),
            ("%REQ(x-user):2%", "an"),
            (
                "%REQ(:METHOD)% %REQ(:path)% %REQ(:authority)%",
                "GET /a?b=1 db",
            ),
            // Text that is not a known variable is not expanded.
            ("50%", "50%"),
            ("%%PROTOCOL%%", "%PROTOCOL%"),
            ("a%20b%20%PROTOCOL%", "a%20b%20HTTP/1.1"),
            ("%START_TIME%", "%START_TIME%"),
            ("%UNKNOWN_NAMEX%PROTOCOL%", "%UNKNOWN_NAMEX%PROTOCOL%"),
            ("%START_TIME% %PROTOCOL%", "%START_TIME% HTTP/1.1"),
        ] {
            let changes = filled(&[("x", value)], &[]);
            assert_eq!(changes.set, [("x".to_owned(), expected.to_owned())]);
        }
    }

    #[test]
    fn header_is_removed_when_value_expands_to_empty() {
        let none = "%REQ(x-none)%";
        let changes = filled(&[("a", none), ("b", "")], &[("c", none)]);
        assert_eq!(changes.set, [("b".to_owned(), String::new())]);
        assert_eq!(
            (changes.add, changes.remove),
            (vec![], vec!["a".to_owned()])
        );
    }

    #[test]
    fn unknown_variables_are_reported() {
        for (value, expected) in [
            ("%START_TIME% %PROTOCOL% %REQ(a)%", &["%START_TIME%"][..]),
            ("%DYNAMIC_METADATA(a:b)%", &["%DYNAMIC_METADATA(a:b)%"]),
            ("%REQ(a%", &["%REQ(a%"]),
            ("a%2Fb%AB%CD 50%", &[]),
        ] {
            assert_eq!(unknown_variables(value), expected, "{value}");
        }
    }
}
