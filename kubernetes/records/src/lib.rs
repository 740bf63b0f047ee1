//! What the parts of weft on Kubernetes tell each other (ADR 56).
//!
//! Owns: the values that the controller writes to the key/value store for agents, and the files and the socket that an agent shares
//! with the CNI plugin. Parts of different versions read them, so a new field needs a default.
//! Never: does any IO.
#![forbid(unsafe_code)]

mod cluster;
pub mod node_files;
mod pod;

pub use cluster::{AddressPort, ClusterAddresses, ClusterKeys, ClusterSettings};
pub use pod::{CalledService, CaptureExceptions, LoopbackUpstream, MeshPod, PodPort, PodRecord};

/// Port in a pod to which the connections of its callers are redirected.
pub const CALLERS_PORT: u16 = 15_006;
/// Key in the metadata of an instance that has the name of its pod.
pub const POD_META: &str = "pod-name";
