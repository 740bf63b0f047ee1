//! Builds commands that route requests away from services and subsets that have no instances.
//!
//! Finds the config entry that routes to such a target and computes a minimal change to that entry.

use std::sync::Arc;

use serde_json::{Map, Value, json};
use weft_catalog::StateReader;
use weft_catalog::config_entry::quantity::SplitWeight;
use weft_catalog::config_entry::routing::ServiceSplitter;
use weft_catalog::config_entry::{ConfigEntryBody, Kind, ParsedConfigEntry};

use crate::remedy::{change_entry, delete_entry};

/// Kinds of config entries that can route requests to other services and subsets.
const CHAIN_KINDS: [Kind; 3] = [
    Kind::ServiceSplitter,
    Kind::ServiceRouter,
    Kind::ServiceResolver,
];

/// A service or subset that has no instance.
pub(super) struct EmptyTarget<'a> {
    pub(super) service: &'a str,
    /// Name of the subset. Empty if the entire service has no instances.
    pub(super) subset: &'a str,
}

impl EmptyTarget<'_> {
    /// Returns `true` if `service` and `subset` refer to this target. An empty `service` defaults to `own`, the name of
    /// the referring config entry.
    fn is_referenced_by(&self, own: &str, service: &str, subset: &str) -> bool {
        let service = if service.is_empty() { own } else { service };
        service.eq_ignore_ascii_case(self.service)
            && (self.subset.is_empty() || self.subset == subset)
    }

    /// Returns `true` if `entry` refers to this target.
    fn is_in(&self, entry: &ParsedConfigEntry) -> bool {
        let own = entry.name.as_str();
        match &entry.body {
            ConfigEntryBody::Splitter(splitter) => {
                let mut splits = splitter.splits.iter();
                splits
                    .any(|split| self.is_referenced_by(own, &split.service, &split.service_subset))
            }
            ConfigEntryBody::Router(router) => {
                let routes = router.routes.iter();
                let mut destinations = routes.filter_map(|route| route.destination.as_ref());
                destinations.any(|to| self.is_referenced_by(own, &to.service, &to.service_subset))
            }
            ConfigEntryBody::Resolver(resolver) => {
                let redirect = resolver.redirect.as_ref();
                let is_default = !resolver.default_subset.is_empty()
                    && self.is_referenced_by(own, own, &resolver.default_subset);
                is_default
                    || redirect.is_some_and(|to| {
                        self.is_referenced_by(own, &to.service, &to.service_subset)
                    })
            }
            _ => false,
        }
    }
}

/// Returns the config entry that routes requests for `service` to the target, and a command that fixes the entry.
/// `suggestion` is the service name that was probably intended.
pub(super) fn repair<'a>(
    reader: StateReader<'a>,
    service: &str,
    empty_target: &EmptyTarget<'_>,
    suggestion: Option<&str>,
) -> (Option<&'a Arc<ParsedConfigEntry>>, String) {
    let own = CHAIN_KINDS
        .into_iter()
        .filter_map(|kind| reader.config_entry(kind, service).rows);
    let others = CHAIN_KINDS
        .into_iter()
        .flat_map(|kind| reader.config_entries(kind).rows);
    let Some(entry) = own.chain(others).find(|entry| empty_target.is_in(entry)) else {
        return (None, "weft config list -kind service-resolver".to_owned());
    };
    let kind = entry.kind;
    let name = entry.name.as_str();
    let command = match (suggestion, &entry.body) {
        (Some(suggestion), _) => change_entry(reader, kind, name, |value| {
            rename_service(value, empty_target.service, suggestion);
        }),
        (None, ConfigEntryBody::Splitter(splitter)) => {
            match moved_weights(splitter, name, empty_target) {
                Some(weights) => change_entry(reader, kind, name, |value| {
                    let splits = value["Splits"].as_array_mut().into_iter().flatten();
                    for (split, weight) in splits.zip(weights) {
                        split["Weight"] = weight;
                    }
                }),
                None => delete_entry(kind, name),
            }
        }
        (None, ConfigEntryBody::Router(router)) => {
            let is_live = router.routes.iter().map(|route| {
                let to = route.destination.as_ref();
                !to.is_some_and(|to| {
                    empty_target.is_referenced_by(name, &to.service, &to.service_subset)
                })
            });
            let is_live: Vec<bool> = is_live.collect();
            change_entry(reader, kind, name, |value| {
                let mut live = is_live.into_iter();
                if let Some(routes) = value["Routes"].as_array_mut() {
                    routes.retain(|_| live.next().unwrap_or(true));
                }
            })
        }
        (None, ConfigEntryBody::Resolver(_)) => without_redirect(reader, name),
        _ => delete_entry(kind, name),
    };
    (Some(entry), command)
}

/// Returns a command that makes requests reach `service` again. Removes the resolver's redirect or, if there is no
/// redirect, its default subset.
pub(super) fn without_redirect(reader: StateReader<'_>, service: &str) -> String {
    let kind = Kind::ServiceResolver;
    let entry = reader.config_entry(kind, service).rows;
    let stored =
        entry.and_then(|entry| serde_json::from_str::<Map<String, Value>>(entry.json()).ok());
    let is_only_redirect =
        |name: &String| ["Kind", "Name", "StoredNamespace", "Redirect"].contains(&name.as_str());
    if stored.is_none_or(|members| members.keys().all(is_only_redirect)) {
        return delete_entry(kind, service);
    }
    change_entry(reader, kind, service, |value| {
        if let Some(members) = value.as_object_mut()
            && members.remove("Redirect").is_none()
        {
            members.remove("DefaultSubset");
        }
    })
}

/// Computes new splitter weights that move the target's share to the largest remaining split. Returns `None` if no
/// other split exists.
fn moved_weights(
    splitter: &ServiceSplitter,
    name: &str,
    empty_target: &EmptyTarget<'_>,
) -> Option<Vec<Value>> {
    let weights = splitter.splits.iter().map(|split| {
        let is_dead = empty_target.is_referenced_by(name, &split.service, &split.service_subset);
        (is_dead, split.weight.hundredths)
    });
    let mut weights: Vec<(bool, i64)> = weights.collect();
    let lost: i64 = weights
        .iter()
        .filter(|(is_dead, _)| *is_dead)
        .map(|(_, weight)| weight)
        .sum();
    let live = weights.iter_mut().filter(|(is_dead, _)| !*is_dead);
    live.max_by_key(|(_, weight)| *weight)?.1 += lost;
    let number = |(is_dead, weight): (bool, i64)| {
        let hundredths = if is_dead { 0 } else { weight };
        serde_json::from_str(&SplitWeight { hundredths }.text()).unwrap_or_default()
    };
    Some(weights.into_iter().map(number).collect())
}

/// Replaces the name of a service wherever the entry refers to it.
fn rename_service(value: &mut Value, wrong: &str, right: &str) {
    match value {
        Value::Object(members) => {
            for (key, member) in members.iter_mut() {
                let name = member.as_str().filter(|_| key == "Service");
                if name.is_some_and(|name| name.eq_ignore_ascii_case(wrong)) {
                    *member = json!(right);
                } else {
                    rename_service(member, wrong, right);
                }
            }
        }
        Value::Array(items) => {
            let items = items.iter_mut();
            items.for_each(|item| rename_service(item, wrong, right));
        }
        _ => {}
    }
}
