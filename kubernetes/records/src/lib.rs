//! What the parts of weft on Kubernetes tell each other (ADR 56).
//!
//! Owns: the values that the controller writes to the key/value store for agents, and the files and the socket that an agent shares
//! with the CNI plugin. Parts of different versions read them, so a new field needs a default.
//! Never: does any IO.
#![forbid(unsafe_code)]

mod cluster;
pub mod node_files;
mod pod;
pub mod routing;

pub use cluster::{AddressPort, ClusterAddresses, ClusterKeys, ClusterSettings};
pub use pod::{
    CaptureExceptions, LoopbackUpstream, MeshPod, PodPort, PodRecord, PodService, PortProtocol,
};

/// Port in a pod to which the connections of its callers are redirected.
pub const CALLERS_PORT: u16 = 15_006;
/// Key in the metadata of an instance that has the name of its pod.
pub const POD_META: &str = "pod-name";
/// Key in the metadata of an instance that has the Kubernetes namespace of its pod.
pub const NAMESPACE_META: &str = "k8s-namespace";
/// Key in the metadata of what a controller has written; the value is the name of its cluster.
pub const CLUSTER_META: &str = "weft-cluster";
/// Key in the metadata of a pod's instance for its owner, `CLUSTER/NAMESPACE`. Containers have their Compose project in it.
pub const PROJECT_META: &str = "weft-project";
/// The pods of a node are registered on one with this suffix, whose health does not depend on an agent.
pub const POD_NODE_SUFFIX: &str = "-virtual";

/// The node whose agent runs the proxies of a node in the catalog. `has_meta`: whether its metadata has a key.
pub fn agent_node(node: &str, has_meta: impl FnOnce(&str) -> bool) -> &str {
    node.strip_suffix(POD_NODE_SUFFIX)
        .filter(|_| has_meta(CLUSTER_META))
        .unwrap_or(node)
}

fn is_default<T: Default + PartialEq>(value: &T) -> bool {
    *value == T::default()
}
