//! One sample request for each route of the HTTP API, with the ACL rules required to send it.
//!
//! Names in braces, such as `{session}`, are placeholders for objects created for the request. See
//! `Stage::placeholders`.

/// A sample request, with the permission it requires and the expected result without that permission.
pub(crate) struct Sample {
    pub(crate) method: &'static str,
    /// Path as listed in the route table.
    pub(crate) route: &'static str,
    /// Suffix appended to `route`: a name, query parameters or both.
    pub(crate) tail: &'static str,
    pub(crate) body: &'static str,
    /// ACL rules that grant the required permission.
    pub(crate) rules: &'static str,
    pub(crate) without: Without,
}

/// The expected result of a request that lacks the required permission.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Without {
    /// The request is denied.
    Refusal,
    /// The request is denied, or the response omits this string.
    Omission(&'static str),
    /// The response is unaffected, because the route requires no permission.
    Everything,
    /// The request operates on the caller's own token, so it is denied only if there is no valid token.
    OwnToken,
    /// The request accesses no protected object, so it is denied only if its token is unknown.
    UnknownToken,
}

/// Value of `rules` that selects a token obtained by logging in. See `Stage::right_token`.
pub(crate) const LOGIN: &str = "(of a login)";

/// Builds a sample that is denied without the required permission.
const fn deny(
    method: &'static str,
    route: &'static str,
    tail: &'static str,
    body: &'static str,
    rules: &'static str,
) -> Sample {
    Sample {
        method,
        route,
        tail,
        body,
        rules,
        without: Without::Refusal,
    }
}

/// Builds a GET sample where the response omits `text` without the required permission.
const fn hide(
    route: &'static str,
    tail: &'static str,
    rules: &'static str,
    text: &'static str,
) -> Sample {
    Sample {
        method: "GET",
        route,
        tail,
        body: "",
        rules,
        without: Without::Omission(text),
    }
}

/// Builds a sample that requires no permission.
const fn open(method: &'static str, route: &'static str, body: &'static str) -> Sample {
    Sample {
        method,
        route,
        tail: "",
        body,
        rules: "",
        without: Without::Everything,
    }
}

const ACL_READ: &str = r#"acl = "read""#;
const API_AND_WEB_READ: &str =
    "service \"api\" { policy = \"read\" }\nservice \"web\" { policy = \"read\" }";
const ACL_WRITE: &str = r#"acl = "write""#;
const AGENT_READ: &str = r#"agent "s1" { policy = "read" }"#;
const AGENT_WRITE: &str = r#"agent "s1" { policy = "write" }"#;
const GATEWAY: &str = "service \"gw\" { policy = \"read\" }\nservice \"web\" { policy = \"read\" }\nnode \"n1\" { policy = \"read\" }";
const INSTANCES: &str =
    "service_prefix \"web\" { policy = \"read\" }\nnode \"n1\" { policy = \"read\" }";
const INTENTIONS_READ: &str = r#"service "web" { policy = "read" intentions = "read" }"#;
const INTENTIONS_WRITE: &str = r#"service "web" { policy = "write" intentions = "write" }"#;
const KEYRING_READ: &str = r#"keyring = "read""#;
const KEYRING_WRITE: &str = r#"keyring = "write""#;
const KEYS_READ: &str = r#"key_prefix "app/" { policy = "read" }"#;
const KEYS_WRITE: &str = r#"key_prefix "app/" { policy = "write" }"#;
const NODE_READ: &str = r#"node "n1" { policy = "read" }"#;
const OPERATOR_READ: &str = r#"operator = "read""#;
const OPERATOR_WRITE: &str = r#"operator = "write""#;
const OWN_NODE_READ: &str = r#"node "s1" { policy = "read" }"#;
const OWN_NODE_WRITE: &str = r#"node "s1" { policy = "write" }"#;
const MESH_READ: &str = r#"mesh = "read""#;
const PEERING_READ: &str = r#"peering = "read""#;
const PEERING_WRITE: &str = r#"peering = "write""#;
const QUERY_READ: &str = r#"query_prefix "q-" { policy = "read" }"#;
const QUERY_WRITE: &str = r#"query_prefix "q-" { policy = "write" }"#;
const SESSION_READ: &str = r#"session "s1" { policy = "read" }"#;
const SESSION_WRITE: &str = r#"session "s1" { policy = "write" }"#;
const WEB_READ: &str = r#"service "web" { policy = "read" }"#;
const WEB_WRITE: &str = r#"service "web" { policy = "write" }"#;

/// All samples, in the order of the route table. The last sample shuts down the server.
#[rustfmt::skip]
pub(crate) const SAMPLES: &[Sample] = &[
    // Keys, sessions, transactions
    hide("/v1/kv/", "app/?recurse", KEYS_READ, "app/a"),
    deny("PUT", "/v1/kv/", "app/b", "x", KEYS_WRITE),
    deny("DELETE", "/v1/kv/", "app/b", "", KEYS_WRITE),
    deny("PUT", "/v1/session/create", "", r#"{"LockDelay":"0s"}"#, SESSION_WRITE),
    deny("PUT", "/v1/session/destroy/", "{session}", "", SESSION_WRITE),
    deny("PUT", "/v1/session/renew/", "{session}", "", SESSION_WRITE),
    hide("/v1/session/info/", "{session}", SESSION_READ, "{session}"),
    hide("/v1/session/node/", "s1", SESSION_READ, "{session}"),
    hide("/v1/session/list", "", SESSION_READ, "{session}"),
    deny("PUT", "/v1/txn", "", r#"[{"KV":{"Verb":"set","Key":"app/t","Value":"eA=="}}]"#, KEYS_WRITE),
    open("GET", "/v1/status/leader", ""),
    open("GET", "/v1/status/peers", ""),
    open("GET", "/v1/status/migration", ""),
    deny("GET", "/v1/internal/migration", "", "", OPERATOR_READ),
    deny("PUT", "/v1/internal/migration", "", "", "operator = \"write\"\nacl = \"write\""),
    // Agent endpoints
    deny("GET", "/v1/agent/self", "", "", AGENT_READ),
    open("GET", "/v1/agent/version", ""),
    hide("/v1/agent/members", "", OWN_NODE_READ, r#""Name":"s1""#),
    deny("GET", "/v1/agent/host", "", "", OPERATOR_READ),
    deny("GET", "/v1/agent/views", "", "", OPERATOR_READ),
    deny("GET", "/v1/agent/containers", "", "", OPERATOR_READ),
    deny("GET", "/v1/agent/explain/call", "?source=api&destination=web", "", API_AND_WEB_READ),
    Sample { method: "GET", route: "/v1/agent/explain/request/", tail: "none", body: "", rules: WEB_READ, without: Without::UnknownToken },
    deny("GET", "/v1/agent/explain/dns/", "web.service.consul", "", WEB_READ),
    deny("GET", "/v1/agent/explain/health/", "web", "", WEB_READ),
    deny("GET", "/v1/agent/explain/lock/", "app/a", "", KEYS_READ),
    deny("PUT", "/v1/agent/join/", "{addr}", "", AGENT_WRITE),
    deny("PUT", "/v1/agent/force-leave/", "nobody", "", OPERATOR_WRITE),
    deny("PUT", "/v1/agent/reload", "", "", AGENT_WRITE),
    deny("PUT", "/v1/agent/maintenance", "?enable=false", "", OWN_NODE_WRITE),
    deny("GET", "/v1/agent/monitor", "", "", AGENT_READ),
    deny("GET", "/v1/agent/metrics", "", "", AGENT_READ),
    hide("/v1/agent/services", "", WEB_READ, "{service}"),
    hide("/v1/agent/service/", "{service}", WEB_READ, "ContentHash"),
    deny("PUT", "/v1/agent/service/register", "", r#"{"ID":"registered","Name":"web"}"#, WEB_WRITE),
    deny("PUT", "/v1/agent/service/deregister/", "{service}", "", WEB_WRITE),
    deny("PUT", "/v1/agent/service/update/", "{service}", r#"{"AddTags":["a"]}"#, WEB_WRITE),
    deny("PUT", "/v1/agent/service/heartbeat/", "{service}", "", WEB_WRITE),
    deny("PUT", "/v1/agent/service/maintenance/", "{service}?enable=false", "", WEB_WRITE),
    deny("GET", "/v1/agent/health/service/name/", "web", "", WEB_READ),
    hide("/v1/agent/health/service/id/", "{service}", WEB_READ, "Weights"),
    hide("/v1/agent/checks", "", WEB_READ, "{check}"),
    deny("PUT", "/v1/agent/check/register", "", r#"{"ID":"of-node","Name":"of-node","TTL":"10m"}"#, OWN_NODE_WRITE),
    deny("PUT", "/v1/agent/check/deregister/", "{check}", "", WEB_WRITE),
    deny("PUT", "/v1/agent/check/pass/", "{check}", "", WEB_WRITE),
    deny("PUT", "/v1/agent/check/warn/", "{check}", "", WEB_WRITE),
    deny("PUT", "/v1/agent/check/fail/", "{check}", "", WEB_WRITE),
    deny("PUT", "/v1/agent/check/update/", "{check}", r#"{"Status":"passing"}"#, WEB_WRITE),
    // Catalog endpoints
    deny("PUT", "/v1/catalog/register", "", r#"{"Node":"n1","Address":"10.1.0.1","Service":{"ID":"more","Service":"web"}}"#, WEB_WRITE),
    deny("PUT", "/v1/catalog/deregister", "", r#"{"Node":"{external}"}"#, r#"node_prefix "external-" { policy = "write" }"#),
    open("GET", "/v1/catalog/datacenters", ""),
    hide("/v1/catalog/nodes", "", NODE_READ, r#""n1""#),
    hide("/v1/catalog/services", "", WEB_READ, r#""web""#),
    hide("/v1/catalog/service/", "web", INSTANCES, r#""n1""#),
    hide("/v1/catalog/connect/", "web", INSTANCES, r#""n1""#),
    deny("GET", "/v1/catalog/gateway-services/", "gw", "", GATEWAY),
    hide("/v1/catalog/node/", "n1", INSTANCES, r#""web""#),
    hide("/v1/catalog/node-services/", "n1", INSTANCES, r#""web""#),
    hide("/v1/health/node/", "n1", INSTANCES, r#""alive""#),
    hide("/v1/health/checks/", "web", INSTANCES, r#""n1""#),
    hide("/v1/health/service/", "web", INSTANCES, r#""n1""#),
    hide("/v1/health/connect/", "web", INSTANCES, r#""n1""#),
    hide("/v1/health/ingress/", "web", GATEWAY, r#""n1""#),
    hide("/v1/health/state/", "any", INSTANCES, r#""alive""#),
    deny("PUT", "/v1/config", "", r#"{"Kind":"service-defaults","Name":"web","Protocol":"tcp"}"#, WEB_WRITE),
    deny("PUT", "/v1/txn/config", "", r#"[{"Verb":"set","Entry":{"Kind":"service-defaults","Name":"web","Protocol":"tcp"}}]"#, WEB_WRITE),
    hide("/v1/config/", "service-defaults", WEB_READ, r#""web""#),
    deny("DELETE", "/v1/config/", "service-defaults/web", "", WEB_WRITE),
    // Namespaces
    deny("PUT", "/v1/namespace", "", r#"{"Name":"mail"}"#, r#"namespace "mail" { policy = "write" }"#),
    deny("PUT", "/v1/namespace/", "shop", r#"{"Description":"sells"}"#, OPERATOR_WRITE),
    hide("/v1/namespace/", "shop", r#"namespace "shop" { policy = "read" }"#, "sells"),
    hide("/v1/namespaces", "", r#"namespace "shop" { policy = "read" }"#, "sells"),
    deny("DELETE", "/v1/namespace/", "mail", "", OPERATOR_WRITE),
    // Canaries
    Sample { method: "GET", route: "/v1/canaries", tail: "", body: "", rules: WEB_READ, without: Without::UnknownToken },
    deny("GET", "/v1/canary/status/", "web", "", WEB_READ),
    deny("PUT", "/v1/canary/start/", "web", r#"{"To":"v2"}"#, WEB_WRITE),
    deny("PUT", "/v1/canary/pause/", "web", "", WEB_WRITE),
    deny("PUT", "/v1/canary/resume/", "web", "", WEB_WRITE),
    deny("PUT", "/v1/canary/promote/", "web", "", WEB_WRITE),
    deny("PUT", "/v1/canary/abort/", "web", "", WEB_WRITE),
    // Service mesh endpoints
    open("GET", "/v1/connect/ca/roots", ""),
    deny("GET", "/v1/connect/ca/configuration", "", "", OPERATOR_READ),
    deny("PUT", "/v1/connect/ca/configuration", "", r#"{"Provider":"none"}"#, OPERATOR_WRITE),
    deny("PUT", "/v1/operator/ca/import", "", "{}", OPERATOR_WRITE),
    deny("PUT", "/v1/operator/ca/rotate", "?drill", "", OPERATOR_WRITE),
    deny("PUT", "/v1/operator/ca/cut-off/", "nobody", "", OPERATOR_WRITE),
    deny("PUT", "/v1/operator/ca/retire/", "none", "", OPERATOR_WRITE),
    deny("GET", "/v1/operator/ca/provider", "", "", OPERATOR_READ),
    deny("GET", "/v1/operator/ca/leaves", "", "", OPERATOR_READ),
    deny("PUT", "/v1/internal/connect/ca/sign/", "web", "no certificate request", WEB_WRITE),
    deny("PUT", "/v1/internal/connect/ca/agent/", "s1", "no certificate request", OWN_NODE_WRITE),
    deny("PUT", "/v1/internal/connect/ca/key/", "web?certificate=none", "no public key", WEB_WRITE),
    deny("PUT", "/v1/internal/connect/ca/intermediate/", "dc2", "no certificate request", OPERATOR_WRITE),
    deny("GET", "/v1/acme/certificates", "", "", r#"mesh = "read""#),
    deny("PUT", "/v1/acme/renew/", "none", "", r#"mesh = "write""#),
    open("GET", "/v1/agent/connect/ca/roots", ""),
    deny("GET", "/v1/agent/connect/ca/leaf/", "web", "", WEB_WRITE),
    open("GET", "/v1/agent/findings", ""),
    deny("GET", "/v1/agent/own-tokens", "", "", OPERATOR_READ),
    deny("GET", "/v1/agent/history", "", "", OPERATOR_READ),
    deny("GET", "/v1/agent/connect/proxies", "", "", OPERATOR_READ),
    deny("GET", "/v1/agent/connect/edges", "", "", OPERATOR_READ),
    deny("GET", "/v1/agent/connect/proxies/config/", "none", "", OPERATOR_READ),
    deny("PUT", "/v1/agent/connect/proxies/hold/", "{proxy}", "", WEB_WRITE),
    deny("GET", "/v1/agent/connect/proxies/plan/", "{proxy}", "", WEB_WRITE),
    deny("DELETE", "/v1/agent/connect/proxies/hold/", "{proxy}", "", WEB_WRITE),
    deny("POST", "/v1/agent/connect/authorize", "", r#"{"Target":"web","ClientCertURI":"spiffe://11111111-2222-3333-4444-555555555555.consul/ns/default/dc/dc1/svc/api"}"#, WEB_WRITE),
    hide("/v1/connect/intentions", "", INTENTIONS_READ, "{intention}"),
    deny("POST", "/v1/connect/intentions", "", r#"{"SourceName":"new","DestinationName":"web","Action":"allow"}"#, INTENTIONS_WRITE),
    hide("/v1/connect/intentions/exact", "?source=api&destination=web", INTENTIONS_READ, r#""SourceName":"api""#),
    deny("PUT", "/v1/connect/intentions/exact", "?source=cron&destination=web", r#"{"Action":"allow"}"#, INTENTIONS_WRITE),
    deny("DELETE", "/v1/connect/intentions/exact", "?source=cron&destination=web", "", INTENTIONS_WRITE),
    deny("GET", "/v1/connect/intentions/match", "?by=destination&name=web", "", INTENTIONS_READ),
    deny("GET", "/v1/connect/intentions/check", "?source=api&destination=web", "", WEB_READ),
    deny("GET", "/v1/connect/intentions/", "{intention}", "", INTENTIONS_READ),
    deny("PUT", "/v1/connect/intentions/", "{intention}", r#"{"SourceName":"changed","DestinationName":"web","Action":"deny"}"#, INTENTIONS_WRITE),
    deny("DELETE", "/v1/connect/intentions/", "{intention}", "", INTENTIONS_WRITE),
    deny("GET", "/v1/discovery-chain/", "web", "", WEB_READ),
    deny("POST", "/v1/discovery-chain/", "web", "{}", WEB_READ),
    // Peered clusters
    deny("POST", "/v1/peering/token", "", r#"{"PeerName":"east"}"#, PEERING_WRITE),
    deny("POST", "/v1/peering/establish", "", r#"{"PeerName":"west","PeeringToken":"x"}"#, PEERING_WRITE),
    deny("GET", "/v1/peering/", "east", "", PEERING_READ),
    deny("DELETE", "/v1/peering/", "east", "", PEERING_WRITE),
    deny("GET", "/v1/peerings", "", "", PEERING_READ),
    deny("GET", "/v1/exported-services", "", "", MESH_READ),
    deny("GET", "/v1/imported-services", "", "", MESH_READ),
    // Prepared queries, coordinates, events
    hide("/v1/query", "", QUERY_READ, "{query}"),
    deny("POST", "/v1/query", "", r#"{"Name":"q-new","Service":{"Service":"web"}}"#, QUERY_WRITE),
    deny("GET", "/v1/query/", "{query}", "", QUERY_READ),
    deny("PUT", "/v1/query/", "{query}", r#"{"Name":"q-changed","Service":{"Service":"web"}}"#, QUERY_WRITE),
    deny("DELETE", "/v1/query/", "{query}", "", QUERY_WRITE),
    hide("/v1/coordinate/nodes", "", NODE_READ, r#""n1""#),
    deny("GET", "/v1/coordinate/node/", "n1", "", NODE_READ),
    open("GET", "/v1/coordinate/datacenters", ""),
    deny("PUT", "/v1/coordinate/update", "", r#"{"Node":"n1","Coord":{"Vec":[0,0,0,0,0,0,0,0],"Error":1.5}}"#, r#"node "n1" { policy = "write" }"#),
    deny("PUT", "/v1/event/fire/", "deploy", "", r#"event "deploy" { policy = "write" }"#),
    hide("/v1/event/list", "", r#"event "deploy" { policy = "read" }"#, r#""deploy""#),
    // Operator endpoints
    deny("GET", "/v1/operator/raft/configuration", "", "", OPERATOR_READ),
    deny("DELETE", "/v1/operator/raft/peer", "?id=nobody", "", OPERATOR_WRITE),
    deny("POST", "/v1/operator/raft/transfer-leader", "", "", OPERATOR_WRITE),
    deny("GET", "/v1/operator/upgrade", "", "", OPERATOR_READ),
    deny("POST", "/v1/operator/upgrade/finalize", "", "", OPERATOR_WRITE),
    deny("GET", "/v1/operator/tls/ca", "", "", OPERATOR_READ),
    deny("PUT", "/v1/operator/tls/ca", "", "{}", "operator = \"write\"\nacl = \"write\""),
    deny("POST", "/v1/operator/tls/ca/retire", "", "", "operator = \"write\"\nacl = \"write\""),
    deny("PUT", "/v1/operator/join-token", "", r#"{"Node":"n9"}"#, "operator = \"write\"\nnode \"n9\" { policy = \"write\" }"),
    deny("GET", "/v1/operator/machine-services/", "none", "", ACL_READ),
    deny("PUT", "/v1/operator/machine-services/", "none", "{}", ACL_WRITE),
    deny("PUT", "/v1/operator/revoked/", "n8", "", "operator = \"write\"\nacl = \"write\""),
    deny("DELETE", "/v1/operator/revoked/", "none", "", "operator = \"write\"\nacl = \"write\""),
    deny("GET", "/v1/operator/revoked", "", "", OPERATOR_READ),
    Sample { tail: "n1?key=00&joined=0", ..open("GET", "/v1/internal/machine-certificate/", "") },
    deny("PUT", "/v1/operator/namespace-grant/", "shop?node=none", "", ACL_WRITE),
    deny("DELETE", "/v1/operator/namespace-grant/", "shop?node=none", "", ACL_WRITE),
    deny("GET", "/v1/operator/join-tokens", "", "", OPERATOR_READ),
    deny("DELETE", "/v1/operator/join-token/", "none", "", OPERATOR_WRITE),
    deny("GET", "/v1/operator/keyring", "", "", KEYRING_READ),
    deny("POST", "/v1/operator/keyring", "", r#"{"Key":"none"}"#, KEYRING_WRITE),
    deny("PUT", "/v1/operator/keyring", "", r#"{"Key":"none"}"#, KEYRING_WRITE),
    deny("DELETE", "/v1/operator/keyring", "", r#"{"Key":"none"}"#, KEYRING_WRITE),
    deny("GET", "/v1/operator/autopilot/configuration", "", "", OPERATOR_READ),
    deny("PUT", "/v1/operator/autopilot/configuration", "", r#"{"CleanupDeadServers":true}"#, OPERATOR_WRITE),
    deny("GET", "/v1/operator/autopilot/health", "", "", OPERATOR_READ),
    deny("GET", "/v1/operator/autopilot/state", "", "", OPERATOR_READ),
    deny("GET", "/v1/operator/usage", "", "", OPERATOR_READ),
    open("GET", "/v1/openapi.json", ""),
    // Dashboards, snapshots
    hide("/v1/internal/ui/nodes", "", INSTANCES, r#""n1""#),
    hide("/v1/internal/ui/node/", "n1", INSTANCES, r#""web""#),
    hide("/v1/internal/ui/services", "", INSTANCES, r#""web""#),
    deny("GET", "/v1/internal/ui/gateway-services-nodes/", "gw", "", GATEWAY),
    deny("GET", "/v1/internal/ui/gateway-intentions/", "gw", "", GATEWAY),
    deny("GET", "/v1/internal/ui/service-topology/", "web?kind=", "", WEB_READ),
    deny("GET", "/v1/internal/ui/catalog-overview", "", "", OPERATOR_READ),
    // n1 has a sidecar but no reporting agent, so these routes list it as missing. An unauthorized token must not see
    // that.
    hide("/v1/internal/ui/traffic", "", INSTANCES, r#""n1""#),
    hide("/v1/internal/ui/anomalies", "", INSTANCES, r#""n1""#),
    hide("/v1/internal/ui/proxies", "", INSTANCES, r#""n1""#),
    hide("/v1/internal/ui/refusals", "", INSTANCES, r#""n1""#),
    hide("/v1/internal/ui/diagnostics", "", OWN_NODE_READ, r#""Expected":1"#),
    hide("/v1/internal/ui/calls", "", INSTANCES, r#""n1""#),
    deny("GET", "/v1/internal/ui/tap", "?id=matrix-sample&destination=web", "", WEB_WRITE),
    hide("/v1/internal/ui/changes", "?kind=config-entry", WEB_READ, r#""service-defaults/web""#),
    deny("GET", "/v1/internal/ui/chain/", "web", "", WEB_READ),
    deny("GET", "/v1/internal/ui/events", "?topic=acl", "", ACL_READ),
    deny("GET", "/v1/snapshot", "", "", ACL_WRITE),
    deny("PUT", "/v1/snapshot", "", "no archive", ACL_WRITE),
    // Access control
    open("PUT", "/v1/acl/bootstrap", ""),
    open("GET", "/v1/acl/replication", ""),
    deny("GET", "/v1/internal/replication/acl", "", "", ACL_WRITE),
    deny("GET", "/v1/internal/replication/config-entries", "", "", ACL_WRITE),
    deny("GET", "/v1/internal/replication/ca", "", "", ACL_WRITE),
    open("POST", "/v1/acl/login", r#"{"AuthMethod":"none","BearerToken":"x"}"#),
    deny("POST", "/v1/acl/logout", "", "", LOGIN),
    open("POST", "/v1/acl/oidc/auth-url", r#"{"AuthMethod":"none"}"#),
    open("POST", "/v1/acl/oidc/callback", r#"{"AuthMethod":"none"}"#),
    deny("PUT", "/v1/acl/token", "", "{}", ACL_WRITE),
    deny("GET", "/v1/acl/token/", "{token}", "", ACL_READ),
    deny("PUT", "/v1/acl/token/", "{token}", "{}", ACL_WRITE),
    deny("DELETE", "/v1/acl/token/", "{token}", "", ACL_WRITE),
    Sample { method: "GET", route: "/v1/acl/token/self", tail: "", body: "", rules: KEYS_READ, without: Without::OwnToken },
    deny("GET", "/v1/acl/tokens", "", "", ACL_READ),
    deny("PUT", "/v1/acl/policy", "", r#"{"Name":"new"}"#, ACL_WRITE),
    deny("GET", "/v1/acl/policy/", "none", "", ACL_READ),
    deny("PUT", "/v1/acl/policy/", "none", r#"{"Name":"none"}"#, ACL_WRITE),
    deny("DELETE", "/v1/acl/policy/", "none", "", ACL_WRITE),
    deny("GET", "/v1/acl/policy/name/", "global-management", "", ACL_READ),
    deny("GET", "/v1/acl/policies", "", "", ACL_READ),
    deny("PUT", "/v1/acl/role", "", r#"{"Name":"new"}"#, ACL_WRITE),
    deny("GET", "/v1/acl/role/", "none", "", ACL_READ),
    deny("PUT", "/v1/acl/role/", "none", r#"{"Name":"none"}"#, ACL_WRITE),
    deny("DELETE", "/v1/acl/role/", "none", "", ACL_WRITE),
    deny("GET", "/v1/acl/role/name/", "none", "", ACL_READ),
    deny("GET", "/v1/acl/roles", "", "", ACL_READ),
    deny("PUT", "/v1/acl/auth-method", "", r#"{"Name":"new","Type":"none"}"#, ACL_WRITE),
    deny("GET", "/v1/acl/auth-method/", "none", "", ACL_READ),
    deny("PUT", "/v1/acl/auth-method/", "none", r#"{"Type":"none"}"#, ACL_WRITE),
    deny("DELETE", "/v1/acl/auth-method/", "none", "", ACL_WRITE),
    deny("GET", "/v1/acl/auth-methods", "", "", ACL_READ),
    deny("PUT", "/v1/acl/binding-rule", "", r#"{"AuthMethod":"none"}"#, ACL_WRITE),
    deny("GET", "/v1/acl/binding-rule/", "none", "", ACL_READ),
    deny("PUT", "/v1/acl/binding-rule/", "none", r#"{"AuthMethod":"none"}"#, ACL_WRITE),
    deny("DELETE", "/v1/acl/binding-rule/", "none", "", ACL_WRITE),
    deny("GET", "/v1/acl/binding-rules", "", "", ACL_READ),
    deny("GET", "/v1/acl/templated-policies", "", "", ACL_READ),
    deny("GET", "/v1/acl/templated-policy/name/", "builtin/service", "", ACL_READ),
    deny("POST", "/v1/acl/templated-policy/preview/", "builtin/service", r#"{"Name":"web"}"#, ACL_READ),
    Sample { method: "POST", route: "/v1/internal/acl/authorize", tail: "", body: r#"[{"Resource":"key","Access":"read","Segment":"app/a"}]"#, rules: KEYS_READ, without: Without::Omission(r#""Allow":true"#) },
    hide("/v1/acl/why", "?resource=key:read&name=app/a", KEYS_READ, r#""Allowed":true"#),
    deny("PUT", "/v1/agent/token/", "replication", r#"{"Token":""}"#, AGENT_WRITE),
    deny("GET", "/v1/agent/acl/report", "", "", ACL_READ),
    deny("PUT", "/v1/agent/leave", "", "", AGENT_WRITE),
];
