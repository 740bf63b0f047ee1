//! The response of `/v1/agent/host`, with the field names that Consul uses. Sizes are in bytes.

use serde::Deserialize;

/// Information about the agent's machine. The numbers in a section are zero if the agent could not read the section.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct AgentHostResponse {
    pub memory: HostMemoryEntry,
    pub disk: HostDiskEntry,
}

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default)]
pub struct HostMemoryEntry {
    pub total: u64,
    pub available: u64,
}

/// Usage of the root file system.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct HostDiskEntry {
    pub total: u64,
    /// Space that is available to unprivileged users.
    pub free: u64,
    pub inodes_total: u64,
    pub inodes_free: u64,
}
