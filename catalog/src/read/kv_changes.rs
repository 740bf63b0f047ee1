//! Incremental reads of the key/value store: the net changes under a prefix since an index.
//!
//! The changes follow from the modify indexes and the tombstones, so there is no log of events. The key journal only
//! avoids a scan of the prefix, and does not affect the result.

use std::collections::BTreeSet;
use std::sync::Arc;

use bytes::Bytes;
use weft_proto::v1::KvEntry;

use super::StateReader;
use super::kv::rows_with_prefix;
use crate::state::key_journal::ChangedKeys;
use crate::topics::WatchTopic;

/// The changes under a prefix. To update a copy, apply the deletions first. Each list is in byte order.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct KeyChanges<'a> {
    pub set: Vec<&'a Arc<KvEntry>>,
    /// Keys that no longer exist. The list may include keys that were also created after the index.
    pub deleted: Vec<Bytes>,
    /// Prefixes that were deleted recursively. The deletion of a parent is reported as the requested prefix.
    pub deleted_trees: Vec<Bytes>,
}

impl KeyChanges<'_> {
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.set.is_empty() && self.deleted.is_empty() && self.deleted_trees.is_empty()
    }
}

impl<'a> StateReader<'a> {
    /// Returns the changes under `prefix` between the index `since` and this state. Blocking queries watch the prefix.
    ///
    /// Returns `None` if the changes are unknown, and the caller must replace its copy with a full read. This happens
    /// if later tombstones were garbage-collected, if the state was restored, or if `since` is 0 or in the future.
    #[must_use]
    pub fn kv_changes(&self, prefix: &[u8], since: u64) -> Option<KeyChanges<'a>> {
        self.trace
            .note(|| WatchTopic::Prefix(Bytes::copy_from_slice(prefix)));
        let scalars = &self.state.scalars;
        let oldest = scalars.reaped.max(scalars.floor).max(1);
        if !(oldest..=scalars.index.max(1)).contains(&since) {
            return None;
        }
        Some(match self.state.key_journal.since(since) {
            Some(journal) => self.changes_in_journal(prefix, since, journal),
            None => self.changes_by_scan(prefix, since),
        })
    }

    fn changes_in_journal(
        &self,
        prefix: &[u8],
        since: u64,
        journal: impl Iterator<Item = &'a ChangedKeys>,
    ) -> KeyChanges<'a> {
        let mut keys = BTreeSet::new();
        let mut trees = BTreeSet::new();
        for changed in journal {
            match changed {
                ChangedKeys::Key(key) if key.starts_with(prefix) => keys.insert(key),
                ChangedKeys::Tree(tree) if tree.starts_with(prefix) => trees.insert(tree.clone()),
                ChangedKeys::Tree(tree) if prefix.starts_with(tree) => {
                    trees.insert(Bytes::copy_from_slice(prefix))
                }
                _ => false,
            };
        }
        let mut changes = KeyChanges {
            deleted_trees: trees.into_iter().collect(),
            ..KeyChanges::default()
        };
        for key in keys {
            let tombstone = || self.state.key_tombstones.get(&key[..]);
            match self.state.kv.get(&key[..]) {
                Some(entry) => changes.set.push(entry),
                None if tombstone().is_some_and(|index| *index > since) => {
                    changes.deleted.push(key.clone())
                }
                // The key was removed with a tree.
                None => {}
            }
        }
        changes
    }

    fn changes_by_scan(&self, prefix: &[u8], since: u64) -> KeyChanges<'a> {
        let state = self.state;
        let deleted_in = |tombstones| {
            rows_with_prefix::<u64>(tombstones, prefix)
                .filter(|(_, index)| **index > since)
                .map(|(key, _)| key.clone())
        };
        let mut trees: BTreeSet<Bytes> = deleted_in(&state.tree_tombstones).collect();
        if self.deleted_tree_above(prefix) > since {
            trees.insert(Bytes::copy_from_slice(prefix));
        }
        KeyChanges {
            set: rows_with_prefix(&state.kv, prefix)
                .map(|(_, entry)| entry)
                .filter(|entry| entry.modify_index > since)
                .collect(),
            deleted: deleted_in(&state.key_tombstones)
                .filter(|key| !state.kv.contains_key(&key[..]))
                .collect(),
            deleted_trees: trees.into_iter().collect(),
        }
    }
}
