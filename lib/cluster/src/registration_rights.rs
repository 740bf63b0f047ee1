//! Computes the ACL permissions required to register and deregister catalog entries.
//!
//! Determines which nodes and services a command affects. For an existing row, the stored name is used, because a
//! command may identify the row by ID and supply a different name.
//!
//! The caller checks the permissions with the token's authorizer. If another write changes a row before the command is
//! applied, the check will have used the earlier row.
//!
//! See "Node rules" and "Service rules" in Consul's ACL rules reference.

use weft_catalog::acl::AclResource;
use weft_catalog::{CatalogState, ReadTrace, StateReader, mesh};
use weft_proto::v1;

/// ID of the node check that is maintained by gossip.
const GOSSIP_CHECK: &str = "serfHealth";

/// Write access to a node, or to the instances of a service.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CatalogRight {
    /// [`AclResource::Node`], [`AclResource::Service`], or for a mesh gateway [`AclResource::Mesh`].
    pub resource: AclResource,
    /// Name of the node, or qualified name of the service.
    pub name: String,
}

impl CatalogRight {
    /// Returns the write permission for the node `name`.
    #[must_use]
    pub fn node(name: &str) -> Self {
        Self {
            resource: AclResource::Node,
            name: name.to_owned(),
        }
    }

    fn service(name: &str) -> Self {
        Self {
            resource: AclResource::Service,
            name: name.to_owned(),
        }
    }

    /// Returns the permission required to modify an existing check: write access to its service, or to its node for a
    /// node check.
    fn owner_of(check: &v1::Check) -> Self {
        if check.service_id.is_empty() {
            Self::node(&check.node)
        } else {
            Self::service(&check.qualified_service_name())
        }
    }
}

/// Returns the permissions required for a registration. The token must have all of them. The permission for the
/// registered entry comes first.
#[must_use]
pub fn registration_rights(state: &CatalogState, register: &v1::Register) -> Vec<CatalogRight> {
    // The catalog rejects a registration without a node, so no permissions are needed.
    let Some(node) = &register.node else {
        return Vec::new();
    };
    let trace = ReadTrace::off();
    let reader = state.read(&trace);
    let services = register.service.iter();
    let services = services.flat_map(|service| service_rights(&reader, &node.name, service));
    let checks = register.checks.iter();
    let checks = checks
        .flat_map(|check| check_rights(&reader, &node.name, register.service.as_ref(), check));
    let nodes = node_rights(&reader, node, register.skip_node_update);
    let mut rights: Vec<CatalogRight> = Vec::new();
    for right in services.chain(checks).chain(nodes) {
        if !rights.contains(&right) {
            rights.push(right);
        }
    }
    rights
}

/// Returns the permissions required to register a service: write access to the service, to the destination service of a
/// sidecar proxy, and to the service of any instance that is replaced.
fn service_rights(
    reader: &StateReader<'_>,
    node: &str,
    service: &v1::Service,
) -> Vec<CatalogRight> {
    let replaced = reader.txn_service(node, service);
    let names = [
        Some(service.qualified_name().into_owned()),
        mesh::destination(service),
        replaced.map(|row| row.qualified_name().into_owned()),
    ];
    let names = names.iter().flatten();
    let mesh = CatalogRight {
        resource: AclResource::Mesh,
        name: String::new(),
    };
    let mesh = mesh::needs_mesh_write(service, replaced.map(|row| &**row)).then_some(mesh);
    names
        .map(|name| CatalogRight::service(name))
        .chain(mesh)
        .collect()
}

/// Returns the permissions required to register a check: write access to its service or node, and to the service or
/// node of any check that it replaces. `registered` is the service registered by the same command.
fn check_rights(
    reader: &StateReader<'_>,
    node: &str,
    registered: Option<&v1::Service>,
    check: &v1::Check,
) -> Vec<CatalogRight> {
    let id = &check.service_id;
    let by_id = v1::Service {
        id: id.clone(),
        ..v1::Service::default()
    };
    let service = registered
        .filter(|service| id_of(service).eq_ignore_ascii_case(id))
        .or_else(|| reader.txn_service(node, &by_id).map(|row| &**row));
    let owner = match service {
        Some(service) if !id.is_empty() => CatalogRight::service(&service.qualified_name()),
        // This is either a node check, or a check for an unknown service, which the catalog rejects.
        _ => CatalogRight::node(node),
    };
    let replaced = reader.txn_check(&v1::Check {
        node: node.to_owned(),
        id: check.id.clone(),
        name: check.name.clone(),
        ..v1::Check::default()
    });
    let replaced = replaced.map(|row| CatalogRight::owner_of(row));
    std::iter::once(owner).chain(replaced).collect()
}

/// Returns the permissions required to create or update a node. The list is empty if the node is unchanged.
fn node_rights(
    reader: &StateReader<'_>,
    wanted: &v1::Node,
    skip_node_update: bool,
) -> Vec<CatalogRight> {
    let known = reader.node(&wanted.name).rows;
    if known.is_some_and(|known| skip_node_update || is_unchanged(known, wanted)) {
        return Vec::new();
    }
    // Registering a node removes any node with the same ID and a different name. That requires write access to the old
    // node only while it is alive, because a renamed machine has already left the gossip pool under its old name.
    let renamed = Some(&wanted.id).filter(|id| !id.is_empty());
    let renamed = renamed.and_then(|id| reader.node_by_id(id).rows);
    let renamed = renamed.filter(|old| !has_failed(reader, &old.name));
    let stored = known.into_iter().chain(renamed).map(|row| &row.name);
    let names = std::iter::once(&wanted.name).chain(stored);
    names.map(|name| CatalogRight::node(name)).collect()
}

/// Returns `true` if the registration does not change the node. An empty ID in the registration keeps the existing ID.
fn is_unchanged(known: &v1::Node, wanted: &v1::Node) -> bool {
    let mut wanted = wanted.clone();
    if wanted.id.is_empty() {
        wanted.id.clone_from(&known.id);
    }
    wanted.create_index = known.create_index;
    wanted.modify_index = known.modify_index;
    wanted == *known
}

fn has_failed(reader: &StateReader<'_>, node: &str) -> bool {
    let check = reader.txn_check(&v1::Check {
        node: node.to_owned(),
        id: GOSSIP_CHECK.to_owned(),
        ..v1::Check::default()
    });
    check.is_some_and(|check| check.status == "critical")
}

fn id_of(service: &v1::Service) -> &str {
    if service.id.is_empty() {
        &service.name
    } else {
        &service.id
    }
}

/// Returns the permissions that allow a deregistration: write access to the affected service, or to the node. Either
/// one is sufficient. Returns `None` if the service or check does not exist, so there is nothing to remove.
#[must_use]
pub fn deregistration_rights(
    state: &CatalogState,
    deregister: &v1::Deregister,
) -> Option<Vec<CatalogRight>> {
    let trace = ReadTrace::off();
    let reader = state.read(&trace);
    let node = CatalogRight::node(&deregister.node);
    // Check the fields in the same order as the catalog.
    let removed = if !deregister.service_id.is_empty() {
        let by_id = v1::Service {
            id: deregister.service_id.clone(),
            ..v1::Service::default()
        };
        let service = reader.txn_service(&deregister.node, &by_id)?;
        Some(CatalogRight::service(&service.qualified_name()))
    } else if !deregister.check_id.is_empty() {
        let check = reader.txn_check(&v1::Check {
            node: deregister.node.clone(),
            id: deregister.check_id.clone(),
            ..v1::Check::default()
        })?;
        Some(CatalogRight::owner_of(check)).filter(|owner| owner.resource == AclResource::Service)
    } else {
        None
    };
    Some(removed.into_iter().chain([node]).collect())
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use weft_catalog::Catalog;
    use weft_proto::ids::LogIndex;
    use weft_proto::v1::stamped::Command;

    use super::*;

    fn node(name: &str, id: &str) -> v1::Node {
        v1::Node {
            id: id.into(),
            name: name.into(),
            address: "10.0.0.1".into(),
            ..v1::Node::default()
        }
    }

    fn service(id: &str, name: &str) -> v1::Service {
        v1::Service {
            id: id.into(),
            name: name.into(),
            ..v1::Service::default()
        }
    }

    fn check(id: &str, service_id: &str, status: &str) -> v1::Check {
        v1::Check {
            node: "n1".into(),
            id: id.into(),
            service_id: service_id.into(),
            status: status.into(),
            ..v1::Check::default()
        }
    }

    fn register(service: Option<v1::Service>, checks: Vec<v1::Check>) -> v1::Register {
        v1::Register {
            node: Some(node("n1", "id-1")),
            service,
            checks,
            skip_node_update: false,
        }
    }

    /// Builds a catalog with node `n1`, services `web` (ID `w1`) and `db` (ID `d1`), one check per service, and two
    /// node checks.
    fn catalog(gossip: &str) -> Arc<CatalogState> {
        let mut catalog = Catalog::new();
        let checks = vec![
            check("w1-http", "w1", "passing"),
            check("disk", "", "passing"),
            check(GOSSIP_CHECK, "", gossip),
        ];
        let commands = [
            register(Some(service("w1", "web")), checks),
            register(
                Some(service("d1", "db")),
                vec![check("d1-tcp", "d1", "passing")],
            ),
        ];
        for (at, command) in (1..).zip(commands) {
            let stamped = v1::Stamped {
                command: Some(Command::Register(command)),
                ..v1::Stamped::default()
            };
            catalog.apply(LogIndex(at), &stamped).unwrap();
        }
        catalog.publish().0
    }

    /// Formats permissions as a string such as `node:n1 service:web`.
    fn text(rights: &[CatalogRight]) -> String {
        let rights = rights.iter();
        let rights = rights.map(|right| format!("{}:{}", right.resource.as_str(), right.name));
        rights.collect::<Vec<_>>().join(" ")
    }

    #[test]
    fn registration_requires_permission_for_every_affected_entry() {
        let state = catalog("passing");
        let proxy = v1::Service {
            kind: mesh::CONNECT_PROXY.into(),
            proxy_json: r#"{"DestinationServiceName":"web"}"#.into(),
            ..service("p1", "web-proxy")
        };
        for (service, checks, expected, why) in [
            (None, vec![], "", "nothing changes"),
            (
                Some(service("a1", "api")),
                vec![],
                "service:api",
                "a new one",
            ),
            (
                Some(proxy),
                vec![],
                "service:web-proxy service:web",
                "a sidecar proxy",
            ),
            (
                Some(service("W1", "api")),
                vec![],
                "service:api service:web",
                "it replaces another",
            ),
            (
                None,
                vec![check("c", "d1", "")],
                "service:db",
                "a service's check",
            ),
            (
                None,
                vec![check("c", "", "")],
                "node:n1",
                "the node's check",
            ),
            (
                None,
                vec![check("c", "unknown", "")],
                "node:n1",
                "an unknown service",
            ),
            (
                Some(service("a1", "api")),
                vec![check("c", "A1", "")],
                "service:api",
                "a check of the same command",
            ),
            (
                None,
                vec![check("D1-TCP", "w1", "")],
                "service:web service:db",
                "a check takes the id of another service's",
            ),
            (
                None,
                vec![check("disk", "w1", "")],
                "service:web node:n1",
                "or of the node's",
            ),
        ] {
            let rights = registration_rights(&state, &register(service, checks));
            assert_eq!(text(&rights), expected, "{why}");
        }
    }

    #[test]
    fn node_permission_is_required_only_for_new_or_changed_node() {
        let rights = |state: &CatalogState, node: v1::Node, skip_node_update| {
            let register = v1::Register {
                node: Some(node),
                skip_node_update,
                ..v1::Register::default()
            };
            text(&registration_rights(state, &register))
        };
        let alive = catalog("passing");
        let moved = v1::Node {
            address: "10.0.0.2".into(),
            ..node("n1", "id-1")
        };
        assert_eq!(rights(&alive, node("n1", ""), false), "");
        assert_eq!(rights(&alive, moved.clone(), false), "node:n1");
        assert_eq!(rights(&alive, moved, true), "", "it stays as it is");
        assert_eq!(rights(&alive, node("n2", "id-2"), true), "node:n2");
        assert_eq!(
            rights(&alive, node("n2", "id-1"), false),
            "node:n2 node:n1",
            "this would remove a live node"
        );
        let failed = catalog("critical");
        assert_eq!(
            rights(&failed, node("n2", "id-1"), false),
            "node:n2",
            "its machine has a new name"
        );
    }

    #[test]
    fn deregistration_requires_service_or_node_permission() {
        let state = catalog("passing");
        for (service_id, check_id, expected) in [
            ("", "", Some("node:n1")),
            ("w1", "", Some("service:web node:n1")),
            ("w1", "d1-tcp", Some("service:web node:n1")),
            ("", "d1-tcp", Some("service:db node:n1")),
            ("", "disk", Some("node:n1")),
            ("gone", "", None),
            ("", "gone", None),
        ] {
            let rights = deregistration_rights(
                &state,
                &v1::Deregister {
                    node: "n1".into(),
                    service_id: service_id.into(),
                    check_id: check_id.into(),
                    ..v1::Deregister::default()
                },
            );
            let rights = rights.map(|rights| text(&rights));
            assert_eq!(rights.as_deref(), expected, "{service_id} {check_id}");
        }
    }
}
