//! Parses names in weft's domains (`consul.` and the alternative domain), without accessing the catalog.
//!
//! See "DNS interface" in the Consul docs, and RFC 2782 for the `_service._proto` form.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use hickory_proto::rr::Name;
use weft_proto::service_name::{ServiceName, parse_namespace};

/// Labels that identify the lookup kind, such as `service` in `web.service.consul`.
const KINDS: [&str; 7] = [
    "service", "node", "addr", "query", "connect", "ingress", "virtual",
];

/// Lookup kinds that refer to a service and can therefore include a namespace.
const SERVICE_KINDS: [&str; 4] = ["service", "connect", "ingress", "virtual"];
/// Labels that mark the preceding label as a namespace, admin partition, datacenter or peer.
const SCOPES: [&str; 4] = ["ns", "ap", "dc", "peer"];
/// Marks the preceding labels as one of several tags.
pub(crate) const TAG_MARKER: &str = "tag";

/// A parsed query name. All strings are in lower case. If the name includes a namespace, the service name is the key
/// `<namespace>/<service>`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum QueriedName {
    /// The domain itself.
    Apex,
    /// `<node>.node[.<dc>]`.
    Node {
        name: String,
        datacenter: Option<String>,
    },
    /// `[<tag>.]<service>.service[.<dc>]`, `<tag>.tag.<tag>.tag.<service>.service[.<dc>]`, or the RFC 2782 form
    /// `_<service>._<proto>`.
    Service {
        name: String,
        /// An instance must have all of these tags.
        tags: Vec<String>,
        port: Option<String>,
        datacenter: Option<String>,
    },
    /// A prepared query by name or id: `<query>.query[.<dc>]`.
    Query {
        name: String,
        datacenter: Option<String>,
    },
    /// `<service>.connect[.<dc>]` and `<service>.ingress[.<dc>]`.
    Mesh {
        name: String,
        way: MeshLookup,
        datacenter: Option<String>,
    },
    /// `<service>.virtual[.<dc>]`.
    Virtual {
        name: String,
        datacenter: Option<String>,
    },
    /// `<service>.service.<peer>.peer` or `<node>.node.<peer>.peer`. `target` is looked up in the catalog imported from
    /// the peer.
    Imported {
        peer: String,
        target: Box<QueriedName>,
    },
    /// `<hex>.addr[.<dc>]`.
    Address(IpAddr),
    /// A reverse lookup in `in-addr.arpa` or `ip6.arpa`.
    Reverse(IpAddr),
    /// A name that has subdomains but no records, such as `service` or `<dc>` ("empty non-terminal", RFC 8020).
    EmptyNonTerminal { datacenter: Option<String> },
    /// A malformed name inside one of weft's domains.
    Invalid,
    /// A name outside weft's domains.
    Foreign,
}

impl QueriedName {
    /// Parses a name in the same way as the DNS server. `domains` are the configured domains and do not need to be
    /// normalized.
    #[must_use]
    pub fn parse(name: &str, domains: &[String]) -> Self {
        parse(
            name,
            &normalize_domains(
                domains
                    .iter()
                    .filter(|domain| !domain.trim_matches('.').is_empty()),
            ),
        )
    }

    /// Qualifies the name with `namespace`. Returns `Invalid` for nodes and prepared queries, which exist only in the
    /// `default` namespace.
    fn in_namespace(mut self, namespace: &str) -> Self {
        match &mut self {
            Self::Service { name, .. } | Self::Mesh { name, .. } | Self::Virtual { name, .. } => {
                *name = ServiceName::new(namespace, name).key().into_owned();
            }
            Self::Imported { target, .. } => match target.clone().in_namespace(namespace) {
                Self::Invalid => return Self::Invalid,
                moved => **target = moved,
            },
            Self::EmptyNonTerminal { .. } => {}
            _ => return Self::Invalid,
        }
        self
    }

    /// Removes the datacenter from the name of a prepared query; other names are returned unchanged.
    pub(crate) fn without_datacenter(self) -> Self {
        match self {
            Self::Query { name, .. } => Self::Query {
                name,
                datacenter: None,
            },
            other => other,
        }
    }

    /// Returns the datacenter specified in the name, if any.
    #[must_use]
    pub fn datacenter(&self) -> Option<&str> {
        match self {
            Self::Node { datacenter, .. }
            | Self::Service { datacenter, .. }
            | Self::Query { datacenter, .. }
            | Self::Mesh { datacenter, .. }
            | Self::Virtual { datacenter, .. }
            | Self::EmptyNonTerminal { datacenter } => datacenter.as_deref(),
            Self::Apex
            | Self::Imported { .. }
            | Self::Address(_)
            | Self::Reverse(_)
            | Self::Invalid
            | Self::Foreign => None,
        }
    }
}

/// The kind of mesh endpoint to look up for a service.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MeshLookup {
    /// Endpoints for clients inside the mesh: the service's proxies and its instances with native mesh support.
    Connect,
    /// Endpoints for clients outside the mesh: the ingress gateways.
    Ingress,
}

/// Converts a name to a string, decoding internationalized labels. Most names take the fast path, which only joins the
/// labels.
pub(crate) fn text(name: &Name) -> String {
    let mut text = String::with_capacity(name.len() + 1);
    for label in name.iter() {
        match std::str::from_utf8(label) {
            Ok(label) if is_plain_label(label) => {
                text.push_str(label);
                text.push('.');
            }
            _ => return name.to_utf8(),
        }
    }
    text
}

/// Returns `true` if a label needs neither escaping nor IDNA decoding (RFC 5890 §2.3.2.1).
fn is_plain_label(label: &str) -> bool {
    let harmless = |b: u8| b.is_ascii_alphanumeric() || matches!(b, b'-' | b'_');
    label.bytes().all(harmless) && !label.starts_with("xn--")
}

/// Parses `name`, with or without the trailing dot. `domains` must be normalized and sorted longest first.
pub(crate) fn parse(name: &str, domains: &[String]) -> QueriedName {
    let name = name.trim_end_matches('.').to_ascii_lowercase();
    if let Some(ip) = reverse(&name) {
        return QueriedName::Reverse(ip);
    }
    match domains
        .iter()
        .find_map(|domain| strip_domain(&name, domain))
    {
        Some("") => QueriedName::Apex,
        Some(rest) => parse_labels(rest),
        None => QueriedName::Foreign,
    }
}

/// Strips the `domain` suffix from `name`, which must be in lower case without a trailing dot. Returns an empty string
/// for the domain itself, and `None` for a name outside the domain.
pub(crate) fn strip_domain<'n>(name: &'n str, domain: &str) -> Option<&'n str> {
    let rest = name.strip_suffix(domain)?;
    if rest.is_empty() {
        Some(rest)
    } else {
        rest.strip_suffix('.').filter(|rest| !rest.is_empty())
    }
}

/// Normalizes `domain` and `alt_domain` for [`parse`] by lowercasing them and trimming leading and trailing dots. Sorts
/// longer domains first, so that a name in `eu.consul` does not match `consul`.
pub(crate) fn normalize_domains<'d>(domains: impl Iterator<Item = &'d String>) -> Vec<String> {
    let mut domains: Vec<String> = domains
        .map(|domain| domain.trim_matches('.').to_ascii_lowercase())
        .collect();
    domains.sort_by_key(|domain| std::cmp::Reverse(domain.len()));
    domains
}

fn parse_labels(rest: &str) -> QueriedName {
    let labels: Vec<&str> = rest.split('.').collect();
    let labelled = namespace_position(&labels).map(|at| (at, 2));
    let short = || short_namespace_position(&labels).map(|at| (at, 1));
    let Some((at, length)) = labelled.or_else(short) else {
        return parse_in_default(&labels);
    };
    let without = [&labels[..at], &labels[at + length..]].concat();
    parse_in_default(&without).in_namespace(labels[at])
}

/// Returns the index of the namespace label in Consul's short form, `<kind>.<namespace>.<dc>`.
///
/// This form is unambiguous, because a single label after the kind is always a datacenter, and only the last kind label
/// in a name is treated as the kind.
fn short_namespace_position(labels: &[&str]) -> Option<usize> {
    let [before @ .., namespace, datacenter] = labels else {
        return None;
    };
    let follows_kind = match before {
        [name, proto] if is_rfc2782(name, proto) => true,
        _ => SERVICE_KINDS.contains(before.last()?),
    };
    let is_short_form = follows_kind
        && !KINDS.contains(namespace)
        && !KINDS.contains(datacenter)
        && !SCOPES.contains(datacenter)
        && !namespace.is_empty()
        && parse_namespace(namespace).is_ok();
    is_short_form.then_some(before.len())
}

/// Returns the index of the namespace label in `<namespace>.ns`, ignoring `default.ns`. The pair must follow the kind
/// label, either before or after the datacenter.
fn namespace_position(labels: &[&str]) -> Option<usize> {
    let at = labels
        .iter()
        .rposition(|label| *label == "ns")?
        .checked_sub(1)?;
    let before = &labels[..at];
    let after = &labels[at + 2..];
    // In `db.ns.service`, `db` is a tag. In `db.service.ns`, `ns` is a datacenter.
    let follows_kind = !after.iter().any(|label| KINDS.contains(label))
        && (!KINDS.contains(&labels[at])
            || before.last().is_some_and(|label| KINDS.contains(label)));
    let is_other = parse_namespace(labels[at]).is_ok_and(|namespace| !namespace.is_empty());
    (follows_kind && is_other).then_some(at)
}

fn parse_in_default(labels: &[&str]) -> QueriedName {
    if let Some(at) = labels.iter().rposition(|label| KINDS.contains(label)) {
        if let [peer, "peer"] = without_default_scope(&labels[at + 1..]) {
            return imported(labels[at], &labels[..at], peer);
        }
        let Some(datacenter) = datacenter(&labels[at + 1..]) else {
            return QueriedName::Invalid;
        };
        let before = &labels[..at];
        if before.is_empty() {
            return QueriedName::EmptyNonTerminal { datacenter };
        }
        return match labels[at] {
            "node" => QueriedName::Node {
                name: before.join("."),
                datacenter,
            },
            "service" => service(before, datacenter),
            "query" => query(before, datacenter),
            "addr" => address(before),
            "connect" => mesh(before, MeshLookup::Connect, datacenter),
            "ingress" => mesh(before, MeshLookup::Ingress, datacenter),
            "virtual" => match before {
                [name] => QueriedName::Virtual {
                    name: (*name).to_owned(),
                    datacenter,
                },
                _ => QueriedName::Invalid,
            },
            _ => QueriedName::Invalid,
        };
    }
    // In `_service._proto[.<dc>]`, the label `service` is optional.
    match labels {
        [name, proto, after @ ..] if is_rfc2782(name, proto) => match datacenter(after) {
            Some(datacenter) => service(&labels[..2], datacenter),
            None => QueriedName::Invalid,
        },
        labels => parse_non_terminal(labels).map_or(QueriedName::Invalid, |datacenter| {
            QueriedName::EmptyNonTerminal { datacenter }
        }),
    }
}

/// Parses a name that refers to a peer's catalog. `kind` is the kind label, and `before` contains the labels that
/// precede it.
fn imported(kind: &str, before: &[&str], peer: &str) -> QueriedName {
    let target = match kind {
        "service" | "node" if before.is_empty() => {
            return QueriedName::EmptyNonTerminal { datacenter: None };
        }
        "service" => service(before, None),
        "virtual" if before.len() == 1 => QueriedName::Virtual {
            name: before.concat(),
            datacenter: None,
        },
        "node" => QueriedName::Node {
            name: before.join("."),
            datacenter: None,
        },
        _ => return QueriedName::Invalid,
    };
    QueriedName::Imported {
        peer: peer.to_owned(),
        target: Box::new(target),
    }
}

/// Parses an empty non-terminal: `[_<proto>.]<dc>`, or a suffix of a form that [`datacenter`] accepts.
#[expect(
    clippy::option_option,
    reason = "outer: is it well formed; inner: was one given"
)]
fn parse_non_terminal(labels: &[&str]) -> Option<Option<String>> {
    match labels {
        ["dc" | "peer"] | [_, "peer"] => Some(None),
        ["ns" | "ap", after @ ..] => datacenter(after),
        [proto, after @ ..] if is_underscored(proto) => datacenter(after),
        labels => datacenter(labels),
    }
}

/// Parses the datacenter suffix of a name, which may be empty, `<dc>` or `<dc>.dc`. Returns `None` for any other
/// suffix. Leading `default.ns` and `default.ap` labels are ignored.
#[expect(
    clippy::option_option,
    reason = "outer: is it well formed; inner: was one given"
)]
fn datacenter(labels: &[&str]) -> Option<Option<String>> {
    match without_default_scope(labels) {
        [] => Some(None),
        [dc] | [dc, "dc"] => Some(Some((*dc).to_owned())),
        _ => None,
    }
}

fn without_default_scope<'l, 'n>(labels: &'l [&'n str]) -> &'l [&'n str] {
    match labels {
        ["default", "ns" | "ap", rest @ ..] => without_default_scope(rest),
        labels => labels,
    }
}

fn is_rfc2782(name: &str, proto: &str) -> bool {
    is_underscored(name) && is_underscored(proto)
}

/// Returns `true` if a label starts with an underscore, like the service and protocol labels of RFC 2782.
pub(crate) fn is_underscored(label: &str) -> bool {
    label.len() > 1 && label.starts_with('_')
}

fn service(labels: &[&str], datacenter: Option<String>) -> QueriedName {
    let of = |name: &str, tags: Vec<String>, port: Option<String>| QueriedName::Service {
        name: name.to_owned(),
        tags,
        port,
        datacenter: datacenter.clone(),
    };
    match labels {
        [] => QueriedName::Invalid,
        [name, proto] if is_rfc2782(name, proto) => {
            // `_tcp` is the protocol; any other label selects by tag.
            let tag = (*proto != "_tcp").then(|| proto[1..].to_owned());
            of(&name[1..], Vec::from_iter(tag), None)
        }
        [port, "port", name] => of(name, Vec::new(), Some((*port).to_owned())),
        [before @ .., name] => of(name, tags(before), None),
    }
}

/// Parses the labels before a service name. If they end with the marker, each marker ends a tag. Otherwise, they form a
/// single tag, which may contain dots.
///
/// The result never depends on the catalog, so that a registration cannot change the meaning of a name.
fn tags(mut labels: &[&str]) -> Vec<String> {
    let mut tags = Vec::new();
    // The label before a marker always belongs to the tag, so a tag can itself be `tag` or end in `.tag`.
    while let [before @ .., _, TAG_MARKER] = labels {
        let marker = before.iter().rposition(|label| *label == TAG_MARKER);
        let start = marker.map_or(0, |at| at + 1);
        tags.push(labels[start..=before.len()].join("."));
        labels = &labels[..start];
    }
    if !labels.is_empty() {
        tags.push(labels.join("."));
    }
    tags.reverse();
    tags
}

/// Parses a mesh lookup, which consists of just the service name. Tag filters are not supported, because a proxy does
/// not share the tags of its service.
fn mesh(labels: &[&str], way: MeshLookup, datacenter: Option<String>) -> QueriedName {
    match labels {
        [name] => QueriedName::Mesh {
            name: (*name).to_owned(),
            way,
            datacenter,
        },
        _ => QueriedName::Invalid,
    }
}

fn query(labels: &[&str], datacenter: Option<String>) -> QueriedName {
    let name = match labels {
        [] => return QueriedName::Invalid,
        [name, "_tcp"] if is_rfc2782(name, "_tcp") => name[1..].to_owned(),
        labels => labels.join("."),
    };
    QueriedName::Query { name, datacenter }
}

fn address(labels: &[&str]) -> QueriedName {
    let [hex] = labels else {
        return QueriedName::Invalid;
    };
    // Check the digits separately, because `from_str_radix` also accepts a sign.
    let digits = hex.bytes().all(|b| b.is_ascii_hexdigit());
    match (hex.len(), u128::from_str_radix(hex, 16)) {
        _ if !digits => QueriedName::Invalid,
        (8, Ok(bits)) => u32::try_from(bits).map_or(QueriedName::Invalid, |bits| {
            QueriedName::Address(Ipv4Addr::from(bits).into())
        }),
        (32, Ok(bits)) => QueriedName::Address(Ipv6Addr::from(bits).into()),
        _ => QueriedName::Invalid,
    }
}

fn reverse(name: &str) -> Option<IpAddr> {
    if let Some(v4) = name.strip_suffix(".in-addr.arpa") {
        let octets = v4
            .split('.')
            .rev()
            .map(octet)
            .collect::<Option<Vec<u8>>>()?;
        return Some(Ipv4Addr::from(<[u8; 4]>::try_from(octets).ok()?).into());
    }
    let v6 = name.strip_suffix(".ip6.arpa")?;
    let nibbles: Vec<&str> = v6.split('.').rev().collect();
    let is_digit = |nibble: &&str| matches!(nibble.as_bytes(), [b] if b.is_ascii_hexdigit());
    if nibbles.len() != 32 || !nibbles.iter().all(is_digit) {
        return None;
    }
    u128::from_str_radix(&nibbles.concat(), 16)
        .ok()
        .map(|bits| Ipv6Addr::from(bits).into())
}

/// Parses a decimal octet. Rejects signs and leading zeros, as in `+1` and `01`.
fn octet(text: &str) -> Option<u8> {
    let plain = text.bytes().all(|b| b.is_ascii_digit()) && (text == "0" || !text.starts_with('0'));
    plain.then(|| text.parse().ok()).flatten()
}

#[cfg(test)]
mod tests;
