//! Compares this agent's registrations with the catalog's rows for this node, and marks differing entries as out of
//! sync. [`super::plan`] plans the resulting writes.
//!
//! IDs are compared case-insensitively, as in the catalog ([`crate::ids`]). This module performs no I/O and reads no
//! clock: the caller passes in the catalog's rows.
//!
//! See the Consul docs, "Anti-Entropy", and ADR 14 (lost registrations).

use std::collections::BTreeSet;
use std::sync::Arc;

use weft_proto::v1;

use crate::ids::{ById, lowercase_id, same_id};
use crate::table::{DeregisteredEntry, LocalTable};
use crate::unknown_entries::UnknownEntryPolicy;

/// Name of the service that every server registers for itself. The agent must not remove this service.
const SERVER_SERVICE: &str = "consul";
/// ID of the check that the leader maintains based on gossip. The agent must not remove this check.
const GOSSIP_CHECK: &str = "serfHealth";

/// The catalog's rows of this node.
#[derive(Default)]
pub(crate) struct CatalogNodeRows {
    pub(crate) node: Option<Arc<v1::Node>>,
    pub(crate) services: ById<Arc<v1::Service>>,
    pub(crate) checks: ById<Arc<v1::Check>>,
}

/// Runs a full comparison, which updates the `in_sync` flag of every entry and marks unknown catalog entries for
/// removal.
///
/// If the catalog has this node's name with a different node ID, the rows belong to another machine that may still be
/// running. Those rows are neither compared nor removed.
pub(crate) fn compare(
    table: &mut LocalTable,
    remote: &CatalogNodeRows,
    unknown_policy: &mut UnknownEntryPolicy,
) {
    table.node_blocked = false;
    if is_other_machine(table, remote) {
        table.node_in_sync = false;
        return;
    }
    table.node_in_sync = remote
        .node
        .as_ref()
        .is_some_and(|node| same_node(&table.node, node));
    adopt_tags(table, remote);
    for (id, entry) in table.services.iter_mut() {
        entry.blocked = false;
        entry.in_sync = entry.local.is_local_only()
            || remote
                .services
                .get(id)
                .is_some_and(|theirs| same_service(&entry.local.service, theirs));
        if entry.in_sync {
            table.tags.written(id);
        }
    }
    let marks: Vec<(String, bool)> = table
        .checks
        .iter()
        .map(|(id, entry)| {
            let ours = table.check_record(entry);
            let waits = entry.output_due.is_some();
            (
                id.clone(),
                remote
                    .checks
                    .get(id)
                    .is_some_and(|theirs| same_check(&ours, theirs, waits)),
            )
        })
        .collect();
    for (id, in_sync) in marks {
        if let Some(entry) = table.checks.get_mut(&id) {
            entry.blocked = false;
            entry.in_sync = in_sync;
        }
    }
    table.find_unsynced();
    mark_unknown(table, remote, unknown_policy);
}

/// Returns `true` if this node's name is registered in the catalog with a different node ID.
pub(crate) fn is_other_machine(table: &LocalTable, remote: &CatalogNodeRows) -> bool {
    remote
        .node
        .as_ref()
        .is_some_and(|node| !node.id.is_empty() && !node.id.eq_ignore_ascii_case(&table.node.id))
}

fn mark_unknown(
    table: &mut LocalTable,
    remote: &CatalogNodeRows,
    unknown_policy: &mut UnknownEntryPolicy,
) {
    table.deregistered_services.retain(|id, gone| {
        gone.blocked = false;
        remote.services.contains_key(id)
    });
    table.deregistered_checks.retain(|id, gone| {
        gone.blocked = false;
        remote.checks.contains_key(id)
    });
    let services = unknown_services(table, remote);
    let checks = unknown_checks(table, remote);
    if *unknown_policy == UnknownEntryPolicy::KeepAll {
        let own =
            |check: &&Arc<v1::Check>| !services.contains(lowercase_id(&check.service_id).as_ref());
        let stand_alone = checks
            .iter()
            .filter(own)
            .map(|check| lowercase_id(&check.id).into_owned())
            .collect();
        *unknown_policy = UnknownEntryPolicy::KeepListed {
            services: services.clone(),
            checks: stand_alone,
        };
    }
    if let UnknownEntryPolicy::KeepListed {
        services: held,
        checks: held_checks,
    } = unknown_policy
    {
        held.retain(|id| services.contains(id));
        held_checks.retain(|id| remote.checks.contains_key(id) && !table.checks.contains_key(id));
    }
    let removable: Vec<String> = services
        .iter()
        .filter(|id| !unknown_policy.keeps_service(id))
        .cloned()
        .collect();
    for id in removable {
        let revision = table.next_revision();
        table
            .deregistered_services
            .insert(&id, DeregisteredEntry::new(revision));
    }
    let removable: Vec<String> = checks
        .iter()
        .filter(|check| !unknown_policy.keeps_check(check))
        .map(|check| check.id.clone())
        .collect();
    for id in removable {
        let revision = table.next_revision();
        table
            .deregistered_checks
            .insert(&id, DeregisteredEntry::new(revision));
    }
}

fn unknown_services(table: &LocalTable, remote: &CatalogNodeRows) -> BTreeSet<String> {
    let unknown = |id: &&String| {
        id.as_str() != SERVER_SERVICE
            && !table.services.contains_key(id)
            && !table.deregistered_services.contains_key(id)
    };
    remote.services.keys().filter(unknown).cloned().collect()
}

/// Returns the catalog checks that are not registered locally, excluding the gossip check and the checks of the
/// `consul` service.
fn unknown_checks(table: &LocalTable, remote: &CatalogNodeRows) -> Vec<Arc<v1::Check>> {
    let unknown = |check: &&Arc<v1::Check>| {
        let of_server = same_id(&check.service_id, SERVER_SERVICE)
            && !table.services.contains_key(SERVER_SERVICE);
        !same_id(&check.id, GOSSIP_CHECK)
            && !of_server
            && !table.checks.contains_key(&check.id)
            && !table.deregistered_checks.contains_key(&check.id)
    };
    remote.checks.values().filter(unknown).cloned().collect()
}

/// Adopts tags that were changed in the catalog after the registration was written (`EnableTagOverride`).
fn adopt_tags(table: &mut LocalTable, remote: &CatalogNodeRows) {
    let mut changed = Vec::new();
    let all = table.services.iter();
    for (id, entry) in all.filter(|(id, _)| table.tags.are_in_catalog(id)) {
        if let Some(theirs) = remote
            .services
            .get(id)
            .filter(|theirs| theirs.tags != entry.local.service.tags)
        {
            changed.push((id.clone(), theirs.tags.clone()));
        }
    }
    for (id, tags) in changed {
        let revision = table.next_revision();
        if let Some(entry) = table.services.get_mut(&id) {
            // The adopted tags also replace the registered tags, so that a later update of the metadata keeps them.
            for local in [&mut entry.local, &mut entry.registered] {
                Arc::make_mut(local).service.tags.clone_from(&tags);
            }
            entry.revision = revision;
        }
    }
}

/// Returns `true` if an unsynced service's tags may have been changed in the catalog. A full comparison must run first
/// in that case, because writing the service would revert the change.
pub(crate) fn needs_tag_comparison(table: &LocalTable) -> bool {
    let mut dirty = table.unsynced.services().iter();
    dirty.any(|id| table.tags.are_in_catalog(id))
}

fn same_node(ours: &v1::Node, theirs: &v1::Node) -> bool {
    ours.id == theirs.id
        && ours.name.eq_ignore_ascii_case(&theirs.name)
        && ours.address == theirs.address
        && ours.tagged_addresses == theirs.tagged_addresses
        && ours.meta == theirs.meta
}

fn same_service(ours: &v1::Service, theirs: &v1::Service) -> bool {
    let bare = |service: &v1::Service| v1::Service {
        create_index: 0,
        modify_index: 0,
        weights: Some(service.weights.unwrap_or(v1::Weights {
            passing: 1,
            warning: 1,
        })),
        ..service.clone()
    };
    bare(ours) == bare(theirs)
}

/// Returns `true` if two check records are equal. If `output_waits` is true, the output is ignored because a delayed
/// output update is pending.
fn same_check(ours: &v1::Check, theirs: &v1::Check, output_waits: bool) -> bool {
    let bare = |check: &v1::Check| v1::Check {
        create_index: 0,
        modify_index: 0,
        // Ignore the node name, because the local and catalog values may differ in case.
        node: String::new(),
        output: if output_waits {
            String::new()
        } else {
            check.output.clone()
        },
        ..check.clone()
    };
    bare(ours) == bare(theirs)
}
