//! The chained CNI plugin. It records the network namespace of each new pod, and blocks the start of a mesh pod until
//! the node's agent has captured the pod's traffic.
//!
//! The plugin does not modify any network, delays a pod outside the mesh by at most one second, and never fails a
//! `DEL`. See the CNI specification 1.1.
#![forbid(unsafe_code)]

mod input;

use std::io::{self, Read as _, Write as _};
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::Duration;

use serde_json::json;
use weft_pod_records::node_files::{
    AGENT_SOCKET, CNI_VERSIONS, MAY_START, MESH_NAMESPACES, PLUGIN_CALLED, PodSandbox, RUN_DIR,
    SANDBOXES, STATE_DIR,
};

use crate::input::PluginInput;

/// CNI error code for an invalid environment variable.
const INVALID_VARIABLE: u32 = 4;
/// CNI error code that makes the container runtime retry later.
const TRY_AGAIN: u32 = 11;
const MESH_TIMEOUT: Duration = Duration::from_secs(10);
/// Timeout for pods in namespaces outside the mesh. The plugin still queries the agent for these pods, in case the mesh
/// label was just added.
const NON_MESH_TIMEOUT: Duration = Duration::from_secs(1);
/// Number of connection retries and the delay between them. Retries let a mesh pod wait for an agent that is
/// restarting.
const CONNECT_RETRIES: (u32, Duration) = (100, Duration::from_millis(100));

/// The inputs of one plugin invocation.
struct PluginCall {
    config: PluginInput,
    /// The value of `CNI_ARGS`.
    arguments: String,
    sandbox: String,
    namespace: PathBuf,
    run_dir: PathBuf,
    state_dir: PathBuf,
}

fn main() -> ExitCode {
    let variable = |name| std::env::var(name).unwrap_or_default();
    let command = variable("CNI_COMMAND");
    if command.is_empty() {
        eprintln!("weft-cni is a CNI plugin; the container runtime calls it");
        return ExitCode::FAILURE;
    }
    let call = PluginCall {
        config: serde_json::from_reader(io::stdin()).unwrap_or_default(),
        arguments: variable("CNI_ARGS"),
        sandbox: variable("CNI_CONTAINERID"),
        namespace: variable("CNI_NETNS").into(),
        run_dir: RUN_DIR.into(),
        state_dir: STATE_DIR.into(),
    };
    // Errors are ignored because the directory does not exist between a reboot and the installer's next run.
    let _ = std::fs::File::create(call.run_dir.join(PLUGIN_CALLED));
    let version = &call.config.cni_version;
    match command.as_str() {
        "VERSION" => println!(
            "{}",
            json!({"cniVersion": version, "supportedVersions": CNI_VERSIONS})
        ),
        "ADD" => match call.add() {
            Ok(()) => println!(
                "{}",
                call.config
                    .prev_result
                    .as_ref()
                    .unwrap_or(&json!({"cniVersion": version}))
            ),
            Err(why) => {
                println!(
                    "{}",
                    json!({"cniVersion": version, "code": TRY_AGAIN, "msg": format!("the pod cannot join the mesh: {why}")})
                );
                return ExitCode::FAILURE;
            }
        },
        "DEL" => call.delete(),
        "CHECK" | "GC" | "STATUS" => {}
        _ => {
            let message = "CNI_COMMAND must be ADD, DEL, CHECK, GC, STATUS or VERSION";
            println!(
                "{}",
                json!({"cniVersion": version, "code": INVALID_VARIABLE, "msg": message})
            );
            return ExitCode::FAILURE;
        }
    }
    ExitCode::SUCCESS
}

impl PluginCall {
    fn argument(&self, name: &str) -> &str {
        self.arguments
            .split(';')
            .find_map(|pair| pair.strip_prefix(name)?.strip_prefix('='))
            .unwrap_or_default()
    }

    /// Returns the path of the pod's sandbox file, or `None` if the runtime passed no valid pod UID.
    fn sandbox_file(&self) -> Option<PathBuf> {
        let uid = self.argument("K8S_POD_UID");
        (!uid.is_empty()
            && uid
                .chars()
                .all(|one| one.is_ascii_alphanumeric() || one == '-'))
        .then(|| self.run_dir.join(SANDBOXES).join(uid))
    }

    /// Handles the `ADD` command. Returns an error with the reason if the pod must not start.
    fn add(&self) -> Result<(), String> {
        let namespace = self.argument("K8S_POD_NAMESPACE");
        let recorded = self.record_sandbox();
        if self
            .config
            .excluded_namespaces
            .iter()
            .any(|excluded| excluded == namespace)
        {
            return Ok(());
        }
        let listed =
            std::fs::read_to_string(self.state_dir.join(MESH_NAMESPACES)).unwrap_or_default();
        let is_listed = listed.lines().any(|line| line == namespace);
        let (limit, retries) = if is_listed {
            (MESH_TIMEOUT, CONNECT_RETRIES.0)
        } else {
            (NON_MESH_TIMEOUT, 0)
        };
        match recorded.and_then(|()| self.query_agent(self.argument("K8S_POD_UID"), limit, retries))
        {
            Ok(answer) if answer == MAY_START => Ok(()),
            Ok(reason) => Err(reason),
            Err(error) if is_listed => {
                Err(format!("weft-agent on this node does not respond: {error}"))
            }
            // Retry if the list of mesh namespaces has changed, because the agent adds a namespace to the list before
            // it starts to capture the pod.
            Err(_)
                if std::fs::read_to_string(self.state_dir.join(MESH_NAMESPACES))
                    .is_ok_and(|now| now != listed) =>
            {
                self.add()
            }
            Err(_) => Ok(()),
        }
    }

    fn record_sandbox(&self) -> io::Result<()> {
        let file = self
            .sandbox_file()
            .ok_or_else(|| io::Error::other("the container runtime does not pass K8S_POD_UID"))?;
        let addresses = self.config.addresses();
        let sandbox = PodSandbox {
            id: self.sandbox.clone(),
            namespace: self.namespace_path(),
            address: addresses.iter().copied().find(std::net::IpAddr::is_ipv4),
            addresses,
        };
        std::fs::create_dir_all(self.run_dir.join(SANDBOXES))?;
        weft_base::durable_file::write_unsynced(&file, &serde_json::to_vec(&sandbox)?)
    }

    fn query_agent(&self, uid: &str, limit: Duration, mut retries: u32) -> io::Result<String> {
        let mut agent = loop {
            match UnixStream::connect(self.run_dir.join(AGENT_SOCKET)) {
                Err(_) if retries > 0 => retries -= 1,
                connected => break connected?,
            }
            std::thread::sleep(CONNECT_RETRIES.1);
        };
        agent.set_read_timeout(Some(limit))?;
        writeln!(agent, "{uid}")?;
        let mut answer = String::new();
        match agent.read_to_string(&mut answer)? {
            0 => Err(io::ErrorKind::UnexpectedEof.into()),
            _ => Ok(answer),
        }
    }

    /// Returns the path of the network namespace without the `/var` prefix. Runtimes refer to `/run` through the
    /// `/var/run` symlink.
    fn namespace_path(&self) -> PathBuf {
        self.namespace
            .strip_prefix("/var")
            .map_or_else(|_| self.namespace.clone(), |rest| Path::new("/").join(rest))
    }

    fn delete(&self) {
        let Some(file) = self.sandbox_file() else {
            return;
        };
        let recorded = std::fs::read(&file)
            .ok()
            .and_then(|json| serde_json::from_slice::<PodSandbox>(&json).ok());
        // Keep the file if it describes a newer sandbox of the same pod.
        if recorded.is_some_and(|recorded| recorded.id == self.sandbox) {
            let _ = std::fs::remove_file(file);
        }
        // Notify the agent even if there is no sandbox file, because the pod may predate the plugin's installation. The
        // agent responds once the pod's proxy has closed its tunnels.
        let _ = self.query_agent(
            &self.namespace_path().to_string_lossy(),
            NON_MESH_TIMEOUT,
            0,
        );
    }
}

#[cfg(test)]
mod tests {
    use std::io::BufRead as _;
    use std::os::unix::net::UnixListener;

    use super::*;

    fn call(dir: &Path, namespace: &str, sandbox: &str) -> PluginCall {
        std::fs::write(dir.join(MESH_NAMESPACES), "shop\n").unwrap();
        let ips = json!([{"address": "fd00::7/64"}, {"address": "10.244.1.7/24"}]);
        let config = json!({"excludedNamespaces": ["weft"], "prevResult": {"ips": ips}});
        PluginCall {
            config: serde_json::from_value(config).unwrap(),
            arguments: format!("IgnoreUnknown=1;K8S_POD_NAMESPACE={namespace};K8S_POD_UID=u-1"),
            sandbox: sandbox.to_owned(),
            namespace: "/var/run/netns/cni-1".into(),
            run_dir: dir.to_owned(),
            state_dir: dir.to_owned(),
        }
    }

    #[test]
    fn agent_failure_blocks_only_pods_in_mesh_namespaces() {
        let dir = tempfile::tempdir().unwrap();
        assert_eq!(call(dir.path(), "mail", "a").add(), Ok(()));
        let agent = UnixListener::bind(dir.path().join(AGENT_SOCKET)).unwrap();
        std::thread::spawn(move || {
            for (answer, stream) in [MAY_START, "the name is taken", "", ""]
                .into_iter()
                .zip(agent.incoming())
            {
                let mut stream = stream.unwrap();
                io::BufReader::new(&stream)
                    .read_line(&mut String::new())
                    .unwrap();
                stream.write_all(answer.as_bytes()).unwrap();
            }
        });
        assert_eq!(call(dir.path(), "weft", "a").add(), Ok(()));
        assert_eq!(call(dir.path(), "shop", "a").add(), Ok(()));
        assert_eq!(
            call(dir.path(), "mail", "a").add().unwrap_err(),
            "the name is taken"
        );
        assert!(
            call(dir.path(), "shop", "a")
                .add()
                .unwrap_err()
                .contains("does not respond")
        );
        assert_eq!(call(dir.path(), "mail", "a").add(), Ok(()));
    }

    #[test]
    fn deleting_old_sandbox_keeps_file_of_newer_sandbox() {
        let dir = tempfile::tempdir().unwrap();
        let first = call(dir.path(), "weft", "a");
        let second = call(dir.path(), "weft", "b");
        second.add().unwrap();
        first.delete();
        let file = second.sandbox_file().unwrap();
        let recorded: PodSandbox = serde_json::from_slice(&std::fs::read(&file).unwrap()).unwrap();
        assert_eq!(
            recorded,
            PodSandbox {
                id: "b".to_owned(),
                namespace: "/run/netns/cni-1".into(),
                address: Some([10, 244, 1, 7].into()),
                addresses: vec!["fd00::7".parse().unwrap(), [10, 244, 1, 7].into()],
            }
        );
        second.delete();
        assert!(!file.exists());
    }
}
