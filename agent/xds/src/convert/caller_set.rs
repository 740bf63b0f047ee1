//! Sets of calling services as patterns of the names in their certificates.
//!
//! Never: knows an intention.

use std::collections::{BTreeMap, BTreeSet};

use envoy_types::pb::envoy::r#type::matcher::v3::StringMatcher;
use weft_catalog::exported_routes::ROUTING_GATEWAY;
use weft_catalog::intention::{ANY_SERVICE, EVERY_SERVICE};
use weft_identity::ca::TrustDomain;
use weft_proto::service_name::{ServiceName, WILDCARD};
use weft_proxy::plan::MeshTrust;

use super::short_forms::regex_matcher;

/// Services of one cluster, in any of its datacenters. The case of their names does not matter.
#[derive(Clone, Debug)]
pub(super) struct CallerSet(StringMatcher);

impl CallerSet {
    /// The services whose ids have a path that matches a pattern of [`RemainingCallers`].
    pub(super) fn matching(domain: &TrustDomain, path: &str) -> Self {
        let domain = regex::escape(domain.as_str());
        Self(regex_matcher(format!("(?i)spiffe://{domain}/{path}")))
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

/// The services of one cluster about which nothing is decided yet. Envoy's rules have no order, so each has to leave out
/// the callers of those with a higher precedence.
#[derive(Default)]
pub(super) struct RemainingCallers {
    /// Names that are decided, by namespace, in lower case. Both may be wildcards.
    decided: BTreeMap<String, BTreeSet<String>>,
}

impl RemainingCallers {
    /// All services but those with revoked certificates.
    pub(super) fn not_revoked(trust: &MeshTrust) -> Self {
        let mut callers = Self::default();
        for key in trust
            .cut_offs
            .iter()
            .filter_map(|(id, _)| id.service_name())
        {
            callers.take(key);
        }
        callers
    }

    /// Removes the services that a key stands for. Returns patterns for the paths in the ids of those that were left.
    pub(super) fn take(&mut self, key: &str) -> Vec<String> {
        let key = key.to_ascii_lowercase();
        let service = ServiceName::parse(&key);
        let namespace = service.namespace();
        let name = service.name();
        let paths = match namespace {
            _ if self.decided.contains_key(WILDCARD) => Vec::new(),
            WILDCARD => {
                let others = all_but(&self.decided.keys().cloned().collect());
                let known = self
                    .decided
                    .keys()
                    .filter_map(|known| self.path(known, ANY_SERVICE));
                known.chain([path_pattern(&others, ".+")]).collect()
            }
            _ => Vec::from_iter(self.path(namespace, name)),
        };
        self.decided
            .entry(namespace.to_owned())
            .or_default()
            .insert(name.to_owned());
        paths
    }

    /// Patterns for all services that are left.
    pub(super) fn rest(mut self) -> Vec<String> {
        self.take(EVERY_SERVICE)
    }

    fn path(&self, namespace: &str, name: &str) -> Option<String> {
        let none = BTreeSet::new();
        let decided = self.decided.get(namespace).unwrap_or(&none);
        let names = match name {
            _ if decided.contains(name) || decided.contains(ANY_SERVICE) => return None,
            ANY_SERVICE => all_but(decided),
            _ => regex::escape(name),
        };
        Some(path_pattern(&regex::escape(namespace), &names))
    }
}

/// The path of an id has no more slashes than this pattern, so neither part can match one.
fn path_pattern(namespaces: &str, names: &str) -> String {
    format!("ns/{namespaces}/dc/[^/]+/svc/{names}")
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
    let other = if firsts.is_empty() {
        ".+".to_owned()
    } else {
        format!("[^{firsts}].*")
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
