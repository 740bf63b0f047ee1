//! Catalog nodes with their services and checks, and their copies in the other cluster.
//!
//! A *mirror* represents a node of the other cluster, including its health. A mirror has no agent and is identified by
//! a metadata key.
//!
//! This module computes the requests that sync a copy with its original. Callers decide which nodes to sync.

use std::collections::BTreeMap;

use http::Method;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use weft_proto::migration::{AGENT_CHECK, MIRRORED_AGENT_CHECK};

use super::api::{change, get};
use super::named_ports::NamedPortSupport;
use super::node_records::{CopiedCheck, CopiedNode, CopiedService, DumpedNode};
use super::portable::contains;
use super::responses::ListedMember;
use crate::client::AgentHttpClient;
use crate::failure::CliFailure;

/// Endpoint that lists all nodes with their services and checks.
pub(super) const NODES_PATH: &str = "/v1/internal/ui/nodes";
/// Metadata key that marks a node as a mirror. The value is `server` or `host`.
const MIRROR_MARK: &str = "weft-migrate-mirror";
const DEAD_AGENT_OUTPUT: &str = "Agent not live or unreachable";

/// Nodes keyed by lowercase name.
pub(super) type NodesByName = BTreeMap<String, CatalogNode>;

/// A request that modifies one node in a cluster.
#[derive(Debug)]
pub(super) enum NodeRequest {
    Register(Value),
    Deregister(Value),
    /// Removes the named mirror node, unless an agent has since registered under that name.
    RemoveMirror(String),
    /// Removes the named member from the gossip pool, which also removes its catalog node.
    Prune(String),
}

impl NodeRequest {
    /// Builds a request that registers a passing `serfHealth` check for a live Consul member.
    ///
    /// If a member rejoins within minutes of being pruned, Consul's leader does not add this check until its next
    /// reconciliation, up to a minute later.
    pub(super) fn mark_alive(member: &ListedMember) -> Self {
        let check = json!({"CheckID": AGENT_CHECK, "Name": "Serf Health Status", "Status": "passing", "Output": "Agent alive and reachable"});
        Self::Register(
            json!({"Node": member.name, "Address": member.addr, "SkipNodeUpdate": true, "Check": check}),
        )
    }
}

#[derive(Clone, Debug, Default, PartialEq)]
pub(super) struct CatalogNode {
    /// The node-level fields, in registration format.
    record: CopiedNode,
    /// Services keyed by ID.
    pub(super) services: BTreeMap<String, CopiedService>,
    pub(super) checks: BTreeMap<String, CopiedCheck>,
    pub(super) is_server: bool,
}

/// The body of `/v1/catalog/register`.
#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
struct CopiedRegistration<'a> {
    #[serde(flatten)]
    node: &'a CopiedNode,
    service: Option<&'a CopiedService>,
    checks: Vec<&'a CopiedCheck>,
}

impl CatalogNode {
    pub(super) async fn list(cluster: &AgentHttpClient) -> Result<NodesByName, CliFailure> {
        Ok(Self::all_of(get(cluster, NODES_PATH, &[]).await?))
    }

    /// Converts a [`NODES_PATH`] response into a map of nodes, skipping nodes imported from peers.
    pub(super) fn all_of(dump: Vec<DumpedNode>) -> NodesByName {
        dump.into_iter()
            .filter(|node| node.peer_name.is_empty())
            .map(|node| (node.record.node.to_lowercase(), Self::of(node)))
            .collect()
    }

    fn of(node: DumpedNode) -> Self {
        let record = node.record.without_reserved_keys();
        let mut services: BTreeMap<_, _> = node
            .services
            .into_iter()
            .map(CopiedService::from)
            .map(|service| (service.id.clone(), service))
            .collect();
        let checks = node
            .checks
            .into_iter()
            .map(CopiedCheck::from)
            .map(|check| (check.id.clone(), check))
            .collect();
        let mirrors_server = record
            .node_meta
            .get(MIRROR_MARK)
            .is_some_and(|role| role == "server");
        let is_server = services.remove("consul").is_some() || mirrors_server;
        Self {
            record,
            services,
            checks,
            is_server,
        }
    }

    pub(super) fn name(&self) -> String {
        self.record.node.clone()
    }

    /// Returns `true` if both nodes have the same node ID, and are therefore the same machine.
    pub(super) fn has_same_id(&self, other: &Self) -> bool {
        self.record.id.is_some() && self.record.id == other.record.id
    }

    pub(super) fn has_agent(&self) -> bool {
        self.checks.contains_key(AGENT_CHECK)
    }

    pub(super) fn is_alive(&self) -> bool {
        [AGENT_CHECK, MIRRORED_AGENT_CHECK]
            .iter()
            .find_map(|id| self.checks.get(*id))
            .is_some_and(|check| check.status == "passing")
    }

    /// Returns `true` if the node is marked as a mirror and has no agent. The mark alone is not enough, because an
    /// agent that replaces a mirror may not have updated the metadata yet.
    pub(super) fn is_mirror(&self) -> bool {
        self.record.node_meta.contains_key(MIRROR_MARK) && !self.has_agent()
    }

    /// Builds the mirror of this node, adapting named ports to what the target cluster supports.
    pub(super) fn mirror(&self, support: NamedPortSupport) -> Self {
        let mut record = self.record.clone();
        // Clear the node ID, so that an agent can later register under the same name.
        record.id = None;
        let role = if self.is_server { "server" } else { "host" };
        record.node_meta.insert(MIRROR_MARK.into(), role.into());
        let services = self
            .services
            .iter()
            .map(|(id, service)| (id.clone(), service.for_callers(support)));
        let is_dead = self.has_agent() && !self.is_alive();
        let checks = self
            .checks
            .values()
            .filter(|check| check.id != MIRRORED_AGENT_CHECK)
            .map(|original| {
                let mut check = original.clone();
                check.definition = None;
                if check.id == AGENT_CHECK {
                    check.id = MIRRORED_AGENT_CHECK.into();
                }
                // Mark the service checks of a dead host as critical. Some clients, such as Fabio, ignore all node
                // checks except `serfHealth`, which a mirror cannot have.
                if is_dead && !check.service_id.is_empty() {
                    check.status = "critical".into();
                    check.output = Some(DEAD_AGENT_OUTPUT.into());
                }
                (check.id.clone(), check)
            });
        Self {
            record,
            services: services.collect(),
            checks: checks.collect(),
            is_server: self.is_server,
        }
    }

    /// Returns the requests that update `known` to match this node.
    ///
    /// Node checks are registered first, and each service is registered together with its checks, so that a service
    /// never appears healthy because its checks are missing.
    pub(super) fn requests(&self, known: Option<&Self>) -> Vec<NodeRequest> {
        let nothing = Self::default();
        let known = known.unwrap_or(&nothing);
        let changed_checks = |service_id: &str| -> Vec<&CopiedCheck> {
            self.checks
                .values()
                .filter(|check| check.service_id == service_id)
                .filter(|check| differs(known.checks.get(&check.id), check))
                .collect()
        };
        let register = |service, checks| {
            NodeRequest::Register(json!(CopiedRegistration {
                node: &self.record,
                service,
                checks,
            }))
        };
        let deregister = |field: &str, id: &String| {
            NodeRequest::Deregister(json!({"Node": self.record.node, field: id}))
        };
        let mut requests = Vec::new();
        let of_node = changed_checks("");
        if !of_node.is_empty() || differs(Some(&known.record), &self.record) {
            requests.push(register(None, of_node));
        }
        for (id, service) in &self.services {
            let checks = changed_checks(id);
            if !checks.is_empty() || differs(known.services.get(id), service) {
                requests.push(register(Some(service), checks));
            }
        }
        requests.extend(
            known
                .services
                .keys()
                .filter(|id| !self.services.contains_key(*id))
                .map(|id| deregister("ServiceID", id)),
        );
        requests.extend(
            known
                .checks
                .keys()
                .filter(|id| !self.checks.contains_key(*id))
                .map(|id| deregister("CheckID", id)),
        );
        requests
    }

    /// Returns `true` if this node contains all fields, services and checks of `wanted`.
    pub(super) fn contains(&self, wanted: &Self) -> bool {
        has_fields_of(&self.record, &wanted.record)
            && has_all(&self.services, &wanted.services)
            && has_all(&self.checks, &wanted.checks)
    }

    pub(super) fn removal(&self) -> NodeRequest {
        if self.is_mirror() && self.record.id.is_none() {
            return NodeRequest::RemoveMirror(self.name());
        }
        NodeRequest::Deregister(json!({"Node": self.record.node}))
    }
}

fn has_fields_of<T: Serialize + PartialEq>(stored: &T, wanted: &T) -> bool {
    stored == wanted || contains(&json!(stored), &json!(wanted))
}

fn has_all<T: Serialize + PartialEq>(
    stored: &BTreeMap<String, T>,
    wanted: &BTreeMap<String, T>,
) -> bool {
    wanted.iter().all(|(id, wanted)| {
        stored
            .get(id)
            .is_some_and(|stored| has_fields_of(stored, wanted))
    })
}

fn differs<T: Serialize + PartialEq>(known: Option<&T>, wanted: &T) -> bool {
    known.is_none_or(|known| !has_fields_of(known, wanted) || !has_fields_of(wanted, known))
}

/// Sends the requests for one node, and returns the first rejection message. The remaining requests are still sent
/// after a rejection.
pub(super) async fn send_all(
    client: &AgentHttpClient,
    requests: &[NodeRequest],
) -> Result<Option<String>, CliFailure> {
    let mut first = None;
    for request in requests {
        let refusal = match request {
            NodeRequest::Register(body) => {
                change(client, Method::PUT, "/v1/catalog/register", &[], body).await?
            }
            NodeRequest::Deregister(body) => {
                change(client, Method::PUT, "/v1/catalog/deregister", &[], body).await?
            }
            NodeRequest::RemoveMirror(name) => remove_mirror(client, name).await?,
            NodeRequest::Prune(name) => {
                change(
                    client,
                    Method::PUT,
                    &format!("/v1/agent/force-leave/{name}"),
                    &[("prune", "")],
                    &Value::Null,
                )
                .await?
                // Ignore the error that weft returns if the member was already removed.
                .filter(|why| !why.contains("no member is named"))
            }
        };
        first = first.or(refusal);
    }
    Ok(first)
}

/// Response of `/v1/catalog/node/NAME`.
#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct NodeLookup {
    node: NodeVersion,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct NodeVersion {
    #[serde(rename = "ID")]
    id: String,
    modify_index: u64,
}

/// Deletes a mirror node using compare-and-set. The deletion can race with the host's new agent, which registers the
/// same node with an ID.
async fn remove_mirror(client: &AgentHttpClient, name: &str) -> Result<Option<String>, CliFailure> {
    let found: Option<NodeLookup> = get(client, &format!("/v1/catalog/node/{name}"), &[]).await?;
    let Some(NodeLookup { node }) = found.filter(|found| found.node.id.is_empty()) else {
        return Ok(None);
    };
    let operations = json!([{"Node": {"Verb": "delete-cas", "Node": {"Node": name, "ModifyIndex": node.modify_index}}}]);
    let refusal = change(client, Method::PUT, "/v1/txn", &[], &operations).await?;
    Ok(refusal.filter(|why| !why.contains("index is stale")))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn node_of(listed: &Value) -> CatalogNode {
        CatalogNode::of(DumpedNode::deserialize(listed).unwrap())
    }

    fn registrations(node: &CatalogNode) -> Vec<Value> {
        let body = |request| match request {
            NodeRequest::Register(body) => body,
            other => panic!("{other:?}"),
        };
        node.requests(None).into_iter().map(body).collect()
    }

    #[test]
    fn copy_preserves_nested_settings_but_mirror_strips_them() {
        let config = json!({"unset": null, "ratio": 1.0, "limit": u64::MAX, "empty": ""});
        let node = node_of(&json!({
            "ID": "n1", "Node": "db", "Address": "10.0.0.1", "TaggedAddresses": null, "Meta": {"consul-version": "1", "rack": ""},
            "Services": [{
                "ID": "p", "Service": "db-proxy", "Kind": "connect-proxy", "Tags": null, "Address": "", "Port": 21000, "Meta": null,
                "TaggedAddresses": {"consul-virtual": {"Port": 1}, "wan": {"Address": "a", "Port": 0}},
                "Weights": {"Passing": 1, "Warning": 0}, "EnableTagOverride": true, "SocketPath": "/s", "Locality": {"Zone": "z"},
                "Proxy": {"DestinationServiceName": "db", "Config": config, "Newer": 1, "Mode": ""},
                "Connect": {"SidecarService": null}, "CreateIndex": 4,
            }],
            "Checks": [{
                "CheckID": "c", "Name": "n", "Status": "warning", "Output": "o", "Notes": "t", "ServiceID": "p", "ServiceTags": null,
                "Definition": {"TCP": "a:1", "Timeout": "0s"},
            }],
        }));
        let mut expected = json!({
            "ID": "n1", "Node": "db", "Address": "10.0.0.1", "NodeMeta": {"rack": ""},
            "Service": {
                "ID": "p", "Service": "db-proxy", "Kind": "connect-proxy", "Port": 21000, "Meta": {}, "Connect": {},
                "TaggedAddresses": {"wan": {"Address": "a", "Port": 0}},
                "Weights": {"Passing": 1}, "EnableTagOverride": true, "SocketPath": "/s", "Locality": {"Zone": "z"},
                "Proxy": {"DestinationServiceName": "db", "Config": config, "Newer": 1},
            },
            "Checks": [{
                "CheckID": "c", "Name": "n", "Status": "warning", "Output": "o", "Notes": "t", "ServiceID": "p",
                "Definition": {"TCP": "a:1"},
            }],
        });
        assert_eq!(registrations(&node)[1], expected);

        expected.as_object_mut().unwrap().remove("ID");
        expected["NodeMeta"][MIRROR_MARK] = "host".into();
        expected["Checks"][0]
            .as_object_mut()
            .unwrap()
            .remove("Definition");
        expected["Service"] = json!({
            "ID": "p", "Service": "db-proxy", "Kind": "connect-proxy", "Port": 21000, "Meta": {}, "Connect": {},
            "TaggedAddresses": {"wan": {"Address": "a"}}, "Weights": {"Passing": 1}, "Proxy": {"DestinationServiceName": "db"},
        });
        let mirror = node.mirror(NamedPortSupport::NoServices);
        assert_eq!(registrations(&mirror)[1], expected);
    }

    #[test]
    fn mirror_of_dead_host_marks_service_checks_critical() {
        for status in ["passing", "critical"] {
            let checks = json!([{"CheckID": AGENT_CHECK, "Status": status}, {"CheckID": "http", "ServiceID": "web", "Status": "passing"}]);
            let mirror = node_of(&json!({"Node": "a", "Checks": checks}))
                .mirror(NamedPortSupport::AllServices);
            assert_eq!(mirror.checks["http"].status, status);
            assert_eq!(mirror.checks[MIRRORED_AGENT_CHECK].status, status);
            assert!(mirror.is_mirror());
        }
    }

    #[test]
    fn unchanged_mirror_with_named_ports_is_not_registered_again() {
        let ports =
            json!([{"Name": "http", "Port": 80, "Default": true}, {"Name": "admin", "Port": 81}]);
        let original = json!({"Node": "a", "Services": [{"ID": "web", "Ports": ports}]});
        let mirror = node_of(&original).mirror(NamedPortSupport::AllServices);
        assert_eq!(json!(mirror.services["web"])["Ports"], ports);
        // The target cluster also reports the default port in `Port`.
        let listed = json!({"Node": "a", "Meta": {MIRROR_MARK: "host"}, "Services": [{"ID": "web", "Port": 80, "Ports": ports}]});
        let requests = mirror.requests(Some(&node_of(&listed)));
        assert!(requests.is_empty(), "{requests:?}");
    }
}
