//! The route table of the API.
//!
//! [`TABLE`] lists the method, path, required permissions, parameters, handler and documentation of each route. See the
//! crate documentation for how to add an endpoint.

use http::Method;
use weft_catalog::acl::{AclAccess, AclResource};

use super::route::{ApiRoute, RequiredPermission};
use super::routed_handler::{RouteHandler, RoutedHandler, route};
use crate::endpoints::agent::{
    agent_check, agent_service, explain, heartbeat, host, monitor, self_check, service_update,
    telemetry, views_endpoint,
};
use crate::endpoints::config::{canary, config_entry, config_txn, discovery_chain};
use crate::endpoints::connect::{acme, connect_ca, edges, intention, proxies};
use crate::endpoints::operator::{
    autopilot, cluster_ca, join_token, keyring, machine, migration, namespace_grant,
    replicated_rows, revoke, upgrade,
};
use crate::endpoints::ui::{internal_ui, observation, service_topology};
use crate::endpoints::{
    acl, agent, catalog, coordinate, event, health, kv, namespace, openapi, operator,
    peered_services, peering, prepared_query, session, snapshot, status, txn,
};
use crate::request::parameters::{
    ACL_BINDING_RULES, ACL_ROLES, ACL_TOKEN, ACL_TOKENS, CACHED, CONFIG_READ, CONSISTENCY,
    DISCOVERY, FILTERED, INSTANCES, INTENTION_CHECK, INTENTION_EXACT, INTENTION_MATCH,
    NODE_SERVICES, NONE, READ, ROOTS,
};
use crate::transport::client_certificate;

/// Converts an async function to a [`RouteHandler`].
macro_rules! to {
    ($($handler:tt)+) => {{
        const HANDLER: RouteHandler = |call| Box::pin($($handler)+(call));
        HANDLER
    }};
}

const GET: &Method = &Method::GET;
const PUT: &Method = &Method::PUT;
const POST: &Method = &Method::POST;
const DELETE: &Method = &Method::DELETE;

/// Documentation link for endpoints that only Consul's UI uses, which have no documentation page of their own.
const INTERNAL: &str = "api-docs";
const INTENTIONS_SEEN: RequiredPermission =
    RequiredPermission::Rows(&[(AclResource::Intention, AclAccess::Read)]);
const GATEWAY_INTENTIONS_SEEN: RequiredPermission = RequiredPermission::Named(&[
    (AclResource::Service, AclAccess::Read),
    (AclResource::Intention, AclAccess::Read),
]);
const INTENTION_WRITE: RequiredPermission = RequiredPermission::Named(&[
    (AclResource::Intention, AclAccess::Write),
    (AclResource::Service, AclAccess::Read),
    (AclResource::Node, AclAccess::Read),
]);

const NODES_SEEN: RequiredPermission =
    RequiredPermission::Rows(&[(AclResource::Node, AclAccess::Read)]);
const SERVICES_SEEN: RequiredPermission =
    RequiredPermission::Rows(&[(AclResource::Service, AclAccess::Read)]);
const INSTANCES_SEEN: RequiredPermission = RequiredPermission::Rows(&[
    (AclResource::Service, AclAccess::Read),
    (AclResource::Node, AclAccess::Read),
]);
const CHANGES_SEEN: RequiredPermission = RequiredPermission::Rows(&[
    (AclResource::Service, AclAccess::Read),
    (AclResource::Node, AclAccess::Read),
    (AclResource::Intention, AclAccess::Read),
    (AclResource::Mesh, AclAccess::Read),
    (AclResource::Acl, AclAccess::Read),
    (AclResource::Operator, AclAccess::Read),
]);
/// Permissions for reading recorded requests. Write access is required because request paths may contain secrets.
const REQUESTS_RECORDED: RequiredPermission = RequiredPermission::Named(&[
    (AclResource::Service, AclAccess::Write),
    (AclResource::Operator, AclAccess::Write),
    (AclResource::Service, AclAccess::Read),
    (AclResource::Node, AclAccess::Read),
]);
const SESSIONS_SEEN: RequiredPermission =
    RequiredPermission::Rows(&[(AclResource::Session, AclAccess::Read)]);
const QUERY_WRITE: RequiredPermission =
    RequiredPermission::Named(&[(AclResource::Query, AclAccess::Write)]);
const QUERIES_SEEN: RequiredPermission = RequiredPermission::Rows(&[
    (AclResource::Query, AclAccess::Read),
    (AclResource::Acl, AclAccess::Write),
    (AclResource::Service, AclAccess::Read),
    (AclResource::Node, AclAccess::Read),
]);
const TOKENS_READ: RequiredPermission = RequiredPermission::Named(&[
    (AclResource::Acl, AclAccess::Read),
    (AclResource::Acl, AclAccess::Write),
]);
const QUERY_CREATE: RequiredPermission = RequiredPermission::Named(&[
    (AclResource::Query, AclAccess::Write),
    (AclResource::Acl, AclAccess::Write),
]);
/// The `import` parameter, which preserves the id that a record has in another cluster.
const IMPORT: &[&str] = &["import"];
const SESSION_WRITE: RequiredPermission =
    RequiredPermission::Named(&[(AclResource::Session, AclAccess::Write)]);
const CATALOG_WRITE: RequiredPermission = RequiredPermission::Named(&[
    (AclResource::Mesh, AclAccess::Write),
    (AclResource::Node, AclAccess::Write),
    (AclResource::Service, AclAccess::Write),
]);
/// Permissions for registering a service. Permissions other than `service:write` are needed only for mesh gateways, for
/// checks that belong to another service or the node, and for using the agent's own paths and ports.
const SERVICE_REGISTER: RequiredPermission = RequiredPermission::Named(&[
    (AclResource::Service, AclAccess::Write),
    (AclResource::Node, AclAccess::Write),
    (AclResource::Mesh, AclAccess::Write),
    (AclResource::Agent, AclAccess::Write),
]);
const SERVICE_WRITE: RequiredPermission =
    RequiredPermission::Named(&[(AclResource::Service, AclAccess::Write)]);
const SERVICE_READ: RequiredPermission =
    RequiredPermission::Named(&[(AclResource::Service, AclAccess::Read)]);
/// Permissions for explaining a call between services. `key:read` applies to the KV keys of a Kubernetes cluster, if
/// the destination runs in Kubernetes.
const CALL_READ: RequiredPermission = RequiredPermission::Named(&[
    (AclResource::Service, AclAccess::Read),
    (AclResource::Node, AclAccess::Read),
    (AclResource::Key, AclAccess::Read),
]);
const INSTANCE_READ: RequiredPermission = RequiredPermission::Named(&[
    (AclResource::Service, AclAccess::Read),
    (AclResource::Node, AclAccess::Read),
]);
const LOCK_READ: RequiredPermission = RequiredPermission::Named(&[
    (AclResource::Key, AclAccess::Read),
    (AclResource::Session, AclAccess::Read),
    (AclResource::Node, AclAccess::Read),
    (AclResource::Service, AclAccess::Read),
]);
const AGENT_READ: RequiredPermission =
    RequiredPermission::ThisNode(AclResource::Agent, AclAccess::Read);
const AGENT_WRITE: RequiredPermission =
    RequiredPermission::ThisNode(AclResource::Agent, AclAccess::Write);
const OPERATOR_READ: RequiredPermission =
    RequiredPermission::Fixed(AclResource::Operator, AclAccess::Read);
const OPERATOR_WRITE: RequiredPermission =
    RequiredPermission::Fixed(AclResource::Operator, AclAccess::Write);
const PEERING_READ: RequiredPermission =
    RequiredPermission::Fixed(AclResource::Peering, AclAccess::Read);
const PEERING_WRITE: RequiredPermission =
    RequiredPermission::Fixed(AclResource::Peering, AclAccess::Write);
/// Requires `mesh:read`. If the token has no `mesh` rule, its `operator` rule applies.
const MESH_READ: RequiredPermission = RequiredPermission::Fixed(AclResource::Mesh, AclAccess::Read);
const KEYRING_READ: RequiredPermission =
    RequiredPermission::Fixed(AclResource::Keyring, AclAccess::Read);
const KEYRING_WRITE: RequiredPermission =
    RequiredPermission::Fixed(AclResource::Keyring, AclAccess::Write);
const JOIN_TOKEN_CREATE: RequiredPermission = RequiredPermission::Named(&[
    (AclResource::Operator, AclAccess::Write),
    (AclResource::Node, AclAccess::Write),
    (AclResource::Service, AclAccess::Write),
    (AclResource::Mesh, AclAccess::Read),
    (AclResource::Acl, AclAccess::Write),
]);
/// Permissions for changing cluster membership. Revoking a machine deletes tokens and revokes service certificates, so
/// both `acl:write` and `operator:write` are required.
const MEMBERSHIP_WRITE: RequiredPermission = RequiredPermission::Named(&[
    (AclResource::Operator, AclAccess::Write),
    (AclResource::Acl, AclAccess::Write),
]);
/// Permissions for reading keys. The history needs `key:write`, and shows the descriptions of tokens with `acl:read`.
const KEYS_SEEN: RequiredPermission = RequiredPermission::Rows(&[
    (AclResource::Key, AclAccess::Read),
    (AclResource::Key, AclAccess::List),
    (AclResource::Key, AclAccess::Write),
    (AclResource::Acl, AclAccess::Read),
]);
const ACL_READ: RequiredPermission = RequiredPermission::Fixed(AclResource::Acl, AclAccess::Read);
const ACL_WRITE: RequiredPermission = RequiredPermission::Fixed(AclResource::Acl, AclAccess::Write);
const LOGIN: RequiredPermission =
    RequiredPermission::Public("a login needs no ACL token, because it creates one");
const STATUS: RequiredPermission = RequiredPermission::Public(
    "the leader's address is no secret, and clients need it before they have a token",
);
const CONFIG_SEEN: RequiredPermission = RequiredPermission::Rows(&[
    (AclResource::Service, AclAccess::Read),
    (AclResource::Intention, AclAccess::Read),
    (AclResource::Mesh, AclAccess::Read),
    (AclResource::Operator, AclAccess::Read),
    (AclResource::Acl, AclAccess::Read),
]);
const CONFIG_WRITE: RequiredPermission = RequiredPermission::Named(&[
    (AclResource::Service, AclAccess::Write),
    (AclResource::Service, AclAccess::Read),
    (AclResource::Node, AclAccess::Read),
    (AclResource::Intention, AclAccess::Write),
    (AclResource::Mesh, AclAccess::Write),
    (AclResource::Operator, AclAccess::Write),
]);
const CONFIG_TXN: RequiredPermission = RequiredPermission::Named(&[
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
const CANARY_START: RequiredPermission = RequiredPermission::Named(&[
    (AclResource::Service, AclAccess::Write),
    (AclResource::Service, AclAccess::Read),
]);
const CANARY_CHANGE: RequiredPermission =
    RequiredPermission::PathName(AclResource::Service, AclAccess::Write);
const NAMESPACES_SEEN: RequiredPermission = RequiredPermission::Rows(&[
    (AclResource::Operator, AclAccess::Read),
    (AclResource::Service, AclAccess::Read),
]);
const NAMESPACE_WRITE: RequiredPermission = RequiredPermission::Named(&[
    (AclResource::Operator, AclAccess::Write),
    (AclResource::Service, AclAccess::Write),
    (AclResource::Intention, AclAccess::Write),
]);
const TXN: RequiredPermission = RequiredPermission::Named(&[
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

/// All routes.
#[rustfmt::skip]
pub(super) static TABLE: &[RoutedHandler] = &[
    // Keys
    route(GET, "/v1/kv/", KEYS_SEEN,
        &["index", "wait", "stale", "consistent", "leader", "max_stale", "recurse", "keys", "separator", "seperator", "raw", "since",
            "deletions", "permissions", "per_page", "next_token", "count", "history", "version"],
        to!(kv::get), "Reads a key, its history, the keys under a prefix, their names, their number, or their changes since an index.", "api-docs/kv#read-key"),
    route(PUT, "/v1/kv/", RequiredPermission::PathName(AclResource::Key, AclAccess::Write), &["flags", "cas", "acquire", "release", "ttl", "renew", "persist"],
        to!(kv::put), "Writes a key, optionally only if it has not changed, with a lock or with a TTL. `renew` restarts the TTL, and `persist` removes it.", "api-docs/kv#create-update-key"),
    route(DELETE, "/v1/kv/", RequiredPermission::Named(&[(AclResource::Key, AclAccess::Write), (AclResource::KeyPrefix, AclAccess::Write)]), &["recurse", "cas", "purge"],
        to!(kv::delete), "Deletes a key or every key under a prefix. `purge` also erases the history.", "api-docs/kv#delete-key"),
    // Sessions
    route(PUT, "/v1/session/create", SESSION_WRITE, NONE, to!(session::create),
        "Creates a session, which can hold locks.", "api-docs/session#create-session"),
    route(PUT, "/v1/session/destroy/", SESSION_WRITE, NONE, to!(session::destroy),
        "Ends a session.", "api-docs/session#delete-session"),
    route(PUT, "/v1/session/renew/", SESSION_WRITE, NONE, to!(session::renew),
        "Renews a session, which restarts its TTL.", "api-docs/session#renew-session"),
    route(GET, "/v1/session/info/", SESSIONS_SEEN, READ, to!(session::info),
        "Shows one session.", "api-docs/session#read-session"),
    route(GET, "/v1/session/node/", SESSIONS_SEEN, READ, to!(session::of_node),
        "Lists a node's sessions.", "api-docs/session#list-sessions-for-node"),
    route(GET, "/v1/session/list", SESSIONS_SEEN, READ, to!(session::list),
        "Lists all sessions.", "api-docs/session#list-sessions"),
    // Transactions
    route(PUT, "/v1/txn", TXN, CONSISTENCY, to!(txn::put),
        "Runs up to 128 operations, all or none.", "api-docs/txn#create-transaction"),
    // Status
    route(GET, "/v1/status/leader", STATUS, NONE, to!(status::leader),
        "Returns the leader's address.", "api-docs/status#get-raft-leader"),
    route(GET, "/v1/status/peers", STATUS, NONE, to!(status::peers),
        "Lists the addresses of the Raft peers.", "api-docs/status#list-raft-peers"),
    // Agent
    route(GET, "/v1/agent/self", AGENT_READ, NONE, to!(agent::about),
        "Shows this agent's configuration and statistics.", "api-docs/agent#read-configuration"),
    route(GET, "/v1/agent/version", RequiredPermission::Public("load balancers and scripts request it without a token"), NONE, to!(agent::version),
        "Shows this agent's version.", "api-docs/agent"),
    route(GET, "/v1/agent/members", NODES_SEEN, &["wan", "segment", "filter", "why"], to!(agent::members),
        "Lists the gossip members this agent knows.", "api-docs/agent#list-members"),
    route(GET, "/v1/agent/host", OPERATOR_READ, NONE, to!(host::show),
        "Shows the machine's memory, processors, system and disk.", "api-docs/agent#retrieve-host-information"),
    route(GET, "/v1/agent/findings", RequiredPermission::Public("it must work without servers; it names only checks, and only to the agent's machine"), NONE, to!(self_check::findings),
        "Lists the checks of `weft check` that fail on this agent, without details.", "weft"),
    route(GET, "/v1/agent/own-tokens", OPERATOR_READ, NONE, to!(self_check::own_tokens),
        "Shows whether the tokens of this agent and its services exist and suffice, without their ids.", "weft"),
    route(GET, "/v1/agent/history", OPERATOR_READ, NONE, to!(self_check::history),
        "Shows what `weft check` compares with: recent increases of counters, starting instances, and lost addresses.", "weft"),
    route(GET, "/v1/agent/views", OPERATOR_READ, NONE, to!(views_endpoint::list),
        "Lists this agent's cached views of the catalog: state, age, index and size of each.", "weft"),
    route(GET, "/v1/agent/containers", OPERATOR_READ, NONE, to!(agent::containers),
        "Lists the running containers with labels of weft: services, state and problems of each; and those of all Compose projects.", "weft"),
    route(PUT, "/v1/agent/join/", AGENT_WRITE, &["wan"], to!(agent::join),
        "Joins the cluster of another agent.", "api-docs/agent#join-agent"),
    route(PUT, "/v1/agent/leave", AGENT_WRITE, NONE, to!(agent::leave),
        "Leaves the cluster and stops this agent.", "api-docs/agent#graceful-leave-and-shutdown"),
    route(PUT, "/v1/agent/force-leave/", OPERATOR_WRITE, &["prune", "wan"], to!(agent::force_leave),
        "Marks a failed node as left.", "api-docs/agent#force-leave-and-shutdown"),
    route(PUT, "/v1/agent/reload", AGENT_WRITE, NONE, to!(agent::reload),
        "Reloads the configuration.", "api-docs/agent#reload-agent"),
    route(PUT, "/v1/agent/maintenance", RequiredPermission::ThisNode(AclResource::Node, AclAccess::Write), &["enable", "reason"], to!(agent::maintenance),
        "Enables or disables maintenance mode for this node.", "api-docs/agent#enable-maintenance-mode"),
    route(GET, "/v1/agent/monitor", AGENT_READ, &["loglevel", "logjson"], to!(monitor::stream),
        "Streams the log as it is written.", "api-docs/agent#stream-logs"),
    route(GET, "/v1/agent/metrics", AGENT_READ, &["format"], to!(telemetry::metrics),
        "Shows this agent's metrics as JSON or for Prometheus.", "api-docs/agent#view-metrics"),
    route(GET, "/v1/agent/explain/call", CALL_READ, &["source", "destination", "method", "path", "header"], to!(explain::call),
        "Explains whether one service can call another, step by step, and how to fix a failure.", "weft"),
    route(GET, "/v1/agent/explain/request/", INSTANCE_READ, NONE, to!(explain::request),
        "Explains a request that a proxy has recorded, by its id.", "weft"),
    route(GET, "/v1/agent/explain/dns/", INSTANCE_READ, &["type", "node"], to!(explain::dns),
        "Explains the answer to a DNS query.", "weft"),
    route(GET, "/v1/agent/explain/health/", INSTANCE_READ, NONE, to!(explain::health),
        "Explains the health of a service.", "weft"),
    route(GET, "/v1/agent/explain/lock/", LOCK_READ, NONE, to!(explain::lock),
        "Explains who holds the lock on a key, and what frees it.", "weft"),
    // Agent services
    route(GET, "/v1/agent/services", SERVICES_SEEN, &["filter"], to!(agent_service::list),
        "Lists the services registered at this agent.", "api-docs/agent/service#list-services"),
    route(GET, "/v1/agent/service/", SERVICE_READ, &["hash", "wait", "sources"], to!(agent_service::get),
        "Shows one service registered at this agent, optionally after waiting for a change.", "api-docs/agent/service#get-service-configuration"),
    route(PUT, "/v1/agent/service/register", SERVICE_REGISTER, &["replace-existing-checks"], to!(agent_service::register),
        "Registers a service at this agent.", "api-docs/agent/service#register-service"),
    route(PUT, "/v1/agent/service/update/", RequiredPermission::Named(&[(AclResource::Service, AclAccess::Write), (AclResource::Service, AclAccess::Read)]), &["cas", "reset"], to!(service_update::update),
        "Changes the tags, metadata and weights of a service in place.", "weft"),
    route(PUT, "/v1/agent/service/deregister/", SERVICE_WRITE, NONE, to!(agent_service::deregister),
        "Removes a service from this agent.", "api-docs/agent/service#deregister-service"),
    route(PUT, "/v1/agent/service/maintenance/", SERVICE_WRITE, &["enable", "reason"], to!(agent_service::maintenance),
        "Enables or disables maintenance mode for a service.", "api-docs/agent/service#enable-maintenance-mode"),
    route(PUT, "/v1/agent/service/heartbeat/", RequiredPermission::Named(&[(AclResource::Service, AclAccess::Write), (AclResource::Service, AclAccess::Read)]), &["open-requests"], to!(heartbeat::record),
        "Keeps a service of `weft run` registered while it is critical, and shows the state of its proxy.", "weft"),
    route(GET, "/v1/agent/health/service/name/", SERVICE_READ, &["format"], to!(agent_service::health_by_name),
        "Shows the health of a service's instances here, also as the status code.", "api-docs/agent/service#get-local-service-health"),
    route(GET, "/v1/agent/health/service/id/", SERVICE_READ, &["format"], to!(agent_service::health_by_id),
        "Shows the health of one instance here, also as the status code.", "api-docs/agent/service#get-local-service-health-by-id"),
    // Agent checks
    route(GET, "/v1/agent/checks", INSTANCES_SEEN, &["filter"], to!(agent_check::list),
        "Lists the checks registered at this agent.", "api-docs/agent/check#list-checks"),
    route(PUT, "/v1/agent/check/register", CATALOG_WRITE, NONE, to!(agent_check::register),
        "Registers a check at this agent.", "api-docs/agent/check#register-check"),
    route(PUT, "/v1/agent/check/deregister/", CATALOG_WRITE, NONE, to!(agent_check::deregister),
        "Removes a check from this agent.", "api-docs/agent/check#deregister-check"),
    route(PUT, "/v1/agent/check/pass/", CATALOG_WRITE, &["note"], to!(agent_check::pass),
        "Reports a TTL check as passing.", "api-docs/agent/check#ttl-check-pass"),
    route(PUT, "/v1/agent/check/warn/", CATALOG_WRITE, &["note"], to!(agent_check::warn),
        "Reports a TTL check as warning.", "api-docs/agent/check#ttl-check-warn"),
    route(PUT, "/v1/agent/check/fail/", CATALOG_WRITE, &["note"], to!(agent_check::fail),
        "Reports a TTL check as critical.", "api-docs/agent/check#ttl-check-fail"),
    route(PUT, "/v1/agent/check/update/", CATALOG_WRITE, NONE, to!(agent_check::update),
        "Reports a TTL check with status and output.", "api-docs/agent/check#ttl-check-update"),
    // Catalog
    route(PUT, "/v1/catalog/register", CATALOG_WRITE, NONE, to!(catalog::register),
        "Writes a node, a service and checks into the catalog.", "api-docs/catalog#register-entity"),
    route(PUT, "/v1/catalog/deregister", CATALOG_WRITE, NONE, to!(catalog::deregister),
        "Removes a node, a service or a check from the catalog.", "api-docs/catalog#deregister-entity"),
    route(GET, "/v1/catalog/datacenters", STATUS, &["cached"], to!(catalog::datacenters),
        "Lists the known datacenters.", "api-docs/catalog#list-datacenters"),
    route(GET, "/v1/catalog/nodes", NODES_SEEN, DISCOVERY, to!(catalog::nodes),
        "Lists the nodes.", "api-docs/catalog#list-nodes"),
    route(GET, "/v1/catalog/services", SERVICES_SEEN, CACHED, to!(catalog::services),
        "Lists the names of services with their tags.", "api-docs/catalog#list-services"),
    route(GET, "/v1/catalog/service/", INSTANCES_SEEN, INSTANCES, to!(catalog::service),
        "Lists a service's instances.", "api-docs/catalog#list-nodes-for-service"),
    route(GET, "/v1/catalog/connect/", INSTANCES_SEEN, INSTANCES, to!(catalog::connect),
        "Lists the instances through which the mesh reaches a service.", "api-docs/catalog#list-nodes-for-mesh-capable-service"),
    route(GET, "/v1/catalog/gateway-services/", SERVICES_SEEN, READ, to!(catalog::gateway_services),
        "Lists the services that a gateway's config entry links to it.", "api-docs/catalog#list-services-for-gateway"),
    route(GET, "/v1/catalog/node/", INSTANCES_SEEN, DISCOVERY, to!(catalog::node),
        "Shows a node and its services by id.", "api-docs/catalog#retrieve-map-of-services-for-a-node"),
    route(GET, "/v1/catalog/node-services/", INSTANCES_SEEN, NODE_SERVICES, to!(catalog::node_services),
        "Shows a node and its services as a list.", "api-docs/catalog#list-services-for-node"),
    // Health
    route(GET, "/v1/health/node/", INSTANCES_SEEN, DISCOVERY, to!(health::node),
        "Lists a node's checks.", "api-docs/health#list-checks-for-node"),
    route(GET, "/v1/health/checks/", INSTANCES_SEEN, CACHED, to!(health::checks_of_service),
        "Lists a service's checks.", "api-docs/health#list-checks-for-service"),
    route(GET, "/v1/health/service/", INSTANCES_SEEN, INSTANCES, to!(health::service),
        "Lists a service's instances with their checks.", "api-docs/health#list-service-instances-for-service"),
    route(GET, "/v1/health/connect/", INSTANCES_SEEN, INSTANCES, to!(health::connect),
        "Lists the instances through which the mesh reaches a service, with their checks.", "api-docs/health#list-service-instances-for-connect-enabled-service"),
    route(GET, "/v1/health/ingress/", INSTANCES_SEEN, INSTANCES, to!(health::ingress),
        "Lists the instances of the ingress gateways that accept requests for a service.", "api-docs/health#list-service-instances-for-ingress-gateways-associated-with-a-service"),
    route(GET, "/v1/health/state/", INSTANCES_SEEN, DISCOVERY, to!(health::state),
        "Lists the checks in a state.", "api-docs/health#list-checks-in-state"),
    // Namespaces
    route(GET, "/v1/namespaces", NAMESPACES_SEEN, READ, to!(namespace::list),
        "Lists the namespaces.", "api-docs/namespaces#list-all-namespaces"),
    route(PUT, "/v1/namespace", NAMESPACE_WRITE, NONE, to!(namespace::create),
        "Creates a namespace.", "api-docs/namespaces#create-a-namespace"),
    route(GET, "/v1/namespace/", NAMESPACES_SEEN, READ, to!(namespace::get),
        "Shows a namespace.", "api-docs/namespaces#read-a-namespace"),
    route(PUT, "/v1/namespace/", NAMESPACE_WRITE, NONE, to!(namespace::update),
        "Creates or changes a namespace.", "api-docs/namespaces#update-a-namespace"),
    route(DELETE, "/v1/namespace/", NAMESPACE_WRITE, &["force"], to!(namespace::delete),
        "Deletes a namespace without services and config entries; with `force`, also its config entries.", "api-docs/namespaces#delete-a-namespace"),
    // Config entries
    route(PUT, "/v1/config", CONFIG_WRITE, &["cas", "dry-run", "wait-for-proxies"], to!(config_entry::put),
        "Writes a config entry, optionally only if it has not changed. `dry-run` writes nothing and shows what would change.", "api-docs/config#apply-configuration"),
    route(PUT, "/v1/txn/config", CONFIG_TXN, &["own-changes", "dry-run", "wait-for-proxies"], to!(config_txn::put),
        "Writes and deletes config entries, all or none. `dry-run` requires only read permissions. `own-changes` also waits for the entries that the token changed in the last hour.", "weft"),
    route(GET, "/v1/config/", CONFIG_SEEN, CONFIG_READ, to!(config_entry::get),
        "Shows a config entry or its history, or lists the entries of a kind. `undo` returns the operations that revert a change.", "api-docs/config#get-configuration"),
    route(DELETE, "/v1/config/", CONFIG_WRITE, &["cas", "dry-run", "wait-for-proxies"], to!(config_entry::delete),
        "Deletes a config entry, optionally only if it has not changed. `dry-run` deletes nothing and shows what would change.", "api-docs/config#delete-configuration"),
    // Canaries
    route(GET, "/v1/canaries", SERVICES_SEEN, READ, to!(canary::list),
        "Lists the canaries: new versions that get an increasing share of a service's requests.", "weft"),
    route(GET, "/v1/canary/status/", INSTANCES_SEEN, NONE, to!(canary::status),
        "Shows the canary of a service, with the requests of its current step.", "weft"),
    route(PUT, "/v1/canary/start/", CANARY_START, NONE, to!(canary::start),
        "Starts a canary of a service.", "weft"),
    route(PUT, "/v1/canary/pause/", CANARY_CHANGE, NONE, to!(canary::pause),
        "Pauses a canary at its current traffic share until it is resumed.", "weft"),
    route(PUT, "/v1/canary/resume/", CANARY_CHANGE, NONE, to!(canary::resume),
        "Resumes a canary.", "weft"),
    route(PUT, "/v1/canary/promote/", CANARY_CHANGE, &["full"], to!(canary::promote),
        "Raises the share of a canary to its next step now, or with `full` to all requests.", "weft"),
    route(PUT, "/v1/canary/abort/", CANARY_CHANGE, NONE, to!(canary::abort),
        "Aborts a canary, and routes all requests back to the current version.", "weft"),
    // Service mesh
    route(GET, "/v1/connect/ca/roots", RequiredPermission::Public("clients need the root certificates to verify others"), ROOTS, to!(connect_ca::roots),
        "Shows the trusted root certificates of the mesh.", "api-docs/connect/ca#list-ca-root-certificates"),
    route(GET, "/v1/connect/ca/configuration", OPERATOR_READ, READ, to!(connect_ca::configuration),
        "Shows the settings of the mesh's CA.", "api-docs/connect/ca#get-ca-configuration"),
    route(PUT, "/v1/connect/ca/configuration", OPERATOR_WRITE, NONE, to!(connect_ca::configure),
        "Changes the settings of the mesh's CA. A new root certificate or root lifetime starts a rotation.", "api-docs/connect/ca#update-ca-configuration"),
    route(PUT, "/v1/operator/ca/import", OPERATOR_WRITE, NONE, to!(connect_ca::import),
        "Replaces the mesh's CA and its trust domain by those of a Consul cluster, for `weft migrate import`.", "weft"),
    route(PUT, "/v1/operator/ca/rotate", OPERATOR_WRITE, &["force", "drill"], to!(connect_ca::rotate),
        "Rotates the mesh's root certificate; with `drill` only tests whether a rotation would succeed.", "weft"),
    route(PUT, "/v1/operator/ca/cut-off/", OPERATOR_WRITE, NONE, to!(connect_ca::cut_off),
        "Revokes the leaf certificates of a service that were issued before now.", "weft"),
    route(PUT, "/v1/operator/ca/retire/", OPERATOR_WRITE, NONE, to!(connect_ca::retire),
        "Stops trusting an old root certificate and all older root certificates.", "weft"),
    route(GET, "/v1/operator/ca/provider", OPERATOR_READ, NONE, to!(connect_ca::provider),
        "Shows the CA that signs the mesh's certificates, and any error that prevents signing.", "weft"),
    route(GET, "/v1/operator/ca/leaves", OPERATOR_READ, NONE, to!(connect_ca::leaves),
        "Lists the leaf certificates that the leader signed, the first to expire first.", "weft"),
    route(PUT, "/v1/internal/connect/ca/sign/", RequiredPermission::Named(&[(AclResource::Service, AclAccess::Write)]), NONE, to!(connect_ca::sign),
        "Signs the leaf certificate of an agent's service.", "weft"),
    route(PUT, "/v1/internal/connect/ca/agent/", RequiredPermission::PathName(AclResource::Node, AclAccess::Write), &["names"], to!(connect_ca::sign_agent),
        "Signs the certificate of the ports of a client agent with `auto_encrypt`.", "weft"),
    route(PUT, "/v1/internal/connect/ca/key/", RequiredPermission::Named(&[(AclResource::Service, AclAccess::Write)]), &["certificate"], to!(acme::gateway_key),
        "Shows the private key of a certificate to a gateway that serves it, encrypted for its agent.", "weft"),
    route(PUT, "/v1/internal/connect/ca/intermediate/", OPERATOR_WRITE, NONE, to!(connect_ca::sign_intermediate),
        "Signs the CA of a secondary datacenter.", "weft"),
    route(GET, "/v1/acme/certificates", RequiredPermission::Fixed(AclResource::Mesh, AclAccess::Read), READ, to!(acme::list),
        "Lists the certificates from public certificate authorities: state, validity and the reason of a failure.", "weft"),
    route(PUT, "/v1/acme/renew/", RequiredPermission::Fixed(AclResource::Mesh, AclAccess::Write), NONE, to!(acme::renew),
        "Renews a certificate of a public certificate authority now.", "weft"),
    route(GET, "/v1/agent/connect/ca/roots", RequiredPermission::Public("clients need the root certificates to verify others"), ROOTS, to!(connect_ca::agent_roots),
        "Shows the root certificates of the mesh from this agent's cache.", "api-docs/agent/connect#certificate-authority-ca-roots"),
    route(GET, "/v1/agent/connect/ca/leaf/", RequiredPermission::Named(&[(AclResource::Service, AclAccess::Write)]), &["index", "wait", "cached"], to!(connect_ca::leaf),
        "Shows the leaf certificate and the private key of a service.", "api-docs/agent/connect#service-leaf-certificate"),
    route(GET, "/v1/agent/connect/proxies", OPERATOR_READ, NONE, to!(proxies::list),
        "Lists the proxies of this node: listeners, version of the configuration, upstreams and problems.", "weft"),
    route(GET, "/v1/agent/connect/edges", OPERATOR_READ, &["window", "by"], to!(edges::list),
        "Lists the calls between services through this node's proxies in the last minutes: rates, failures, durations.", "weft"),
    route(GET, "/v1/agent/connect/proxies/config/", OPERATOR_READ, NONE, to!(proxies::config),
        "Shows the current and the previous configuration of a proxy, without its private key.", "weft"),
    route(GET, "/v1/agent/connect/proxies/plan/", RequiredPermission::Named(&[(AclResource::Service, AclAccess::Write), (AclResource::Service, AclAccess::Read)]), &["hash", "wait"], to!(proxies::plan),
        "The configuration of a claimed proxy with its private key, for `weft connect proxy`; waits while it has this hash.", "weft"),
    route(PUT, "/v1/agent/connect/proxies/hold/", SERVICE_WRITE, NONE, to!(proxies::claim),
        "Claims a proxy for another program for a limited time; returns once this agent has released its ports.", "weft"),
    route(DELETE, "/v1/agent/connect/proxies/hold/", SERVICE_WRITE, &["holder"], to!(proxies::release),
        "Releases a claim, so that this agent runs the proxy again.", "weft"),
    route(POST, "/v1/agent/connect/authorize", RequiredPermission::Named(&[(AclResource::Service, AclAccess::Write)]), &["cached"], to!(intention::authorize),
        "Decides whether a client may connect to a service.", "api-docs/agent/connect#authorize"),
    route(GET, "/v1/connect/intentions", INTENTIONS_SEEN, FILTERED, to!(intention::list),
        "Lists the intentions.", "api-docs/connect/intentions#list-intentions"),
    route(POST, "/v1/connect/intentions", INTENTION_WRITE, &["wait-for-proxies"], to!(intention::create),
        "Creates an intention with an id.", "api-docs/connect/intentions#create-intention-with-id"),
    route(GET, "/v1/connect/intentions/exact", INTENTIONS_SEEN, INTENTION_EXACT, to!(intention::get_exact),
        "Shows the intention between two services.", "api-docs/connect/intentions#read-specific-intention-by-name"),
    route(PUT, "/v1/connect/intentions/exact", INTENTION_WRITE, &["source", "destination", "wait-for-proxies"], to!(intention::put_exact),
        "Creates or replaces the intention between two services.", "api-docs/connect/intentions#upsert-intention-by-name"),
    route(DELETE, "/v1/connect/intentions/exact", INTENTION_WRITE, &["source", "destination", "wait-for-proxies"], to!(intention::delete_exact),
        "Deletes the intention between two services.", "api-docs/connect/intentions#delete-intention-by-name"),
    route(GET, "/v1/connect/intentions/match", INTENTIONS_SEEN, INTENTION_MATCH, to!(intention::matching),
        "Lists the intentions that match a service, the highest precedence first.", "api-docs/connect/intentions#list-matching-intentions"),
    route(GET, "/v1/connect/intentions/check", SERVICE_READ, INTENTION_CHECK, to!(intention::check),
        "Decides whether a service may connect to another.", "api-docs/connect/intentions#check-intention-result"),
    route(GET, "/v1/connect/intentions/", INTENTIONS_SEEN, READ, to!(intention::get),
        "Shows an intention by id.", "api-docs/connect/intentions#read-specific-intention-by-id"),
    route(PUT, "/v1/connect/intentions/", INTENTION_WRITE, &["wait-for-proxies"], to!(intention::update),
        "Replaces an intention by id.", "api-docs/connect/intentions#update-intention-by-id"),
    route(DELETE, "/v1/connect/intentions/", INTENTION_WRITE, &["wait-for-proxies"], to!(intention::delete),
        "Deletes an intention by id.", "api-docs/connect/intentions#delete-intention-by-id"),
    route(GET, "/v1/discovery-chain/", SERVICE_READ,
        &["index", "wait", "stale", "consistent", "leader", "max_stale", "cached", "compile-dc"], to!(discovery_chain::get),
        "Shows the compiled discovery chain of a service: routes, splits, failover and targets.", "api-docs/discovery-chain#read-compiled-discovery-chain"),
    route(POST, "/v1/discovery-chain/", SERVICE_READ,
        &["index", "wait", "stale", "consistent", "leader", "max_stale", "cached", "compile-dc"], to!(discovery_chain::post),
        "Shows the discovery chain with a different protocol, timeout or mesh gateway mode; writes nothing.", "api-docs/discovery-chain#read-compiled-discovery-chain"),
    // Peered clusters
    route(POST, "/v1/peering/token", PEERING_WRITE, NONE, to!(peering::generate_token),
        "Creates a token with which another cluster can establish a peering.", "api-docs/peering#generate-a-peering-token"),
    route(POST, "/v1/peering/establish", PEERING_WRITE, NONE, to!(peering::establish),
        "Establishes a peering with the cluster that created the token.", "api-docs/peering#establish-a-peering-connection"),
    route(GET, "/v1/peering/", PEERING_READ, READ, to!(peering::get),
        "Shows a peering. `/diagnosis` after the name tests each step of the connection instead.", "api-docs/peering#read-a-peering-connection"),
    route(DELETE, "/v1/peering/", PEERING_WRITE, NONE, to!(peering::delete),
        "Deletes a peering, with everything that was imported from the peer.", "api-docs/peering#delete-a-peering-connection"),
    route(GET, "/v1/peerings", PEERING_READ, READ, to!(peering::list),
        "Lists the peerings.", "api-docs/peering#list-all-peerings"),
    route(GET, "/v1/exported-services", MESH_READ, READ, to!(peered_services::exported),
        "Lists the services that are exported, with the peers that may use them.", "api-docs/exported-services#list-exported-services"),
    route(GET, "/v1/imported-services", MESH_READ, READ, to!(peered_services::imported),
        "Lists the services that are imported from peers.", "api-docs/imported-services"),
    // Prepared queries
    route(GET, "/v1/query", QUERIES_SEEN, CONSISTENCY, to!(prepared_query::list),
        "Lists the prepared queries.", "api-docs/query#list-prepared-queries"),
    route(POST, "/v1/query", QUERY_CREATE, IMPORT, to!(prepared_query::create),
        "Creates a prepared query.", "api-docs/query#create-prepared-query"),
    route(GET, "/v1/query/", QUERIES_SEEN, &["stale", "consistent", "max_stale", "near", "limit", "connect"], to!(prepared_query::get),
        "Shows a prepared query by id. `/execute` after the id or name returns its instances, `/explain` the query with its template filled in.", "api-docs/query#execute-prepared-query"),
    route(PUT, "/v1/query/", QUERY_WRITE, NONE, to!(prepared_query::update),
        "Replaces a prepared query.", "api-docs/query#update-prepared-query"),
    route(DELETE, "/v1/query/", QUERY_WRITE, NONE, to!(prepared_query::delete),
        "Deletes a prepared query.", "api-docs/query#delete-prepared-query"),
    // Network coordinates
    route(GET, "/v1/coordinate/nodes", NODES_SEEN, READ, to!(coordinate::nodes),
        "Lists the network coordinates of the nodes.", "api-docs/coordinate#read-lan-coordinates-for-all-nodes"),
    route(GET, "/v1/coordinate/node/", NODES_SEEN, READ, to!(coordinate::node),
        "Shows the network coordinate of a node.", "api-docs/coordinate#read-lan-coordinates-for-a-node"),
    route(GET, "/v1/coordinate/datacenters", RequiredPermission::Public("clients need the distance to the servers before they choose a datacenter"), NONE, to!(coordinate::datacenters),
        "Lists the network coordinates of the servers of each datacenter.", "api-docs/coordinate#read-wan-coordinates"),
    route(PUT, "/v1/coordinate/update", RequiredPermission::Named(&[(AclResource::Node, AclAccess::Write)]), NONE, to!(coordinate::update),
        "Sets the network coordinate of a node without an agent.", "api-docs/coordinate#update-lan-coordinates-for-a-node"),
    // User events
    route(PUT, "/v1/event/fire/", RequiredPermission::PathName(AclResource::Event, AclAccess::Write), &["node", "service", "tag"], to!(event::fire),
        "Sends a user event to the agents, or to those that the patterns match.", "api-docs/event#fire-event"),
    route(GET, "/v1/event/list", RequiredPermission::Rows(&[(AclResource::Event, AclAccess::Read)]), &["index", "wait", "name", "node", "service", "tag"], to!(event::list),
        "Lists the last user events that this agent received, optionally after waiting for another one.", "api-docs/event#list-events"),
    // Operator
    route(GET, "/v1/operator/raft/configuration", OPERATOR_READ, &["stale"], to!(operator::raft_configuration),
        "Shows the Raft peers and their roles.", "api-docs/operator/raft#read-configuration"),
    route(DELETE, "/v1/operator/raft/peer", OPERATOR_WRITE, &["id", "address"], to!(operator::remove_peer),
        "Removes a Raft peer.", "api-docs/operator/raft#delete-raft-peer"),
    route(POST, "/v1/operator/raft/transfer-leader", OPERATOR_WRITE, &["id"], to!(operator::transfer_leader),
        "Transfers leadership to another server.", "api-docs/operator/raft#transfer-raft-leadership"),
    route(GET, "/v1/operator/upgrade", OPERATOR_READ, NONE, to!(upgrade::status),
        "Shows the version of the cluster and of each machine.", "weft"),
    route(POST, "/v1/operator/upgrade/finalize", OPERATOR_WRITE, NONE, to!(upgrade::finalize),
        "Raises the cluster's version to that of its servers, after which a rollback is no longer possible.", "weft"),
    route(GET, "/v1/status/migration", RequiredPermission::Public("it names only the phase, which every host must know before a rollback"), NONE, to!(migration::phase),
        "Returns the phase of a migration from Consul: `none`, `bridged`, `finishing` or `finished`.", "weft"),
    route(GET, "/v1/internal/migration", OPERATOR_READ, NONE, to!(migration::read),
        "Shows the state of a migration from Consul in protobuf, for `weft migrate`.", "weft"),
    route(PUT, "/v1/internal/migration", MEMBERSHIP_WRITE, NONE, to!(migration::step),
        "Performs a step of the migration from Consul.", "weft"),
    route(GET, "/v1/operator/tls/ca", OPERATOR_READ, NONE, to!(cluster_ca::status),
        "Shows the CA of servers and agents, and the machines that do not use it yet.", "weft"),
    route(PUT, "/v1/operator/tls/ca", MEMBERSHIP_WRITE, &["ignore-consul"], to!(cluster_ca::set),
        "Installs a signer for the CA of servers and agents, or for its replacement.", "weft"),
    route(POST, "/v1/operator/tls/ca/retire", MEMBERSHIP_WRITE, &["force", "ignore-consul"], to!(cluster_ca::retire),
        "Stops trusting the CAs that were replaced.", "weft"),
    route(PUT, "/v1/operator/join-token", JOIN_TOKEN_CREATE, NONE, to!(join_token::create),
        "Creates a join token, with which one node, or each of a group, obtains its certificate.", "weft"),
    route(GET, "/v1/operator/join-tokens", OPERATOR_READ, READ, to!(join_token::list),
        "Lists the open join tokens, and those of the last day.", "weft"),
    route(DELETE, "/v1/operator/join-token/", OPERATOR_WRITE, NONE, to!(join_token::revoke),
        "Revokes a join token.", "weft"),
    route(GET, "/v1/operator/machine-services/", ACL_READ, READ, to!(machine::services),
        "Lists the services and gateways that a machine may run.", "weft"),
    route(PUT, "/v1/operator/machine-services/", ACL_WRITE, NONE, to!(machine::change_services),
        "Changes the services and gateways that a machine may run.", "weft"),
    route(PUT, "/v1/operator/namespace-grant/", ACL_WRITE, &["node"], to!(namespace_grant::grant),
        "Grants a namespace to the host `node`: its services, intentions and routes.", "weft"),
    route(DELETE, "/v1/operator/namespace-grant/", ACL_WRITE, &["node"], to!(namespace_grant::revoke),
        "Removes the grant of a namespace from the host `node`.", "weft"),
    route(PUT, "/v1/operator/revoked/", MEMBERSHIP_WRITE, NONE, to!(revoke::revoke),
        "Revokes a machine, including its membership, certificate, tokens and leaf certificates.", "weft"),
    route(DELETE, "/v1/operator/revoked/", MEMBERSHIP_WRITE, NONE, to!(revoke::undo),
        "Admits the certificates of a revoked machine again.", "weft"),
    route(GET, "/v1/operator/revoked", OPERATOR_READ, READ, to!(revoke::list),
        "Lists the revoked machines.", "weft"),
    route(GET, "/v1/internal/machine-certificate/", RequiredPermission::Public("agents request it before they serve a client, and it shows only whether a certificate is refused"), &["key", "joined"], to!(client_certificate::status),
        "Shows whether the certificate of a machine is revoked, for the HTTPS and gRPC ports of other agents.", "weft"),
    route(GET, "/v1/operator/keyring", KEYRING_READ, &["relay-factor", "local-only"], to!(keyring::list),
        "Lists the gossip keys of all members.", "api-docs/operator/keyring#list-gossip-encryption-keys"),
    route(POST, "/v1/operator/keyring", KEYRING_WRITE, &["relay-factor", "local-only"], to!(keyring::install),
        "Installs a gossip key on all members.", "api-docs/operator/keyring#add-new-gossip-encryption-key"),
    route(PUT, "/v1/operator/keyring", KEYRING_WRITE, &["relay-factor", "local-only", "ignore-consul"], to!(keyring::make_primary),
        "Makes an installed key the primary key, which encrypts gossip.", "api-docs/operator/keyring#change-primary-gossip-encryption-key"),
    route(DELETE, "/v1/operator/keyring", KEYRING_WRITE, &["relay-factor", "local-only", "ignore-consul"], to!(keyring::remove),
        "Removes a gossip key from all members.", "api-docs/operator/keyring#delete-gossip-encryption-key"),
    route(GET, "/v1/operator/autopilot/configuration", OPERATOR_READ, CONSISTENCY, to!(operator::autopilot),
        "Shows autopilot's settings.", "api-docs/operator/autopilot#read-configuration"),
    route(PUT, "/v1/operator/autopilot/configuration", OPERATOR_WRITE, &["cas"], to!(operator::set_autopilot),
        "Changes autopilot's settings.", "api-docs/operator/autopilot#update-configuration"),
    route(GET, "/v1/operator/autopilot/health", OPERATOR_READ, NONE, to!(autopilot::health),
        "Shows the health of the servers; status 429 if one is unhealthy.", "api-docs/operator/autopilot#read-health"),
    route(GET, "/v1/operator/autopilot/state", OPERATOR_READ, NONE, to!(autopilot::state),
        "Shows the health of the servers by id.", "api-docs/operator/autopilot#read-the-autopilot-state"),
    route(GET, "/v1/operator/usage", OPERATOR_READ, READ, to!(autopilot::usage),
        "Counts services, instances and nodes.", "api-docs/operator/usage"),
    // OpenAPI description
    route(GET, "/v1/openapi.json", RequiredPermission::Public("it describes this program, not its data"), NONE, to!(openapi::document),
        "Describes this API in OpenAPI format.", "api-docs"),
    // Dashboards
    route(GET, "/v1/internal/ui/nodes", INSTANCES_SEEN, FILTERED, to!(internal_ui::nodes),
        "Lists every node with its services and checks.", INTERNAL),
    route(GET, "/v1/internal/ui/node/", INSTANCES_SEEN, READ, to!(internal_ui::node),
        "Shows one node with its services and checks.", INTERNAL),
    route(GET, "/v1/internal/ui/services", INSTANCES_SEEN, FILTERED, to!(internal_ui::services),
        "Lists every service with its tags, nodes and number of checks by status.", INTERNAL),
    route(GET, "/v1/internal/ui/gateway-services-nodes/", INSTANCES_SEEN, READ, to!(internal_ui::gateway_services),
        "Lists every service that is linked to a gateway, in the same form.", INTERNAL),
    route(GET, "/v1/internal/ui/gateway-intentions/", GATEWAY_INTENTIONS_SEEN, READ, to!(intention::of_gateway),
        "Lists the intentions of the services that are linked to a gateway.", INTERNAL),
    route(GET, "/v1/internal/ui/service-topology/", INSTANCE_READ,
        &["kind", "index", "wait", "stale", "consistent", "leader", "max_stale"], to!(service_topology::get),
        "Shows which services a service calls and which call it, and whether intentions allow it.", INTERNAL),
    route(GET, "/v1/internal/ui/catalog-overview", OPERATOR_READ, READ, to!(internal_ui::overview),
        "Counts nodes, services and checks by status.", INTERNAL),
    // Observations reported by agents
    route(GET, "/v1/internal/ui/traffic", INSTANCES_SEEN, &["window", "until", "service"], to!(observation::traffic::list),
        "Lists the calls between services in up to 15 minutes, in steps of 15 seconds: requests, failures, durations.", "weft"),
    route(GET, "/v1/internal/ui/anomalies", CHANGES_SEEN, NONE, to!(observation::anomalies::list),
        "Lists the calls whose traffic differs from that of the minutes before, each with the change that preceded it.", "weft"),
    route(GET, "/v1/internal/ui/proxies", INSTANCES_SEEN, NONE, to!(observation::proxies::list),
        "Lists the proxies of all nodes with their problems, first those that lag behind the catalog.", "weft"),
    route(GET, "/v1/internal/ui/refusals", INSTANCES_SEEN, &["service", "reason"], to!(observation::refusals::list),
        "Lists the latest failed requests and connections between services, with the reason of each.", "weft"),
    route(GET, "/v1/internal/ui/diagnostics", NODES_SEEN, &["agents"], to!(observation::diagnostics::list),
        "Lists the failed checks and warnings of `weft check` on all agents, and unless `agents` is set those of the whole cluster.", "weft"),
    route(GET, "/v1/internal/ui/calls", INSTANCES_SEEN, &["since"], to!(observation::calls::list),
        "Lists the requests that services have received, and whether intentions allow it.", "weft"),
    route(GET, "/v1/internal/ui/tap", REQUESTS_RECORDED,
        &["id", "source", "destination", "method", "path-prefix", "status-min", "failures", "marked", "per-second", "after"],
        to!(observation::tap::list), "Records the selected requests for 20 seconds, and returns those recorded so far.", "weft"),
    route(GET, "/v1/internal/ui/changes", CHANGES_SEEN, &["since", "kind", "name", "limit"], to!(observation::changes::list),
        "Lists the recent changes of the catalog: when, by whom, before and after.", "weft"),
    route(GET, "/v1/internal/ui/chain/", INSTANCE_READ, READ, to!(observation::chain::get),
        "Shows where the requests for a service go: routes, shares, instances and failover.", "weft"),
    route(GET, "/v1/internal/ui/events", RequiredPermission::Named(&[(AclResource::Acl, AclAccess::Read)]), &["topic"], to!(observation::events::stream),
        "Streams an event, without data, when one of the given topics changes.", "weft"),
    // Snapshots
    route(GET, "/v1/snapshot", RequiredPermission::Fixed(AclResource::Acl, AclAccess::Write), &["stale"], to!(snapshot::save),
        "Streams an archive of the whole state.", "api-docs/snapshot#generate-snapshot"),
    route(PUT, "/v1/snapshot", RequiredPermission::Fixed(AclResource::Acl, AclAccess::Write), &["without-keys"], to!(snapshot::restore),
        "Replaces the whole state with that of an archive.", "api-docs/snapshot#restore-snapshot"),
    // Access control
    route(PUT, "/v1/acl/bootstrap", RequiredPermission::Public("it creates the first token, and works only once"), NONE, to!(acl::bootstrap::create),
        "Creates the first management token.", "api-docs/acl#bootstrap-acls"),
    route(GET, "/v1/acl/replication", RequiredPermission::Public("it contains no secret, and health checks request it without a token"), NONE, to!(acl::replication::status),
        "Shows the state of ACL replication between datacenters.", "api-docs/acl#check-acl-replication"),
    route(GET, "/v1/internal/replication/acl", ACL_WRITE, READ, to!(replicated_rows::acl),
        "Lists policies, roles, global tokens and their auth methods as they are stored, for servers of secondary datacenters.", "weft"),
    route(GET, "/v1/internal/replication/config-entries", ACL_WRITE, READ, to!(replicated_rows::config_entries),
        "Lists the config entries that all datacenters share, for servers of secondary datacenters.", "weft"),
    route(GET, "/v1/internal/replication/ca", ACL_WRITE, READ, to!(replicated_rows::ca),
        "Shows the roots of the mesh's CA without keys, for servers of secondary datacenters.", "weft"),
    route(POST, "/v1/acl/login", LOGIN, NONE, to!(acl::login::login),
        "Exchanges a token of an auth method's provider for an ACL token.", "api-docs/acl#login-to-auth-method"),
    route(POST, "/v1/acl/logout", RequiredPermission::Public("it deletes the request's own token"), NONE, to!(acl::login::logout),
        "Deletes the request's token, if a login created it.", "api-docs/acl#logout-from-auth-method"),
    route(POST, "/v1/acl/oidc/auth-url", LOGIN, NONE, to!(acl::login::oidc_auth_url),
        "Returns the address at which a browser begins a login.", "api-docs/acl#oidc-authorization-url-request"),
    route(POST, "/v1/acl/oidc/callback", LOGIN, NONE, to!(acl::login::oidc_callback),
        "Completes a login in a browser, and returns its ACL token.", "api-docs/acl#oidc-callback"),
    route(PUT, "/v1/acl/token", ACL_WRITE, IMPORT, to!(acl::token::create),
        "Creates a token.", "api-docs/acl/tokens#create-a-token"),
    route(GET, "/v1/acl/token/", TOKENS_READ, ACL_TOKEN, to!(acl::token::get),
        "Shows a token by its accessor id; with `acl:write` also its secret, if that is stored.", "api-docs/acl/tokens#read-a-token"),
    route(PUT, "/v1/acl/token/", ACL_WRITE, NONE, to!(acl::token::update),
        "Changes a token. `/clone` after the accessor id creates a copy instead.", "api-docs/acl/tokens#update-a-token"),
    route(DELETE, "/v1/acl/token/", ACL_WRITE, NONE, to!(acl::token::delete),
        "Deletes a token.", "api-docs/acl/tokens#delete-a-token"),
    route(GET, "/v1/acl/token/self", RequiredPermission::Public("it shows the request's own token"), READ, to!(acl::token::get_own),
        "Shows the request's token.", "api-docs/acl/tokens#read-self-token"),
    route(GET, "/v1/acl/tokens", TOKENS_READ, ACL_TOKENS, to!(acl::token::list),
        "Lists the tokens; with `acl:write` also their secrets, if these are stored.", "api-docs/acl/tokens#list-tokens"),
    route(PUT, "/v1/acl/policy", ACL_WRITE, NONE, to!(acl::policy::create),
        "Creates a policy.", "api-docs/acl/policies#create-a-policy"),
    route(GET, "/v1/acl/policy/", ACL_READ, READ, to!(acl::policy::get),
        "Shows a policy by id.", "api-docs/acl/policies#read-a-policy"),
    route(PUT, "/v1/acl/policy/", ACL_WRITE, IMPORT, to!(acl::policy::update),
        "Changes a policy.", "api-docs/acl/policies#update-a-policy"),
    route(DELETE, "/v1/acl/policy/", ACL_WRITE, NONE, to!(acl::policy::delete),
        "Deletes a policy.", "api-docs/acl/policies#delete-a-policy"),
    route(GET, "/v1/acl/policy/name/", ACL_READ, READ, to!(acl::policy::get_by_name),
        "Shows a policy by name.", "api-docs/acl/policies#read-a-policy-by-name"),
    route(GET, "/v1/acl/policies", ACL_READ, READ, to!(acl::policy::list),
        "Lists the policies, without their rules.", "api-docs/acl/policies#list-policies"),
    route(PUT, "/v1/acl/role", ACL_WRITE, NONE, to!(acl::role::create),
        "Creates a role.", "api-docs/acl/roles#create-a-role"),
    route(GET, "/v1/acl/role/", ACL_READ, READ, to!(acl::role::get),
        "Shows a role by id.", "api-docs/acl/roles#read-a-role"),
    route(PUT, "/v1/acl/role/", ACL_WRITE, IMPORT, to!(acl::role::update),
        "Changes a role.", "api-docs/acl/roles#update-a-role"),
    route(DELETE, "/v1/acl/role/", ACL_WRITE, NONE, to!(acl::role::delete),
        "Deletes a role.", "api-docs/acl/roles#delete-a-role"),
    route(GET, "/v1/acl/role/name/", ACL_READ, READ, to!(acl::role::get_by_name),
        "Shows a role by name.", "api-docs/acl/roles#read-a-role-by-name"),
    route(GET, "/v1/acl/roles", ACL_READ, ACL_ROLES, to!(acl::role::list),
        "Lists the roles.", "api-docs/acl/roles#list-roles"),
    route(PUT, "/v1/acl/auth-method", ACL_WRITE, NONE, to!(acl::auth_method::create),
        "Creates an auth method, which lets clients log in.", "api-docs/acl/auth-methods#create-an-auth-method"),
    route(GET, "/v1/acl/auth-method/", ACL_READ, READ, to!(acl::auth_method::get),
        "Shows an auth method.", "api-docs/acl/auth-methods#read-an-auth-method"),
    route(PUT, "/v1/acl/auth-method/", ACL_WRITE, NONE, to!(acl::auth_method::update),
        "Changes an auth method.", "api-docs/acl/auth-methods#update-an-auth-method"),
    route(DELETE, "/v1/acl/auth-method/", ACL_WRITE, NONE, to!(acl::auth_method::delete),
        "Deletes an auth method, with its binding rules and tokens.", "api-docs/acl/auth-methods#delete-an-auth-method"),
    route(GET, "/v1/acl/auth-methods", ACL_READ, READ, to!(acl::auth_method::list),
        "Lists the auth methods, without their configurations.", "api-docs/acl/auth-methods#list-auth-methods"),
    route(PUT, "/v1/acl/binding-rule", ACL_WRITE, NONE, to!(acl::binding_rule::create),
        "Creates a binding rule, which determines what a login grants.", "api-docs/acl/binding-rules#create-a-binding-rule"),
    route(GET, "/v1/acl/binding-rule/", ACL_READ, READ, to!(acl::binding_rule::get),
        "Shows a binding rule.", "api-docs/acl/binding-rules#read-a-binding-rule"),
    route(PUT, "/v1/acl/binding-rule/", ACL_WRITE, IMPORT, to!(acl::binding_rule::update),
        "Changes a binding rule.", "api-docs/acl/binding-rules#update-a-binding-rule"),
    route(DELETE, "/v1/acl/binding-rule/", ACL_WRITE, NONE, to!(acl::binding_rule::delete),
        "Deletes a binding rule.", "api-docs/acl/binding-rules#delete-a-binding-rule"),
    route(GET, "/v1/acl/binding-rules", ACL_READ, ACL_BINDING_RULES, to!(acl::binding_rule::list),
        "Lists the binding rules.", "api-docs/acl/binding-rules#list-binding-rules"),
    route(GET, "/v1/acl/templated-policies", ACL_READ, NONE, to!(acl::templated_policy::list),
        "Lists the templated policies.", "api-docs/acl/templated-policies#list-templated-policies"),
    route(GET, "/v1/acl/templated-policy/name/", ACL_READ, NONE, to!(acl::templated_policy::get),
        "Shows a templated policy.", "api-docs/acl/templated-policies#read-a-templated-policy-by-name"),
    route(POST, "/v1/acl/templated-policy/preview/", ACL_READ, NONE, to!(acl::templated_policy::preview),
        "Shows the policy that a templated policy generates for a name.", "api-docs/acl/templated-policies#preview-a-templated-policy"),
    route(POST, "/v1/internal/acl/authorize", RequiredPermission::Public("it shows only what the request's token may do"), NONE, to!(acl::authorize::check),
        "Checks whether the request's token has the given permissions.", "api-docs/acl"),
    route(GET, "/v1/acl/why", RequiredPermission::Public("it explains the request's own token; the handler requires acl:read for others"), &["accessor", "resource", "name"], to!(acl::why::explain),
        "Explains why a token has or lacks a permission, and shows the command that grants it.", "weft"),
    route(PUT, "/v1/agent/token/", RequiredPermission::Named(&[(AclResource::Agent, AclAccess::Write)]), NONE, to!(acl::agent_token::set),
        "Sets one of the tokens that this agent uses itself.", "api-docs/agent#update-acl-tokens"),
    route(GET, "/v1/agent/acl/report", ACL_READ, NONE, to!(acl::agent_token::report),
        "Lists the requests at this agent that no rule allows, but only the default policy.", "weft"),
];

/// Returns all routes in table order.
pub(super) fn routes() -> impl Iterator<Item = &'static ApiRoute> {
    TABLE.iter().map(|entry| &entry.route)
}

#[cfg(test)]
mod tests {
    use super::super::route::is_local;
    use super::*;

    #[test]
    fn every_route_is_unique_and_documented() {
        let mut seen = std::collections::BTreeSet::new();
        for route in routes() {
            assert!(
                seen.insert((route.path, route.method.as_str())),
                "{route:?} twice"
            );
            assert!(
                route.summary.ends_with('.') && !route.source.is_empty(),
                "{route:?} is not documented"
            );
            assert!(
                !route.parameters.contains(&"token"),
                "{route:?}: token is everybody's"
            );
        }
    }

    #[test]
    fn only_agent_event_and_openapi_routes_are_served_locally() {
        let families = |local: bool| {
            let routes = routes().filter(|route| is_local(route.path) == local);
            let mut families: Vec<_> = routes
                .filter_map(|route| route.path.split('/').nth(2))
                .collect();
            families.dedup();
            families.sort_unstable();
            families.dedup();
            families
        };
        assert_eq!(families(true), ["agent", "event", "openapi.json"]);
        assert_eq!(
            families(false),
            [
                "acl",
                "acme",
                "agent",
                "canaries",
                "canary",
                "catalog",
                "config",
                "connect",
                "coordinate",
                "discovery-chain",
                "exported-services",
                "health",
                "imported-services",
                "internal",
                "kv",
                "namespace",
                "namespaces",
                "operator",
                "peering",
                "peerings",
                "query",
                "session",
                "snapshot",
                "status",
                "txn"
            ]
        );
    }
}
