//! The response of `/v1/agent/containers`.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

#[derive(Clone, Debug, Default, Deserialize, Serialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct AgentContainersResponse {
    /// True if the agent watches containers or pods.
    pub enabled: bool,
    pub containers: Vec<LabeledContainerEntry>,
    /// Problems that affect the whole host.
    pub problems: Vec<String>,
    /// `None` if the agent does not watch containers, or is too old to list Compose projects.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub projects: Option<Vec<ProjectContainerEntry>>,
}

/// A running container with weft's labels.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct LabeledContainerEntry {
    #[serde(rename = "ID")]
    pub id: String,
    pub name: String,
    pub services: Vec<String>,
    /// The state, such as `registered` or `captured`.
    pub state: String,
    pub problems: Vec<String>,
}

/// A running container of a Compose project, with or without weft's labels.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct ProjectContainerEntry {
    pub name: String,
    pub project: String,
    pub compose_service: String,
    /// Catalog key of the container's service, or empty if it is not registered.
    pub service: String,
    pub in_mesh: bool,
    pub labels: BTreeMap<String, String>,
    /// Published ports, excluding ports published only on loopback.
    pub published_ports: BTreeSet<u16>,
    #[serde(rename = "UDPPorts")]
    pub udp_ports: Vec<u16>,
    /// `host` or `container`. Empty if the container has its own network namespace.
    pub network_mode: String,
}
