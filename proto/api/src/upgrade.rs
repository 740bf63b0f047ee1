//! Responses of `/v1/operator/upgrade`.

use serde::Deserialize;

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct UpgradeStatusResponse {
    /// The members that have not left, servers first.
    pub members: Vec<UpgradeMemberEntry>,
}

/// The version of one machine.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct UpgradeMemberEntry {
    pub node: String,
    /// True if the agent is too old to enforce a security setting that applies to its proxies.
    pub ignores_protections: bool,
}
