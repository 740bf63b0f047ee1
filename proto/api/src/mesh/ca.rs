//! Responses about the mesh's CA (`/v1/connect/ca/`, `/v1/operator/ca/`) and the cluster's CA (`/v1/operator/tls/ca`).
//!
//! Times are in RFC 3339 format.

use std::collections::BTreeMap;

use serde::{Deserialize, Deserializer};

/// The response of `/v1/connect/ca/roots`.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct MeshRootsResponse {
    pub trust_domain: String,
    #[serde(deserialize_with = "known_roots")]
    pub roots: Vec<MeshRootEntry>,
}

/// Deserializes a list of roots, skipping `null` items. An agent writes `null` for a certificate that it cannot parse.
fn known_roots<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Vec<MeshRootEntry>, D::Error> {
    let roots = Vec::<Option<MeshRootEntry>>::deserialize(deserializer)?;
    Ok(roots.into_iter().flatten().collect())
}

/// A root certificate of the mesh.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct MeshRootEntry {
    #[serde(rename = "ID")]
    pub id: String,
    pub active: bool,
    pub not_before: String,
    pub not_after: String,
    /// Empty for the active root.
    pub rotated_out_at: String,
    pub private_key_type: String,
    pub private_key_bits: u32,
}

/// The response of `/v1/operator/ca/leaves`.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct IssuedLeavesResponse {
    /// The certificates, sorted by expiry time with the earliest first.
    pub leaves: Vec<IssuedLeafEntry>,
}

/// A leaf certificate that the CA has issued.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct IssuedLeafEntry {
    pub node: String,
    pub service: String,
    pub valid_before: String,
    pub serial_number: String,
    #[serde(rename = "RootID")]
    pub root_id: String,
}

/// The response of `/v1/operator/ca/provider`.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct CaProviderResponse {
    pub provider: String,
    /// Reason ID; empty if the provider can sign certificates.
    pub reason: String,
    pub problem: String,
    /// Expiry time of the provider's token. Set only if the token cannot be renewed.
    pub token_expires: Option<String>,
}

/// The response to a CA rotation, certificate cut-off or root retirement request.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct CaChangeResponse {
    #[serde(rename = "ActiveRootID")]
    pub active_root_id: String,
    pub report: String,
}

/// The response of `/v1/operator/tls/ca`.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct ClusterCaResponse {
    /// The current CA, followed by the CAs that are being replaced.
    pub roots: Vec<ClusterCaRootEntry>,
    /// Whether the servers can sign certificates with the current CA.
    pub has_signer: bool,
    /// Nodes that do not trust the current CA yet.
    pub not_trusting: Vec<String>,
    /// Nodes that do not yet have a certificate issued by the current CA.
    pub not_renewed: Vec<String>,
    /// The reason that each node cannot switch to the current CA, keyed by node name.
    pub obstacles: BTreeMap<String, String>,
}

/// A CA that the cluster trusts.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct ClusterCaRootEntry {
    #[serde(rename = "ID")]
    pub id: String,
    pub name: String,
    pub not_after: String,
}
