//! The operations that make the stored entries agree with what is declared.
//!
//! Owns: the marks by which a set of files recognizes what it has created. An entry has one in its metadata. A single
//! intention has one in its description, because several sets may add callers to one destination.

use std::collections::BTreeMap;

use serde_json::{Value, json};

use super::declared::{DeclaredConfig, one_or_many};
use crate::config::field_in_any_case;
use crate::intention::sources::{INTENTIONS, is_same_source, writable_sources};
use crate::output::field_text;

const APPLIED_BY: &str = "weft-applied-by";

/// The items for `/v1/txn/config`, and warnings. Each has the index of the stored entry, so that it fails if that has changed.
///
/// Errors: what is declared twice.
pub(super) fn operations(
    declared: DeclaredConfig,
    stored: &[Value],
    set: &str,
    prunes: bool,
) -> Result<(Vec<Value>, Vec<String>), String> {
    let key = |entry: &Value| {
        (
            field_text(entry, "Kind"),
            field_text(entry, "Name").to_ascii_lowercase(),
        )
    };
    let stored: BTreeMap<_, _> = stored.iter().map(|entry| (key(entry), entry)).collect();
    // `None`: the entry is deleted.
    let mut wanted: BTreeMap<_, Option<Value>> = BTreeMap::new();
    let mut warnings = Vec::new();
    for mut entry in declared.entries {
        let (kind, name) = key(&entry);
        let owner = stored
            .get(&key(&entry))
            .and_then(|was| was["Meta"][APPLIED_BY].as_str());
        if let Some(other) = owner.filter(|owner| *owner != set) {
            warnings.push(format!(
                "{kind}/{name} was applied as a part of {other}, and becomes one of {set}"
            ));
        }
        if let Some(meta) = entry["Meta"].as_object_mut() {
            meta.insert(APPLIED_BY.to_owned(), set.into());
        }
        if wanted.insert(key(&entry), Some(entry)).is_some() {
            return Err(format!("{kind}/{name} is declared twice"));
        }
    }
    let mark = format!("(applied by {set})");
    let is_ours = |source: &Value| field_text(source, "Description").ends_with(&mark);
    let mut callers: BTreeMap<_, (String, Vec<Value>)> = BTreeMap::new();
    for (destination, mut source) in declared.intentions {
        let key = (INTENTIONS.to_owned(), destination.to_ascii_lowercase());
        if wanted.contains_key(&key) {
            return Err(format!(
                "{INTENTIONS}/{destination} is declared as a whole, and with single intentions"
            ));
        }
        source["Description"] = format!("{} {mark}", field_text(&source, "Description"))
            .trim_start()
            .into();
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
        if was["Meta"][APPLIED_BY] == set && !callers.contains_key(key) {
            wanted.insert(key.clone(), None);
        } else if key.0 == INTENTIONS && writable_sources(was).iter().any(is_ours) {
            callers
                .entry(key.clone())
                .or_insert((field_text(was, "Name"), Vec::new()));
        }
    }
    for (key, (destination, mut declared)) in callers {
        let mut entry = stored.get(&key).map_or_else(
            || json!({"Kind": INTENTIONS, "Name": destination}),
            |was| (*was).clone(),
        );
        let mut sources = Vec::new();
        // In their stored order, so that nothing changes if the files have not.
        for source in writable_sources(&entry) {
            match declared.iter().position(|new| is_same_source(new, &source)) {
                Some(at) => {
                    if !is_ours(&source) {
                        warnings.push(format!("the intention {} => {destination} exists already, and becomes a part of {set}", field_text(&source, "Name")));
                    }
                    sources.push(declared.remove(at));
                }
                None => sources.extend((!prunes || !is_ours(&source)).then_some(source)),
            }
        }
        sources.append(&mut declared);
        let has_sources = !sources.is_empty();
        entry["Sources"] = sources.into();
        wanted.insert(key, has_sources.then_some(entry));
    }
    let operations = wanted.into_iter().map(|(key, entry)| {
        let index = stored
            .get(&key)
            .map_or(0.into(), |was| was["ModifyIndex"].clone());
        match entry {
            Some(entry) => json!({"Verb": "set", "Entry": entry, "Index": index}),
            None => {
                json!({"Verb": "delete", "Entry": {"Kind": key.0, "Name": key.1}, "Index": index})
            }
        }
    });
    Ok((operations.collect(), warnings))
}

/// The intentions that the operations remove (`-`) and add (`+`), indented.
pub(super) fn intention_lines(operations: &[Value], stored: &[Value]) -> Vec<String> {
    let described = |entry: &Value| -> Vec<String> {
        let members = entry.as_object().into_iter().flatten();
        let sources = members
            .filter(|(key, _)| key.eq_ignore_ascii_case("Sources"))
            .flat_map(|(_, sources)| one_or_many(sources));
        let lines = sources.map(|source| {
            let [name, peer, action] =
                ["Name", "Peer", "Action"].map(|field| field_in_any_case(source, field));
            let peer = if peer.is_empty() {
                peer
            } else {
                format!(" (peer {peer})")
            };
            format!(
                "{name}{peer} => {}: {}",
                field_text(entry, "Name").to_ascii_lowercase(),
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
        let is_same = |was: &&Value| {
            was["Kind"] == INTENTIONS
                && field_text(was, "Name").eq_ignore_ascii_case(&field_text(entry, "Name"))
        };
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
        let (operations, _) = operations(declared, &stored, "shop", prunes).unwrap();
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
    fn only_what_the_same_files_have_created_is_pruned() {
        assert_eq!(
            planned(&[("api", "db")], true),
            ["delete old@3", "delete cache@7", "set db@6 mailer api"]
        );
    }
}
