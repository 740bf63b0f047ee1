//! A point-in-time listing of a cluster's keys, and the diff needed to sync weft's copy with that listing.

use std::collections::BTreeMap;

use prost::Message as _;
use weft_proto::v1;

use crate::client::AgentHttpClient;
use crate::failure::CliFailure;
use crate::migrate::api::get_with_index;
use crate::migrate::responses::ListedKey;
use crate::migrate::state::INTERNAL_KEY_PREFIX;

/// Maximum size of a batch of key changes. Each batch becomes one log entry.
const BATCH_BYTES: usize = 512 << 10;

/// A cluster's keys by name, excluding the migration's internal keys.
#[derive(Default)]
pub(super) struct KeyListing {
    pub(super) keys: BTreeMap<String, ListedKey>,
    /// Index of the last change.
    pub(super) index: u64,
}

impl KeyListing {
    pub(super) async fn read(cluster: &AgentHttpClient) -> Result<Self, CliFailure> {
        let (keys, index) =
            get_with_index(cluster, "/v1/kv/", &[("recurse", ""), ("consistent", "")]).await?;
        Ok(Self::new(keys, index))
    }

    pub(super) fn new(keys: Vec<ListedKey>, index: u64) -> Self {
        let keys = keys
            .into_iter()
            .filter(|key| !key.key.starts_with(INTERNAL_KEY_PREFIX));
        Self {
            keys: keys.map(|key| (key.key.clone(), key)).collect(),
            index,
        }
    }

    /// Returns `true` if the keys are unchanged since this listing was read. Fetches only top-level key names, to keep
    /// the request cheap.
    pub(super) async fn is_current(&self, cluster: &AgentHttpClient) -> Result<bool, CliFailure> {
        let query = [("keys", ""), ("separator", "/"), ("consistent", "")];
        let (_, index) = get_with_index::<Vec<String>>(cluster, "/v1/kv/", &query).await?;
        Ok(index == self.index)
    }

    /// Returns the names of the keys that are locked, are missing from `other`, or have a different value or flags in
    /// `other`.
    pub(super) fn missing_in(&self, other: &Self) -> Vec<String> {
        let is_there = |key: &ListedKey| {
            let found = other.keys.get(&key.key);
            found.is_some_and(|found| found.value == key.value && found.flags == key.flags)
                && key.session.is_empty()
        };
        self.keys
            .values()
            .filter(|key| !is_there(key))
            .map(|key| key.key.clone())
            .collect()
    }

    /// Returns the names of the keys that differ in existence, value, flags or indexes. Sessions are ignored, because
    /// they are transferred later in the handover.
    pub(super) fn differences<'k>(&'k self, other: &'k Self) -> impl Iterator<Item = &'k String> {
        let content = |key: &'k ListedKey| {
            (
                key.modify_index,
                key.create_index,
                key.lock_index,
                key.flags,
                &key.value,
            )
        };
        let changed = other
            .keys
            .iter()
            .filter(move |(name, key)| self.keys.get(*name).map(content) != Some(content(key)));
        let removed = self
            .keys
            .keys()
            .filter(|name| !other.keys.contains_key(*name));
        removed.chain(changed.map(|(name, _)| name))
    }

    /// Computes the changes needed to turn this listing into `wanted`, split into batches that each fit in a log entry.
    pub(super) fn changes_to(&self, wanted: &Self) -> Vec<v1::MigrationKeys> {
        let mut batches = Vec::new();
        let mut batch = v1::MigrationKeys::default();
        let mut bytes = 0;
        for name in self.differences(wanted) {
            let entry = wanted.keys.get(name).map(|key| v1::KvEntry {
                key: name.clone().into(),
                value: key.value.clone(),
                flags: key.flags,
                session: String::new(),
                lock_index: key.lock_index,
                create_index: key.create_index,
                modify_index: key.modify_index,
            });
            let size = entry.as_ref().map_or(name.len(), v1::KvEntry::encoded_len);
            if bytes > 0 && bytes + size > BATCH_BYTES {
                batches.push(std::mem::take(&mut batch));
                bytes = 0;
            }
            bytes += size;
            match entry {
                Some(entry) => batch.written.push(entry),
                None => batch.deleted.push(name.clone().into()),
            }
        }
        batches.extend((bytes > 0).then_some(batch));
        batches
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Builds a listing from `(name, value size, modify index)` tuples.
    fn listing(keys: &[(&str, usize, u64)]) -> KeyListing {
        let keys = keys.iter().map(|(name, size, modify_index)| ListedKey {
            key: (*name).to_owned(),
            value: vec![7; *size].into(),
            modify_index: *modify_index,
            ..ListedKey::default()
        });
        KeyListing::new(keys.collect(), 0)
    }

    #[test]
    fn key_changes_preserve_indexes_and_are_batched_by_size() {
        let copy = listing(&[
            ("same", 1, 5),
            ("imported", 1, 900),
            ("gone", 1, 6),
            ("weft/migrate/bridge", 1, 7),
        ]);
        let consul = listing(&[
            ("same", 1, 5),
            ("imported", 1, 8),
            ("large", BATCH_BYTES, 9),
            ("new", 0, 10),
        ]);
        let batches = copy.changes_to(&consul);
        let indexes: Vec<Vec<_>> = batches
            .iter()
            .map(|batch| {
                batch
                    .written
                    .iter()
                    .map(|entry| entry.modify_index)
                    .collect()
            })
            .collect();
        assert_eq!(indexes, [[8], [9], [10]]);
        assert_eq!(batches[0].deleted, ["gone"]);
        assert!(consul.changes_to(&consul).is_empty());
    }

    #[test]
    fn missing_in_reports_new_changed_and_locked_keys() {
        let consul = listing(&[("same", 1, 1), ("changed", 1, 2), ("locked", 1, 3)]);
        let mut weft = listing(&[
            ("same", 1, 7),
            ("changed", 2, 8),
            ("locked", 1, 9),
            ("new", 1, 10),
        ]);
        weft.keys.get_mut("locked").unwrap().session = "s".into();
        assert_eq!(weft.missing_in(&consul), ["changed", "locked", "new"]);
    }
}
