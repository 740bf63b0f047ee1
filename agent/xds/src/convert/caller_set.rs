//! Sets of calling services as patterns of the names in their certificates.
//!
//! Never: knows an intention.

use std::collections::{BTreeMap, BTreeSet};

use envoy_types::pb::envoy::r#type::matcher::v3::StringMatcher;
use weft_catalog::exported_routes::ROUTING_GATEWAY;
use weft_identity::ca::TrustDomain;

use super::short_forms::regex_matcher;

/// Services of one cluster, in any of its datacenters. The case of their names does not matter.
#[derive(Clone, Debug)]
pub(super) struct CallerSet(StringMatcher);

impl CallerSet {
    /// The services whose names match the pattern `names`.
    pub(super) fn matching(domain: &TrustDomain, names: &str) -> Self {
        let domain = regex::escape(domain.as_str());
        Self(regex_matcher(format!(
            "(?i)spiffe://{domain}/ns/default/dc/[^/]+/svc/{names}"
        )))
    }

    /// The mesh gateways of a datacenter.
    pub(super) fn routing_gateway((datacenter, domain): (&str, &str)) -> Self {
        Self(regex_matcher(format!(
            "(?i){}",
            regex::escape(&format!(
                "spiffe://{domain}/ns/default/dc/{datacenter}/svc/{ROUTING_GATEWAY}"
            ))
        )))
    }

    /// Matches the URI name in a certificate.
    pub(super) fn into_matcher(self) -> StringMatcher {
        self.0
    }
}

/// A pattern for all names but these, which are in lower case. Agents and gateways have no name.
pub(super) fn all_but(names: &BTreeSet<String>) -> String {
    text_but(&names.iter().map(String::as_str).chain([""]).collect())
}

/// A pattern for all texts but these. Envoy's patterns have no negation.
fn text_but(texts: &BTreeSet<&str>) -> String {
    let mut rests: BTreeMap<char, BTreeSet<&str>> = BTreeMap::new();
    for text in texts {
        let mut letters = text.chars();
        if let Some(first) = letters.next() {
            rests.entry(first).or_default().insert(letters.as_str());
        }
    }
    let escaped = |letter: &char| regex::escape(&letter.to_string());
    let firsts: String = rests.keys().map(escaped).collect();
    let other = match firsts.is_empty() {
        true => ".+".to_owned(),
        false => format!("[^{firsts}].*"),
    };
    let end = (!texts.contains("")).then(String::new);
    let longer = rests
        .iter()
        .map(|(first, rest)| format!("{}{}", escaped(first), text_but(rest)));
    let alternatives: Vec<String> = end.into_iter().chain([other]).chain(longer).collect();
    format!("(?:{})", alternatives.join("|"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_pattern_can_exclude_texts() {
        let excluded = ["web", "we", "api-2", ""];
        let pattern = text_but(&excluded.into());
        let pattern = regex::Regex::new(&format!("^(?:{pattern})$")).unwrap();
        for text in excluded {
            assert!(!pattern.is_match(text), "{text}");
        }
        for text in ["w", "webs", "api", "api-", "api-21", "other", "-"] {
            assert!(pattern.is_match(text), "{text}");
        }
    }
}
