//! Decides whether Consul or weft handles a request while Consul owns the data.
//!
//! Also adapts requests from migrated hosts so that Consul accepts them. Performs no I/O.

use bytes::Bytes;
use http::Method;
use serde_json::json;
use weft_catalog::acl::has_glob_rules;
use weft_catalog::{CatalogState, ReadTrace};
use weft_config::acl_rules;
use weft_proto::json::{JsonObject, decode, input};
use weft_proto::migration::{AGENT_CHECK, CONSUL_ENTRY_KINDS, MIRRORED_AGENT_CHECK};

use crate::request::error::ApiError;
use crate::route::ApiRoute;

/// ACL routes that are served locally, because they are read-only and return no index that a client could use for a
/// compare-and-set.
const LOCAL_ACL_ROUTES: [&str; 4] = [
    "/v1/acl/token/self",
    "/v1/acl/why",
    "/v1/acl/replication",
    "/v1/acl/templated-",
];

/// Category of Consul-owned data that a route reads or writes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ConsulData {
    /// Keys, sessions and snapshots. weft has no up-to-date copy of this data.
    Keys,
    Acls,
    ConfigEntries,
    Intentions,
    Queries,
    Nodes,
    /// The route is disabled during the migration. It cannot be forwarded to Consul, and handling it locally would use
    /// stale data or make the clusters diverge.
    Unavailable,
}

impl ConsulData {
    pub(crate) fn of(route: &ApiRoute) -> Option<Self> {
        let is_read = route.method == Method::GET;
        Some(match route.path {
            "/v1/kv/" | "/v1/txn" => Self::Keys,
            "/v1/snapshot" if is_read => Self::Keys,
            "/v1/config" | "/v1/config/" => Self::ConfigEntries,
            "/v1/connect/intentions"
            | "/v1/connect/intentions/"
            | "/v1/connect/intentions/exact" => Self::Intentions,
            "/v1/query" | "/v1/query/" => Self::Queries,
            "/v1/catalog/register"
            | "/v1/catalog/deregister"
            | "/v1/catalog/node/"
            | "/v1/catalog/node-services/"
            | "/v1/health/node/" => Self::Nodes,
            "/v1/snapshot"
            | "/v1/txn/config"
            | "/v1/canary/start/"
            | "/v1/agent/explain/lock/"
            | "/v1/operator/ca/import"
            | "/v1/operator/ca/retire/"
            | "/v1/operator/ca/rotate" => Self::Unavailable,
            "/v1/connect/ca/configuration" | "/v1/namespace" | "/v1/namespace/" if !is_read => {
                Self::Unavailable
            }
            path if path.starts_with("/v1/session/") => Self::Keys,
            path if path.starts_with("/v1/acl/")
                && !LOCAL_ACL_ROUTES.iter().any(|local| path.starts_with(local)) =>
            {
                Self::Acls
            }
            _ => return None,
        })
    }

    /// Returns the feature of weft in the body of a write that Consul would not apply, if there is one.
    pub(super) fn ignored_feature(self, body: &[u8]) -> Option<&'static str> {
        if !matches!(self, Self::Acls | Self::Queries) {
            return None;
        }
        let body = decode::parse(body).ok()?;
        let body = JsonObject::root(&body).ok()?;
        if self == Self::Queries {
            return body
                .object("Service")
                .ok()??
                .get("Merge")
                .map(|_| "Service.Merge");
        }
        let text = body.text("Rules").ok()?;
        // Consul accepts some rules that weft cannot parse, such as a glob rule with an invalid pattern.
        let has_globs =
            acl_rules::parse(&text).map_or(text.contains("_glob"), |rules| has_glob_rules(&rules));
        has_globs.then_some("the glob rules")
    }

    /// Returns `true` if Consul owns the record that the request refers to. The name is read from the path, falling
    /// back to the body.
    pub(super) fn includes(self, name: &str, body: &[u8], state: &CatalogState) -> bool {
        let named = |field: &str| {
            if !name.is_empty() {
                return name.to_owned();
            }
            let body = decode::parse(body).unwrap_or_default();
            JsonObject::root(&body)
                .and_then(|body| body.text(field))
                .unwrap_or_default()
        };
        match self {
            Self::Keys | Self::Intentions | Self::Unavailable => true,
            Self::Acls => state
                .migration()
                .and_then(|migration| migration.consul.as_ref())
                .is_some_and(|consul| consul.has_acls),
            Self::ConfigEntries => {
                let path = named("Kind");
                let kind = path.split('/').next().unwrap_or_default();
                CONSUL_ENTRY_KINDS
                    .iter()
                    .any(|known| known.eq_ignore_ascii_case(kind))
            }
            // Queries are executed locally, because execution needs this cluster's instances and network coordinates.
            Self::Queries => !name.ends_with("/execute") && !name.ends_with("/explain"),
            Self::Nodes => !is_node_of_weft(state, &named("Node")),
        }
    }
}

fn has_agent(state: &CatalogState, node: &str) -> bool {
    let trace = ReadTrace::off();
    let checks = state.read(&trace).checks_of_node(node).rows;
    checks.iter().any(|check| check.id == AGENT_CHECK)
}

/// Returns `true` if the node runs a weft agent, or was registered in weft before the bridge started.
fn is_node_of_weft(state: &CatalogState, name: &str) -> bool {
    let trace = ReadTrace::off();
    let known = state.read(&trace).node(name).rows.zip(state.migration());
    known.is_some_and(|(node, migration)| {
        has_agent(state, &node.name)
            || (node.create_index < migration.bridged_index
                && !migration.is_imported(node.create_index))
    })
}

/// Rewrites a session creation body from a client of `agent_node` for Consul.
///
/// Sets the node explicitly, because Consul would default to the node of its server. Also replaces the id of the agent
/// health check, because Consul's mirror of a migrated host uses a different id for that check.
pub(super) fn session_for_consul(
    body: &[u8],
    agent_node: &str,
    state: &CatalogState,
) -> Result<Bytes, ApiError> {
    let body = if body.is_empty() {
        json!({})
    } else {
        decode::parse(body)?
    };
    let mut session = input::session(&JsonObject::root(&body)?, String::new(), agent_node)?;
    if session.node.eq_ignore_ascii_case(agent_node) || has_agent(state, &session.node) {
        for check in session
            .node_checks
            .iter_mut()
            .filter(|check| *check == AGENT_CHECK)
        {
            MIRRORED_AGENT_CHECK.clone_into(check);
        }
    }
    let service_checks: Vec<_> = session
        .service_checks
        .iter()
        .map(|id| json!({"ID": id}))
        .collect();
    let body = json!({
        "Name": session.name, "Node": session.node, "Behavior": session.behavior, "TTL": session.ttl,
        "LockDelay": format!("{}ms", session.lock_delay_millis), "NodeChecks": session.node_checks, "ServiceChecks": service_checks,
    });
    Ok(body.to_string().into())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn session_of_migrated_host_uses_mirrored_agent_check() {
        for (body, node, checks) in [
            ("", "h1", vec![MIRRORED_AGENT_CHECK]),
            (r#"{"checks": []}"#, "h1", vec![]),
            (
                r#"{"Checks": ["disk", "serfHealth"]}"#,
                "h1",
                vec!["disk", MIRRORED_AGENT_CHECK],
            ),
            (r#"{"Node": "not-moved"}"#, "not-moved", vec![AGENT_CHECK]),
        ] {
            let sent = session_for_consul(body.as_bytes(), "h1", &CatalogState::default())
                .ok()
                .unwrap();
            let sent = decode::parse(&sent).unwrap();
            assert_eq!(
                (&sent["Node"], &sent["NodeChecks"]),
                (&json!(node), &json!(checks)),
                "{body}"
            );
            assert_eq!(sent["LockDelay"], "15000ms");
        }
    }
}
