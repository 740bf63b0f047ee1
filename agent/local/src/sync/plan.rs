//! Plans the catalog writes for changed entries. Several writes may be in flight concurrently.
//!
//! This module decides which entries to write next and which must wait for an in-flight write, and applies write
//! results to the entries. It only returns commands, and performs no I/O and reads no clock.
//!
//! See the Consul docs, "Anti-Entropy", and ADR 14.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use weft_proto::v1;
use weft_proto::v1::stamped::Command;

use crate::ids::lowercase_id;
use crate::registration_tokens::WriteToken;
use crate::table::LocalTable;

/// Maximum number of writes in progress. Concurrent writes share Raft batches.
pub(crate) const CONCURRENT_WRITES_MAX: usize = 128;
/// Maximum number of checks per command, which limits the size of a Raft log entry.
pub(crate) const CHECKS_PER_COMMAND: usize = 64;

/// A catalog write and the entries that it updates. All entries in a write use the same token.
pub(crate) struct PlannedCatalogWrite {
    pub(crate) command: Command,
    pub(crate) token: WriteToken,
    pub(crate) sent: WrittenEntries,
}

/// The entries that are in sync once a write is applied.
pub(crate) struct WrittenEntries {
    pub(crate) entries: Vec<WrittenEntry>,
    /// The node record, if the write contains it.
    node: Option<Box<v1::Node>>,
    /// Lowercased IDs of the services that own the checks in this write.
    check_services: BTreeSet<String>,
}

impl WrittenEntries {
    /// Returns `true` if the write contains the node record and at least one other entry.
    pub(crate) fn has_node_and_others(&self) -> bool {
        self.node.is_some() && self.entries.len() > 1
    }

    /// Returns `true` if the write contains only the node record.
    pub(crate) fn is_node_only(&self) -> bool {
        self.node.is_some() && self.entries.len() == 1
    }

    /// Returns `true` if the write consists only of multiple checks, which may belong to different services.
    pub(crate) fn is_batch_of_checks(&self) -> bool {
        let is_check = |entry: &WrittenEntry| matches!(entry, WrittenEntry::Check(..));
        self.entries.len() > 1 && self.entries.iter().all(is_check)
    }

    /// Returns the lowercased IDs of all services affected by the write.
    pub(crate) fn services(&self) -> BTreeSet<String> {
        let own = self
            .entries
            .iter()
            .filter_map(|written_entry| match written_entry {
                WrittenEntry::Service(id, _) | WrittenEntry::RemovedService(id, _) => {
                    Some(lowercase_id(id).into_owned())
                }
                WrittenEntry::Node | WrittenEntry::Check(..) | WrittenEntry::RemovedCheck(..) => {
                    None
                }
            });
        own.chain(self.check_services.iter().cloned()).collect()
    }

    /// Returns the lowercased IDs of all checks affected by the write.
    fn checks(&self) -> impl Iterator<Item = String> {
        self.entries
            .iter()
            .filter_map(|written_entry| match written_entry {
                WrittenEntry::Check(id, _) | WrittenEntry::RemovedCheck(id, _) => {
                    Some(lowercase_id(id).into_owned())
                }
                WrittenEntry::Node
                | WrittenEntry::Service(..)
                | WrittenEntry::RemovedService(..) => None,
            })
    }
}

/// An entry and the revision at which it was sent.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum WrittenEntry {
    Node,
    Service(String, u64),
    Check(String, u64),
    RemovedService(String, u64),
    RemovedCheck(String, u64),
}

/// Services and checks that have a write in flight. Concurrent writes may be applied in any order, so a later write to
/// the same service or check must wait.
#[derive(Default)]
pub(crate) struct EntriesInProgress {
    /// Number of in-flight writes per lowercased service ID, including writes to the service's checks.
    services: BTreeMap<String, usize>,
    checks: BTreeSet<String>,
    writes: usize,
}

impl EntriesInProgress {
    /// Returns the number of in-flight writes.
    pub(crate) fn writes(&self) -> usize {
        self.writes
    }

    /// Removes a finished write, whether it succeeded or not.
    pub(crate) fn release(&mut self, write: &WrittenEntries) {
        self.writes -= 1;
        for service in write.services() {
            if let Some(count) = self.services.get_mut(&service) {
                *count -= 1;
                if *count == 0 {
                    self.services.remove(&service);
                }
            }
        }
        for check in write.checks() {
            self.checks.remove(&check);
        }
    }

    fn claim(&mut self, write: &WrittenEntries) {
        self.writes += 1;
        for service in write.services() {
            *self.services.entry(service).or_default() += 1;
        }
        self.checks.extend(write.checks());
    }

    fn has_service(&self, id: &str) -> bool {
        self.services.contains_key(lowercase_id(id).as_ref())
    }

    fn has_check(&self, id: &str) -> bool {
        self.checks.contains(lowercase_id(id).as_ref())
    }
}

/// Plans up to `most` writes. A service and its checks are written in a single command. The writes are tracked in
/// `busy` until the caller releases them. If `batch_checks` is true, a command may contain checks of several services.
///
/// While the node record is out of sync, it is included in every write that uses the node's token, and no further
/// writes are planned until those writes complete. This prevents an older node record from being applied last.
pub(crate) fn plan(
    table: &mut LocalTable,
    busy: &mut EntriesInProgress,
    batch_checks: bool,
    most: usize,
) -> Vec<PlannedCatalogWrite> {
    let is_node_left_out = table.node_alone && table.node_blocked;
    if !table.node_in_sync && !is_node_left_out && busy.writes > 0 {
        return Vec::new();
    }
    let mut next = CatalogWritePlanner {
        table,
        busy,
        most,
        writes: Vec::new(),
    };
    next.removals();
    next.services();
    next.checks(if batch_checks { CHECKS_PER_COMMAND } else { 1 });
    if !next.table.node_in_sync && !next.table.node_blocked && next.writes.is_empty() {
        let token = next.table.tokens.for_node();
        next.register(None, &[], token);
    }
    next.writes
}

/// Whether a write includes the node record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum NodePart {
    /// The write includes the node record.
    Included,
    /// The node record is omitted, because it is already in sync or was rejected by the catalog.
    Omitted,
    /// The node record must be written separately first, because it requires a different token.
    Awaited,
}

fn node_part(table: &LocalTable, token: &WriteToken) -> NodePart {
    if table.node_in_sync {
        return NodePart::Omitted;
    }
    let is_alone = table.node_alone || token.secret != table.tokens.for_node().secret;
    match (is_alone, table.node_blocked) {
        (false, _) => NodePart::Included,
        (true, false) => NodePart::Awaited,
        (true, true) => NodePart::Omitted,
    }
}

struct CatalogWritePlanner<'a> {
    table: &'a mut LocalTable,
    busy: &'a mut EntriesInProgress,
    most: usize,
    writes: Vec<PlannedCatalogWrite>,
}

impl CatalogWritePlanner<'_> {
    fn free_write_slots(&self) -> usize {
        self.most.saturating_sub(self.writes.len())
    }

    fn push(&mut self, write: PlannedCatalogWrite) {
        self.busy.claim(&write.sent);
        self.writes.push(write);
    }

    fn removals(&mut self) {
        let services = self.table.deregistered_services.iter();
        let services = services
            .filter(|(id, gone)| !gone.blocked && !self.busy.has_service(id))
            .map(|(id, gone)| WrittenEntry::RemovedService(id.clone(), gone.revision));
        let checks = self.table.deregistered_checks.iter();
        let checks = checks
            .filter(|(id, gone)| !gone.blocked && !self.busy.has_check(id))
            .map(|(id, gone)| WrittenEntry::RemovedCheck(id.clone(), gone.revision));
        let gone: Vec<WrittenEntry> = services
            .chain(checks)
            .take(self.free_write_slots())
            .collect();
        let token = self.table.tokens.for_node();
        for written_entry in gone {
            let write = removal(&self.table.node, written_entry, token.clone());
            self.push(write);
        }
    }

    fn services(&mut self) {
        let ids = self.table.unsynced.services().iter();
        let ids = ids.filter(|id| !self.busy.has_service(id)).cloned();
        for id in ids.collect::<Vec<_>>() {
            if self.free_write_slots() == 0 {
                return;
            }
            let entry = self.table.services.get(&id);
            let wanted = entry.filter(|entry| !entry.in_sync && !entry.blocked);
            let Some(token) = wanted.map(|entry| self.table.tokens.for_service(&entry.local))
            else {
                self.table.unsynced.forget_service(&id);
                continue;
            };
            if node_part(self.table, &token) == NodePart::Awaited {
                continue;
            }
            self.table.unsynced.forget_service(&id);
            let mut checks = self.table.unsynced.checks_of(&id);
            checks.retain(|(service, check)| {
                self.wants_check(service, check)
                    && self.check_token(service, check).secret == token.secret
            });
            // The remaining checks wait until this write has finished, because commands may be applied in any
            // order.
            checks.truncate(CHECKS_PER_COMMAND);
            self.register(Some(&id), &checks, token);
        }
    }

    /// Plans writes of checks that belong to the node or to a service that is already in the catalog.
    fn checks(&mut self, per_command: usize) {
        // Checks with different tokens cannot share a command.
        let mut ready: BTreeMap<Arc<str>, (WriteToken, Vec<_>)> = BTreeMap::new();
        let mut count = 0;
        let mut stale = Vec::new();
        for key in self.table.unsynced.checks() {
            if count >= per_command * self.free_write_slots() {
                break;
            }
            let service = self.table.services.get(&key.0);
            if self.busy.has_check(&key.1) || service.is_some_and(|entry| !entry.in_sync) {
                continue;
            }
            let (service, check) = key;
            if !self.wants_check(service, check) {
                stale.push(key.clone());
                continue;
            }
            let token = self.check_token(service, check);
            if node_part(self.table, &token) != NodePart::Awaited {
                let batch = ready.entry(token.secret.clone());
                batch.or_insert((token, Vec::new())).1.push(key.clone());
                count += 1;
            }
        }
        for key in stale {
            self.table.unsynced.forget_check(&key);
        }
        for (token, keys) in ready.into_values() {
            for chunk in keys.chunks(per_command) {
                if self.free_write_slots() == 0 {
                    return;
                }
                self.register(None, chunk, token.clone());
            }
        }
    }

    /// Returns `true` if the check exists, belongs to this service and needs to be written.
    fn wants_check(&self, service: &str, id: &str) -> bool {
        let entry = self.table.checks.get(id);
        entry.is_some_and(|entry| {
            !entry.in_sync
                && !entry.blocked
                && !self.busy.has_check(id)
                && lowercase_id(&entry.definition.service_id) == service
        })
    }

    /// Returns the token for writing an existing check.
    fn check_token(&self, service: &str, id: &str) -> WriteToken {
        let service = self.table.services.get(service);
        let own = self.table.checks.get(id);
        self.table.tokens.for_check(
            own.map_or("", |entry| entry.definition.token.as_str()),
            service.map(|entry| &*entry.local),
        )
    }

    fn register(&mut self, service: Option<&str>, checks: &[(String, String)], token: WriteToken) {
        for key in checks {
            self.table.unsynced.forget_check(key);
        }
        let write = register(self.table, service, checks, token);
        self.push(write);
    }
}

fn removal(node: &v1::Node, written_entry: WrittenEntry, token: WriteToken) -> PlannedCatalogWrite {
    let mut command = v1::Deregister {
        node: node.name.clone(),
        expect_node_id: node.id.clone(),
        ..Default::default()
    };
    match &written_entry {
        WrittenEntry::RemovedService(id, _) => command.service_id.clone_from(id),
        WrittenEntry::RemovedCheck(id, _) => command.check_id.clone_from(id),
        other => unreachable!("no removal: {other:?}"),
    }
    PlannedCatalogWrite {
        command: Command::Deregister(command),
        token,
        sent: WrittenEntries {
            entries: vec![written_entry],
            node: None,
            check_services: BTreeSet::new(),
        },
    }
}

fn register(
    table: &LocalTable,
    service: Option<&str>,
    checks: &[(String, String)],
    token: WriteToken,
) -> PlannedCatalogWrite {
    let mut written_entries = Vec::with_capacity(checks.len() + 2);
    let is_node_only = service.is_none() && checks.is_empty();
    let has_node = is_node_only || node_part(table, &token) == NodePart::Included;
    let node = has_node.then(|| Box::new(table.node.clone()));
    if node.is_some() {
        written_entries.push(WrittenEntry::Node);
    }
    let entry = service.and_then(|id| table.services.get(id));
    if let (Some(id), Some(entry)) = (service, entry) {
        written_entries.push(WrittenEntry::Service(id.to_owned(), entry.revision));
    }
    let entries = checks.iter().filter_map(|(_, id)| table.checks.get(id));
    let records = entries
        .map(|entry| {
            written_entries.push(WrittenEntry::Check(
                entry.definition.id.clone(),
                entry.revision,
            ));
            table.check_record(entry)
        })
        .collect();
    let command = Command::Register(v1::Register {
        node: Some(table.node.clone()),
        service: entry.map(|entry| entry.local.service.clone()),
        checks: records,
        skip_node_update: !has_node,
    });
    let owners = checks.iter().map(|(service, _)| service.clone());
    let under = owners.filter(|id| !id.is_empty()).collect();
    PlannedCatalogWrite {
        command,
        token,
        sent: WrittenEntries {
            entries: written_entries,
            node,
            check_services: under,
        },
    }
}

/// Marks the entries of an applied write as in sync, unless they have changed since the write was sent.
pub(crate) fn confirm(table: &mut LocalTable, sent: &WrittenEntries) {
    for written_entry in &sent.entries {
        match written_entry {
            WrittenEntry::Node => {
                table.node_in_sync = sent.node.as_deref() == Some(&table.node);
            }
            WrittenEntry::Service(id, revision) => {
                let entry = table.services.get_mut(id);
                if let Some(entry) = entry.filter(|entry| entry.revision == *revision) {
                    entry.in_sync = true;
                    entry.waiters.wake_all();
                    table.tags.written(id);
                }
            }
            WrittenEntry::Check(id, revision) => {
                let entry = table.checks.get_mut(id);
                if let Some(entry) = entry.filter(|entry| entry.revision == *revision) {
                    entry.in_sync = true;
                    entry.output_due = None;
                }
            }
            WrittenEntry::RemovedService(id, revision) => {
                let gone = table.deregistered_services.get(id);
                if gone.is_some_and(|gone| gone.revision == *revision) {
                    table.deregistered_services.remove(id);
                }
            }
            WrittenEntry::RemovedCheck(id, revision) => {
                let gone = table.deregistered_checks.get(id);
                if gone.is_some_and(|gone| gone.revision == *revision) {
                    table.deregistered_checks.remove(id);
                }
            }
        }
    }
    reschedule_unsynced(table, sent);
}

/// Requeues the entries of a completed write that are still out of sync.
pub(crate) fn reschedule_unsynced(table: &mut LocalTable, sent: &WrittenEntries) {
    for written_entry in &sent.entries {
        match written_entry {
            WrittenEntry::Service(id, _) => {
                if table.services.get(id).is_some_and(|entry| !entry.in_sync) {
                    table.unsynced.service(id);
                }
            }
            WrittenEntry::Check(id, _) => {
                if let Some(entry) = table.checks.get(id).filter(|entry| !entry.in_sync) {
                    table.unsynced.check(&entry.definition.service_id, id);
                }
            }
            // The node record and removals are tracked separately.
            WrittenEntry::Node
            | WrittenEntry::RemovedService(..)
            | WrittenEntry::RemovedCheck(..) => {}
        }
    }
}

/// Wakes the callers waiting for these entries after a failed write, which will be retried later.
pub(crate) fn wake_waiters(table: &mut LocalTable, sent: &WrittenEntries) {
    for written_entry in &sent.entries {
        match written_entry {
            WrittenEntry::Service(id, _) => {
                if let Some(entry) = table.services.get_mut(id) {
                    entry.waiters.wake_all();
                }
            }
            WrittenEntry::RemovedService(id, _) => {
                if let Some(gone) = table.deregistered_services.get_mut(id) {
                    gone.waiters.wake_all();
                }
            }
            WrittenEntry::Node | WrittenEntry::Check(..) | WrittenEntry::RemovedCheck(..) => {}
        }
    }
}

/// Excludes the entries of a rejected write from further writes until the next full comparison.
pub(crate) fn block(table: &mut LocalTable, sent: &WrittenEntries) {
    wake_waiters(table, sent);
    for written_entry in &sent.entries {
        match written_entry {
            // Block the node record only if it was rejected on its own. A combined write may have failed because the
            // node was deregistered, so the next write should register the node again.
            WrittenEntry::Node => table.node_blocked = sent.entries.len() == 1,
            WrittenEntry::Service(id, _) => {
                if let Some(entry) = table.services.get_mut(id) {
                    entry.blocked = true;
                }
            }
            WrittenEntry::Check(id, _) => {
                if let Some(entry) = table.checks.get_mut(id) {
                    entry.blocked = true;
                }
            }
            WrittenEntry::RemovedService(id, _) => {
                if let Some(gone) = table.deregistered_services.get_mut(id) {
                    gone.blocked = true;
                }
            }
            WrittenEntry::RemovedCheck(id, _) => {
                if let Some(gone) = table.deregistered_checks.get_mut(id) {
                    gone.blocked = true;
                }
            }
        }
    }
}
