//! Queries on the key/value store.
//!
//! Defines the result index for a key, for a prefix, and for a missing key. Queries never scan beyond the requested
//! prefix.

use std::ops::Bound;
use std::sync::Arc;

use bytes::Bytes;
use weft_proto::ids::UnixMillis;
use weft_proto::v1::{KeyExpiry, KvEntry};

use crate::digest::HashedTable;
use crate::read::{IndexedResult, StateReader};
use crate::topics::WatchTopic;

impl<'a> StateReader<'a> {
    /// Looks up a key. Blocking queries watch only this key.
    ///
    /// If the key does not exist, the result index is the last deletion that could have removed the key. Writes to
    /// other keys never raise the index of a missing key (ADR 7).
    #[must_use]
    pub fn kv_get(&self, key: &[u8]) -> IndexedResult<Option<&'a Arc<KvEntry>>> {
        self.trace
            .note(|| WatchTopic::Key(Bytes::copy_from_slice(key)));
        let row = self.state.kv.get(key);
        let index = row.map_or_else(|| self.deleted_key(key), |row| row.modify_index);
        self.answer(index, row)
    }

    /// Returns the TTL of a key, with the earliest cluster time at which the key can expire. A renewal moves that time
    /// without waking blocking queries.
    #[must_use]
    pub fn kv_expiry(&self, key: &[u8]) -> Option<KeyExpiry> {
        self.state.key_expiries.get(key)
    }

    /// Returns the cluster time at which a key's lock-delay ends, which may be in the past. Returns `None` if the key
    /// has no recent lock-delay. Blocking queries watch the key.
    #[must_use]
    pub fn lock_delay(&self, key: &[u8]) -> Option<UnixMillis> {
        self.trace
            .note(|| WatchTopic::Key(Bytes::copy_from_slice(key)));
        self.state.lock_delays.get(key).copied().map(UnixMillis)
    }

    /// Returns all entries under a key prefix, in byte order. Blocking queries watch the prefix, including deletions.
    #[must_use]
    pub fn kv_list(&self, prefix: &[u8]) -> IndexedResult<Vec<&'a Arc<KvEntry>>> {
        let rows: Vec<&Arc<KvEntry>> = self.note_prefix(prefix).map(|(_, row)| row).collect();
        let highest = rows.iter().map(|row| row.modify_index).max().unwrap_or(0);
        self.answer(highest.max(self.deleted_under(prefix)), rows)
    }

    /// Returns the keys under a prefix, deduplicated and in byte order.
    ///
    /// Each key is truncated after the first `separator` that follows the prefix. If `separator` is empty, whole keys
    /// are returned. Blocking queries watch the prefix, including deletions.
    #[must_use]
    pub fn kv_keys(&self, prefix: &[u8], separator: &[u8]) -> IndexedResult<Vec<Bytes>> {
        let mut highest = self.deleted_under(prefix);
        let mut keys: Vec<Bytes> = Vec::new();
        for (key, row) in self.note_prefix(prefix) {
            highest = highest.max(row.modify_index);
            let cut = truncate_at_separator(key, prefix.len(), separator);
            if keys.last().is_none_or(|last| *last != cut) {
                keys.push(cut);
            }
        }
        self.answer(highest, keys)
    }

    fn note_prefix(&self, prefix: &[u8]) -> impl Iterator<Item = (&'a Bytes, &'a Arc<KvEntry>)> {
        self.trace
            .note(|| WatchTopic::Prefix(Bytes::copy_from_slice(prefix)));
        rows_with_prefix(&self.state.kv, prefix)
    }

    /// Returns the index of the last deletion that could have removed `key`.
    fn deleted_key(&self, key: &[u8]) -> u64 {
        let own = self.state.key_tombstones.get(key).copied().unwrap_or(0);
        own.max(self.deleted_tree_above(key))
            .max(self.state.missing_row_index())
    }

    /// Returns the index of the last deletion under `prefix`, including recursive deletions of a parent prefix.
    fn deleted_under(&self, prefix: &[u8]) -> u64 {
        let keys = rows_with_prefix(&self.state.key_tombstones, prefix)
            .map(|(_, index)| *index)
            .max();
        let trees = rows_with_prefix(&self.state.tree_tombstones, prefix)
            .map(|(_, index)| *index)
            .max();
        let below = keys.max(trees).unwrap_or(0);
        below
            .max(self.deleted_tree_above(prefix))
            .max(self.state.missing_row_index())
    }

    pub(super) fn deleted_tree_above(&self, key: &[u8]) -> u64 {
        let trees = &self.state.tree_tombstones;
        if trees.is_empty() {
            return 0;
        }
        (0..=key.len())
            .filter_map(|length| trees.get(&key[..length]).copied())
            .max()
            .unwrap_or(0)
    }
}

pub(super) fn rows_with_prefix<'a, V>(
    table: &'a HashedTable<Bytes, V>,
    prefix: &[u8],
) -> impl Iterator<Item = (&'a Bytes, &'a V)> {
    let rows = table.range::<_, [u8]>((Bound::Included(prefix), Bound::Unbounded));
    rows.take_while(move |(key, _)| key.starts_with(prefix))
}

fn truncate_at_separator(key: &Bytes, from: usize, separator: &[u8]) -> Bytes {
    folder_length(key, from, separator).map_or_else(|| key.clone(), |length| key.slice(..length))
}

/// Returns the length of `key` up to and including the first `separator` at or after the offset `from`.
pub(super) fn folder_length(key: &[u8], from: usize, separator: &[u8]) -> Option<usize> {
    if separator.is_empty() {
        return None;
    }
    let mut windows = key.get(from..)?.windows(separator.len());
    let at = windows.position(|window| window == separator)?;
    Some(from + at + separator.len())
}
