//! Computes the writes needed to bring namespaces and replicated config entries in sync with the primary datacenter.
//! Performs no I/O.

use std::collections::{BTreeMap, BTreeSet};

use weft_proto::v1::{
    ConfigEntry, ConfigEntryCommand, ConfigEntryVerb, Namespace, NamespaceCommand, NamespaceVerb,
};

/// Returns the entry's kind and lowercased name. Names are case-insensitive.
fn key_of(entry: &ConfigEntry) -> (String, String) {
    (entry.kind.clone(), entry.name.to_lowercase())
}

/// Returns an error with instructions for operators if the primary datacenter has no config entries but this datacenter
/// does. A new or wiped primary must not delete the intentions of all datacenters.
///
/// The check is skipped if `was_in_sync` is true, which indicates that replication was already in sync and the
/// primary's last entry was really deleted.
pub(super) fn check_not_lost(
    here: &[ConfigEntry],
    primary: &[ConfigEntry],
    was_in_sync: bool,
) -> Result<(), String> {
    if was_in_sync || !primary.is_empty() || here.is_empty() {
        return Ok(());
    }
    Err(format!(
        "it has no config entries, and this datacenter has {}: write the entries that you want to keep to the primary datacenter",
        here.len()
    ))
}

/// Returns the changes that make `here` equal to `primary`, with deletions last.
pub(super) fn config_changes(
    here: &[ConfigEntry],
    primary: Vec<ConfigEntry>,
) -> Vec<ConfigEntryCommand> {
    let mut others: BTreeMap<_, _> = here.iter().map(|entry| (key_of(entry), entry)).collect();
    let mut changes = Vec::new();
    for entry in primary {
        let known = others.remove(&key_of(&entry));
        if known.is_some_and(|known| known.json == entry.json) {
            continue;
        }
        // Copy only the content, because the entry's indexes belong to the primary datacenter.
        changes.push(command(
            ConfigEntryVerb::Set,
            entry.kind,
            entry.name,
            entry.json,
        ));
    }
    let deleted = others.into_values().map(|entry| {
        let kind = entry.kind.clone();
        let name = entry.name.clone();
        command(ConfigEntryVerb::Delete, kind, name, String::new())
    });
    changes.extend(deleted);
    changes
}

/// Returns the namespace writes and the namespace deletions. Deleting a namespace also deletes its non-replicated
/// entries, such as finished canaries.
pub(super) fn namespace_changes(
    here: &[Namespace],
    primary: Vec<Namespace>,
) -> [Vec<NamespaceCommand>; 2] {
    let command = |verb: NamespaceVerb, namespace: Namespace| NamespaceCommand {
        verb: verb.into(),
        namespace: Some(Namespace {
            create_index: 0,
            modify_index: 0,
            // Grants apply only in the primary datacenter.
            hosts: Vec::new(),
            ..namespace
        }),
    };
    let mut others: BTreeMap<_, _> = here.iter().map(|one| (one.name.as_str(), one)).collect();
    let changed = primary.into_iter().filter(|wanted| {
        let known = others.remove(wanted.name.as_str());
        known.is_none_or(|known| {
            (&known.description, &known.meta) != (&wanted.description, &wanted.meta)
        })
    });
    let written = changed
        .map(|wanted| command(NamespaceVerb::Set, wanted))
        .collect();
    let deleted = others
        .into_values()
        .map(|known| command(NamespaceVerb::DeleteWithEntries, known.clone()));
    [written, deleted.collect()]
}

/// Returns the name of an entry in `here` that `changes` would overwrite or delete.
pub(super) fn overwritten_entry(
    here: &[ConfigEntry],
    changes: &[ConfigEntryCommand],
) -> Option<String> {
    let known: BTreeSet<_> = here.iter().map(key_of).collect();
    let mut changed = changes.iter().filter_map(|change| change.entry.as_ref());
    let lost = changed.find(|entry| known.contains(&key_of(entry)))?;
    Some(format!("{}/{}", lost.kind, lost.name))
}

fn command(verb: ConfigEntryVerb, kind: String, name: String, json: String) -> ConfigEntryCommand {
    ConfigEntryCommand {
        verb: verb.into(),
        entry: Some(ConfigEntry {
            kind,
            name,
            json,
            ..ConfigEntry::default()
        }),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Parses entries of a single kind from `name=json` pairs.
    fn entries(text: &str) -> Vec<ConfigEntry> {
        let entries = text.split_whitespace().zip(1..);
        let entry = |(entry, index): (&str, u64)| {
            let (name, json) = entry.split_once('=').unwrap();
            ConfigEntry {
                kind: "service-defaults".into(),
                name: name.into(),
                json: json.into(),
                modify_index: index,
                ..ConfigEntry::default()
            }
        };
        entries.map(entry).collect()
    }

    #[test]
    fn empty_primary_is_rejected_unless_previously_in_sync() {
        for (here, primary, was_in_sync, is_accepted) in [
            ("", "", false, true),
            ("web=1", "db=1", false, true),
            ("web=1", "", true, true),
            ("web=1", "", false, false),
        ] {
            let checked = check_not_lost(&entries(here), &entries(primary), was_in_sync);
            assert_eq!(checked.is_ok(), is_accepted, "{here:?} to {primary:?}");
        }
    }

    #[test]
    fn config_changes_contain_only_differences() {
        for (here, primary, expected) in [
            ("", "", ""),
            ("web=1 db=1", "db=1 web=1", ""),
            ("Web=1", "web=1", ""),
            ("", "web=1", "set web=1"),
            ("web=1 db=1", "web=2 db=1", "set web=2"),
            ("web=1 db=1", "db=1", "delete web="),
            ("a=1 b=1", "b=2 c=1", "set b=2, set c=1, delete a="),
        ] {
            let changes = config_changes(&entries(here), entries(primary));
            let shown = changes.iter().map(|change| {
                let verb = match change.verb() {
                    ConfigEntryVerb::Set => "set",
                    ConfigEntryVerb::Delete => "delete",
                    other => panic!("{other:?}"),
                };
                let entry = change.entry.as_ref().unwrap();
                format!("{verb} {}={}", entry.name, entry.json)
            });
            let shown: Vec<_> = shown.collect();
            assert_eq!(shown.join(", "), expected, "{here:?} to {primary:?}");
        }
    }

    #[test]
    fn lost_entry_reports_overwritten_and_deleted_entries() {
        for (here, primary, expected) in [
            ("web=1", "web=1 db=1", None),
            ("web=1 db=1", "web=2 db=1", Some("service-defaults/web")),
            ("web=1 db=1", "web=1", Some("service-defaults/db")),
        ] {
            let here = entries(here);
            let changes = config_changes(&here, entries(primary));
            assert_eq!(overwritten_entry(&here, &changes).as_deref(), expected);
        }
    }

    #[test]
    fn namespace_comparison_ignores_indexes() {
        let rows = |rows: &[(&str, &str)], modify_index| -> Vec<Namespace> {
            let row = |&(name, description): &(&str, &str)| Namespace {
                name: name.into(),
                description: description.into(),
                modify_index,
                ..Namespace::default()
            };
            rows.iter().map(row).collect()
        };
        let here = rows(&[("same", ""), ("changed", "a"), ("gone", "")], 3);
        let primary = rows(&[("same", ""), ("changed", "b"), ("new", "")], 9);
        let names = namespace_changes(&here, primary).map(|changes| {
            let changed = changes.into_iter().filter_map(|change| change.namespace);
            changed.map(|one| one.name).collect::<Vec<_>>().join(" ")
        });
        assert_eq!(names, ["changed new", "gone"]);
    }
}
