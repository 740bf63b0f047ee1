//! Responses of `/v1/catalog/`, and the nodes and services that other responses contain.

use std::collections::BTreeMap;

use serde::Deserialize;

/// A node, as in `/v1/catalog/nodes`.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct CatalogNodeEntry {
    #[serde(rename = "ID")]
    pub id: String,
    pub node: String,
    pub address: String,
    pub datacenter: String,
    /// The peer from which the node is imported, or empty for a node of this cluster.
    pub peer_name: String,
    pub tagged_addresses: BTreeMap<String, String>,
    /// Named `NodeMeta` in responses from `/v1/catalog/service/`.
    #[serde(alias = "NodeMeta")]
    pub meta: BTreeMap<String, String>,
}

/// An instance of a service, as in `/v1/agent/services`, `/v1/catalog/node/` and `/v1/health/service/`.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct ServiceInstanceEntry {
    #[serde(rename = "ID")]
    pub id: String,
    pub service: String,
    pub namespace: String,
    /// Empty for an ordinary service.
    pub kind: String,
    pub address: String,
    pub port: u16,
    pub tags: Vec<String>,
    pub meta: BTreeMap<String, String>,
    pub proxy: ProxyDestinationEntry,
}

/// The instance that a sidecar proxy belongs to. Empty for other services.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct ProxyDestinationEntry {
    pub destination_service_name: String,
    #[serde(rename = "DestinationServiceID")]
    pub destination_service_id: String,
    /// Address of the application. Empty means `127.0.0.1`.
    pub local_service_address: String,
    /// Port of the application, or 0 if the application has no port.
    pub local_service_port: i64,
}

/// The response of `/v1/catalog/node/NAME`.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct NodeServicesResponse {
    /// `None` if the node does not exist.
    pub node: Option<CatalogNodeEntry>,
    /// The node's service instances, keyed by ID.
    pub services: BTreeMap<String, ServiceInstanceEntry>,
}
