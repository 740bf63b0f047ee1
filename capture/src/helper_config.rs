//! The settings of `weft capture`.

use std::path::PathBuf;

/// Settings of the helper.
#[derive(Debug)]
pub struct HelperConfig {
    /// Where it listens. Only its own user and root can connect.
    pub socket: PathBuf,
    /// Directories with the namespaces that it may enter.
    pub namespace_dirs: Vec<PathBuf>,
    /// Where it saves the held networks, to hold them again after a reboot.
    pub data_dir: Option<PathBuf>,
    /// On a Kubernetes node it sets no gate, and takes the socket from the helper that it replaces.
    pub is_for_pods: bool,
}
