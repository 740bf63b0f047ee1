//! Incremental reads: `?recurse&deletions&since=INDEX` returns what a client must change in its copy of a prefix.
//!
//! A response is either the complete list of changes, or a reset with all entries. The client never has to handle an
//! error to recover (ADR 85).

use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;
use weft_catalog::KeyChanges;
use weft_catalog::acl::{AclAccess, AclResource};
use weft_proto::json::JsonWriter;

use super::parameters::number;
use super::{json_size, require_list, write_entry};
use crate::request::blocking::{ReadFeatures, ReadPass, ReadResult, read};
use crate::request::call::ApiCall;
use crate::request::error::ApiError;
use crate::request::reply::ApiReply;

pub(super) async fn since_index(call: &ApiCall, prefix: &[u8]) -> Result<ApiReply, ApiError> {
    require_list(call, prefix)?;
    let watch = IncrementalRead {
        call,
        prefix,
        since: number(&call.query, "since")?,
        permissions: client_permissions(call)?,
        unchanged_until: AtomicU64::new(0),
    };
    read(call, ReadFeatures::PLAIN, |pass| watch.evaluate(pass)).await
}

/// Parses the fingerprint of the permissions with which the client's copy was built.
fn client_permissions(call: &ApiCall) -> Result<Option<u64>, ApiError> {
    let text = call
        .query
        .get("permissions")
        .filter(|text| !text.is_empty());
    let parsed = text.map(|text| u64::from_str_radix(text, 16)).transpose();
    parsed.map_err(|_| {
        let text =
            "Invalid value for ?permissions: use the field Permissions of the previous response";
        ApiError::bad_request("kv.parameter", text)
    })
}

struct IncrementalRead<'a> {
    call: &'a ApiCall,
    prefix: &'a [u8],
    since: u64,
    permissions: Option<u64>,
    /// Index of the state in which the previous evaluation found no change, or 0.
    unchanged_until: AtomicU64,
}

impl IncrementalRead<'_> {
    fn evaluate(&self, pass: &ReadPass<'_>) -> ReadResult {
        let index = pass.state.index().get();
        // Skip the states that are known to have no change. Writes to other prefixes during a long wait would otherwise
        // force a scan of the prefix, and garbage collection would force a reset.
        let since = match self.unchanged_until.swap(0, Ordering::Relaxed) {
            0 => self.since,
            checked => checked.max(pass.unchanged_until).min(index),
        };
        let changes = pass.reader.kv_changes(self.prefix, since);
        let changes = changes
            .filter(|_| self.has_same_permissions(pass))
            .and_then(|changes| self.visible(changes));
        match (changes, pass.waiting_for_index()) {
            (Some(changes), Some(waiting_for)) if changes.is_empty() => {
                self.unchanged_until.store(index, Ordering::Relaxed);
                ReadResult::unchanged(index.min(waiting_for))
            }
            _ if !pass.wants(index) => ReadResult::unchanged(index),
            // Return the index of the whole state, so that the client of a quiet prefix stays ahead of garbage
            // collection.
            (Some(changes), _) => ReadResult::exact(index, self.reply(pass, &changes, false)),
            (None, _) => ReadResult::exact(index, self.reset(pass)),
        }
    }

    /// Returns `false` if the caller may see other keys than when it built its copy.
    fn has_same_permissions(&self, pass: &ReadPass<'_>) -> bool {
        let guard = &self.call.guard;
        match self.permissions {
            Some(fingerprint) => fingerprint == guard.authorizer().fingerprint(),
            None => {
                !guard.is_enforced()
                    || (pass.state.acl_index() <= self.since
                        && guard.renewed_fingerprint().is_none())
            }
        }
    }

    /// Omits the changes that the caller may not read. Returns `None` if the name of a deleted tree is hidden, because
    /// the tree may have contained readable keys.
    fn visible<'s>(&self, mut changes: KeyChanges<'s>) -> Option<KeyChanges<'s>> {
        let guard = &self.call.guard;
        let is_known = |tree: &Bytes| {
            tree == self.prefix || guard.allows(AclResource::Key, tree, AclAccess::Read)
        };
        if !changes.deleted_trees.iter().all(is_known) {
            return None;
        }
        changes
            .set
            .retain(|entry| guard.may_read(AclResource::Key, &entry.key));
        changes
            .deleted
            .retain(|key| guard.may_read(AclResource::Key, key));
        Some(changes)
    }

    fn reset(&self, pass: &ReadPass<'_>) -> ApiReply {
        let mut set = pass.reader.kv_list(self.prefix).rows;
        set.retain(|entry| self.call.guard.may_read(AclResource::Key, &entry.key));
        if self.since > 0 {
            self.call.api.metrics.count_kv_watch_reset();
            tracing::debug!(
                kv.since = self.since,
                kv.keys = set.len(),
                "incremental watch was reset"
            );
        }
        let everything = KeyChanges {
            set,
            ..KeyChanges::default()
        };
        self.reply(pass, &everything, true)
    }

    fn reply(&self, pass: &ReadPass<'_>, changes: &KeyChanges<'_>, is_reset: bool) -> ApiReply {
        let guard = &self.call.guard;
        let size: usize = changes.set.iter().map(|entry| json_size(entry)).sum();
        let mut json = JsonWriter::with_capacity(size + 128);
        json.object(|json| {
            json.key("Reset").boolean(is_reset);
            json.key("Set").list(&changes.set, |json, entry| {
                write_entry(json, pass.reader, entry)
            });
            json.key("Deleted")
                .list(&changes.deleted, |json, key| json.string_lossy(key));
            json.key("DeletedTrees")
                .list(&changes.deleted_trees, |json, tree| json.string_lossy(tree));
            if guard.is_enforced() {
                json.key("Permissions")
                    .string(&format!("{:016x}", guard.authorizer().fingerprint()));
            }
        });
        ApiReply::json(json.into_bytes()).applied(["deletions"])
    }
}
