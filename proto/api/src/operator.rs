//! Responses of `/v1/operator/` about Raft, autopilot, usage and machines.

use std::collections::BTreeMap;

use serde::Deserialize;

/// The response of `/v1/operator/raft/configuration`.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct RaftConfigurationResponse {
    pub servers: Vec<RaftServerEntry>,
}

/// A server in the Raft configuration.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct RaftServerEntry {
    #[serde(rename = "ID")]
    pub id: String,
    pub node: String,
    pub address: String,
    pub leader: bool,
    pub voter: bool,
    pub protocol_version: String,
    /// Older versions of Consul omit this field.
    pub last_index: Option<u64>,
}

/// The response of `/v1/operator/raft/transfer-leader`.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct LeaderTransferResponse {
    pub success: Option<bool>,
}

/// The response of `/v1/operator/autopilot/state`.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct AutopilotStateResponse {
    pub healthy: bool,
    pub failure_tolerance: i64,
    /// The servers by Raft ID.
    pub servers: BTreeMap<String, AutopilotServerEntry>,
}

/// The health of a server.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct AutopilotServerEntry {
    #[serde(rename = "ID")]
    pub id: String,
    pub name: String,
    pub address: String,
    /// The status in the gossip pool, such as `alive`.
    pub node_status: String,
    pub version: String,
    /// Time since the last contact with the leader, as a duration string such as `12ms`.
    pub last_contact: String,
    pub last_term: u64,
    pub last_index: u64,
    pub healthy: bool,
    /// Empty until a newly elected leader has checked the server.
    pub stable_since: String,
    /// The role in Raft, such as `leader` or `voter`.
    pub status: String,
    /// `voter`, `non-voter` or `read-replica`.
    pub node_type: String,
}

/// The response of `/v1/operator/autopilot/configuration`.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct AutopilotSettingsResponse {
    pub cleanup_dead_servers: bool,
    /// A duration such as `200ms`.
    pub last_contact_threshold: String,
    pub max_trailing_logs: u64,
    pub min_quorum: u64,
    /// A duration such as `10s`.
    pub server_stabilization_time: String,
    pub redundancy_zone_tag: String,
    pub disable_upgrade_migration: bool,
    pub upgrade_version_tag: String,
    pub modify_index: u64,
}

/// The response of `/v1/operator/usage`.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct OperatorUsageResponse {
    /// The counts by datacenter.
    pub usage: BTreeMap<String, DatacenterUsageEntry>,
}

/// The number of registered objects in a datacenter.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct DatacenterUsageEntry {
    pub nodes: i64,
    pub services: i64,
    pub service_instances: i64,
    pub billable_service_instances: i64,
    /// The number of instances by kind, such as `connect-proxy`.
    pub connect_service_instances: BTreeMap<String, i64>,
}

/// A machine in `/v1/operator/revoked`.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct RevokedNodeEntry {
    pub node: String,
    pub revoked_at: String,
    /// Whether another machine has joined with the same name.
    pub has_successor: bool,
}

/// The response to revoking a node. Older servers send only the tokens and services.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct NodeRevocationResponse {
    pub datacenter: String,
    /// Whether the datacenter has any record of the machine.
    pub known: Option<bool>,
    /// Accessor IDs of the deleted tokens.
    pub deleted_tokens: Vec<String>,
    pub cut_off_services: Vec<String>,
    pub cut_off_remote_services: Vec<RemoteCutOffEntry>,
    /// The steps that the operator still has to perform.
    pub remaining: Option<Vec<String>>,
}

/// A service in another datacenter that had its leaf certificates invalidated by a revocation.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct RemoteCutOffEntry {
    pub datacenter: String,
    pub service: String,
}

/// The response of `/v1/operator/machine-services/NODE`.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct MachineServicesResponse {
    pub services: Vec<String>,
    pub gateways: Vec<String>,
    pub read_namespaces: Vec<String>,
}
