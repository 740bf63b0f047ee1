//! Installs the plugin in a node's CNI configuration, keeps it installed, and uninstalls it.
//!
//! If the container runtime cannot find the binary of a configured plugin, no new pod can start on the node. The
//! installer therefore validates a node before changing it. The installer removes nothing when its own pod terminates.

mod config_file;
mod removal;
mod runtime_errors;
#[cfg(test)]
mod tests;

use std::fs::File;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context as _, ensure};
use weft_base::durable_file;
use weft_pod_records::node_files::{MESH_NAMESPACES, PLUGIN_CALLED, RUN_DIR};

use self::config_file::CniConfigFile;
pub(crate) use self::removal::remove;

/// Name of the status file that contains the error of the last installation attempt. The file is empty after a success.
const LAST_ERROR: &str = "error";
/// Name of the status file that records that this pod rolled back the installation. The file prevents another attempt
/// after a container restart.
const ROLLED_BACK: &str = "withdrawn";
const PLUGIN: &str = "weft-cni";
/// Interval between checks of the configuration, which other plugins overwrite when they restart.
const POLL_INTERVAL: Duration = Duration::from_millis(250);

#[derive(clap::Args)]
pub(crate) struct CniOptions {
    #[arg(long, default_value = "/host/cni/bin")]
    bin_dir: PathBuf,
    #[arg(long, default_value = "/host/cni/net.d")]
    conf_dir: PathBuf,
    /// weft's own namespace, whose pods never wait
    #[arg(long, env = "POD_NAMESPACE")]
    namespace: String,
    #[arg(long, env = "NODE_NAME", default_value = "")]
    node: String,
    /// The network namespaces of pods
    #[arg(long, default_value = "/host/netns")]
    netns_dir: PathBuf,
    /// A directory of this pod alone, in which install-cni leaves its errors for check-cni
    #[arg(long, env = "WEFT_STATUS_DIR")]
    status_dir: Option<PathBuf>,
    /// The agent's directory; with it, check-cni also fails until the plugin knows the namespaces of the mesh
    #[arg(long, env = "WEFT_STATE_DIR")]
    state_dir: Option<PathBuf>,
}

impl CniOptions {
    fn status(&self, name: &str) -> Option<String> {
        std::fs::read_to_string(self.status_dir.as_ref()?.join(name))
            .ok()
            .filter(|text| !text.is_empty())
    }

    fn set_status(&self, name: &str, text: &str) -> std::io::Result<()> {
        self.status_dir.as_ref().map_or(Ok(()), |dir| {
            durable_file::write_unsynced(&dir.join(name), text.as_bytes())
        })
    }
}

pub(crate) async fn keep_installed(options: &CniOptions) -> anyhow::Result<()> {
    let lock = installer_lock()?;
    lock.lock_shared()?;
    if options.status(ROLLED_BACK).is_none() {
        removal::remove_if_present(&Path::new(RUN_DIR).join(PLUGIN_CALLED))?;
        let mut installer = PluginInstaller {
            options,
            source: std::env::current_exe()?.with_file_name(PLUGIN),
            is_copied: false,
        };
        let program = options.bin_dir.join(PLUGIN);
        tokio::select! {
            result = installer.repeat() => result?,
            error = runtime_errors::plugin_not_found(&program, &options.netns_dir, &options.node) => roll_back(options, &error)?,
        }
    }
    tracing::error!(
        error = options.status(ROLLED_BACK),
        "removed the plugin from the CNI configuration"
    );
    std::future::pending().await
}

/// Checks that the plugin is installed and ready to intercept new mesh pods on this node. The kubelet reports the error
/// in an Event.
pub(crate) fn check(options: &CniOptions) -> anyhow::Result<()> {
    if let Some(error) = options
        .status(ROLLED_BACK)
        .or_else(|| options.status(LAST_ERROR))
    {
        anyhow::bail!(error);
    }
    let config = CniConfigFile::first(&options.conf_dir)?;
    config.check_usable(&options.bin_dir)?;
    ensure!(
        config.has_plugin(&options.namespace) && options.bin_dir.join(PLUGIN).is_file(),
        "{PLUGIN} is not installed yet"
    );
    ensure!(
        options
            .state_dir
            .as_ref()
            .is_none_or(|dir| dir.join(MESH_NAMESPACES).exists()),
        "this node's weft-agent has not read the namespaces of the mesh yet"
    );
    Ok(())
}

struct PluginInstaller<'a> {
    options: &'a CniOptions,
    /// Path of the plugin binary in the container image.
    source: PathBuf,
    /// Whether this process has copied the binary. Until it has, the node may have a different version of the binary.
    is_copied: bool,
}

impl PluginInstaller<'_> {
    async fn repeat(&mut self) -> std::io::Result<()> {
        let mut reported = None;
        loop {
            let error = self
                .install()
                .err()
                .map(|error| format!("{error:#}"))
                .unwrap_or_default();
            if reported.as_ref() != Some(&error) {
                if !error.is_empty() {
                    tracing::error!(error, "cannot install the CNI plugin");
                }
                self.options.set_status(LAST_ERROR, &error)?;
                reported = Some(error);
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    fn install(&mut self) -> anyhow::Result<()> {
        let CniOptions {
            bin_dir,
            conf_dir,
            namespace,
            ..
        } = self.options;
        // If validation fails, keep any existing entry, because a previous installer may have used the correct
        // directory.
        let config = CniConfigFile::first(conf_dir)?;
        config.check_usable(bin_dir)?;
        let program = bin_dir.join(PLUGIN);
        if !self.is_copied || !program.is_file() {
            let copied = self.copy_to(&program);
            if !program.is_file() {
                config_file::remove_plugin(conf_dir)?;
            }
            copied?;
            self.is_copied = true;
            // Start over, because another plugin may have rewritten the configuration during the copy.
            return self.install();
        }
        if !config.has_plugin(namespace) {
            config.add_plugin(namespace)?;
            tracing::info!("added the plugin to the CNI configuration");
        }
        Ok(())
    }

    fn copy_to(&self, program: &Path) -> anyhow::Result<()> {
        let content = std::fs::read(&self.source).context("the image has no weft-cni")?;
        durable_file::write_with_mode(program, &content, 0o755)
            .context("cannot write to cni.binDir (with SELinux, set nodes.seLinuxOptions)")
    }
}

fn roll_back(options: &CniOptions, runtime_error: &str) -> anyhow::Result<()> {
    config_file::remove_plugin(&options.conf_dir)?;
    removal::remove_if_present(&options.bin_dir.join(PLUGIN))?;
    Ok(options.set_status(
        ROLLED_BACK,
        &format!(
            "cni.binDir is not the directory of the container runtime, which has {runtime_error}"
        ),
    )?)
}

fn installer_lock() -> anyhow::Result<File> {
    Ok(File::create(Path::new(RUN_DIR).join("installer.lock"))?)
}
