//! Authorization for direct catalog writes.
//!
//! Determines which names `/v1/catalog/register` and `/v1/catalog/deregister` need write access to, based on the
//! request and the stored records. This module does not modify state.
//!
//! See the Consul HTTP API docs, "Catalog". Cases that are not documented there follow Consul's behaviour.

use weft_catalog::acl::{AclAccess, AclResource};
use weft_catalog::{ReadTrace, StateReader, mesh};
use weft_cluster::sidecar_node;
use weft_proto::v1;

use crate::request::call::ApiCall;
use crate::request::error::ApiError;

/// Checks the permissions for a registration. No node permission is required if the node is unchanged, so
/// `service:write` alone is sufficient to register a service. The node of an agentless sidecar always requires the
/// node permission, because the service's other instances must not change that sidecar's instance.
pub(crate) async fn authorize_register(
    call: &ApiCall,
    register: &v1::Register,
) -> Result<(), ApiError> {
    if !call.guard.has_effect() {
        return Ok(());
    }
    let state = call.state_for_permissions().await?;
    let trace = ReadTrace::off();
    let reader = state.read(&trace);
    let nameless = v1::Node::default();
    let node = register.node.as_ref().unwrap_or(&nameless);
    let stored = reader.node(&node.name).rows;
    if stored.is_none_or(|stored| {
        sidecar_node::is_sidecar(stored) || !register.skip_node_update && changes(stored, node)
    }) {
        write(call, AclResource::Node, &node.name)?;
        // The node ID may belong to a node with a different name, which this registration would remove.
        if let Some(renamed) = reader.txn_node(node) {
            write(call, AclResource::Node, &renamed.name)?;
        }
    }
    if let Some(service) = &register.service {
        authorize_service(call, &reader, &node.name, service)?;
    }
    let is_registered = |id: &str| {
        let service = register.service.as_ref();
        service.is_some_and(|service| service.id.eq_ignore_ascii_case(id))
    };
    for check in &register.checks {
        if check.service_id.is_empty() {
            write(call, AclResource::Node, &node.name)?;
        } else if !is_registered(&check.service_id) {
            // An unknown service needs no permission, because the registration will fail anyway.
            write_service(call, &reader, &node.name, &check.service_id)?;
        }
        authorize_replaced_check(call, &reader, &node.name, check)?;
    }
    Ok(())
}

/// Returns `true` if registering `node` would modify the stored node. An empty node ID leaves the stored ID unchanged.
fn changes(stored: &v1::Node, node: &v1::Node) -> bool {
    (!node.id.is_empty() && !node.id.eq_ignore_ascii_case(&stored.id))
        || node.address != stored.address
        || node.tagged_addresses != stored.tagged_addresses
        || node.meta != stored.meta
}

fn authorize_service(
    call: &ApiCall,
    reader: &StateReader<'_>,
    node: &str,
    service: &v1::Service,
) -> Result<(), ApiError> {
    write(call, AclResource::Service, &service.qualified_name())?;
    // The ID may belong to an existing service with a different name, so also require write access to that service.
    write_service(call, reader, node, &service.id)?;
    if mesh::needs_mesh_write(service, reader.txn_service(node, service).map(|row| &**row)) {
        write(call, AclResource::Mesh, "")?;
    }
    // A proxy receives the traffic for its destination service, so also require write access to the destination.
    match mesh::destination(service) {
        Some(destination) => write(call, AclResource::Service, &destination),
        None => Ok(()),
    }
}

/// If a check with the same ID already exists, requires write access to that check's service or node.
fn authorize_replaced_check(
    call: &ApiCall,
    reader: &StateReader<'_>,
    node: &str,
    check: &v1::Check,
) -> Result<(), ApiError> {
    let wanted = v1::Check {
        node: node.to_owned(),
        id: check.id.clone(),
        name: check.name.clone(),
        ..v1::Check::default()
    };
    match reader.txn_check(&wanted) {
        Some(stored) => write_owner(call, stored),
        None => Ok(()),
    }
}

/// Checks the permissions for a deregistration. Write access to the node allows removing any of its services and
/// checks, because an agent must be able to deregister a service after the service's token was deleted.
pub(crate) async fn authorize_deregister(
    call: &ApiCall,
    deregister: &v1::Deregister,
) -> Result<(), ApiError> {
    let node = &deregister.node;
    let is_whole_node = deregister.service_id.is_empty() && deregister.check_id.is_empty();
    let owns_node = call
        .guard
        .allows(AclResource::Node, node.as_bytes(), AclAccess::Write);
    if is_whole_node || owns_node {
        return write(call, AclResource::Node, node);
    }
    let state = call.state_for_permissions().await?;
    let trace = ReadTrace::off();
    let reader = state.read(&trace);
    if sidecar_node::is_registered(&state, node) {
        return write(call, AclResource::Node, node);
    }
    if !deregister.service_id.is_empty() {
        return write_service(call, &reader, node, &deregister.service_id);
    }
    let wanted = v1::Check {
        node: node.clone(),
        id: deregister.check_id.clone(),
        ..v1::Check::default()
    };
    match reader.txn_check(&wanted) {
        Some(stored) => write_owner(call, stored),
        // The check does not exist, so no permission is needed.
        None => Ok(()),
    }
}

/// Requires write access to the name of an existing service. An unknown id needs no permission.
fn write_service(
    call: &ApiCall,
    reader: &StateReader<'_>,
    node: &str,
    id: &str,
) -> Result<(), ApiError> {
    let wanted = v1::Service {
        id: id.to_owned(),
        ..v1::Service::default()
    };
    match reader.txn_service(node, &wanted) {
        Some(stored) => call.guard.require_for_id(
            AclResource::Service,
            &stored.qualified_name(),
            id,
            AclAccess::Write,
        ),
        None => Ok(()),
    }
}

/// Requires write access to the service of a check, or to the node of a node check.
fn write_owner(call: &ApiCall, check: &v1::Check) -> Result<(), ApiError> {
    if check.service_id.is_empty() {
        write(call, AclResource::Node, &check.node)
    } else {
        call.guard.require_for_id(
            AclResource::Service,
            &check.qualified_service_name(),
            &check.id,
            AclAccess::Write,
        )
    }
}

fn write(call: &ApiCall, resource: AclResource, name: &str) -> Result<(), ApiError> {
    call.guard
        .require(resource, name.as_bytes(), AclAccess::Write)
}
