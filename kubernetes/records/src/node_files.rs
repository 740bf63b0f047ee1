//! The files that the agent and the CNI plugin share on a node.

use std::net::IpAddr;
use std::path::PathBuf;

use serde::{Deserialize, Serialize};

/// Lost at a reboot, like the pods' network namespaces.
pub const RUN_DIR: &str = "/run/weft-pods";
pub const STATE_DIR: &str = "/var/lib/weft-pods";
/// In [`STATE_DIR`]: the namespaces of the mesh, one per line. New pods of others start without an agent.
pub const MESH_NAMESPACES: &str = "mesh-namespaces";
/// In [`RUN_DIR`]: a [`PodSandbox`] for each pod, named by its uid.
pub const SANDBOXES: &str = "sandboxes";
/// In [`RUN_DIR`]. The plugin sends a line with a pod's uid, and gets [`MAY_START`] or a reason. For a deletion it sends
/// the path of the network namespace, and waits until the agent closes the connection.
pub const AGENT_SOCKET: &str = "agent.sock";
pub const MAY_START: &str = "start";
/// In [`RUN_DIR`]. The plugin creates it at every call, which shows the installer that the container runtime finds the plugin.
pub const PLUGIN_CALLED: &str = "plugin-called";
/// The versions of the CNI specification that the plugin supports. Earlier ones have no chains.
pub const CNI_VERSIONS: [&str; 5] = ["0.3.0", "0.3.1", "0.4.0", "1.0.0", "1.1.0"];

/// The network of a pod, as the container runtime has made it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct PodSandbox {
    /// The runtime's id. A pod gets another sandbox if the first one fails.
    pub id: String,
    pub namespace: PathBuf,
    /// The first IPv4 address. Agents of version 0.1 read only this one.
    pub address: Option<IpAddr>,
    /// All addresses, of both families. Empty if a plugin of version 0.1 has noted the sandbox.
    pub addresses: Vec<IpAddr>,
}
