//! Paths of the API endpoints that checks read. A path is also the key under which its response is cached.

pub(crate) const SELF: &str = "/v1/agent/self";
pub(crate) const MEMBERS: &str = "/v1/agent/members";
pub(crate) const METRICS: &str = "/v1/agent/metrics";
pub(crate) const HOST: &str = "/v1/agent/host";
pub(crate) const CHECKS: &str = "/v1/agent/checks";
pub(crate) const SERVICES: &str = "/v1/agent/services";
pub(crate) const VIEWS: &str = "/v1/agent/views";
pub(crate) const CONTAINERS: &str = "/v1/agent/containers";
pub(crate) const PROXIES: &str = "/v1/agent/connect/proxies";
pub(crate) const OWN_TOKENS: &str = "/v1/agent/own-tokens";
pub(crate) const HISTORY: &str = "/v1/agent/history";
/// Findings of the agent's self-checks. This endpoint needs neither a token nor a reachable server.
pub(crate) const OWN_FINDINGS: &str = "/v1/agent/findings";
/// Config entries of all kinds.
pub(crate) const ENTRIES: &str = "/v1/config/";
pub(crate) const LEADER: &str = "/v1/status/leader";
pub(crate) const SERVERS: &str = "/v1/operator/autopilot/state";
pub(crate) const UPGRADE: &str = "/v1/operator/upgrade";
pub(crate) const KEYRING: &str = "/v1/operator/keyring";
pub(crate) const ROOTS: &str = "/v1/connect/ca/roots";
pub(crate) const CA_PROVIDER: &str = "/v1/operator/ca/provider";
pub(crate) const AUTH_METHODS: &str = "/v1/acl/auth-methods";
/// Path prefix for reading an auth method by name.
pub(crate) const AUTH_METHOD: &str = "/v1/acl/auth-method/";
pub(crate) const BINDING_RULES: &str = "/v1/acl/binding-rules";
pub(crate) const POLICIES: &str = "/v1/acl/policies";
/// Path prefix for reading a policy, including its rules, by ID.
pub(crate) const POLICY: &str = "/v1/acl/policy/";
pub(crate) const NAMESPACES: &str = "/v1/namespaces";
/// A cheap consistent read that the leader must confirm. The node in the path does not exist.
pub(crate) const CONFIRMED_READ: &str = "/v1/session/node/weft-check";
/// Number of instances by service and status.
pub(crate) const OVERVIEW: &str = "/v1/internal/ui/catalog-overview";
/// Second read of the catalog overview, made after the instances were read. The `?later` suffix only makes the cache
/// key unique.
pub(crate) const LATER_OVERVIEW: &str = "/v1/internal/ui/catalog-overview?later";
/// Second reads of the history and then the agent's health checks, made when an instance appears unhealthy.
pub(crate) const LATER_HISTORY: &str = "/v1/agent/history?later";
pub(crate) const LATER_CHECKS: &str = "/v1/agent/checks?later";
pub(crate) const CRITICAL_CHECKS: &str = "/v1/health/state/critical";
/// Recent status changes of health checks.
pub(crate) const CHECK_CHANGES: &str = "/v1/internal/ui/changes";
/// Recent registrations and deregistrations of instances. The query string only makes the cache key unique.
pub(crate) const SERVICE_CHANGES: &str = "/v1/internal/ui/changes?kind=service";
/// Path prefix for reading the instances and health checks of a service by name.
pub(crate) const INSTANCES: &str = "/v1/health/service/";
pub(crate) const CATALOG_SERVICES: &str = "/v1/catalog/services";
/// Names of the mesh services of Compose projects that have an instance without a scope.
pub(crate) const UNSCOPED_SERVICES: &str = "/v1/catalog/services?unscoped";
pub(crate) const SESSIONS: &str = "/v1/session/list";
pub(crate) const ACL_TOKENS: &str = "/v1/acl/tokens";
/// Path prefix for reading the routes of a service by name.
pub(crate) const CHAIN: &str = "/v1/internal/ui/chain/";
/// Mesh-wide traffic during the last minute.
pub(crate) const TRAFFIC: &str = "/v1/internal/ui/traffic";
/// The findings about the traffic of the whole mesh.
pub(crate) const ANOMALIES: &str = "/v1/internal/ui/anomalies";
/// All proxies in the mesh.
pub(crate) const MESH_PROXIES: &str = "/v1/internal/ui/proxies";
/// Findings of all agents.
pub(crate) const FINDINGS: &str = "/v1/internal/ui/diagnostics";
