//! Forwarding headers (`x-forwarded-*` and similar) for requests from outside the mesh.
//!
//! Defines which of these headers a client may send, and which headers the gateway sets. [`TrustedNetworks`] decides
//! which addresses are trusted.

use std::fmt::Write as _;
use std::net::IpAddr;
use std::ops::Range;

use super::ParsedRequest;
use crate::gateway::client_address::TrustedNetworks;
use crate::http::head::KnownHeader;
use crate::observe::request_tap::EXPLAIN;

const FORWARDED_FOR: &str = "x-forwarded-for";
pub(super) const FORWARDED_PROTO: &str = "x-forwarded-proto";
const FORWARDED_HOST: &str = "x-forwarded-host";

/// Prefixes of proxy-internal headers, which are never accepted from clients outside the mesh.
const INTERNAL_PREFIXES: [&str; 3] = ["x-envoy-", "x-weft-", "x-forwarded-client-cert"];
/// Prefixes of headers that are only accepted from trusted load balancers.
const TRUSTED_ONLY_PREFIXES: [&str; 4] = ["x-forwarded-", "x-real-ip", "forwarded", "x-request-id"];

/// Separator between addresses in `x-forwarded-for`.
const SEPARATOR: &str = ", ";

/// Headers that a gateway sets on a request. All fields are empty if the request did not arrive at a gateway.
#[derive(Debug, Default)]
pub(super) struct ForwardedHeaders {
    addresses: String,
    /// Value of `x-forwarded-proto`. If empty, the trusted load balancer's header is forwarded instead.
    scheme: &'static str,
    /// Value of `x-forwarded-host`, as a range of the request's bytes. If empty, the trusted load balancer's header is
    /// forwarded instead.
    host: Range<usize>,
    /// True if a trusted load balancer reported a client without an IP address. The load balancer's address is then
    /// used as the client address.
    pub(super) is_client_unknown: bool,
}

impl ForwardedHeaders {
    /// Returns the names and values of the non-empty headers. `bytes` is the raw request head.
    pub(super) fn fields<'a>(
        &'a self,
        bytes: &'a [u8],
    ) -> impl Iterator<Item = (&'static str, &'a str)> {
        let host = bytes.get(self.host.clone()).unwrap_or_default();
        let host = std::str::from_utf8(host).unwrap_or_default();
        let fields = [
            (FORWARDED_FOR, self.addresses.as_str()),
            (FORWARDED_PROTO, self.scheme),
            (FORWARDED_HOST, host),
        ];
        fields.into_iter().filter(|(_, value)| !value.is_empty())
    }

    /// Returns the value of the header `name`, if it is one of the [`fields`](Self::fields).
    pub(super) fn value<'a>(&'a self, name: &str, bytes: &'a [u8]) -> Option<&'a [u8]> {
        let value = if name.eq_ignore_ascii_case(FORWARDED_FOR) {
            self.addresses.as_bytes()
        } else if name.eq_ignore_ascii_case(FORWARDED_PROTO) {
            self.scheme.as_bytes()
        } else if name.eq_ignore_ascii_case(FORWARDED_HOST) {
            bytes.get(self.host.clone())?
        } else {
            return None;
        };
        Some(value).filter(|value| !value.is_empty())
    }
}

impl ParsedRequest {
    /// Sets the forwarding headers and returns the client address. Incoming forwarding headers are discarded unless
    /// `peer`, the direct sender, is a trusted load balancer.
    ///
    /// `is_tap_id` checks whether a header value is the secret of a running `weft explain request`.
    pub(super) fn set_forwarded_headers(
        &mut self,
        peer: IpAddr,
        uses_tls: bool,
        trusted: &TrustedNetworks,
        is_tap_id: impl Fn(&[u8]) -> bool,
    ) -> IpAddr {
        let is_trusted = trusted.contains(peer);
        let set = &mut self.forwarded;
        set.addresses.clear();
        set.scheme = if uses_tls { "https" } else { "http" };
        set.host = self.head.authority.clone();
        for field in &mut self.head.fields {
            let name = &self.bytes[field.name.clone()];
            // Fast path: every header name checked below starts with `x` or `f`.
            let may_be_one = matches!(name.first(), Some(b'x' | b'X' | b'f' | b'F'));
            if !may_be_one || field.known == KnownHeader::HopByHop {
                continue;
            }
            let begins = |with: &&str| begins_with(name, with);
            if INTERNAL_PREFIXES.iter().any(begins)
                || !is_trusted && TRUSTED_ONLY_PREFIXES.iter().any(begins)
            {
                if !(name.eq_ignore_ascii_case(EXPLAIN.as_bytes())
                    && is_tap_id(&self.bytes[field.value.clone()]))
                {
                    field.known = KnownHeader::HopByHop;
                }
                continue;
            }
            let is = |other: &str| name.len() == other.len() && begins_with(name, other);
            if is(FORWARDED_PROTO) {
                set.scheme = "";
            } else if is(FORWARDED_HOST) {
                set.host = 0..0;
            } else if is(FORWARDED_FOR) {
                // Drop the original header, because its value is merged into the header that the gateway sets.
                field.known = KnownHeader::HopByHop;
                let value = String::from_utf8_lossy(&self.bytes[field.value.clone()]);
                if !value.is_empty() {
                    set.addresses.push_str(&value);
                    set.addresses.push_str(SEPARATOR);
                }
            }
        }
        let stated = set.addresses.trim_end_matches(SEPARATOR);
        let client = if is_trusted {
            trusted.client(peer, stated)
        } else {
            peer
        };
        set.is_client_unknown = trusted.is_client_unknown(stated);
        // Writing to a string cannot fail.
        let _ = write!(set.addresses, "{peer}");
        client
    }
}

/// Returns `true` if `name` starts with `with`. Ignores case and treats `_` as `-`, as many applications do.
fn begins_with(name: &[u8], with: &str) -> bool {
    let letters = name.iter().map(|byte| match byte {
        b'_' => b'-',
        byte => byte.to_ascii_lowercase(),
    });
    name.len() >= with.len()
        && letters
            .zip(with.bytes())
            .all(|(letter, wanted)| letter == wanted)
}
