//! Parses HTTP and gRPC server addresses from flags, environment variables and settings.
//!
//! Every component of an address is either returned or rejected. Silently dropping a component such as the path could
//! send requests to the wrong server.

use std::fmt;
use std::net::Ipv6Addr;

/// An address of the form `[http[s]://]host[:port][/path]`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HttpAddress {
    pub scheme: Option<AddressScheme>,
    /// Host name or IP address, without brackets. Empty only for addresses of the form `:port`.
    pub host: String,
    pub port: Option<u16>,
    /// Percent-encoded path with a leading slash and no trailing slash. Empty if the address has no path.
    pub path: String,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AddressScheme {
    Http,
    Https,
}

/// Identifies the invalid component of an address. The message does not quote the address, which may contain a
/// password.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AddressError {
    Scheme,
    UserInfo,
    Host,
    Port,
    Path,
    QueryOrFragment,
}

impl HttpAddress {
    pub fn parse(text: &str) -> Result<Self, AddressError> {
        let (scheme, rest) = match text.split_once("://") {
            Some(("http", rest)) => (Some(AddressScheme::Http), rest),
            Some(("https", rest)) => (Some(AddressScheme::Https), rest),
            Some(_) => return Err(AddressError::Scheme),
            None => (None, text),
        };
        let (authority, path) = rest.split_at(rest.find('/').unwrap_or(rest.len()));
        if authority.contains('@') {
            return Err(AddressError::UserInfo);
        }
        if rest.contains(['?', '#']) {
            return Err(AddressError::QueryOrFragment);
        }
        let (host, port) = split_authority(authority).ok_or(AddressError::Host)?;
        let port = port.map(parse_port).transpose()?;
        let path = path.trim_end_matches('/');
        if !path.split('/').skip(1).all(is_path_segment) {
            return Err(AddressError::Path);
        }
        Ok(Self {
            scheme,
            host: host.to_owned(),
            port,
            path: path.to_owned(),
        })
    }
}

impl fmt::Display for AddressError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Scheme => "its scheme is not supported",
            Self::UserInfo => "it must not contain a user name or a password",
            Self::Host => {
                "its host must be a name, an IPv4 address, or an IPv6 address in brackets"
            }
            Self::Port => "its port must be a number from 1 to 65535",
            Self::Path => "its path must be percent-encoded, and have no empty, . or .. segment",
            Self::QueryOrFragment => "it must not contain a query (?) or a fragment (#)",
        })
    }
}

impl std::error::Error for AddressError {}

/// Splits `host`, `host:port`, `[v6]`, `[v6]:port` or `:port`. Returns `None` if the host is invalid.
fn split_authority(authority: &str) -> Option<(&str, Option<&str>)> {
    let is_name = |name: &str| {
        name.chars()
            .all(|c| c.is_ascii_alphanumeric() || "-._".contains(c))
    };
    if let Some(bracketed) = authority.strip_prefix('[') {
        let (host, rest) = bracketed.split_once(']')?;
        let (ip, zone) = host.split_once('%').unwrap_or((host, ""));
        let port = match rest {
            "" => None,
            rest => Some(rest.strip_prefix(':')?),
        };
        return (ip.parse::<Ipv6Addr>().is_ok() && is_name(zone)).then_some((host, port));
    }
    match authority.split_once(':') {
        None => (!authority.is_empty() && is_name(authority)).then_some((authority, None)),
        Some((host, port)) => (is_name(host) && !port.contains(':')).then_some((host, Some(port))),
    }
}

fn parse_port(text: &str) -> Result<u16, AddressError> {
    match text.parse() {
        Ok(port) if port > 0 && !text.starts_with('+') => Ok(port),
        _ => Err(AddressError::Port),
    }
}

/// Returns `true` if `segment` is a valid path segment (RFC 3986, section 3.3). Empty, `.` and `..` segments are
/// rejected, because a reverse proxy would normalize them away.
fn is_path_segment(segment: &str) -> bool {
    let is_allowed = |c: char| c.is_ascii_alphanumeric() || "-._~!$&'()*+,;=:@%".contains(c);
    let starts_with_byte = |text: &str| {
        text.get(..2)
            .is_some_and(|digits| digits.chars().all(|c| c.is_ascii_hexdigit()))
    };
    !matches!(segment, "" | "." | "..")
        && segment.chars().all(is_allowed)
        && segment.split('%').skip(1).all(starts_with_byte)
}

#[cfg(test)]
mod tests {
    use super::AddressScheme::{Http, Https};
    use super::*;

    #[test]
    fn parse_returns_all_address_components() {
        for (text, scheme, host, port, path) in [
            ("db", None, "db", None, ""),
            (":9500", None, "", Some(9500), ""),
            ("http://h:1/", Some(Http), "h", Some(1), ""),
            ("https://h/a/b%20c/", Some(Https), "h", None, "/a/b%20c"),
            ("[fe80::1%eth0]:7/a", None, "fe80::1%eth0", Some(7), "/a"),
        ] {
            let expected = HttpAddress {
                scheme,
                host: host.to_owned(),
                port,
                path: path.to_owned(),
            };
            assert_eq!(HttpAddress::parse(text), Ok(expected));
        }
    }

    #[test]
    fn parse_error_identifies_invalid_component() {
        for (error, texts) in [
            (AddressError::Scheme, &["ftp://h", "htps://h", "://h"][..]),
            (AddressError::UserInfo, &["u@h", "http://u:p#?@h:1"]),
            (AddressError::Host, &["", "::1", "[h]:1", "[::1]1", " h:1"]),
            (
                AddressError::Host,
                &["http://", "http:///a", "a,b", "\"h\""],
            ),
            (
                AddressError::Port,
                &["h:", "h:0", "h:+1", "h:65536", "h:1\r"],
            ),
            (AddressError::Port, &["https:/h"]),
            (
                AddressError::Path,
                &["h/a b", "h//a", "h/a/..", "h/%2", "h/é"],
            ),
            (AddressError::QueryOrFragment, &["h?dc=2", "h:1/?a", "h/#a"]),
        ] {
            for text in texts {
                assert_eq!(HttpAddress::parse(text), Err(error), "{text}");
            }
        }
    }
}
