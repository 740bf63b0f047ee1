//! Types for the nodes, services and checks that the migration reads from one cluster and registers in the other.
//!
//! The `Copied*` types contain the fields that are preserved in a copy. They are deserialized from [pruned](pruned)
//! JSON, so empty fields are omitted both when reading and when writing. Nested settings that the migration does not
//! interpret are kept as raw JSON.

use std::collections::BTreeMap;

use serde::de::{DeserializeOwned, Error as _};
use serde::{Deserialize, Deserializer, Serialize};
use serde_json::{Map, Value};

use super::named_ports::{self, CopiedPorts, NamedPortSupport};
use super::portable::{pruned, selected};
use super::responses::or_default;

/// Prefix of reserved metadata keys and tagged addresses. Each cluster sets these entries itself and rejects them in
/// requests.
const RESERVED_PREFIX: &str = "consul-";
/// Proxy fields that callers of a service need. Other proxy fields are not mirrored.
const PROXY_FIELDS: [&str; 4] = [
    "DestinationServiceName",
    "DestinationServiceID",
    "LocalServiceAddress",
    "LocalServicePort",
];

/// A row of `/v1/internal/ui/nodes`.
#[derive(Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub(super) struct DumpedNode {
    /// Empty unless the node is imported from a peer.
    #[serde(deserialize_with = "or_default")]
    pub(super) peer_name: String,
    #[serde(deserialize_with = "or_default")]
    pub(super) services: Vec<DumpedService>,
    #[serde(deserialize_with = "or_default")]
    pub(super) checks: Vec<DumpedCheck>,
    #[serde(flatten, deserialize_with = "from_pruned")]
    pub(super) record: CopiedNode,
}

/// A registration in Consul's snapshot: a node, with at most one service or check.
#[derive(Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub(super) struct ArchivedRegistration {
    #[serde(deserialize_with = "or_default")]
    pub(super) datacenter: String,
    #[serde(deserialize_with = "or_default")]
    peer_name: String,
    service: Option<DumpedService>,
    check: Option<DumpedCheck>,
    #[serde(flatten, deserialize_with = "from_pruned")]
    record: CopiedNode,
}

impl ArchivedRegistration {
    pub(super) fn is_of_server(&self) -> bool {
        self.service
            .as_ref()
            .is_some_and(|dumped| dumped.service.service == "consul")
    }

    /// Groups the registrations by node.
    pub(super) fn into_nodes(registrations: Vec<Self>) -> Vec<DumpedNode> {
        let mut nodes = BTreeMap::new();
        for registration in registrations {
            let key = (
                registration.peer_name.clone(),
                registration.record.node.clone(),
            );
            let node = nodes.entry(key).or_insert_with(|| DumpedNode {
                peer_name: registration.peer_name,
                record: registration.record,
                ..DumpedNode::default()
            });
            node.services.extend(registration.service);
            node.checks.extend(registration.check);
        }
        nodes.into_values().collect()
    }
}

/// The node-level fields of a registration.
#[derive(Clone, Debug, Default, PartialEq, Deserialize, Serialize)]
#[serde(default, rename_all = "PascalCase")]
pub(super) struct CopiedNode {
    #[serde(rename = "ID", skip_serializing_if = "Option::is_none")]
    pub(super) id: Option<String>,
    pub(super) node: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    address: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    tagged_addresses: Option<BTreeMap<String, String>>,
    /// Node metadata. Node list responses call this field `Meta`.
    #[serde(alias = "Meta")]
    pub(super) node_meta: BTreeMap<String, String>,
}

impl CopiedNode {
    pub(super) fn without_reserved_keys(mut self) -> Self {
        self.node_meta.retain(|key, _| !is_reserved(key));
        self
    }
}

/// A service as returned by a cluster's node list.
#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
pub(super) struct DumpedService {
    /// Tagged addresses are not pruned, because their keys are user-defined.
    #[serde(default, deserialize_with = "or_default")]
    tagged_addresses: Map<String, Value>,
    #[serde(flatten, deserialize_with = "from_pruned")]
    service: CopiedService,
}

/// A service in a registration.
#[derive(Clone, Debug, Default, PartialEq, Deserialize, Serialize)]
#[serde(default, rename_all = "PascalCase")]
pub(super) struct CopiedService {
    #[serde(rename = "ID", skip_serializing_if = "String::is_empty")]
    pub(super) id: String,
    #[serde(skip_serializing_if = "String::is_empty")]
    service: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    kind: Option<String>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    tags: Vec<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    address: Option<String>,
    #[serde(flatten)]
    ports: CopiedPorts,
    meta: BTreeMap<String, String>,
    tagged_addresses: Value,
    connect: CopiedConnectSettings,
    #[serde(skip_serializing_if = "Option::is_none")]
    weights: Option<Value>,
    #[serde(skip_serializing_if = "Option::is_none")]
    proxy: Option<Value>,
    #[serde(skip_serializing_if = "Option::is_none")]
    enable_tag_override: Option<bool>,
    #[serde(skip_serializing_if = "Option::is_none")]
    socket_path: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    locality: Option<Value>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Deserialize, Serialize)]
#[serde(default, rename_all = "PascalCase")]
struct CopiedConnectSettings {
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    native: bool,
}

impl From<DumpedService> for CopiedService {
    fn from(mut dumped: DumpedService) -> Self {
        dumped.tagged_addresses.retain(|key, _| !is_reserved(key));
        let mut service = dumped.service;
        service.tagged_addresses = dumped.tagged_addresses.into();
        service.meta.retain(|key, _| !is_reserved(key));
        named_ports::normalize(&mut service.ports);
        service
    }
}

impl CopiedService {
    /// Returns a copy with only the fields that callers of the service need. Consul 1.8 rejects fields that were added
    /// in later versions.
    pub(super) fn for_callers(&self, support: NamedPortSupport) -> Self {
        let mut ports = self.ports.clone();
        support.adapt(&mut ports, self.kind.is_some() || self.connect.native);
        let proxy = self.proxy.as_ref().unwrap_or(&Value::Null);
        Self {
            id: self.id.clone(),
            service: self.service.clone(),
            kind: self.kind.clone(),
            tags: self.tags.clone(),
            address: self.address.clone(),
            ports,
            meta: self.meta.clone(),
            tagged_addresses: pruned(&self.tagged_addresses),
            connect: self.connect,
            weights: self.weights.clone(),
            proxy: Some(selected(proxy, &PROXY_FIELDS)),
            ..Self::default()
        }
    }
}

/// A check as returned by a cluster's node list.
#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
pub(super) struct DumpedCheck {
    /// Deserialized separately, because pruning removes every `Status` field. In other record types, `Status` is
    /// computed by the cluster.
    #[serde(default, deserialize_with = "or_default")]
    status: String,
    #[serde(flatten, deserialize_with = "from_pruned")]
    check: CopiedCheck,
}

/// A check in a registration.
#[derive(Clone, Debug, Default, PartialEq, Deserialize, Serialize)]
#[serde(default, rename_all = "PascalCase")]
pub(super) struct CopiedCheck {
    #[serde(rename = "CheckID")]
    pub(super) id: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) name: Option<String>,
    pub(super) status: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) output: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) notes: Option<String>,
    /// Empty for a node-level check.
    #[serde(rename = "ServiceID", skip_serializing_if = "String::is_empty")]
    pub(super) service_id: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) definition: Option<Value>,
}

impl From<DumpedCheck> for CopiedCheck {
    fn from(dumped: DumpedCheck) -> Self {
        Self {
            status: dumped.status,
            ..dumped.check
        }
    }
}

fn is_reserved(key: &str) -> bool {
    key.starts_with(RESERVED_PREFIX)
}

fn from_pruned<'de, D: Deserializer<'de>, T: DeserializeOwned>(from: D) -> Result<T, D::Error> {
    serde_json::from_value(pruned(&Value::deserialize(from)?)).map_err(D::Error::custom)
}
