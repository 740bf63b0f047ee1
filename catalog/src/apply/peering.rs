//! Stores peering records and the services imported from each peer.
//!
//! Imports come from another cluster, so they are validated, limited in size and applied atomically. This module does
//! not select services for export or communicate with peers.

use std::collections::BTreeSet;

use prost::Message as _;
use weft_proto::ids::UnixMillis;
use weft_proto::v1::{self, PeeringStage, peering_command::Change};

use crate::apply::{deregister, register};
use crate::config_entry::{Kind, ParsedConfigEntry};
use crate::keys::{self, FoldedName, NamePair, NamePairRef};
use crate::peering::{EXPORTED_KINDS, INSTANCE_CHANGES_MIN_VERSION};
use crate::refusal::{CatalogCommandResult, applied, conflict, invalid, not_found, unit};
use crate::rows::StateChange;
use crate::state::CatalogState;
use crate::topics::TouchedTopics;

/// Maximum number of peerings.
pub const PEERINGS_MAX: usize = 256;
/// Maximum length of a peering name, which is used as a DNS label.
pub const PEERING_NAME_BYTES_MAX: usize = 63;
/// Maximum size of a peering's record.
pub const PEERING_BYTES_MAX: usize = 256 << 10;
/// Maximum size of one import command.
pub const PEER_IMPORT_BYTES_MAX: usize = 4 << 20;
/// Maximum number of services that can be imported from a peer.
pub const PEER_SERVICES_MAX: usize = 10_000;
/// Maximum number of service instances that can be imported from a peer.
const PEER_INSTANCES_MAX: usize = 200_000;
/// Maximum number of instances imported from a peer while the cluster version is below 6.
pub const OLD_PEER_INSTANCES_MAX: usize = 50_000;

/// Returns the maximum number of service instances that this cluster imports from one peer.
#[must_use]
pub fn peer_instances_max(state: &CatalogState) -> usize {
    if state.cluster_version() >= INSTANCE_CHANGES_MIN_VERSION {
        PEER_INSTANCES_MAX
    } else {
        OLD_PEER_INSTANCES_MAX
    }
}

pub(crate) fn command(
    change: &mut StateChange<'_>,
    now: UnixMillis,
    command: &v1::PeeringCommand,
) -> CatalogCommandResult {
    let name = match &command.change {
        Some(Change::Put(wanted)) => &wanted.name,
        Some(Change::Remove(name)) => name,
        Some(Change::Import(import)) => &import.peer,
        None => return Err(invalid("peering.missing", "the command has no change")),
    };
    let name = keys::name(name);
    let known = change.state.peerings.records.get(&name);
    let current = known.map_or(0, |known| known.modify_index);
    if command.has_cas && command.cas_index != current {
        return Ok(applied(false));
    }
    match &command.change {
        Some(Change::Put(wanted)) => put(change, &name, wanted),
        Some(Change::Import(import)) => import_services(change, now, &name, import),
        _ => {
            change.drop_peering(&name);
            Ok(applied(true))
        }
    }
}

fn put(
    change: &mut StateChange<'_>,
    name: &FoldedName,
    wanted: &v1::Peering,
) -> CatalogCommandResult {
    check_record(name, wanted)?;
    let records = &change.state.peerings.records;
    let known = records.get(name).cloned();
    if known.is_none() && records.len() >= PEERINGS_MAX {
        return Err(conflict(
            "peering.too_many",
            format!("{PEERINGS_MAX} clusters are already peered: delete a peering first"),
        ));
    }
    let mut row = wanted.clone();
    row.name = name.to_string();
    row.create_index = change.index;
    row.modify_index = change.index;
    if let Some(known) = known {
        row.create_index = known.create_index;
        row.modify_index = known.modify_index;
        if row == *known {
            return Ok(applied(true));
        }
        row.modify_index = change.index;
        // The id changed, so the imported data belongs to a previous peering with the same name.
        if row.id != known.id {
            change.drop_import(name);
        }
    }
    change.put_peering(row);
    Ok(applied(true))
}

fn check_record(name: &str, wanted: &v1::Peering) -> Result<(), v1::Refusal> {
    let is_label = |byte: u8| byte.is_ascii_lowercase() || byte.is_ascii_digit() || byte == b'-';
    if name.is_empty() || name.len() > PEERING_NAME_BYTES_MAX || !name.bytes().all(is_label) {
        return Err(invalid(
            "peering.name",
            format!(
                "{name:?} cannot be the name of a peering: use 1 to {PEERING_NAME_BYTES_MAX} letters, digits and hyphens"
            ),
        ));
    }
    if wanted.id.is_empty() || wanted.stage() == PeeringStage::Unspecified {
        return Err(invalid(
            "peering.incomplete",
            format!("peering {name:?} has no id or no stage"),
        ));
    }
    if wanted.encoded_len() > PEERING_BYTES_MAX {
        return Err(invalid(
            "peering.too_large",
            format!("the record of peering {name:?} is larger than {PEERING_BYTES_MAX} bytes"),
        ));
    }
    Ok(())
}

/// Applies an import to a copy of the peer's imported state, so that a rejected import has no effect.
fn import_services(
    change: &mut StateChange<'_>,
    now: UnixMillis,
    peer: &FoldedName,
    import: &v1::PeerImport,
) -> CatalogCommandResult {
    check_import(change.state, peer, import)?;
    let known = change.state.peerings.imports.get(peer);
    let mut state = match known {
        Some(known) => CatalogState::clone(known),
        None => CatalogState::empty_import(change.index),
    };
    let mut touched = TouchedTopics::default();
    let mut imported = StateChange {
        state: &mut state,
        touched: &mut touched,
        rows: None,
        index: change.index,
        stale_nodes: None,
        is_rebuild: false,
        author: None,
    };
    for name in &import.removed {
        remove_service(&mut imported, now, &keys::name(name));
    }
    for service in &import.services {
        replace_service(&mut imported, now, service)?;
    }
    for service in &import.changes {
        change_service(&mut imported, now, service)?;
    }
    if touched.is_empty() {
        return Ok(unit());
    }
    let counts = state.counts();
    let instances_max = peer_instances_max(change.state);
    if counts.services > PEER_SERVICES_MAX
        || counts.instances > instances_max
        || counts.config_entries > PEER_SERVICES_MAX * EXPORTED_KINDS.len()
    {
        return Err(conflict(
            "peering.import.too_many",
            format!(
                "peer {peer:?} exports more than {PEER_SERVICES_MAX} services or {instances_max} instances: export fewer there"
            ),
        ));
    }
    state.scalars.index = change.index;
    change.touched.merge(touched);
    change.put_import(peer.clone(), state);
    Ok(unit())
}

fn check_import(
    state: &CatalogState,
    peer: &str,
    import: &v1::PeerImport,
) -> Result<(), v1::Refusal> {
    let Some(known) = state.peerings.records.get(peer) else {
        return Err(not_found(
            "peering.unknown",
            format!("there is no peering {peer:?}"),
        ));
    };
    let has_ended = matches!(
        known.stage(),
        PeeringStage::Deleting | PeeringStage::Terminated
    );
    let only_removes = import.services.is_empty() && import.changes.is_empty();
    if known.id != import.id || (has_ended && !only_removes) {
        return Err(conflict(
            "peering.import.stale",
            format!("the import belongs to an earlier peering {peer:?}, or to one that has ended"),
        ));
    }
    if import.encoded_len() > PEER_IMPORT_BYTES_MAX {
        return Err(invalid(
            "peering.import.too_large",
            format!(
                "an import from peer {peer:?} is larger than {PEER_IMPORT_BYTES_MAX} bytes: send fewer services at once"
            ),
        ));
    }
    Ok(())
}

/// Replaces an imported service. Unchanged rows keep their indexes.
fn replace_service(
    change: &mut StateChange<'_>,
    now: UnixMillis,
    service: &v1::PeerService,
) -> Result<(), v1::Refusal> {
    let name = keys::name(&service.name);
    let mut stale = instances(change.state, &name);
    for instance in &service.instances {
        let key = put_instance(change, now, &name, instance)?;
        stale.remove(&key);
    }
    remove_instances(change, now, stale);
    replace_entries(change, &name, &service.entries)
}

fn change_service(
    change: &mut StateChange<'_>,
    now: UnixMillis,
    service: &v1::PeerServiceChange,
) -> Result<(), v1::Refusal> {
    let name = keys::name(&service.name);
    for instance in &service.instances {
        put_instance(change, now, &name, instance)?;
    }
    // Only remove instances that still belong to this service, because a renamed instance may now belong to another
    // service.
    let group = change.state.instances_by_service.get(&name);
    let removed = service
        .removed
        .iter()
        .map(|key| NamePair(keys::name(&key.node), keys::name(&key.id)))
        .filter(|key| group.is_some_and(|group| group.contains_key(key)))
        .collect();
    remove_instances(change, now, removed);
    if service.entries.is_empty() {
        return Ok(());
    }
    replace_entries(change, &name, &service.entries)
}

fn replace_entries(
    change: &mut StateChange<'_>,
    name: &FoldedName,
    entries: &[v1::ConfigEntry],
) -> Result<(), v1::Refusal> {
    for kind in EXPORTED_KINDS {
        let entry = entries
            .iter()
            .find(|entry| entry.kind == kind.as_str() && *keys::fold(&entry.name) == **name);
        match entry {
            Some(entry) => put_entry(change, kind, name, entry)?,
            None => {
                change.drop_config(kind, name);
            }
        }
    }
    Ok(())
}

fn remove_service(change: &mut StateChange<'_>, now: UnixMillis, name: &FoldedName) {
    let instances = instances(change.state, name);
    remove_instances(change, now, instances);
    for kind in EXPORTED_KINDS {
        change.drop_config(kind, name);
    }
}

/// Returns the node name and service id of each instance of a service.
fn instances(state: &CatalogState, name: &FoldedName) -> BTreeSet<NamePair> {
    let group = state.instances_by_service.get(name);
    let keys = group.into_iter().flat_map(|group| group.keys());
    keys.cloned().collect()
}

/// Removes the given instances, and any node that has no instances left.
fn remove_instances(change: &mut StateChange<'_>, now: UnixMillis, instances: BTreeSet<NamePair>) {
    for NamePair(node, id) in instances {
        deregister::remove_service(change, now, &node, &id);
        if !change.has_services(&node) {
            deregister::remove_node(change, now, &node);
        }
    }
}

fn put_instance(
    change: &mut StateChange<'_>,
    now: UnixMillis,
    name: &str,
    instance: &v1::PeerInstance,
) -> Result<NamePair, v1::Refusal> {
    let broken = |what: &str| {
        invalid(
            "peering.import.instance",
            format!("an imported instance of service {name:?} {what}"),
        )
    };
    let (Some(node), Some(service)) = (&instance.node, &instance.service) else {
        return Err(broken("has no node or no service"));
    };
    if node.name.is_empty() || service.id.is_empty() {
        return Err(broken("has no id, or a node without a name"));
    }
    if *keys::fold(&service.name) != *name || !service.kind.is_empty() {
        return Err(broken("is of another service, a proxy or a gateway"));
    }
    let key = NamePair(keys::name(&node.name), keys::name(&service.id));
    put_node(change, &key.0, node);
    register::put_service(change, &key.0, service)?;
    let mut stale = change.instance_check_ids(&key.0, &key.1);
    for check in &instance.checks {
        if check.id.is_empty() {
            return Err(broken("has a check without an id"));
        }
        let check = v1::Check {
            service_id: service.id.clone(),
            ..check.clone()
        };
        register::put_check(change, now, &key.0, &check)?;
        let id = keys::fold(&check.id);
        stale.retain(|stale| **stale != *id);
    }
    for check in stale {
        deregister::remove_check(change, now, &key.0, &check);
    }
    Ok(key)
}

/// Inserts or updates an imported node. Unlike a registration, this never renames a node, because imported instances
/// are replaced one service at a time.
fn put_node(change: &mut StateChange<'_>, key: &FoldedName, wanted: &v1::Node) {
    let mut node = wanted.clone();
    node.create_index = change.index;
    node.modify_index = change.index;
    if let Some(known) = change.state.nodes.get(key) {
        node.create_index = known.create_index;
        node.modify_index = known.modify_index;
        if node == **known {
            return;
        }
        node.modify_index = change.index;
    }
    change.put_node(node);
}

fn put_entry(
    change: &mut StateChange<'_>,
    kind: Kind,
    name: &FoldedName,
    row: &v1::ConfigEntry,
) -> Result<(), v1::Refusal> {
    let mut entry = ParsedConfigEntry::from_row(row).map_err(|why| {
        invalid(
            "peering.import.entry",
            format!("the imported {kind} of service {name:?} cannot be read: {why}"),
        )
    })?;
    entry.acme = None;
    let known = change.state.config.get(&NamePairRef(kind.as_str(), name));
    if known.is_some_and(|known| known.json() == entry.json()) {
        return Ok(());
    }
    let created = known.map_or(change.index, |known| known.create_index);
    change.put_config(entry.at(created, change.index));
    Ok(())
}
