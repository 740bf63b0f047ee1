//! Represents sets of calling services as regular expressions over the SPIFFE IDs in their certificates.
//!
//! This module is independent of intentions.

use std::collections::{BTreeMap, BTreeSet};

use envoy_types::pb::envoy::r#type::matcher::v3::StringMatcher;
use weft_catalog::exported_routes::ROUTING_GATEWAY;
use weft_catalog::intention::{ANY_SERVICE, EVERY_SERVICE};
use weft_identity::ca::TrustDomain;
use weft_proto::service_name::{ServiceName, WILDCARD};
use weft_proxy::plan::MeshTrust;

use super::short_forms::regex_matcher;

/// A set of services in any datacenter of one cluster. Names are matched case-insensitively.
#[derive(Clone, Debug)]
pub(super) struct CallerSet(StringMatcher);

impl CallerSet {
    /// Matches the services in `domain` with a SPIFFE ID path that matches `path`, a pattern from [`RemainingCallers`].
    pub(super) fn matching(domain: &TrustDomain, path: &str) -> Self {
        let domain = regex::escape(domain.as_str());
        Self(regex_matcher(format!("(?i)spiffe://{domain}/{path}")))
    }

    /// Matches the mesh gateways of a datacenter.
    pub(super) fn routing_gateway(datacenter: &str, domain: &str) -> Self {
        Self(regex_matcher(format!(
            "(?i){}",
            regex::escape(&format!(
                "spiffe://{domain}/ns/default/dc/{datacenter}/svc/{ROUTING_GATEWAY}"
            ))
        )))
    }

    /// Returns a matcher for the URI SAN of a certificate.
    pub(super) fn into_matcher(self) -> StringMatcher {
        self.0
    }
}

/// The services of one cluster that no rule has matched yet. Envoy's RBAC rules are unordered, so each rule must
/// exclude the callers of all higher-precedence rules.
#[derive(Default)]
pub(super) struct RemainingCallers {
    /// Lowercase service names that a rule has already matched, by namespace. Both namespaces and names may be
    /// wildcards.
    decided: BTreeMap<String, BTreeSet<String>>,
}

impl RemainingCallers {
    /// Returns the set of all services, except services with revoked certificates.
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

    /// Removes the services that match `key` from the set. Returns SPIFFE ID path patterns for the services that were
    /// removed.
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

    /// Returns SPIFFE ID path patterns for all remaining services.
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

/// Builds a SPIFFE ID path pattern. A valid path has no more slashes than this pattern, so neither `namespaces` nor
/// `names` can match a slash.
fn path_pattern(namespaces: &str, names: &str) -> String {
    format!("ns/{namespaces}/dc/[^/]+/svc/{names}")
}

/// Returns a pattern that matches every name except the lowercase `names`. The empty name is also excluded, because
/// agents and gateways have no service name.
pub(super) fn all_but(names: &BTreeSet<String>) -> String {
    pattern_excluding(&names.iter().map(String::as_str).chain([""]).collect())
}

/// Returns a pattern that matches every string except `texts`. Needed because Envoy's regular expressions do not
/// support negation.
fn pattern_excluding(texts: &BTreeSet<&str>) -> String {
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
        .map(|(first, rest)| format!("{}{}", escaped(first), pattern_excluding(rest)));
    let alternatives: Vec<String> = end.into_iter().chain([other]).chain(longer).collect();
    format!("(?:{})", alternatives.join("|"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn negated_pattern_matches_all_but_excluded_strings() {
        let excluded = ["web", "we", "api-2", ""];
        let pattern = pattern_excluding(&excluded.into());
        let pattern = regex::Regex::new(&format!("^(?:{pattern})$")).unwrap();
        for text in excluded {
            assert!(!pattern.is_match(text), "{text}");
        }
        for text in ["w", "webs", "api", "api-", "api-21", "other", "-"] {
            assert!(pattern.is_match(text), "{text}");
        }
    }
}
