//! The operations that make the stored entries agree with what is declared.
//!
//! Owns: the marks by which a set of files recognizes what it has created. An entry has one in its metadata. A single
//! intention has one in its description, because several sets may add callers to one destination.

use std::collections::BTreeMap;

use serde_json::{Value, json};
use weft_proto::service_name::{ServiceName, is_default};

use super::declared::{DeclaredConfig, namespace_of, one_or_many};
use crate::intention::sources::{INTENTIONS, is_same_source, writable_sources};
use crate::output::{field_in_any_case, field_text};
use crate::service_names::{empty_entry, key_of, referenced_key};

const APPLIED_BY: &str = "weft-applied-by";

/// A set of files as it is applied to one namespace.
pub(super) struct AppliedSet {
    name: String,
    namespace: String,
    /// Its name in marks: `shop`, or `shop in staging`.
    pub(super) label: String,
}

impl AppliedSet {
    pub(super) fn new(name: &str, namespace: &str) -> Self {
        let namespace = namespace.to_ascii_lowercase();
        let label = match is_default(&namespace) {
            true => name.to_owned(),
            false => format!("{name} in {namespace}"),
        };
        Self {
            name: name.to_owned(),
            namespace,
            label,
        }
    }

    /// Whether `label` is of the same files, for whichever namespace. What several of them declare, such as `proxy-defaults`,
    /// keeps the mark of the first, so that it does not change with every run.
    fn has_same_files(&self, label: &str) -> bool {
        let rest = label.strip_prefix(&self.name);
        rest.is_some_and(|rest| rest.is_empty() || rest.starts_with(" in "))
    }

    fn has_source(&self, source: &Value) -> bool {
        owner_of(source) == Some(&self.label)
    }
}

/// The label of the set that has applied a single intention.
fn owner_of(source: &Value) -> Option<&str> {
    let marked = source["Description"].as_str()?.strip_suffix(')')?;
    Some(marked.rsplit_once("(applied by ")?.1)
}

/// The kind, and the key in lower case.
fn entry_key(entry: &Value) -> (String, String) {
    (
        field_text(entry, "Kind"),
        key_of(entry, "Name").to_ascii_lowercase(),
    )
}

/// The items for `/v1/txn/config`, and warnings. Each has the index of the stored entry, so that it fails if that has changed.
///
/// Errors: what is declared twice.
pub(super) fn operations(
    declared: DeclaredConfig,
    stored: &[Value],
    set: &AppliedSet,
    prunes: bool,
) -> Result<(Vec<Value>, Vec<String>), String> {
    let label = &set.label;
    let stored: BTreeMap<_, _> = stored
        .iter()
        .map(|entry| (entry_key(entry), entry))
        .collect();
    let mut pruned_namespaces = declared.namespaces();
    if pruned_namespaces.is_empty() || !is_default(&set.namespace) {
        pruned_namespaces.insert(set.namespace.clone());
    }
    // `None`: the entry is deleted.
    let mut wanted: BTreeMap<_, Option<Value>> = BTreeMap::new();
    let mut warnings = Vec::new();
    for mut entry in declared.entries {
        let (kind, name) = entry_key(&entry);
        let owner = stored
            .get(&entry_key(&entry))
            .and_then(|was| was["Meta"][APPLIED_BY].as_str());
        let kept = owner.filter(|owner| set.has_same_files(owner));
        if let (Some(other), None) = (owner, kept) {
            warnings.push(format!(
                "{kind}/{name} was applied as a part of {other}, and becomes one of {label}"
            ));
        }
        if let Some(meta) = entry["Meta"].as_object_mut() {
            meta.insert(APPLIED_BY.to_owned(), kept.unwrap_or(label).into());
        }
        if wanted.insert(entry_key(&entry), Some(entry)).is_some() {
            return Err(format!("{kind}/{name} is declared twice"));
        }
    }
    let mut callers: BTreeMap<_, (String, Vec<Value>)> = BTreeMap::new();
    for (destination, source) in declared.intentions {
        let key = (INTENTIONS.to_owned(), destination.to_ascii_lowercase());
        if wanted.contains_key(&key) {
            return Err(format!(
                "{INTENTIONS}/{destination} is declared as a whole, and with single intentions"
            ));
        }
        callers
            .entry(key)
            .or_insert((destination, Vec::new()))
            .1
            .push(source);
    }
    for (key, was) in stored
        .iter()
        .filter(|(key, _)| prunes && !wanted.contains_key(key))
        .collect::<Vec<_>>()
    {
        let is_whole = was["Meta"][APPLIED_BY] == *label && !callers.contains_key(key);
        let has_sources = key.0 == INTENTIONS
            && writable_sources(was)
                .iter()
                .any(|source| set.has_source(source));
        let namespace = namespace_of(was);
        if (is_whole || has_sources) && !pruned_namespaces.contains(&namespace) {
            warnings.push(format!(
                "{}/{} is not pruned, because neither the files nor -namespace name the namespace {namespace}",
                key.0, key.1
            ));
        } else if is_whole {
            wanted.insert(key.clone(), None);
        } else if has_sources {
            callers
                .entry(key.clone())
                .or_insert((key_of(was, "Name"), Vec::new()));
        }
    }
    for (key, (destination, declared)) in callers {
        let mut entry = stored.get(&key).map_or_else(
            || empty_entry(INTENTIONS, ServiceName::parse(&destination)),
            |was| (*was).clone(),
        );
        let sources = merged_sources(&entry, declared, (set, prunes), &mut warnings);
        let has_sources = !sources.is_empty();
        entry["Sources"] = sources.into();
        wanted.insert(key, has_sources.then_some(entry));
    }
    let operations = wanted.into_iter().map(|(key, entry)| {
        let was = stored.get(&key).map_or(&Value::Null, |was| was);
        let index = was["ModifyIndex"].as_u64().unwrap_or_default();
        match entry {
            Some(entry) => json!({"Verb": "set", "Entry": entry, "Index": index}),
            None => {
                let namespace = namespace_of(was);
                let entry = empty_entry(&key.0, ServiceName::from_key(&namespace, &key.1));
                json!({"Verb": "delete", "Entry": entry, "Index": index})
            }
        }
    });
    Ok((operations.collect(), warnings))
}

/// The sources of an entry with the declared ones, which get their mark.
fn merged_sources(
    entry: &Value,
    mut declared: Vec<Value>,
    (set, prunes): (&AppliedSet, bool),
    warnings: &mut Vec<String>,
) -> Vec<Value> {
    let (own, label) = (namespace_of(entry), &set.label);
    let marked = |mut source: Value, label: &str| {
        let text = format!(
            "{} (applied by {label})",
            field_text(&source, "Description")
        );
        source["Description"] = text.trim_start().into();
        source
    };
    let mut sources = Vec::new();
    // In their stored order, so that nothing changes if the files have not.
    for source in writable_sources(entry) {
        match declared
            .iter()
            .position(|new| is_same_source(&own, new, &source))
        {
            Some(at) => {
                let kept = owner_of(&source).filter(|owner| set.has_same_files(owner));
                if kept.is_none() {
                    let (from, to) = (referenced_key(&own, &source), key_of(entry, "Name"));
                    warnings.push(format!(
                        "the intention {from} => {to} exists already, and becomes a part of {label}"
                    ));
                }
                sources.push(marked(declared.remove(at), kept.unwrap_or(label)));
            }
            None => sources.extend((!prunes || !set.has_source(&source)).then_some(source)),
        }
    }
    sources.extend(declared.into_iter().map(|source| marked(source, label)));
    sources
}

/// The intentions that the operations remove (`-`) and add (`+`), indented.
pub(super) fn intention_lines(operations: &[Value], stored: &[Value]) -> Vec<String> {
    let described = |entry: &Value| -> Vec<String> {
        let members = entry.as_object().into_iter().flatten();
        let sources = members
            .filter(|(key, _)| key.eq_ignore_ascii_case("Sources"))
            .flat_map(|(_, sources)| one_or_many(sources));
        let lines = sources.map(|source| {
            let name = referenced_key(&namespace_of(entry), source);
            let [peer, action] = ["Peer", "Action"].map(|field| field_in_any_case(source, field));
            let peer = if peer.is_empty() {
                peer
            } else {
                format!(" (peer {peer})")
            };
            format!(
                "{name}{peer} => {}: {}",
                key_of(entry, "Name").to_ascii_lowercase(),
                if action.is_empty() {
                    "permissions"
                } else {
                    &action
                }
            )
        });
        lines.collect()
    };
    let mut lines = Vec::new();
    for entry in operations
        .iter()
        .map(|operation| &operation["Entry"])
        .filter(|entry| entry["Kind"] == INTENTIONS)
    {
        let is_same = |was: &&Value| entry_key(was) == entry_key(entry);
        let (before, after) = (
            stored
                .iter()
                .find(is_same)
                .map(described)
                .unwrap_or_default(),
            described(entry),
        );
        lines.extend(
            before
                .iter()
                .filter(|line| !after.contains(line))
                .map(|line| format!("  - {line}")),
        );
        lines.extend(
            after
                .iter()
                .filter(|line| !before.contains(line))
                .map(|line| format!("  + {line}")),
        );
    }
    lines
}

#[cfg(test)]
mod tests {
    use super::*;

    fn source(name: &str, set: &str) -> Value {
        json!({"Name": name, "Action": "allow", "Description": format!("(applied by {set})")})
    }

    /// Verb, name and sources of each operation.
    fn planned(intentions: &[(&str, &str)], prunes: bool) -> Vec<String> {
        let stored = [
            json!({"Kind": "service-defaults", "Name": "old", "Meta": {APPLIED_BY: "shop"}, "ModifyIndex": 3}),
            json!({"Kind": "service-defaults", "Name": "theirs", "Meta": {APPLIED_BY: "mail"}, "ModifyIndex": 4}),
            json!({"Kind": "service-defaults", "Name": "by-hand", "ModifyIndex": 5}),
            json!({"Kind": INTENTIONS, "Name": "db", "Sources": [source("web", "shop"), source("mailer", "mail")], "ModifyIndex": 6}),
            json!({"Kind": INTENTIONS, "Name": "cache", "Sources": [source("web", "shop")], "ModifyIndex": 7}),
        ];
        let intentions = intentions
            .iter()
            .map(|(source, to)| ((*to).to_owned(), json!({"Name": source, "Action": "allow"})));
        let declared = DeclaredConfig {
            entries: Vec::new(),
            intentions: intentions.collect(),
        };
        let (operations, _) = operations(
            declared,
            &stored,
            &AppliedSet::new("shop", "default"),
            prunes,
        )
        .unwrap();
        let lines = operations.iter().map(|one| {
            let sources = one["Entry"]["Sources"]
                .as_array()
                .into_iter()
                .flatten()
                .map(|source| format!(" {}", field_text(source, "Name")));
            format!(
                "{} {}@{}{}",
                field_text(one, "Verb"),
                field_text(&one["Entry"], "Name"),
                one["Index"],
                sources.collect::<String>()
            )
        });
        lines.collect()
    }

    #[test]
    fn an_intention_is_added_to_those_of_others() {
        assert_eq!(
            planned(&[("api", "db"), ("api", "new")], false),
            ["set db@6 web mailer api", "set new@0 api"]
        );
    }

    #[test]
    fn the_same_files_prune_only_the_namespace_that_they_are_applied_to() {
        let entry = |name: &str, namespace: &str, set: &str| json!({"Kind": "service-defaults", "Name": name, "Namespace": namespace, "Meta": {APPLIED_BY: set}});
        let stored = [
            entry("old", "default", "shop"),
            entry("old", "staging", "shop in staging"),
            entry("old", "mail", "shop in staging"),
            entry("shared", "default", "shop"),
        ];
        let declared = DeclaredConfig {
            entries: vec![entry("shared", "default", "")],
            intentions: Vec::new(),
        };
        let set = AppliedSet::new("shop", "staging");
        let (operations, warnings) = operations(declared, &stored, &set, true).unwrap();
        let entries: Vec<_> = operations.iter().map(|one| &one["Entry"]).collect();
        let deleted = json!({"Kind": "service-defaults", "Name": "old", "Namespace": "staging"});
        assert_eq!(entries, [&stored[3], &deleted]);
        assert!(matches!(&warnings[..], [only] if only.contains("mail/old is not pruned")));
    }

    #[test]
    fn only_what_the_same_files_have_created_is_pruned() {
        assert_eq!(
            planned(&[("api", "db")], true),
            ["delete old@3", "delete cache@7", "set db@6 mailer api"]
        );
    }
}
