//! The settings of `weft capture`.

use std::path::PathBuf;

/// Settings for the capture helper.
#[derive(Debug)]
pub struct HelperConfig {
    /// Path of the helper's Unix socket. Only the helper's user and root can connect.
    pub socket: PathBuf,
    /// Directories containing the network namespaces that the helper may enter.
    pub namespace_dirs: Vec<PathBuf>,
    /// Directory in which the networks covered by the gate are persisted, so that the gate can be restored after a
    /// reboot.
    pub data_dir: Option<PathBuf>,
    /// True on a Kubernetes node, where the helper installs no gate and takes over the socket from its predecessor.
    pub is_for_pods: bool,
}
