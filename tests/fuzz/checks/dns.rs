//! Fuzz checks for the name and message parsers in `weft_dns`. Compiled as a module of that crate, because the parsers
//! are private.

use std::net::IpAddr;

use hickory_proto::op::{Message, ResponseCode};

use crate::answer::ResponseSections;
use crate::message::{self, DecodedPacket, DnsTransport, ResponseStyle};
use crate::name::{self, MeshLookup, QueriedName};

/// Maximum number of bytes by which an error response may exceed its query. Allows for an EDNS record with the client
/// subnet.
const REFUSAL_BYTES_MORE: usize = 64;

/// Checks that a parsed name round-trips through its canonical form, and that parsing is case-insensitive.
pub fn name(bytes: &[u8]) {
    let Ok(text) = std::str::from_utf8(bytes) else {
        return;
    };
    let domains = ["consul", "weft"].map(str::to_owned);
    let parsed = name::parse(text, &domains);
    let upper = text.to_ascii_uppercase();
    assert_eq!(name::parse(&upper, &domains), parsed, "{text:?}");
    let Some(canonical) = canonical(&parsed) else {
        return;
    };
    let again = name::parse(&canonical, &domains);
    assert_eq!(again, parsed, "{text:?} is {canonical:?}");
    if matches!(parsed, QueriedName::Reverse(_)) {
        let lower = text.trim_end_matches('.').to_ascii_lowercase();
        assert_eq!(lower, canonical);
    }
}

/// Returns the canonical form of a parsed name, or `None` for invalid and foreign names.
fn canonical(name: &QueriedName) -> Option<String> {
    Some(match name {
        QueriedName::Invalid | QueriedName::Foreign => return None,
        QueriedName::Apex => "consul".to_owned(),
        QueriedName::Reverse(IpAddr::V4(ip)) => {
            let [a, b, c, d] = ip.octets();
            format!("{d}.{c}.{b}.{a}.in-addr.arpa")
        }
        QueriedName::Reverse(IpAddr::V6(ip)) => {
            let digits = format!("{:032x}", u128::from(*ip));
            let digits: Vec<String> = digits.chars().rev().map(String::from).collect();
            format!("{}.ip6.arpa", digits.join("."))
        }
        QueriedName::Address(IpAddr::V4(ip)) => format!("{:08x}.addr.consul", u32::from(*ip)),
        QueriedName::Address(IpAddr::V6(ip)) => format!("{:032x}.addr.consul", u128::from(*ip)),
        QueriedName::Imported { peer, target } => {
            format!("{}.{peer}.peer.consul", labels(target)?)
        }
        other => match other.datacenter() {
            Some(datacenter) => format!("{}.{datacenter}.consul", labels(other)?),
            None => format!("{}.consul", labels(other)?),
        },
    })
}

/// Returns the labels that precede the datacenter or peer.
fn labels(name: &QueriedName) -> Option<String> {
    Some(match name {
        QueriedName::Node { name, .. } => format!("{name}.node"),
        QueriedName::Query { name, .. } => format!("{name}.query"),
        QueriedName::Virtual { name, .. } => format!("{name}.virtual"),
        QueriedName::EmptyNonTerminal { .. } => "service".to_owned(),
        QueriedName::Mesh { name, way, .. } => match way {
            MeshLookup::Connect => format!("{name}.connect"),
            MeshLookup::Ingress => format!("{name}.ingress"),
        },
        QueriedName::Service {
            name, tags, port, ..
        } => match (&tags[..], port) {
            (_, Some(port)) => format!("{port}.port.{name}.service"),
            // Use the RFC 2782 form, because a tag and a name that both start with an underscore would be parsed as a
            // service and a protocol.
            ([tag], _) if tag.starts_with('_') && !tag.contains('.') && name.starts_with('_') => {
                format!("_{name}._{tag}.service")
            }
            ([], None) => format!("{name}.service"),
            // Markers would split a tag that has the label `tag` before its last label.
            ([tag], _) if tag.starts_with("tag.") || tag.contains(".tag.") => {
                format!("{tag}.{name}.service")
            }
            (tags, _) => format!("{}.tag.{name}.service", tags.join(".tag.")),
        },
        _ => return None,
    })
}

/// Checks that every response is decodable, echoes the ID and question of its query, and fits the size limit of its
/// transport.
pub fn message(bytes: &[u8]) {
    let question = match message::receive(bytes) {
        DecodedPacket::Ignored(_) => return,
        DecodedPacket::Refused { bytes: refusal, .. } => {
            assert!(Message::from_vec(&refusal).is_ok());
            assert_eq!(refusal[..2], bytes[..2]);
            assert!(refusal.len() <= bytes.len() + REFUSAL_BYTES_MORE);
            return;
        }
        DecodedPacket::Question(question) => question,
    };
    let query = question.queries.first().expect("a question");
    let mut name = query.name().to_lowercase();
    name.set_fqdn(true);
    if !name.is_root() {
        // Unescape hyphens before comparing. hickory escapes a hyphen at the start of a label, but the fast path leaves
        // it as it appears in service names.
        let unescaped = |text: String| text.replace("\\-", "-");
        assert_eq!(unescaped(name::text(&name)), unescaped(name.to_utf8()));
    }
    let style = ResponseStyle {
        answer_limit: 3,
        set_tc: true,
        compress: true,
        recursion: false,
    };
    let failure = message::without_records(&question, ResponseCode::ServFail, style);
    let mut responses = vec![failure.expect("a response")];
    for (via, most) in [
        (DnsTransport::Udp { near: false }, 4_096),
        (DnsTransport::Tcp, 65_535),
    ] {
        let sections = ResponseSections::default();
        let (response, _) =
            message::encode(&question, sections, via, style).expect("a response without records");
        assert!(response.len() <= most);
        responses.push(response);
    }
    for response in responses {
        let decoded = Message::from_vec(&response).expect("a valid response");
        assert_eq!(decoded.metadata.id, question.metadata.id);
        assert_eq!(decoded.queries.first(), Some(query));
    }
    let forwarded = message::query_for_recursor(&question).expect("a query for a recursor");
    let forwarded = Message::from_vec(&forwarded).expect("a valid query");
    assert_eq!(forwarded.queries.first(), Some(query));
}
