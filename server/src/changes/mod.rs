//! History of recent catalog changes, to help operators find the cause of an incident.
//!
//! A bounded list is filled while the log is applied. It stores the records before and after each change, and formats
//! them as text and JSON only when queried.
//!
//! KV writes are not recorded, because their values may be secret. For ACL records, only the name is stored.

mod config_summary;
mod difference;
mod summary;

use std::collections::VecDeque;
use std::sync::Arc;

use parking_lot::Mutex;
use prost::Message;
use weft_catalog::{Catalog, CatalogState, RecordChange, RecordProbe};
use weft_cluster::{ChangePage, ChangeQuery, ChangedKind};
use weft_proto::v1;
use weft_proto::v1::stamped::Command;

/// Maximum number of changes that are kept.
const CHANGES_MAX: usize = 2_000;
/// Maximum total size of the stored records.
const CHANGES_BYTES_MAX: usize = 8 << 20;
/// Memory used by a change, excluding its records.
const CHANGE_OVERHEAD_BYTES: usize = 256;
/// Factor for estimating a config entry's memory from its JSON size. An entry stores two copies of the JSON plus the
/// parsed form.
const CONFIG_ENTRY_COPIES: usize = 4;

/// The most recent changes, ordered from oldest to newest.
#[derive(Default)]
pub(crate) struct RecentChanges {
    kept: Mutex<KeptChanges>,
}

#[derive(Default)]
struct KeptChanges {
    changes: VecDeque<Arc<RecordedChange>>,
    size_bytes: usize,
    /// The history is complete only for changes after this catalog index.
    known_after: u64,
}

/// A change as it was recorded, before anything is formatted.
struct RecordedChange {
    index: u64,
    /// Time of the change, in cluster time.
    at_millis: u64,
    accessor: Arc<str>,
    size_bytes: usize,
    content: ChangeContent,
}

enum ChangeContent {
    Record(RecordChange),
    Leader { server: String, term: u64 },
    Restore,
}

impl RecentChanges {
    /// Records the changes made by a command. `probe` was created before the command was applied, and `catalog` is the
    /// state afterwards.
    pub(crate) fn record(
        &self,
        stamped: &v1::Stamped,
        probe: Option<RecordProbe<'_>>,
        outcome: &v1::Outcome,
        catalog: &mut Catalog,
    ) {
        match (&stamped.command, probe) {
            (_, Some(probe)) => {
                let mut changes = probe.changes(catalog);
                changes.retain(|change| !config_summary::is_bookkeeping(change));
                let changes = changes.into_iter();
                self.keep(stamped, changes.map(ChangeContent::Record), catalog.state());
            }
            (Some(Command::LeaderStart(start)), None) if !start.raft_id.is_empty() => {
                let leader = ChangeContent::Leader {
                    server: start.node_name.clone(),
                    term: stamped.term,
                };
                self.keep(stamped, std::iter::once(leader), catalog.state());
            }
            (Some(Command::RestoreCommit(_)), None)
                if matches!(outcome.result, Some(v1::outcome::Result::Applied(true))) =>
            {
                self.clear(catalog.state());
                self.keep(
                    stamped,
                    std::iter::once(ChangeContent::Restore),
                    catalog.state(),
                );
            }
            _ => {}
        }
    }

    fn keep(
        &self,
        stamped: &v1::Stamped,
        contents: impl ExactSizeIterator<Item = ChangeContent>,
        state: &CatalogState,
    ) {
        if contents.len() == 0 {
            return;
        }
        // Avoid allocating for an empty string.
        let accessor: Arc<str> = match stamped.accessor.as_str() {
            "" => Arc::default(),
            accessor => accessor.into(),
        };
        let mut kept = self.kept.lock();
        for content in contents {
            kept.push(RecordedChange {
                index: state.index().get(),
                at_millis: state.cluster_time().get(),
                accessor: accessor.clone(),
                size_bytes: content.size_bytes(),
                content,
            });
        }
    }

    /// Clears the history after the catalog has been replaced by `state`.
    pub(crate) fn clear(&self, state: &CatalogState) {
        *self.kept.lock() = KeptChanges {
            known_after: state.index().get(),
            ..KeptChanges::default()
        };
    }

    /// Returns the changes that match `query`, up to the catalog index `index`.
    pub(crate) fn page(&self, query: &ChangeQuery, index: u64) -> ChangePage {
        let (known_after, newest) = {
            let kept = self.kept.lock();
            let newest = kept.changes.iter().rev();
            let newest = newest.take_while(|change| change.index > query.since);
            (kept.known_after, newest.cloned().collect::<Vec<_>>())
        };
        let selected = newest.iter().filter(|change| {
            change.index <= index
                && query.kind.is_none_or(|kind| kind == change.content.kind())
                && change.content.has_name(&query.name)
        });
        let changes = selected
            .take(query.limit)
            .map(|change| Arc::new(summary::describe(change)));
        ChangePage {
            known_after,
            index,
            changes: changes.collect(),
        }
    }
}

impl KeptChanges {
    fn push(&mut self, change: RecordedChange) {
        self.size_bytes += change.size_bytes;
        self.changes.push_back(Arc::new(change));
        while self.changes.len() > CHANGES_MAX || self.size_bytes > CHANGES_BYTES_MAX {
            let Some(oldest) = self.changes.pop_front() else {
                return;
            };
            self.size_bytes -= oldest.size_bytes;
            self.known_after = oldest.index;
        }
    }
}

impl ChangeContent {
    const fn kind(&self) -> ChangedKind {
        match self {
            Self::Leader { .. } => ChangedKind::Leader,
            Self::Restore => ChangedKind::Restore,
            Self::Record(change) => match change {
                RecordChange::Node { .. } => ChangedKind::Node,
                RecordChange::Service { .. } => ChangedKind::Service,
                RecordChange::Check { .. } => ChangedKind::Check,
                RecordChange::ConfigEntry { .. } => ChangedKind::ConfigEntry,
                RecordChange::CaRoot { .. } | RecordChange::CaCutOff { .. } => ChangedKind::Ca,
                RecordChange::Acl(_) => ChangedKind::Acl,
            },
        }
    }

    /// Returns the record's name in the format described by [`ChangedKind`]. Service names are namespace-qualified.
    fn name(&self) -> String {
        let change = match self {
            Self::Leader { server, .. } => return server.clone(),
            Self::Restore => return String::new(),
            Self::Record(change) => change,
        };
        match change {
            RecordChange::Node { before, after } => {
                let node = after.as_ref().or(before.as_ref());
                node.map(|node| node.name.clone()).unwrap_or_default()
            }
            RecordChange::Service { before, after, .. } => {
                let service = after.as_ref().or(before.as_ref());
                service
                    .map(|service| service.qualified_name().into_owned())
                    .unwrap_or_default()
            }
            RecordChange::Check { before, after } => {
                let Some(check) = after.as_ref().or(before.as_ref()) else {
                    return String::new();
                };
                match check.service_name.as_str() {
                    "" => check.node.clone(),
                    _ => check.qualified_service_name().into_owned(),
                }
            }
            RecordChange::ConfigEntry { before, after } => {
                let entry = after.as_ref().or(before.as_ref());
                entry
                    .map(|entry| format!("{}/{}", entry.kind, entry.service_name()))
                    .unwrap_or_default()
            }
            RecordChange::CaRoot { after, .. } => after.clone(),
            RecordChange::CaCutOff { spiffe_id } => spiffe_id.clone(),
            RecordChange::Acl(change) => change.name.clone(),
        }
    }

    /// Returns `true` if the record has this name. Config entries also match without their kind prefix.
    fn has_name(&self, wanted: &str) -> bool {
        if wanted.is_empty() {
            return true;
        }
        let name = self.name();
        let short = match self.kind() {
            ChangedKind::ConfigEntry => name.split_once('/').map(|(_, short)| short),
            _ => None,
        };
        let is_wanted = |name: &str| name.eq_ignore_ascii_case(wanted);
        // In the `default` namespace, a name that contains a slash also matches without the `default/` prefix.
        let is_wanted =
            |name: &str| is_wanted(name) || is_wanted(&name.replacen("default/", "", 1));
        is_wanted(&name) || short.is_some_and(is_wanted)
    }

    /// Returns the size of the records that only this change keeps in memory.
    ///
    /// The new version of a node or service is not counted, because it is either still in the catalog or counted by a
    /// later change. The new version of a check is counted, because an output-only update replaces it without recording
    /// a change.
    fn size_bytes(&self) -> usize {
        let records = match self {
            Self::Record(RecordChange::Node { before, .. }) => encoded_bytes(before),
            Self::Record(RecordChange::Service { before, .. }) => encoded_bytes(before),
            Self::Record(RecordChange::Check { before, after }) => {
                encoded_bytes(before) + encoded_bytes(after)
            }
            Self::Record(RecordChange::ConfigEntry { before, after }) => {
                let rows = [before, after].into_iter().flatten();
                rows.map(|row| row.json().len() * CONFIG_ENTRY_COPIES).sum()
            }
            Self::Record(_) | Self::Leader { .. } | Self::Restore => 0_usize,
        };
        records + CHANGE_OVERHEAD_BYTES
    }
}

fn encoded_bytes(record: &Option<Arc<impl Message>>) -> usize {
    record.as_ref().map_or(0, |record| record.encoded_len())
}

#[cfg(test)]
mod tests;
