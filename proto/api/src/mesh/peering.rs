//! Responses of `/v1/peering/`, `/v1/peerings`, `/v1/exported-services` and `/v1/imported-services`.

use std::collections::BTreeMap;

use serde::Deserialize;

/// A peering with another cluster.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct PeeringEntry {
    #[serde(rename = "ID")]
    pub id: String,
    pub name: String,
    pub state: String,
    pub meta: BTreeMap<String, String>,
    #[serde(rename = "PeerID")]
    pub peer_id: String,
    pub peer_server_name: String,
    #[serde(rename = "PeerCAPems")]
    pub peer_ca_pems: Vec<String>,
    pub peer_server_addresses: Vec<String>,
    pub stream_status: PeeringStreamEntry,
    pub remote: PeeringRemoteEntry,
    pub create_index: u64,
    pub modify_index: u64,
}

/// The state of the replication stream of a peering. A time is empty if the event has never occurred.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct PeeringStreamEntry {
    pub imported_services: Vec<String>,
    pub exported_services: Vec<String>,
    pub last_heartbeat: String,
    pub last_send: String,
    pub last_receive: String,
    pub last_error: String,
}

/// The location of a peer.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct PeeringRemoteEntry {
    pub datacenter: String,
}

/// The response of `/v1/peering/token`.
#[derive(Clone, Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct PeeringTokenResponse {
    pub peering_token: String,
}

/// A step in `/v1/peering/NAME/diagnosis`.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct PeeringDiagnosisEntry {
    pub step: String,
    #[serde(rename = "OK")]
    pub is_ok: bool,
    pub detail: String,
    pub remedy: String,
}

/// A service in `/v1/exported-services`.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct ExportedServiceEntry {
    pub service: String,
    pub namespace: String,
    pub consumers: ExportConsumersEntry,
}

/// The clusters that may use an exported service.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct ExportConsumersEntry {
    pub peers: Vec<String>,
}

/// A service in `/v1/imported-services`.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct ImportedServiceEntry {
    pub service: String,
    pub namespace: String,
    pub source_peer: String,
}
