//! Validates `kv-history` entries against each other, and applies changed entries to the stored versions.

use std::sync::Arc;

use weft_proto::v1;

use crate::config_entry::key_history::KEY_HISTORY_ENTRIES_MAX;
use crate::config_entry::{ConfigEntryBody, Kind, ParsedConfigEntry};
use crate::refusal::conflict;
use crate::state::CatalogState;

/// Checks that `entry` can coexist with the other `kv-history` entries of `state`. Accepts entries of other kinds.
pub(super) fn check(state: &CatalogState, entry: &ParsedConfigEntry) -> Result<(), v1::Refusal> {
    let ConfigEntryBody::KeyHistory(policy) = &entry.body else {
        return Ok(());
    };
    let others = || {
        let policies = state.key_history_policies();
        policies.filter(|(name, _)| !name.eq_ignore_ascii_case(&entry.name))
    };
    if let Some((name, _)) = others().find(|(_, other)| other.prefix == policy.prefix) {
        let prefix = policy.key_prefix();
        return Err(conflict(
            "config.history.duplicate",
            format!(
                "kv-history {name} already has the Prefix {prefix:?}: change that entry instead"
            ),
        ));
    }
    if others().count() >= KEY_HISTORY_ENTRIES_MAX {
        return Err(conflict(
            "config.too_many",
            format!(
                "the limit is {KEY_HISTORY_ENTRIES_MAX} kv-history entries: use shorter prefixes"
            ),
        ));
    }
    Ok(())
}

/// Discards the versions that the `kv-history` entries no longer allow, if the current command changed such an entry.
/// Runs after the whole command, so that a batch can rename an entry without losing versions.
pub(super) fn apply_changed_policies(state: &mut CatalogState) {
    if state.config_kinds.get(Kind::KeyHistory.as_str()) != Some(&state.scalars.index) {
        return;
    }
    let mut versions = state.history.keys.clone();
    versions.apply_limits(|key| state.key_version_limits(key));
    Arc::make_mut(&mut state.history).keys = versions;
}
