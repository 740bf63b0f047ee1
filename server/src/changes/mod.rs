//! Recent changes of the catalog, for operators who look for the cause of an incident.
//!
//! Owns: a bounded list of changes, filled while the log is applied, and queries of it. It contains the records before
//! and after each change; text and JSON are made of them when the list is read.
//! Never: has writes to the key/value store, whose values may be secret, or more than the name of an ACL record.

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
/// Maximum size of their records together.
const CHANGES_BYTES_MAX: usize = 8 << 20;
/// Memory of a change without its records.
const CHANGE_OVERHEAD_BYTES: usize = 256;
/// A config entry has its JSON twice, and its parsed form.
const CONFIG_ENTRY_COPIES: usize = 4;

/// The newest changes, oldest first.
#[derive(Default)]
pub(crate) struct RecentChanges {
    kept: Mutex<KeptChanges>,
}

#[derive(Default)]
struct KeptChanges {
    changes: VecDeque<Arc<RecordedChange>>,
    size_bytes: usize,
    /// Changes up to this catalog index are not known.
    known_after: u64,
}

/// A change as it was recorded, before anything is formatted.
struct RecordedChange {
    index: u64,
    /// Cluster time.
    at_millis: u64,
    accessor: Arc<str>,
    size_bytes: usize,
    content: ChangeContent,
}

enum ChangeContent {
    Record(RecordChange),
    Leader { server: String, term: u64 },
}

impl RecentChanges {
    /// Records what a command has changed. `probe`: made before the command was applied. `catalog`: after that.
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
        // The empty text needs no allocation.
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

    /// Forgets all changes, because `state` has replaced the one that they led to.
    pub(crate) fn clear(&self, state: &CatalogState) {
        *self.kept.lock() = KeptChanges {
            known_after: state.index().get(),
            ..KeptChanges::default()
        };
    }

    /// The changes up to the catalog index `index` that `query` selects.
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

    /// The name of the record, as [`ChangedKind`] describes it. That of a service is qualified.
    fn name(&self) -> String {
        let change = match self {
            Self::Leader { server, .. } => return server.clone(),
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

    /// Whether the record has this name. Config entries are also found without their kind.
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
        // A name with a slash in `default` is also found by its key.
        let is_wanted =
            |name: &str| is_wanted(name) || is_wanted(&name.replacen("default/", "", 1));
        is_wanted(&name) || short.is_some_and(is_wanted)
    }

    /// Size of the records that only this change keeps in memory. The newer one of a node or service is in the catalog,
    /// or is counted by the change that has replaced it. That of a check is not: new output alone is no change.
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
            Self::Record(_) | Self::Leader { .. } => 0_usize,
        };
        records + CHANGE_OVERHEAD_BYTES
    }
}

fn encoded_bytes(record: &Option<Arc<impl Message>>) -> usize {
    record.as_ref().map_or(0, |record| record.encoded_len())
}

#[cfg(test)]
mod tests;
