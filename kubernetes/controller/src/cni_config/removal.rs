//! Removes the plugin and the agent's keys from a node.

use std::os::unix::net::UnixStream;
use std::path::Path;

use anyhow::Context as _;
use weft_base::durable_file;
use weft_pod_records::node_files::{
    AGENT_SOCKET, MESH_NAMESPACES, PLUGIN_CALLED, RUN_DIR, SANDBOXES, STATE_DIR,
};

use super::{CniOptions, PLUGIN, POLL_INTERVAL, config_file, installer_lock};

pub(crate) async fn remove(options: &CniOptions) -> anyhow::Result<()> {
    let lock = installer_lock()?;
    let run_dir = Path::new(RUN_DIR);
    // Wait until the installer and the agent have exited, because either would restore the removed files.
    while lock.try_lock().is_err() || UnixStream::connect(run_dir.join(AGENT_SOCKET)).is_ok() {
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    config_file::remove_plugin(&options.conf_dir)?;
    // Wait before deleting the binary, in case the runtime has just read the old configuration.
    tokio::time::sleep(POLL_INTERVAL * 4).await;
    for file in [
        options.bin_dir.join(PLUGIN),
        Path::new(STATE_DIR).join(MESH_NAMESPACES),
        run_dir.join("known.json"),
        run_dir.join(PLUGIN_CALLED),
    ] {
        remove_if_present(&file)?;
    }
    // The directory does not exist if no pod has started.
    let _ = std::fs::remove_dir_all(run_dir.join(SANDBOXES));
    remove_agent_state(Path::new(STATE_DIR)).context("cannot remove the agent's keys")
}

/// Removes a file and ignores "not found" errors, because the agent may never have run on this node and uninstalling
/// may be repeated.
pub(super) fn remove_if_present(file: &Path) -> std::io::Result<()> {
    match durable_file::remove(file) {
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => Ok(()),
        removed => removed,
    }
}

/// Removes the agent's keys and data, which would prevent the agent from joining other servers.
///
/// The node ID is kept, because the current servers would reject the same node name with a different ID.
fn remove_agent_state(state_dir: &Path) -> std::io::Result<()> {
    remove_if_present(&state_dir.join("joined.json"))?;
    let data_dir = state_dir.join("agent");
    if !data_dir.exists() {
        return Ok(());
    }
    for entry in std::fs::read_dir(data_dir)? {
        let entry = entry?;
        if entry.file_type()?.is_dir() {
            std::fs::remove_dir_all(entry.path())?;
        } else if entry.file_name() != "node-id" {
            std::fs::remove_file(entry.path())?;
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn uninstall_removes_all_agent_state_except_node_id() {
        let state = tempfile::tempdir().unwrap();
        remove_agent_state(state.path()).unwrap();
        std::fs::create_dir_all(state.path().join("agent/identity")).unwrap();
        let files = [
            "joined.json",
            "agent/identity/agent.pem",
            "agent/lock",
            "agent/node-id",
        ];
        let files = files.map(|name| state.path().join(name));
        for file in &files {
            std::fs::write(file, "").unwrap();
        }
        remove_agent_state(state.path()).unwrap();
        assert_eq!(files.map(|file| file.exists()), [false, false, false, true]);
    }
}
