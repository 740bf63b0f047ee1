//! The files that the agent and the CNI plugin share on a node.

use std::net::IpAddr;
use std::path::PathBuf;

use serde::{Deserialize, Serialize};

/// Directory for runtime state. Like the pods' network namespaces, its contents are lost on reboot.
pub const RUN_DIR: &str = "/run/weft-pods";
pub const STATE_DIR: &str = "/var/lib/weft-pods";
/// Name of the file in [`STATE_DIR`] that lists the mesh namespaces, one per line. Pods in other namespaces can start
/// without an agent.
pub const MESH_NAMESPACES: &str = "mesh-namespaces";
/// Name of the directory in [`RUN_DIR`] that contains a [`PodSandbox`] file for each pod, named after the pod's UID.
pub const SANDBOXES: &str = "sandboxes";
/// Name of the agent's socket in [`RUN_DIR`].
///
/// For a new pod, the plugin sends a line with the pod's UID, and receives [`MAY_START`] or an error message. For a
/// deleted pod, the plugin sends the path of the network namespace, and waits until the agent closes the connection.
pub const AGENT_SOCKET: &str = "agent.sock";
pub const MAY_START: &str = "start";
/// Name of the file in [`RUN_DIR`] that the plugin creates on every call. The installer uses the file to confirm that
/// the container runtime can find the plugin.
pub const PLUGIN_CALLED: &str = "plugin-called";
/// The versions of the CNI specification that the plugin supports. Earlier versions do not support plugin chaining.
pub const CNI_VERSIONS: [&str; 5] = ["0.3.0", "0.3.1", "0.4.0", "1.0.0", "1.1.0"];

/// The network sandbox that the container runtime created for a pod.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct PodSandbox {
    /// The sandbox ID assigned by the runtime. A pod gets a new sandbox if its previous sandbox fails.
    pub id: String,
    pub namespace: PathBuf,
    /// The first IPv4 address. Agents of version 0.1 read this field instead of `addresses`.
    pub address: Option<IpAddr>,
    /// All IPv4 and IPv6 addresses. Empty if the file was written by version 0.1 of the plugin.
    pub addresses: Vec<IpAddr>,
}
