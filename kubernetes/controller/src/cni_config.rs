//! Puts the plugin into a node's CNI configuration, and takes it out again.
//!
//! Never: changes a file that it cannot parse, or removes anything because its own pod ends.
//! Source: CNI specification 1.1, "Network configuration format".

use std::fs::File;
use std::os::unix::fs::PermissionsExt as _;
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context as _, ensure};
use serde_json::{Value, json};
use weft_base::durable_file;
use weft_pod_records::node_files::{AGENT_SOCKET, MESH_NAMESPACES, RUN_DIR, SANDBOXES, STATE_DIR};

const PLUGIN: &str = "weft-cni";
/// Other plugins write the configuration again when they restart.
const LOOK_INTERVAL: Duration = Duration::from_millis(250);

#[derive(clap::Args)]
pub(crate) struct CniOptions {
    #[arg(long, default_value = "/host/cni/bin")]
    bin_dir: PathBuf,
    #[arg(long, default_value = "/host/cni/net.d")]
    conf_dir: PathBuf,
    /// weft's own namespace, whose pods never wait
    #[arg(long, env = "POD_NAMESPACE")]
    namespace: String,
}

pub(crate) async fn keep_installed(options: &CniOptions) -> anyhow::Result<()> {
    let lock = installer_lock()?;
    lock.lock_shared()?;
    let (mut is_copied, mut logged) = (false, String::new());
    loop {
        let program = options.bin_dir.join(PLUGIN);
        if !is_copied || !program.exists() {
            let own = std::fs::read(std::env::current_exe()?.with_file_name(PLUGIN))
                .context("the image has no weft-cni")?;
            durable_file::write_with_mode(&program, &own, 0o755)
                .context("cannot write to cni.binDir")?;
            is_copied = true;
        }
        let error = install(options)
            .err()
            .map(|error| format!("{error:#}"))
            .unwrap_or_default();
        if !error.is_empty() && error != logged {
            tracing::error!(
                error,
                "new pods of this node are not held until they are captured"
            );
        }
        logged = error;
        tokio::time::sleep(LOOK_INTERVAL).await;
    }
}

pub(crate) fn check(options: &CniOptions) -> anyhow::Result<()> {
    let (path, config) = first_config(&options.conf_dir)?;
    ensure!(
        with_plugin(&config, &options.namespace)? == config,
        "{} does not have {PLUGIN} yet",
        path.display()
    );
    Ok(())
}

pub(crate) async fn remove(options: &CniOptions) -> anyhow::Result<()> {
    let (lock, run_dir) = (installer_lock()?, Path::new(RUN_DIR));
    // Either would undo it.
    while lock.try_lock().is_err() || UnixStream::connect(run_dir.join(AGENT_SOCKET)).is_ok() {
        tokio::time::sleep(LOOK_INTERVAL).await;
    }
    for path in config_files(&options.conf_dir)? {
        let Ok(mut config) = read(&path) else {
            continue;
        };
        if let Some(plugins) = config["plugins"]
            .as_array_mut()
            .filter(|plugins| plugins.iter().any(is_ours))
        {
            plugins.retain(|plugin| !is_ours(plugin));
            write(&path, &config, &path)?;
        }
    }
    // The runtime may have read the configuration just before.
    tokio::time::sleep(LOOK_INTERVAL * 4).await;
    for file in [
        options.bin_dir.join(PLUGIN),
        Path::new(STATE_DIR).join(MESH_NAMESPACES),
        run_dir.join("known.json"),
    ] {
        remove_if_present(&file)?;
    }
    // There is none if no pod has started.
    let _ = std::fs::remove_dir_all(run_dir.join(SANDBOXES));
    forget_cluster(Path::new(STATE_DIR)).context("cannot remove the agent's keys")
}

/// The agent may never have run on this node, and the uninstallation may be repeated.
fn remove_if_present(file: &Path) -> std::io::Result<()> {
    match durable_file::remove(file) {
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => Ok(()),
        removed => removed,
    }
}

/// Removes the agent's keys and data, with which it could not join other servers. Its id stays: the same servers would
/// refuse its name with another one.
fn forget_cluster(state_dir: &Path) -> std::io::Result<()> {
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

fn installer_lock() -> anyhow::Result<File> {
    Ok(File::create(Path::new(RUN_DIR).join("installer.lock"))?)
}

fn install(options: &CniOptions) -> anyhow::Result<()> {
    let (path, config) = first_config(&options.conf_dir)?;
    let wanted =
        with_plugin(&config, &options.namespace).with_context(|| path.display().to_string())?;
    if wanted == config {
        return Ok(());
    }
    // Only a list can have several plugins.
    let list = path.with_extension("conflist");
    write(&list, &wanted, &path)?;
    if list != path {
        std::fs::remove_file(&path)?;
    }
    tracing::info!(file = %list.display(), "added the plugin to the CNI configuration");
    Ok(())
}

/// The one that the runtime uses.
fn first_config(dir: &Path) -> anyhow::Result<(PathBuf, Value)> {
    let path = config_files(dir)?
        .into_iter()
        .next()
        .context("cni.confDir has no configuration")?;
    Ok((path.clone(), read(&path)?))
}

fn config_files(dir: &Path) -> anyhow::Result<Vec<PathBuf>> {
    let files = std::fs::read_dir(dir)
        .context("cannot read cni.confDir")?
        .flatten()
        .map(|entry| entry.path());
    let mut files: Vec<_> = files
        .filter(|path| {
            path.extension().is_some_and(|end| {
                ["conf", "conflist", "json"]
                    .iter()
                    .any(|known| end == *known)
            })
        })
        .collect();
    files.sort();
    Ok(files)
}

fn read(path: &Path) -> anyhow::Result<Value> {
    let config: Value = serde_json::from_slice(&std::fs::read(path)?)
        .with_context(|| format!("{} is no JSON", path.display()))?;
    ensure!(config.is_object(), "{} is no JSON object", path.display());
    Ok(config)
}

/// With the mode of the file `like`.
fn write(path: &Path, config: &Value, like: &Path) -> anyhow::Result<()> {
    Ok(durable_file::write_with_mode(
        path,
        &serde_json::to_vec_pretty(config)?,
        std::fs::metadata(like)?.permissions().mode(),
    )?)
}

fn is_ours(plugin: &Value) -> bool {
    plugin["type"] == PLUGIN
}

fn with_plugin(config: &Value, namespace: &str) -> anyhow::Result<Value> {
    let mut list = match config["type"].is_string() {
        true => {
            json!({"cniVersion": config["cniVersion"], "name": config["name"], "plugins": [config]})
        }
        false => config.clone(),
    };
    let plugins = list["plugins"]
        .as_array_mut()
        .filter(|plugins| !plugins.iter().all(is_ours))
        .context("it names no plugin")?;
    let own = json!({"type": PLUGIN, "excludedNamespaces": [namespace, "kube-system"]});
    // It keeps its place: two plugins that both want to be last would take turns.
    match plugins.iter_mut().find(|plugin| is_ours(plugin)) {
        Some(plugin) => *plugin = own,
        None => plugins.push(own),
    }
    Ok(list)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_id_of_an_agent_outlasts_the_uninstallation() {
        let state = tempfile::tempdir().unwrap();
        forget_cluster(state.path()).unwrap();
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
        forget_cluster(state.path()).unwrap();
        assert_eq!(files.map(|file| file.exists()), [false, false, false, true]);
    }

    fn options(dir: &Path) -> CniOptions {
        CniOptions {
            bin_dir: dir.to_owned(),
            conf_dir: dir.to_owned(),
            namespace: "weft".to_owned(),
        }
    }

    #[test]
    fn a_single_plugin_becomes_a_list_once() {
        let dir = tempfile::tempdir().unwrap();
        std::fs::write(
            dir.path().join("10-net.conf"),
            r#"{"cniVersion": "1.0.0", "name": "pods", "type": "bridge"}"#,
        )
        .unwrap();
        let options = options(dir.path());
        assert!(check(&options).is_err());
        install(&options)
            .and_then(|()| install(&options))
            .and_then(|()| check(&options))
            .unwrap();
        assert_eq!(
            config_files(dir.path()).unwrap(),
            [dir.path().join("10-net.conflist")]
        );
        let config = first_config(dir.path()).unwrap().1;
        assert_eq!(
            config["plugins"]
                .as_array()
                .unwrap()
                .iter()
                .map(|plugin| &plugin["type"])
                .collect::<Vec<_>>(),
            ["bridge", PLUGIN]
        );
    }

    #[test]
    fn what_cannot_be_parsed_is_not_touched() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("10-net.conflist");
        for content in [r#"{"plugins": ["#, "[]", r#"{"plugins": []}"#, ""] {
            std::fs::write(&file, content).unwrap();
            assert!(
                install(&options(dir.path())).is_err() && check(&options(dir.path())).is_err(),
                "{content}"
            );
            assert_eq!(std::fs::read_to_string(&file).unwrap(), content);
        }
    }
}
