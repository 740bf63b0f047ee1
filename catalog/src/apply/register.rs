//! Applies `Register`, which adds or updates nodes, services and checks.
//!
//! Follows Consul's rules for node identity, default values and change detection. Registering identical content does
//! not advance any index.
//!
//! See the Consul HTTP API, "Register Entity".

use std::sync::Arc;

use weft_base::ShellCommand;
use weft_proto::ids::UnixMillis;
use weft_proto::v1;

use super::version::NODE_WITHOUT_ADDRESS_MIN_VERSION;
use crate::apply::{deregister, namespace, session, version};
use crate::keys::{self, FoldedName, NamePairRef};
use crate::refusal::{CatalogCommandResult, internal, invalid, unit};
use crate::revocation::CREDENTIALS_MIN_VERSION;
use crate::rows::StateChange;
use crate::state::CatalogState;

/// Id of the node health check that gossip maintains. Another machine can only take over the node's name if this check
/// is critical.
pub(crate) const SERF_HEALTH: &str = "serfhealth";

pub(crate) fn register(
    change: &mut StateChange<'_>,
    command: &v1::Register,
) -> CatalogCommandResult {
    let now = UnixMillis(change.state.scalars.cluster_time);
    let Some(wanted) = &command.node else {
        return Err(invalid(
            "catalog.node.missing",
            "Must provide node and address",
        ));
    };
    // Validate everything before the first write, so that a rejected command has no effect.
    let known = change
        .state
        .nodes
        .get(keys::fold(&wanted.name).as_ref())
        .cloned();
    let replaced = known.as_deref().filter(|known| {
        version::replaces_node(change.state.scalars.cluster_version, command, known)
    });
    check_command(
        change.state,
        command,
        wanted,
        known.as_deref(),
        replaced.is_some(),
    )?;
    if replaced.is_some() {
        deregister::remove_replaced(change, now, &keys::name(&wanted.name), wanted.modify_index);
    }
    if known.is_none() || !command.skip_node_update {
        write_node(change, now, wanted)?;
    }
    let node = keys::name(&wanted.name);
    if let Some(service) = &command.service {
        put_service(change, &node, service)?;
    }
    let mut checks = command.checks.iter();
    change.in_batch(|change| checks.try_for_each(|check| put_check(change, now, &node, check)))?;
    Ok(unit())
}

/// Returns `true` if the registration is valid and adds an instance, changes an instance's address or port, or changes
/// a check's status. This covers almost all registrations that modify the state.
pub(crate) fn is_certain_to_change(state: &CatalogState, command: &v1::Register) -> bool {
    let Some(wanted) = &command.node else {
        return false;
    };
    let node = keys::fold(&wanted.name);
    let is_new_instance = command.service.as_ref().is_some_and(|service| {
        let id = keys::fold(service_id(service));
        let known = state.services.get(&NamePairRef(&node, &id));
        known.is_none_or(|known| known.port != service.port || known.address != service.address)
    });
    // Only inspect the last check, because it overrides any earlier check with the same id.
    let is_new_status = command.checks.last().is_some_and(|check| {
        let id = keys::fold(check_id(check));
        let known = state.checks.get(&NamePairRef(&node, &id));
        known.is_none_or(|known| !check.status.is_empty() && known.status != check.status)
    });
    let known = state.nodes.get(node.as_ref()).map(|known| &**known);
    (is_new_instance || is_new_status)
        && check_command(state, command, wanted, known, false).is_ok()
}

/// Rejects the registration of a revoked machine. Otherwise an in-flight request or the Consul bridge could add the
/// machine back to DNS.
fn check_not_revoked(state: &CatalogState, node: &str) -> Result<(), v1::Refusal> {
    if state.cluster_version() < CREDENTIALS_MIN_VERSION || !state.is_revoked(node, None) {
        return Ok(());
    }
    let text = format!(
        "the machine {node:?} was revoked: admit a new machine with a join token, or run `{}`",
        ShellCommand::new("weft revoke -undo").arg(node)
    );
    Err(invalid("catalog.node.revoked", text))
}

fn check_command(
    state: &CatalogState,
    command: &v1::Register,
    wanted: &v1::Node,
    known: Option<&v1::Node>,
    replaces: bool,
) -> Result<(), v1::Refusal> {
    let writes_node = known.is_none() || !command.skip_node_update;
    // A service may be registered before its node. The node's address is then filled in by the later node registration.
    let may_follow =
        command.skip_node_update && state.cluster_version() >= NODE_WITHOUT_ADDRESS_MIN_VERSION;
    let needs_address = writes_node && !may_follow;
    if wanted.name.is_empty() || (needs_address && wanted.address.is_empty()) {
        return Err(invalid(
            "catalog.node.missing",
            "Must provide node and address",
        ));
    }
    if writes_node && !replaces {
        check_name_available(state, wanted)?;
    }
    let node = keys::fold(&wanted.name);
    let service = command.service.as_ref();
    if service.is_some_and(|service| service.name.is_empty()) {
        return Err(invalid(
            "catalog.service.unnamed",
            "Must provide service name with ID",
        ));
    }
    service.map_or(Ok(()), |service| namespace::check_service(state, service))?;
    for check in &command.checks {
        check_is_complete(check)?;
        if check.service_id.is_empty() {
            continue;
        }
        let id = keys::fold(&check.service_id);
        let is_in_command = service.is_some_and(|service| keys::fold(service_id(service)) == id);
        let is_registered = !replaces && state.services.contains_key(&NamePairRef(&node, &id));
        if !is_in_command && !is_registered {
            return Err(missing_service());
        }
    }
    Ok(())
}

fn check_is_complete(check: &v1::Check) -> Result<(), v1::Refusal> {
    if check_id(check).is_empty() {
        return Err(invalid(
            "catalog.check.unnamed",
            "Must provide check ID or name",
        ));
    }
    match check.status.as_str() {
        "" | "passing" | "warning" | "critical" => Ok(()),
        other => Err(invalid(
            "catalog.check.status",
            format!("Invalid check status: {other:?}, must be one of passing, warning, critical"),
        )),
    }
}

pub(crate) fn missing_node() -> v1::Refusal {
    internal("catalog.node.unknown", "Missing node registration")
}

fn missing_service() -> v1::Refusal {
    internal("catalog.service.unknown", "Missing service registration")
}

/// Rejects a node name that belongs to another machine, unless that machine has failed. Nodes without a `serfHealth`
/// check are not protected, because they were registered externally rather than through gossip.
fn check_name_available(state: &CatalogState, wanted: &v1::Node) -> Result<(), v1::Refusal> {
    check_not_revoked(state, &wanted.name)?;
    if wanted.id.is_empty() {
        return Ok(());
    }
    let name = keys::name(&wanted.name);
    let Some(holder) = state.nodes.get(&name) else {
        return Ok(());
    };
    if holder.id.eq_ignore_ascii_case(&wanted.id) {
        return Ok(());
    }
    let renames = state.node_ids.contains_key(keys::fold(&wanted.id).as_ref());
    if holder.id.is_empty() && !renames {
        return Ok(());
    }
    let health = state.checks.get(&NamePairRef(&name, SERF_HEALTH));
    if health.is_some_and(|check| check.status != "critical") {
        return Err(internal(
            "catalog.node.reserved",
            format!(
                "Node name {} is reserved by node {} with name {} ({}); the registration came from {} with ID {}",
                wanted.name, holder.id, holder.name, holder.address, wanted.address, wanted.id
            ),
        ));
    }
    Ok(())
}

/// Adds or updates a node. If the node's id is already registered under another name, the node is renamed and, as in
/// Consul, everything registered under the old name is removed.
pub(crate) fn put_node(
    change: &mut StateChange<'_>,
    now: UnixMillis,
    wanted: &v1::Node,
) -> Result<(), v1::Refusal> {
    if wanted.name.is_empty() || wanted.address.is_empty() {
        return Err(invalid(
            "catalog.node.missing",
            "Must provide node and address",
        ));
    }
    write_node(change, now, wanted)
}

/// Like [`put_node`], but allows the node's address to be empty.
fn write_node(
    change: &mut StateChange<'_>,
    now: UnixMillis,
    wanted: &v1::Node,
) -> Result<(), v1::Refusal> {
    check_name_available(change.state, wanted)?;
    let key = keys::name(&wanted.name);
    let known = change.state.nodes.get(&key);
    if known.is_some_and(|known| is_same_node(known, wanted)) {
        return Ok(());
    }
    let mut node = wanted.clone();
    let mut created = change.index;
    if let Some(old) = old_name(change, wanted).filter(|old| *old != key) {
        created = change
            .state
            .nodes
            .get(&old)
            .map_or(created, |before| before.create_index);
        deregister::remove_node(change, now, &old);
    }
    if let Some(before) = change.state.nodes.get(&key) {
        created = before.create_index;
        if node.id.is_empty() {
            node.id.clone_from(&before.id);
        }
        node.create_index = before.create_index;
        node.modify_index = before.modify_index;
        if node == **before {
            return Ok(());
        }
    }
    node.create_index = created;
    node.modify_index = change.index;
    change.put_node(node);
    Ok(())
}

/// Returns `true` if the two nodes are equal, ignoring their indexes. This is a fast path, because most service
/// registrations include an unchanged node.
fn is_same_node(known: &v1::Node, wanted: &v1::Node) -> bool {
    let v1::Node {
        id,
        name,
        address,
        datacenter,
        tagged_addresses,
        meta,
        create_index: _,
        modify_index: _,
    } = wanted;
    *id == known.id
        && *name == known.name
        && *address == known.address
        && *datacenter == known.datacenter
        && *tagged_addresses == known.tagged_addresses
        && *meta == known.meta
}

fn old_name(change: &StateChange<'_>, wanted: &v1::Node) -> Option<FoldedName> {
    if wanted.id.is_empty() {
        return None;
    }
    change
        .state
        .node_ids
        .get(keys::fold(&wanted.id).as_ref())
        .cloned()
}

fn service_id(service: &v1::Service) -> &str {
    if service.id.is_empty() {
        &service.name
    } else {
        &service.id
    }
}

fn check_id(check: &v1::Check) -> &str {
    if check.id.is_empty() {
        &check.name
    } else {
        &check.id
    }
}

/// Adds or updates a service instance, and copies its name and tags to its checks.
pub(crate) fn put_service(
    change: &mut StateChange<'_>,
    node: &FoldedName,
    wanted: &v1::Service,
) -> Result<(), v1::Refusal> {
    if !change.state.nodes.contains_key(node) {
        return Err(missing_node());
    }
    if wanted.name.is_empty() {
        return Err(invalid(
            "catalog.service.unnamed",
            "Must provide service name with ID",
        ));
    }
    namespace::check_service(change.state, wanted)?;
    let mut service = wanted.clone();
    service.id = service_id(wanted).to_owned();
    service.weights.get_or_insert(v1::Weights {
        passing: 1,
        warning: 1,
    });
    let id = keys::name(&service.id);
    service.create_index = change.index;
    if let Some(before) = change.state.services.get(&NamePairRef(node, &id)) {
        service.create_index = before.create_index;
        service.modify_index = before.modify_index;
        if service == **before {
            return Ok(());
        }
    }
    service.modify_index = change.index;
    change.put_service(node, service);
    for check in change.instance_check_ids(node, &id) {
        let state = &*change.state;
        let service = state.services.get(&NamePairRef(node, &id));
        let (Some(before), Some(service)) = (state.checks.get(&NamePairRef(node, &check)), service)
        else {
            continue;
        };
        if before.service_name != service.name
            || before.service_tags != service.tags
            || before.namespace != service.namespace
        {
            let mut check = v1::Check::clone(before);
            check.service_name.clone_from(&service.name);
            check.service_tags.clone_from(&service.tags);
            check.namespace.clone_from(&service.namespace);
            check.modify_index = change.index;
            change.put_check(node, check);
        }
    }
    Ok(())
}

/// Adds or updates a check. If the check is critical, the sessions that depend on it are invalidated.
pub(crate) fn put_check(
    change: &mut StateChange<'_>,
    now: UnixMillis,
    node: &FoldedName,
    wanted: &v1::Check,
) -> Result<(), v1::Refusal> {
    check_is_complete(wanted)?;
    let machine = change
        .state
        .nodes
        .get(node)
        .cloned()
        .ok_or_else(missing_node)?;
    let mut check = complete(change, &machine, node, wanted)?;
    let id = keys::name(&check.id);
    check.create_index = change.index;
    if let Some(before) = change.state.checks.get(&NamePairRef(node, &id)) {
        check.create_index = before.create_index;
        check.modify_index = before.modify_index;
        if check == **before {
            return Ok(());
        }
    }
    check.modify_index = change.index;
    let critical = check.status == "critical";
    change.put_check(node, check);
    if critical {
        session::invalidate_by_check(change, now, node, &id);
    }
    Ok(())
}

fn complete(
    change: &StateChange<'_>,
    machine: &Arc<v1::Node>,
    node: &FoldedName,
    wanted: &v1::Check,
) -> Result<v1::Check, v1::Refusal> {
    let mut check = wanted.clone();
    check.node.clone_from(&machine.name);
    check.id = check_id(wanted).to_owned();
    if check.status.is_empty() {
        "critical".clone_into(&mut check.status);
    }
    check.service_name = String::new();
    check.service_tags = Vec::new();
    check.namespace.clear();
    if !check.service_id.is_empty() {
        let id = keys::fold(&check.service_id);
        let service = change
            .state
            .services
            .get(&NamePairRef(node, &id))
            .ok_or_else(missing_service)?;
        check.service_name = service.name.clone();
        check.service_tags = service.tags.clone();
        check.namespace.clone_from(&service.namespace);
    }
    Ok(check)
}
