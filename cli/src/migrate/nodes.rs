//! Nodes with their services and checks, and their copies in the other cluster.
//!
//! A *mirror* stands for a node of the other cluster, with its health. It has no agent, and a mark in its metadata.
//!
//! Owns: what a copy contains, and the requests that make a node equal to one. Never: decides which nodes are copied.

use std::collections::BTreeMap;

use http::Method;
use serde::Deserialize;
use serde_json::{Value, json};
use weft_proto::migration::{AGENT_CHECK, MIRRORED_AGENT_CHECK};

use super::api::{change, get, items};
use super::named_ports::{self, NamedPortSupport};
use super::portable::{contains, selected};
use super::responses::ListedMember;
use crate::client::AgentHttpClient;
use crate::failure::CliFailure;
use crate::output::field_text;

/// The list of all nodes with their services and checks.
pub(super) const NODES_PATH: &str = "/v1/internal/ui/nodes";
/// Key in the metadata of a mirror; its value is `server` or `host`.
const MIRROR_MARK: &str = "weft-migrate-mirror";
const DEAD_AGENT_OUTPUT: &str = "Agent not live or unreachable";

/// What callers need of a service. Consul 1.8 refuses the fields of later versions.
const CALLER_FIELDS: [&str; 9] = [
    "ID",
    "Service",
    "Kind",
    "Tags",
    "Address",
    "Port",
    "Meta",
    "Weights",
    "TaggedAddresses",
];
const PROXY_FIELDS: [&str; 4] = [
    "DestinationServiceName",
    "DestinationServiceID",
    "LocalServiceAddress",
    "LocalServicePort",
];
const CHECK_FIELDS: [&str; 5] = ["CheckID", "Name", "Output", "Notes", "ServiceID"];

/// Nodes by their names in lower case.
pub(super) type NodesByName = BTreeMap<String, CatalogNode>;

/// A change of one node in a cluster.
#[derive(Debug)]
pub(super) enum NodeRequest {
    Register(Value),
    Deregister(Value),
    /// Removes the mirror of this name, unless an agent has taken its place meanwhile.
    RemoveMirror(String),
    /// Removes the member of this name from the gossip pool, and with it its node.
    Prune(String),
}

impl NodeRequest {
    /// Gives a live member of Consul its `serfHealth`. If it joins within minutes after it was pruned, Consul's leader adds the
    /// check only at its next reconciliation, up to a minute later.
    pub(super) fn mark_alive(member: &ListedMember) -> Self {
        let check = json!({"CheckID": AGENT_CHECK, "Name": "Serf Health Status", "Status": "passing", "Output": "Agent alive and reachable"});
        Self::Register(
            json!({"Node": member.name, "Address": member.addr, "SkipNodeUpdate": true, "Check": check}),
        )
    }
}

#[derive(Clone, Debug, Default, PartialEq)]
pub(super) struct CatalogNode {
    /// The node's own fields, as a registration has them.
    record: Value,
    /// By their ids.
    pub(super) services: BTreeMap<String, Value>,
    pub(super) checks: BTreeMap<String, Value>,
    pub(super) is_server: bool,
}

impl CatalogNode {
    pub(super) async fn list(cluster: &AgentHttpClient) -> Result<NodesByName, CliFailure> {
        Ok(Self::all_of(&get(cluster, NODES_PATH, &[]).await?))
    }

    /// The nodes in a response of [`NODES_PATH`], without those that are imported from peers.
    pub(super) fn all_of(dump: &Value) -> NodesByName {
        let own = items(dump)
            .iter()
            .filter(|node| field_text(node, "PeerName").is_empty());
        own.map(|node| (field_text(node, "Node").to_lowercase(), Self::of(node)))
            .collect()
    }

    fn of(node: &Value) -> Self {
        let mut record = selected(node, &["ID", "Node", "Address", "TaggedAddresses"]);
        record["NodeMeta"] = without_reserved(&node["Meta"]);
        let services = items(&node["Services"]).iter().map(|given| {
            let mut service = selected(
                given,
                &[
                    &CALLER_FIELDS[..],
                    &[
                        "Proxy",
                        "EnableTagOverride",
                        "SocketPath",
                        "Ports",
                        "Locality",
                    ],
                ]
                .concat(),
            );
            service["Connect"] = selected(&given["Connect"], &["Native"]);
            for map in ["Meta", "TaggedAddresses"] {
                service[map] = without_reserved(&given[map]);
            }
            named_ports::normalize(&mut service);
            (field_text(given, "ID"), service)
        });
        let checks = items(&node["Checks"]).iter().map(|given| {
            let mut check = selected(given, &[&CHECK_FIELDS[..], &["Definition"]].concat());
            check["Status"] = given["Status"].clone();
            (field_text(given, "CheckID"), check)
        });
        let mut services: BTreeMap<_, _> = services.collect();
        let is_server =
            services.remove("consul").is_some() || record["NodeMeta"][MIRROR_MARK] == "server";
        Self {
            record,
            services,
            checks: checks.collect(),
            is_server,
        }
    }

    pub(super) fn name(&self) -> String {
        field_text(&self.record, "Node")
    }

    /// Whether both are the same machine.
    pub(super) fn has_id_of(&self, other: &Self) -> bool {
        self.record["ID"].is_string() && self.record["ID"] == other.record["ID"]
    }

    pub(super) fn has_agent(&self) -> bool {
        self.checks.contains_key(AGENT_CHECK)
    }

    pub(super) fn is_alive(&self) -> bool {
        [AGENT_CHECK, MIRRORED_AGENT_CHECK]
            .iter()
            .find_map(|id| self.checks.get(*id))
            .is_some_and(|check| check["Status"] == "passing")
    }

    /// An agent that takes over a mirror may not have replaced its metadata yet.
    pub(super) fn is_mirror(&self) -> bool {
        self.record["NodeMeta"].get(MIRROR_MARK).is_some() && !self.has_agent()
    }

    /// The mirror of this node for a cluster with this support for named ports.
    pub(super) fn mirror(&self, support: NamedPortSupport) -> Self {
        // Without the id, an agent can take over the name.
        let mut record = selected(
            &self.record,
            &["Node", "Address", "TaggedAddresses", "NodeMeta"],
        );
        record["NodeMeta"][MIRROR_MARK] = (if self.is_server { "server" } else { "host" }).into();
        let services = self.services.iter().map(|(id, given)| {
            let mut service =
                selected(given, &[&CALLER_FIELDS[..], &["Connect", "Ports"]].concat());
            support.adapt(&mut service);
            service["Proxy"] = selected(&given["Proxy"], &PROXY_FIELDS);
            (id.clone(), service)
        });
        let is_dead = self.has_agent() && !self.is_alive();
        let checks = self
            .checks
            .iter()
            .filter(|(id, _)| *id != MIRRORED_AGENT_CHECK)
            .map(|(id, given)| {
                let id = if id == AGENT_CHECK {
                    MIRRORED_AGENT_CHECK
                } else {
                    id
                };
                let mut check = selected(given, &CHECK_FIELDS);
                (check["CheckID"], check["Status"]) = (id.into(), given["Status"].clone());
                // Some clients, such as Fabio, look at no check of a node but `serfHealth`, which a mirror cannot have.
                if is_dead && check.get("ServiceID").is_some() {
                    check["Status"] = "critical".into();
                    check["Output"] = DEAD_AGENT_OUTPUT.into();
                }
                (id.to_owned(), check)
            });
        Self {
            record,
            services: services.collect(),
            checks: checks.collect(),
            is_server: self.is_server,
        }
    }

    /// The requests that turn `known` into this node. A service comes with its checks, and after those of the
    /// node, so that it is never healthy for lack of them.
    pub(super) fn requests(&self, known: Option<&Self>) -> Vec<NodeRequest> {
        let nothing = Self::default();
        let known = known.unwrap_or(&nothing);
        let differs = |known: Option<&Value>, wanted: &Value| {
            known.is_none_or(|known| !contains(known, wanted) || !contains(wanted, known))
        };
        let changed_checks = |service: &str| -> Vec<Value> {
            let changed = self.checks.iter().filter(|(id, check)| {
                field_text(check, "ServiceID") == service && differs(known.checks.get(*id), check)
            });
            changed.map(|(_, check)| check.clone()).collect()
        };
        let register = |service: Option<&Value>, checks: Vec<Value>| {
            let mut body = self.record.clone();
            (body["Service"], body["Checks"]) = (service.cloned().into(), checks.into());
            NodeRequest::Register(body)
        };
        let deregister = |field: &str, id: &String| {
            NodeRequest::Deregister(json!({"Node": self.record["Node"], field: id}))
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

    /// Whether this node has everything of `wanted`.
    pub(super) fn contains(&self, wanted: &Self) -> bool {
        let has_all = |own: &BTreeMap<String, Value>, wanted: &BTreeMap<String, Value>| {
            wanted
                .iter()
                .all(|(id, wanted)| own.get(id).is_some_and(|own| contains(own, wanted)))
        };
        contains(&self.record, &wanted.record)
            && has_all(&self.services, &wanted.services)
            && has_all(&self.checks, &wanted.checks)
    }

    pub(super) fn removal(&self) -> NodeRequest {
        if self.is_mirror() && self.record.get("ID").is_none() {
            return NodeRequest::RemoveMirror(self.name());
        }
        NodeRequest::Deregister(json!({"Node": self.record["Node"]}))
    }
}

/// Sends the requests for one node, and returns the first refusal. A refused service does not keep the others from being copied.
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
                // weft refuses if it has forgotten the member already.
                .filter(|why| !why.contains("no member is named"))
            }
        };
        first = first.or(refusal);
    }
    Ok(first)
}

/// `/v1/catalog/node/NAME`.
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

/// By compare-and-set: this happens just when the host's next agent registers, which gives the node an id.
async fn remove_mirror(client: &AgentHttpClient, name: &str) -> Result<Option<String>, CliFailure> {
    let found: Option<NodeLookup> = get(client, &format!("/v1/catalog/node/{name}"), &[]).await?;
    let Some(NodeLookup { node }) = found.filter(|found| found.node.id.is_empty()) else {
        return Ok(None);
    };
    let operations = json!([{"Node": {"Verb": "delete-cas", "Node": {"Node": name, "ModifyIndex": node.modify_index}}}]);
    let refusal = change(client, Method::PUT, "/v1/txn", &[], &operations).await?;
    Ok(refusal.filter(|why| !why.contains("index is stale")))
}

/// Each cluster sets these keys itself, and refuses them in requests.
fn without_reserved(map: &Value) -> Value {
    let members = map
        .as_object()
        .into_iter()
        .flatten()
        .filter(|(name, _)| !name.starts_with("consul-"));
    Value::Object(
        members
            .map(|(name, value)| (name.clone(), value.clone()))
            .collect(),
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_instances_of_a_dead_host_are_critical_on_its_mirror() {
        for status in ["passing", "critical"] {
            let checks = json!([{"CheckID": AGENT_CHECK, "Status": status}, {"CheckID": "http", "ServiceID": "web", "Status": "passing"}]);
            let mirror = CatalogNode::of(&json!({"Node": "a", "Checks": checks}))
                .mirror(NamedPortSupport::AllServices);
            assert_eq!(mirror.checks["http"]["Status"], status);
            assert_eq!(mirror.checks[MIRRORED_AGENT_CHECK]["Status"], status);
            assert!(mirror.is_mirror());
        }
    }

    #[test]
    fn a_mirror_has_the_named_ports_and_is_written_once() {
        let ports =
            json!([{"Name": "http", "Port": 80, "Default": true}, {"Name": "admin", "Port": 81}]);
        let original = json!({"Node": "a", "Services": [{"ID": "web", "Ports": ports}]});
        let mirror = CatalogNode::of(&original).mirror(NamedPortSupport::AllServices);
        assert_eq!(mirror.services["web"]["Ports"], ports);
        // The other cluster lists the default port, too.
        let listed = json!({"Node": "a", "Meta": {MIRROR_MARK: "host"}, "Services": [{"ID": "web", "Port": 80, "Ports": ports}]});
        let requests = mirror.requests(Some(&CatalogNode::of(&listed)));
        assert!(requests.is_empty(), "{requests:?}");
    }
}
