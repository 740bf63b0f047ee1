//! Computes the number and size of each kind of record in a snapshot archive.
//!
//! Records are streamed, because an archive may be larger than the available memory.
//!
//! See the Consul docs, "Commands: Snapshot Inspect".

use std::collections::BTreeMap;
use std::io::BufReader;
use std::path::Path;

use prost::Message as _;
use weft_catalog::record::{RecordMessage, SnapshotRecord};

use super::archive::{self, ArchiveError, ArchiveMeta};

/// Maximum number of key groups; further keys are counted as [`OTHER_KEYS`].
pub const KEY_GROUPS_MAX: usize = 10_000;
/// Name of the group for keys beyond [`KEY_GROUPS_MAX`].
pub const OTHER_KEYS: &str = "(others)";

/// Metadata and record statistics of a snapshot archive.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SnapshotStats {
    /// Contents of `meta.json`, with `size` set to the actual size of the state.
    pub meta: ArchiveMeta,
    /// Statistics by kind of record.
    pub kinds: BTreeMap<&'static str, RecordStats>,
    /// Statistics by group of keys; empty without a [`KeyGrouping`].
    pub keys: BTreeMap<String, RecordStats>,
}

/// Count and total size of a group of records.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct RecordStats {
    /// Number of records.
    pub count: u64,
    /// Size in bytes.
    pub bytes: u64,
}

impl RecordStats {
    fn add(&mut self, bytes: u64) {
        self.count += 1;
        self.bytes += bytes;
    }
}

/// Options for grouping KV keys in the statistics.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct KeyGrouping {
    /// Number of leading slash-separated segments that identify a key's group.
    pub depth: usize,
    /// Count only keys with this prefix.
    pub prefix: String,
}

impl KeyGrouping {
    fn group_of<'k>(&self, key: &'k str) -> Option<&'k str> {
        if !key.starts_with(&self.prefix) {
            return None;
        }
        let mut slashes = key.match_indices('/');
        let end = slashes.nth(self.depth.saturating_sub(1)).map(|(at, _)| at);
        Some(&key[..end.unwrap_or(key.len())])
    }
}

/// Verifies the checksums and frames of the archive at `path`, and counts its records.
///
/// Returns [`ArchiveError`] if the archive is invalid. No temporary file is left behind.
pub fn collect_snapshot_stats(
    path: &Path,
    grouping: Option<&KeyGrouping>,
) -> Result<SnapshotStats, ArchiveError> {
    let (mut meta, mut verified) = archive::read_file(path)?;
    meta.size = verified.state_bytes;
    let mut stats = SnapshotStats {
        meta,
        kinds: BTreeMap::new(),
        keys: BTreeMap::new(),
    };
    let mut state = BufReader::new(&mut verified.state);
    for record in weft_catalog::snapshot::records(&mut state)? {
        stats.count(record?, grouping);
    }
    Ok(stats)
}

impl SnapshotStats {
    fn count(&mut self, record: SnapshotRecord, grouping: Option<&KeyGrouping>) {
        let kind = kind(&record);
        let frame = RecordMessage {
            record: Some(record),
        };
        let bytes = frame.encoded_len() as u64;
        self.kinds.entry(kind).or_default().add(bytes);
        let (Some(SnapshotRecord::Kv(entry)), Some(grouping)) = (&frame.record, grouping) else {
            return;
        };
        let key = String::from_utf8_lossy(&entry.key);
        if let Some(group) = grouping.group_of(&key) {
            let full = self.keys.len() >= KEY_GROUPS_MAX && !self.keys.contains_key(group);
            let group = if full { OTHER_KEYS } else { group };
            self.keys.entry(group.to_owned()).or_default().add(bytes);
        }
    }
}

/// Returns the name of the record's kind, using Consul's name where it exists.
const fn kind(record: &SnapshotRecord) -> &'static str {
    match record {
        SnapshotRecord::Meta(_) => "Meta",
        SnapshotRecord::Node(_) => "Node",
        SnapshotRecord::Check(_) => "Check",
        SnapshotRecord::Service(_) => "Service",
        SnapshotRecord::Session(_) => "Session",
        SnapshotRecord::Kv(_) => "KVS",
        SnapshotRecord::KeyTtl(_) => "KeyTTL",
        SnapshotRecord::KeyVersion(_) => "KeyHistory",
        SnapshotRecord::ConfigVersion(_) => "ConfigEntryHistory",
        SnapshotRecord::ServerKey(_) => "ServerKey",
        SnapshotRecord::Autopilot(_) => "Autopilot",
        SnapshotRecord::Index(_) => "Index",
        SnapshotRecord::RestoreBegin(_) | SnapshotRecord::RestoreChunk(_) => "Restore",
        SnapshotRecord::End(_) => "End",
        SnapshotRecord::ConfigEntry(_) => "ConfigEntry",
        SnapshotRecord::PreparedQuery(_) => "PreparedQuery",
        SnapshotRecord::Coordinate(_) => "CoordinateBatchUpdate",
        SnapshotRecord::JoinToken(_) => "JoinToken",
        SnapshotRecord::Machine(_) => "Machine",
        SnapshotRecord::GrantIssuer(_) => "GrantIssuer",
        SnapshotRecord::RevokedNode(_) => "RevokedNode",
        SnapshotRecord::LeafHolder(_) => "LeafHolder",
        SnapshotRecord::RequiredVersion(_) => "RequiredVersion",
        SnapshotRecord::ClusterCa(_) => "ClusterCA",
        SnapshotRecord::Namespace(_) => "Namespace",
        SnapshotRecord::Migration(_) => "Migration",
        SnapshotRecord::MeshCa(_) => "ConnectCA",
        SnapshotRecord::AclToken(_) => "ACLToken",
        SnapshotRecord::AclPolicy(_) => "ACLPolicy",
        SnapshotRecord::AclRole(_) => "ACLRole",
        SnapshotRecord::AclAuthMethod(_) => "ACLAuthMethod",
        SnapshotRecord::AclBindingRule(_) => "ACLBindingRule",
        SnapshotRecord::AclIndexes(_) => "ACLIndexes",
        SnapshotRecord::Peering(_) => "Peering",
        SnapshotRecord::Import(_) => "PeerImport",
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_are_grouped_by_leading_path_segments() {
        let of = |depth, prefix: &str, key| {
            let grouping = KeyGrouping {
                depth,
                prefix: prefix.to_owned(),
            };
            grouping.group_of(key).map(str::to_owned)
        };
        assert_eq!(of(2, "", "a/b/c").as_deref(), Some("a/b"));
        assert_eq!(of(2, "", "a/b").as_deref(), Some("a/b"));
        assert_eq!(of(1, "", "a/b/c").as_deref(), Some("a"));
        assert_eq!(of(9, "", "a/b/c").as_deref(), Some("a/b/c"));
        assert_eq!(of(2, "a/", "a/b/c").as_deref(), Some("a/b"));
        assert_eq!(of(2, "b", "a/b/c"), None);
    }
}
