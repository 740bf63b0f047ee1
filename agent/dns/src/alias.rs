//! Follows aliases, so that a response with a CNAME or a host name also contains the addresses of the target.
//!
//! Targets are resolved in the catalog and through recursors, up to a fixed depth. This module also selects the
//! response section for the addresses. It does not create aliases or truncate responses.
//!
//! See RFC 1034 §3.6.2, and RFC 2782 for the additional section.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::time::Duration;

use futures::future::join_all;
use hickory_proto::rr::{Name, Record, RecordType};

use super::answer::ResponseSections;
use super::recurse::{RecursorClient, RecursorOptions};

/// Maximum length of a chain of aliases. Longer chains are mistakes or loops.
const DEPTH_MAX: usize = 3;
/// Maximum number of aliases followed for one response, so that a single query cannot trigger hundreds of lookups.
const NAMES_MAX: usize = 8;

/// Returns the record type to look up in the catalog for an alias target: A or AAAA if the query has that type, and ANY
/// for all other queries.
pub(crate) fn target_type(qtype: RecordType) -> RecordType {
    match qtype {
        RecordType::A | RecordType::AAAA => qtype,
        _ => RecordType::ANY,
    }
}

/// Follows aliases that point into weft's domains.
///
/// `lookup` returns the records of a name, or `None` if the name is outside these domains. Such external names remain
/// in `sections.aliases`.
pub(crate) fn follow_in_catalog(
    sections: &mut ResponseSections,
    owner: &Name,
    qtype: RecordType,
    mut lookup: impl FnMut(&Name) -> Option<ResponseSections>,
) {
    if sections.aliases.is_empty() {
        return;
    }
    let mut pending = std::mem::take(&mut sections.aliases);
    let mut seen = BTreeSet::from([owner.to_lowercase()]);
    let mut foreign = Vec::new();
    for _ in 0..DEPTH_MAX {
        let mut next = Vec::new();
        for name in pending {
            if seen.len() > NAMES_MAX || !seen.insert(name.to_lowercase()) {
                continue;
            }
            match lookup(&name) {
                Some(found) => {
                    add(sections, qtype, found.answers);
                    next.extend(found.aliases);
                    sections.depends_on_client |= found.depends_on_client;
                }
                None => foreign.push(name),
            }
        }
        pending = next;
    }
    sections.aliases = foreign;
}

/// Resolves the remaining aliases through the recursors. If the recursors return no addresses, the response contains
/// only the alias.
pub(crate) async fn follow_at_recursors(
    sections: &mut ResponseSections,
    qtype: RecordType,
    client: IpAddr,
    recursion: &RecursorClient,
    options: &RecursorOptions,
) {
    let kinds: &[RecordType] = match qtype {
        RecordType::A => &[RecordType::A],
        RecordType::AAAA => &[RecordType::AAAA],
        _ => &[RecordType::A, RecordType::AAAA],
    };
    let aliases = std::mem::take(&mut sections.aliases);
    let questions = aliases
        .iter()
        .flat_map(|name| kinds.iter().map(move |kind| (name, *kind)))
        .map(|(name, kind)| recursion.addresses(options, client, name, kind));
    for mut records in join_all(questions).await {
        if let Some(most) = sections.alias_ttl {
            limit_ttl(&mut records, most);
        }
        add(sections, qtype, records);
    }
}

fn limit_ttl(records: &mut [Record], most: Duration) {
    let most = u32::try_from(most.as_secs()).unwrap_or(u32::MAX);
    for record in records {
        record.ttl = record.ttl.min(most);
    }
}

/// Maximum number of records in a section that alias targets are added to. Limits the cost of the duplicate check,
/// which compares each new record with every existing record.
const RECORDS_MAX: usize = 256;

fn add(sections: &mut ResponseSections, qtype: RecordType, records: Vec<Record>) {
    let into = match qtype {
        RecordType::SRV => &mut sections.additionals,
        _ => &mut sections.answers,
    };
    for record in records {
        if into.len() >= RECORDS_MAX {
            sections.has_more = true;
            return;
        }
        let kind = record.record_type();
        let leads = matches!(kind, RecordType::A | RecordType::AAAA | RecordType::CNAME);
        // The A and the AAAA response for a name contain the same aliases; add them once.
        if leads && !into.contains(&record) {
            into.push(record);
        }
    }
}

#[cfg(test)]
mod tests {
    use hickory_proto::rr::RData;
    use hickory_proto::rr::rdata::{A, CNAME};

    use super::*;

    fn name(text: &str) -> Name {
        Name::from_ascii(text).unwrap()
    }

    fn alias(from: &str, to: &str) -> ResponseSections {
        let data = RData::CNAME(CNAME(name(to)));
        ResponseSections {
            answers: vec![Record::from_rdata(name(from), 5, data)],
            aliases: vec![name(to)],
            ..ResponseSections::default()
        }
    }

    fn host(text: &str) -> ResponseSections {
        let data = RData::A(A([10, 0, 0, 1].into()));
        ResponseSections {
            answers: vec![Record::from_rdata(name(text), 5, data)],
            ..ResponseSections::default()
        }
    }

    /// Follows the alias chain that starts at `a.consul.` and checks the result. `foreign` lists the names that are
    /// expected to remain for the recursors.
    fn check(lookup: impl Fn(&str) -> Option<ResponseSections>, answers: usize, foreign: &[&str]) {
        let mut sections = alias("a.consul.", "b.consul.");
        follow_in_catalog(&mut sections, &name("a.consul."), RecordType::A, |next| {
            lookup(&next.to_ascii())
        });
        assert_eq!(sections.answers.len(), answers);
        let foreign: Vec<Name> = foreign.iter().map(|text| name(text)).collect();
        assert_eq!(sections.aliases, foreign);
    }

    #[test]
    fn alias_chain_ends_at_address_or_external_name() {
        check(|next| Some(host(next)), 2, &[]);
        check(
            |next| match next {
                "b.consul." => Some(alias("b.consul.", "c.consul.")),
                "c.consul." => Some(alias("c.consul.", "www.example.")),
                _ => None,
            },
            3,
            &["www.example."],
        );
    }

    #[test]
    fn client_specific_flag_is_propagated_through_alias() {
        let mut sections = alias("a.consul.", "b.consul.");
        follow_in_catalog(&mut sections, &name("a.consul."), RecordType::A, |next| {
            Some(ResponseSections {
                depends_on_client: true,
                ..host(&next.to_ascii())
            })
        });
        assert!(sections.depends_on_client);
    }

    #[test]
    fn cyclic_and_endless_alias_chains_terminate() {
        check(|_| Some(alias("b.consul.", "a.consul.")), 2, &[]);
        check(|_| Some(alias("b.consul.", "b.consul.")), 2, &[]);
        let longer = |next: &str| Some(alias(next, &format!("x{next}")));
        check(longer, 1 + DEPTH_MAX, &[]);
    }

    #[test]
    fn number_of_aliases_followed_per_response_is_limited() {
        let mut sections = ResponseSections {
            aliases: (0..100).map(|n| name(&format!("h{n}.example."))).collect(),
            ..ResponseSections::default()
        };
        follow_in_catalog(&mut sections, &name("a.consul."), RecordType::SRV, |_| None);
        assert_eq!(sections.aliases.len(), NAMES_MAX);
    }
}
