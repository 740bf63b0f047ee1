//! Prevents `weft apply` from overwriting the changes that a canary made to a service's resolver and splitter.
//!
//! Both entries store a digest of the content declared in the files. Canaries preserve the digest, so it shows whether
//! the files have changed, regardless of how many canaries have run.

use serde_json::Value;
use sha2::{Digest as _, Sha256};
use weft_api::config_entries::ConfigEntryHeader;
use weft_catalog::canary::{CanaryDestination, CanaryEntry, CanaryState};
use weft_catalog::config_entry::routing::{ServiceSplit, ServiceSplitter};
use weft_catalog::config_entry::{ConfigEntryBody, Kind, ParsedConfigEntry};

use super::keys::{ClusterEntries, EntryKey};
use super::operations::PlannedWrites;
use super::ownership::{remove_marks, set_mark};

const DIGEST: &str = "weft-applied-digest";
const SHARED_KINDS: [Kind; 2] = [Kind::ServiceResolver, Kind::ServiceSplitter];

pub(super) fn preserve(writes: &mut PlannedWrites, stored: &ClusterEntries) {
    for (key, entry) in &mut writes.entries {
        if let Some(entry) = entry
            && SHARED_KINDS.iter().any(|kind| key.kind == kind.as_str())
        {
            let mut content = entry.clone();
            remove_marks(&mut content);
            content.sort_all_objects();
            let digest = hex::encode(&Sha256::digest(content.to_string())[..8]);
            set_mark(entry, DIGEST, &digest);
        }
    }
    for (key, entry) in stored
        .iter()
        .filter(|(key, _)| key.kind == Kind::Canary.as_str())
    {
        if let Ok(ConfigEntryBody::Canary(canary)) =
            ParsedConfigEntry::from_response(entry).map(|entry| entry.body)
        {
            preserve_one(writes, stored, &key.name, &canary);
        }
    }
}

fn preserve_one(
    writes: &mut PlannedWrites,
    stored: &ClusterEntries,
    service: &str,
    canary: &CanaryEntry,
) {
    let [resolver, splitter] = SHARED_KINDS.map(|kind| EntryKey::new(kind.as_str(), service));
    let [old_resolver, old_splitter] =
        [&resolver, &splitter].map(|key| stored.get(key).unwrap_or(&Value::Null));
    let mut splits = parse_splitter(old_splitter).splits;
    let is_running = canary.is_active() || canary.pending;
    match writes.entries.get_mut(&splitter) {
        None => {}
        Some(Some(new))
            if (is_running || is_result_of(canary, &splits))
                && is_unchanged(new, old_splitter, canary) =>
        {
            if new["Splits"] != old_splitter["Splits"] {
                writes.warnings.push(format!("{splitter} keeps the weights of its {} canary until you change it in the files", canary.state));
            }
            new.clone_from(old_splitter);
        }
        Some(_) => {
            splits.clear();
            writes.warnings.extend(
                is_running.then(|| format!("changing {splitter} stops the canary of {service}")),
            );
        }
    }
    let is_used = |name: &String| {
        splits.iter().any(|split| split.service_subset == *name)
            || (is_running
                && [&canary.target, &canary.baseline]
                    .iter()
                    .any(|side| side.service_subset == *name))
    };
    if let Some(Some(new)) = writes.entries.get_mut(&resolver) {
        let is_unchanged = digest(new) == digest(old_resolver);
        for (name, subset) in old_resolver["Subsets"].as_object().into_iter().flatten() {
            if (is_unchanged || is_used(name)) && new["Subsets"].get(name).is_none() {
                new["Subsets"][name] = subset.clone();
            }
        }
    }
}

fn digest(entry: &Value) -> Option<String> {
    ConfigEntryHeader::of(entry)
        .meta_value(DIGEST)
        .map(str::to_owned)
}

/// Returns `true` if `splits` matches the final state written by a finished canary.
fn is_result_of(canary: &CanaryEntry, splits: &[ServiceSplit]) -> bool {
    let CanaryDestination {
        service,
        service_subset,
    } = match canary.canary_state() {
        Some(CanaryState::Completed) => &canary.target,
        Some(CanaryState::Aborted | CanaryState::Failed) => &canary.baseline,
        _ => return false,
    };
    matches!(splits, [only] if only.service == *service && only.service_subset == *service_subset)
}

/// Returns `true` if the files declare the same splitter as before the canary started.
fn is_unchanged(new: &Value, old: &Value, canary: &CanaryEntry) -> bool {
    if let Some(stored) = digest(old) {
        return digest(new) == Some(stored);
    }
    // Earlier versions wrote no digest, so compare with the canary's `Before` field, which uses the storage format.
    let new = ParsedConfigEntry::parse(new)
        .ok()
        .and_then(|new| serde_json::from_str::<Value>(new.json()).ok());
    !old.is_null()
        && new.is_some_and(|new| {
            ["Splits", "HashPolicies"]
                .into_iter()
                .all(|field| new.get(field) == canary.before.map.get(field))
        })
}

fn parse_splitter(entry: &Value) -> ServiceSplitter {
    match ParsedConfigEntry::from_response(entry).map(|entry| entry.body) {
        Ok(ConfigEntryBody::Splitter(splitter)) => splitter,
        _ => ServiceSplitter::default(),
    }
}
