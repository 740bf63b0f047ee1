//! Responses of `/v1/operator/upgrade` and `/v1/operator/upgrade/finalize`.

use serde::Deserialize;

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct UpgradeStatusResponse {
    pub cluster_version: u64,
    pub target_version: u64,
    pub finalized: bool,
    /// The time of the automatic finalization, if one is scheduled.
    pub finalize_at: Option<String>,
    pub waiting_for: Vec<String>,
    /// The members that have not left, servers first.
    pub members: Vec<UpgradeMemberEntry>,
}

/// The version of one machine.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct UpgradeMemberEntry {
    pub node: String,
    pub server: bool,
    pub alive: bool,
    pub build: String,
    pub version: u64,
    /// True if the agent is too old to enforce a security setting that applies to its proxies.
    pub ignores_protections: bool,
}
