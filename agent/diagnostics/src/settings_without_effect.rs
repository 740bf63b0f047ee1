//! Collects config entry settings that have no effect, for `weft check` and `weft proxy status`.
//!
//! The rules that determine whether a setting has an effect are in `weft_catalog` and `weft_mesh`.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use serde_json::Value;
use weft_catalog::config_entry::{Kind, ParsedConfigEntry};

/// Describes every ineffective setting in the entries returned by `GET /v1/config/`. `datacenter` is the agent's
/// datacenter.
///
/// The `X-Weft-Warnings` response header contains only the first few of these descriptions.
#[must_use]
pub fn settings_without_effect(entries: &Value, datacenter: &str) -> BTreeSet<String> {
    entries_by_problem(entries, datacenter)
        .into_keys()
        .collect()
}

/// Maps each description returned by [`settings_without_effect`] to the `kind/name` of its config entry.
pub(crate) fn entries_by_problem(entries: &Value, datacenter: &str) -> BTreeMap<String, String> {
    let entries = entries.as_array().into_iter().flatten();
    // Skip entries that cannot be parsed, such as kinds introduced by a newer server.
    let entries = entries.filter_map(|entry| ParsedConfigEntry::from_response(entry).ok());
    let entries: BTreeMap<(Kind, String), Arc<ParsedConfigEntry>> = entries
        .map(|entry| {
            let key = (entry.kind, entry.name.to_ascii_lowercase());
            (key, Arc::new(entry))
        })
        .collect();
    let mut fetch =
        |kind: Kind, name: &str| entries.get(&(kind, name.to_ascii_lowercase())).cloned();
    let mut found = BTreeMap::new();
    for entry in entries.values() {
        let subject = format!("{} {}", entry.kind, entry.name);
        let mut problems: Vec<_> = entry
            .notices()
            .iter()
            .map(|notice| notice.message_for(&subject))
            .collect();
        problems.extend(weft_mesh::chain_problems(entry, datacenter, &mut fetch));
        found.extend(
            problems
                .into_iter()
                .map(|problem| (problem, format!("{}/{}", entry.kind, entry.name))),
        );
    }
    found
}
