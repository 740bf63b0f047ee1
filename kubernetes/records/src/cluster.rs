//! What all agents of a Kubernetes cluster need to know.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr};

use serde::{Deserialize, Serialize};

/// The keys of the Kubernetes cluster with this name.
#[derive(Clone, Copy, Debug)]
pub struct ClusterKeys<'a>(pub &'a str);

impl ClusterKeys<'_> {
    /// Prefix of the keys of all clusters.
    pub const ALL: &'static str = "weft/kubernetes/clusters/";
    /// Prefix of the names of services, for all clusters. `shop/*` stands for a weft namespace. A value is the owner,
    /// `CLUSTER/NAMESPACE`.
    pub const NAMES: &'static str = "weft/kubernetes/names/";

    #[must_use]
    pub fn all(self) -> String {
        format!("{}{}/", Self::ALL, self.0)
    }

    /// Prefix of [`Self::settings`], [`Self::addresses`] and [`Self::routing`].
    #[must_use]
    pub fn shared(self) -> String {
        format!("{}shared/", self.all())
    }

    /// Has [`ClusterSettings`].
    #[must_use]
    pub fn settings(self) -> String {
        format!("{}settings", self.shared())
    }

    /// Has a part of the [`ClusterAddresses`].
    #[must_use]
    pub fn addresses(self, part: &str) -> String {
        format!("{}addresses/{part}", self.shared())
    }

    /// Has a part of the [`crate::routing::ClusterRouting`].
    #[must_use]
    pub fn routing(self, part: &str) -> String {
        format!("{}routing/{part}", self.shared())
    }

    /// Prefix of the [`crate::PodRecord`]s of a node, which follow by their uid.
    #[must_use]
    pub fn pods(self, node: &str) -> String {
        format!("{}nodes/{node}/", self.all())
    }

    /// Has the uids of the node's pods that were captured late, as a JSON list. The node's agent writes it, so it is outside [`Self::all`].
    #[must_use]
    pub fn late_pods(self, node: &str) -> String {
        format!("weft/kubernetes/late/{}/{node}", self.0)
    }
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct ClusterSettings {
    /// The namespaces that have the label of the mesh, or a pod with it.
    pub mesh_namespaces: BTreeSet<String>,
    /// The cluster's DNS server.
    pub resolver: Option<Ipv4Addr>,
    /// Calls to the Kubernetes API are not captured.
    pub api_addresses: Vec<IpAddr>,
}

/// The addresses of the Services and pods in the mesh. [`crate::routing`] has the other ports and addresses.
pub type ClusterAddresses = BTreeMap<IpAddr, Vec<AddressPort>>;

/// Where a call to a port leads.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct AddressPort {
    pub port: u16,
    /// A key. An agent without namespaces finds no instance of `shop/db`.
    pub service: String,
    /// Empty: the default port of the service.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub named_port: String,
    /// Only to the instance with this address, healthy or not.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_instance: bool,
}
