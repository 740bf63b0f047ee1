//! The named permissions that the route table refers to.

use weft_catalog::acl::{AclAccess, AclResource};

use super::route::RequiredPermission;

pub(crate) const INTENTIONS_SEEN: RequiredPermission =
    RequiredPermission::Rows(&[(AclResource::Intention, AclAccess::Read)]);
pub(crate) const GATEWAY_INTENTIONS_SEEN: RequiredPermission = RequiredPermission::Named(&[
    (AclResource::Service, AclAccess::Read),
    (AclResource::Intention, AclAccess::Read),
]);
pub(crate) const INTENTION_WRITE: RequiredPermission = RequiredPermission::Named(&[
    (AclResource::Intention, AclAccess::Write),
    (AclResource::Service, AclAccess::Read),
    (AclResource::Node, AclAccess::Read),
]);
pub(crate) const NODES_SEEN: RequiredPermission =
    RequiredPermission::Rows(&[(AclResource::Node, AclAccess::Read)]);
pub(crate) const SERVICES_SEEN: RequiredPermission =
    RequiredPermission::Rows(&[(AclResource::Service, AclAccess::Read)]);
pub(crate) const INSTANCES_SEEN: RequiredPermission = RequiredPermission::Rows(&[
    (AclResource::Service, AclAccess::Read),
    (AclResource::Node, AclAccess::Read),
]);
pub(crate) const CHANGES_SEEN: RequiredPermission = RequiredPermission::Rows(&[
    (AclResource::Service, AclAccess::Read),
    (AclResource::Node, AclAccess::Read),
    (AclResource::Intention, AclAccess::Read),
    (AclResource::Mesh, AclAccess::Read),
    (AclResource::Acl, AclAccess::Read),
    (AclResource::Operator, AclAccess::Read),
]);
/// Permissions for reading recorded requests. Write access is required because request paths may contain secrets.
pub(crate) const REQUESTS_RECORDED: RequiredPermission = RequiredPermission::Named(&[
    (AclResource::Service, AclAccess::Write),
    (AclResource::Operator, AclAccess::Write),
    (AclResource::Service, AclAccess::Read),
    (AclResource::Node, AclAccess::Read),
]);
pub(crate) const SESSIONS_SEEN: RequiredPermission =
    RequiredPermission::Rows(&[(AclResource::Session, AclAccess::Read)]);
pub(crate) const QUERY_WRITE: RequiredPermission =
    RequiredPermission::Named(&[(AclResource::Query, AclAccess::Write)]);
pub(crate) const QUERIES_SEEN: RequiredPermission = RequiredPermission::Rows(&[
    (AclResource::Query, AclAccess::Read),
    (AclResource::Acl, AclAccess::Write),
    (AclResource::Service, AclAccess::Read),
    (AclResource::Node, AclAccess::Read),
]);
pub(crate) const TOKENS_READ: RequiredPermission = RequiredPermission::Named(&[
    (AclResource::Acl, AclAccess::Read),
    (AclResource::Acl, AclAccess::Write),
]);
pub(crate) const QUERY_CREATE: RequiredPermission = RequiredPermission::Named(&[
    (AclResource::Query, AclAccess::Write),
    (AclResource::Acl, AclAccess::Write),
]);
pub(crate) const SESSION_WRITE: RequiredPermission =
    RequiredPermission::Named(&[(AclResource::Session, AclAccess::Write)]);
pub(crate) const CATALOG_WRITE: RequiredPermission = RequiredPermission::Named(&[
    (AclResource::Mesh, AclAccess::Write),
    (AclResource::Node, AclAccess::Write),
    (AclResource::Service, AclAccess::Write),
]);
/// Permissions for registering a service. Permissions other than `service:write` are needed only for mesh gateways, for
/// checks that belong to another service or the node, and for using the agent's own paths and ports.
pub(crate) const SERVICE_REGISTER: RequiredPermission = RequiredPermission::Named(&[
    (AclResource::Service, AclAccess::Write),
    (AclResource::Node, AclAccess::Write),
    (AclResource::Mesh, AclAccess::Write),
    (AclResource::Agent, AclAccess::Write),
]);
pub(crate) const SERVICE_WRITE: RequiredPermission =
    RequiredPermission::Named(&[(AclResource::Service, AclAccess::Write)]);
pub(crate) const SERVICE_READ: RequiredPermission =
    RequiredPermission::Named(&[(AclResource::Service, AclAccess::Read)]);
/// Permissions for explaining a call between services. `key:read` applies to the KV keys of a Kubernetes cluster, if
/// the destination runs in Kubernetes.
pub(crate) const CALL_READ: RequiredPermission = RequiredPermission::Named(&[
    (AclResource::Service, AclAccess::Read),
    (AclResource::Node, AclAccess::Read),
    (AclResource::Key, AclAccess::Read),
]);
pub(crate) const INSTANCE_READ: RequiredPermission = RequiredPermission::Named(&[
    (AclResource::Service, AclAccess::Read),
    (AclResource::Node, AclAccess::Read),
]);
pub(crate) const LOCK_READ: RequiredPermission = RequiredPermission::Named(&[
    (AclResource::Key, AclAccess::Read),
    (AclResource::Session, AclAccess::Read),
    (AclResource::Node, AclAccess::Read),
    (AclResource::Service, AclAccess::Read),
]);
pub(crate) const AGENT_READ: RequiredPermission =
    RequiredPermission::ThisNode(AclResource::Agent, AclAccess::Read);
pub(crate) const AGENT_WRITE: RequiredPermission =
    RequiredPermission::ThisNode(AclResource::Agent, AclAccess::Write);
pub(crate) const OPERATOR_READ: RequiredPermission =
    RequiredPermission::Fixed(AclResource::Operator, AclAccess::Read);
pub(crate) const OPERATOR_WRITE: RequiredPermission =
    RequiredPermission::Fixed(AclResource::Operator, AclAccess::Write);
pub(crate) const PEERING_READ: RequiredPermission =
    RequiredPermission::Fixed(AclResource::Peering, AclAccess::Read);
pub(crate) const PEERING_WRITE: RequiredPermission =
    RequiredPermission::Fixed(AclResource::Peering, AclAccess::Write);
/// Requires `mesh:read`. If the token has no `mesh` rule, its `operator` rule applies.
pub(crate) const MESH_READ: RequiredPermission =
    RequiredPermission::Fixed(AclResource::Mesh, AclAccess::Read);
pub(crate) const KEYRING_READ: RequiredPermission =
    RequiredPermission::Fixed(AclResource::Keyring, AclAccess::Read);
pub(crate) const KEYRING_WRITE: RequiredPermission =
    RequiredPermission::Fixed(AclResource::Keyring, AclAccess::Write);
pub(crate) const JOIN_TOKEN_CREATE: RequiredPermission = RequiredPermission::Named(&[
    (AclResource::Operator, AclAccess::Write),
    (AclResource::Node, AclAccess::Write),
    (AclResource::Service, AclAccess::Write),
    (AclResource::Mesh, AclAccess::Read),
    (AclResource::Acl, AclAccess::Write),
]);
/// Permissions for changing cluster membership. Revoking a machine deletes tokens and revokes service certificates, so
/// both `acl:write` and `operator:write` are required.
pub(crate) const MEMBERSHIP_WRITE: RequiredPermission = RequiredPermission::Named(&[
    (AclResource::Operator, AclAccess::Write),
    (AclResource::Acl, AclAccess::Write),
]);
/// Permissions for reading keys. The history needs `key:write`, and shows the descriptions of tokens with `acl:read`.
pub(crate) const KEYS_SEEN: RequiredPermission = RequiredPermission::Rows(&[
    (AclResource::Key, AclAccess::Read),
    (AclResource::Key, AclAccess::List),
    (AclResource::Key, AclAccess::Write),
    (AclResource::Acl, AclAccess::Read),
]);
pub(crate) const ACL_READ: RequiredPermission =
    RequiredPermission::Fixed(AclResource::Acl, AclAccess::Read);
pub(crate) const ACL_WRITE: RequiredPermission =
    RequiredPermission::Fixed(AclResource::Acl, AclAccess::Write);
pub(crate) const LOGIN: RequiredPermission =
    RequiredPermission::Public("a login needs no ACL token, because it creates one");
pub(crate) const STATUS: RequiredPermission = RequiredPermission::Public(
    "the leader's address is no secret, and clients need it before they have a token",
);
pub(crate) const CONFIG_SEEN: RequiredPermission = RequiredPermission::Rows(&[
    (AclResource::Service, AclAccess::Read),
    (AclResource::Intention, AclAccess::Read),
    (AclResource::Mesh, AclAccess::Read),
    (AclResource::Operator, AclAccess::Read),
    (AclResource::Acl, AclAccess::Read),
]);
pub(crate) const CONFIG_WRITE: RequiredPermission = RequiredPermission::Named(&[
    (AclResource::Service, AclAccess::Write),
    (AclResource::Service, AclAccess::Read),
    (AclResource::Node, AclAccess::Read),
    (AclResource::Intention, AclAccess::Write),
    (AclResource::Mesh, AclAccess::Write),
    (AclResource::Operator, AclAccess::Write),
]);
pub(crate) const CONFIG_TXN: RequiredPermission = RequiredPermission::Named(&[
    (AclResource::Service, AclAccess::Write),
    (AclResource::Service, AclAccess::Read),
    (AclResource::Node, AclAccess::Read),
    (AclResource::Intention, AclAccess::Write),
    (AclResource::Intention, AclAccess::Read),
    (AclResource::Mesh, AclAccess::Write),
    (AclResource::Mesh, AclAccess::Read),
    (AclResource::Operator, AclAccess::Write),
    (AclResource::Operator, AclAccess::Read),
]);
pub(crate) const CANARY_START: RequiredPermission = RequiredPermission::Named(&[
    (AclResource::Service, AclAccess::Write),
    (AclResource::Service, AclAccess::Read),
]);
pub(crate) const CANARY_CHANGE: RequiredPermission =
    RequiredPermission::PathName(AclResource::Service, AclAccess::Write);
pub(crate) const NAMESPACES_SEEN: RequiredPermission = RequiredPermission::Rows(&[
    (AclResource::Operator, AclAccess::Read),
    (AclResource::Service, AclAccess::Read),
]);
pub(crate) const NAMESPACE_WRITE: RequiredPermission = RequiredPermission::Named(&[
    (AclResource::Operator, AclAccess::Write),
    (AclResource::Service, AclAccess::Write),
    (AclResource::Intention, AclAccess::Write),
]);
pub(crate) const TXN: RequiredPermission = RequiredPermission::Named(&[
    (AclResource::Mesh, AclAccess::Write),
    (AclResource::Key, AclAccess::Read),
    (AclResource::Key, AclAccess::Write),
    (AclResource::KeyPrefix, AclAccess::Write),
    (AclResource::Node, AclAccess::Read),
    (AclResource::Node, AclAccess::Write),
    (AclResource::Service, AclAccess::Read),
    (AclResource::Service, AclAccess::Write),
    (AclResource::Session, AclAccess::Write),
]);
