//! Runs one side of the comparison (Consul or weft) on a dedicated loopback address and in a temporary directory.
//! Requests go either to a server or to a client agent in front of that server.
//!
//! The processes are killed when the side is dropped. Only processes started here are signaled, and startup fails if a
//! port is already in use.

use std::net::{IpAddr, Ipv4Addr, SocketAddr, TcpListener};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result, bail};
use rustix::process::Signal;
use tempfile::TempDir;
use weft_harness::http::Reply;
use weft_harness::process::{Process, agent_command, log_tail};
use weft_harness::wait;

use crate::http;
use crate::normal::Names;
use crate::script::Family;
use crate::stopwatch::Stopwatch;

const READY_LIMIT: Duration = Duration::from_secs(30);
/// Name of the node that receives the requests on each side.
pub(crate) const NODE: &str = "s1";
/// Name of the server node when requests go through a client agent.
const SERVER_NODE: &str = "s0";
/// Name of the server node in the second datacenter.
const REMOTE_NODE: &str = "s2";
/// Consul's default ports for HTTP, DNS, RPC and gossip.
const PORTS: [u16; 5] = [8500, 8600, 8300, 8301, 8302];

/// Specifies which binary to start and on which address.
#[derive(Debug, Clone)]
pub(crate) struct Recipe {
    /// `consul` or `weft`, for reports.
    pub(crate) label: &'static str,
    pub(crate) binary: PathBuf,
    pub(crate) address: IpAddr,
    /// Version reported by the binary, without the `v` prefix.
    pub(crate) version: String,
    /// If set, requests go to a client agent instead of directly to the server.
    pub(crate) through_client: bool,
}

impl Recipe {
    /// Creates a recipe, reading the version from the output of `BINARY version`.
    pub(crate) fn new(label: &'static str, binary: &Path, address: IpAddr) -> Result<Self> {
        let binary = binary
            .canonicalize()
            .with_context(|| format!("{label}: {} is not there", binary.display()))?;
        let output = Command::new(&binary)
            .arg("version")
            .output()
            .with_context(|| format!("{label}: run {} version", binary.display()))?;
        let text = String::from_utf8_lossy(&output.stdout).into_owned();
        let version = text
            .split_whitespace()
            .find_map(version_in)
            .with_context(|| format!("{label}: no version in `{text}`"))?;
        Ok(Self {
            label,
            binary,
            address,
            version,
            through_client: false,
        })
    }
}

impl Recipe {
    /// Returns a copy with the address incremented by `by`.
    pub(crate) fn moved(&self, by: u8) -> Self {
        Self {
            address: offset_address(self.address, u32::from(by)),
            ..self.clone()
        }
    }

    /// Returns the address of the server behind a client agent, in the next /24.
    fn server_address(&self) -> IpAddr {
        offset_address(self.address, 256)
    }

    /// Returns the address of the second datacenter's server, two /24 networks higher.
    fn remote_address(&self) -> IpAddr {
        offset_address(self.address, 512)
    }
}

fn offset_address(address: IpAddr, by: u32) -> IpAddr {
    match address {
        IpAddr::V4(v4) => IpAddr::V4(Ipv4Addr::from_bits(v4.to_bits().wrapping_add(by))),
        IpAddr::V6(v6) => IpAddr::V6(v6),
    }
}

/// Extracts the version number from a word such as `v1.8.7` or `0.1.0,`.
fn version_in(word: &str) -> Option<String> {
    let bare = word
        .trim_start_matches(['v', '('])
        .trim_end_matches([',', ')']);
    let numbers = bare
        .split(['-', '+'])
        .next()?
        .split('.')
        .map(|n| n.parse::<u32>().ok())
        .collect::<Option<Vec<_>>>()?;
    (numbers.len() == 3).then(|| bare.to_owned())
}

/// A running server, and the server-specific strings to normalize in its responses.
#[derive(Debug)]
pub(crate) struct Side {
    pub(crate) recipe: Recipe,
    pub(crate) names: Names,
    /// The configured management token, or an empty string if ACLs are disabled.
    pub(crate) token: String,
    child: Option<Process>,
    /// The server process, if requests go through a client agent. Never restarted.
    server: Option<Process>,
    /// The server of the second datacenter. It is never restarted.
    remote: Option<Process>,
    /// Declared last, so that the processes are killed before their data is removed.
    dir: TempDir,
}

impl Side {
    /// Starts a server with an empty data directory and waits until it is ready.
    pub(crate) fn start(recipe: &Recipe, family: &Family) -> Result<Self> {
        must_be_free(recipe, recipe.address)?;
        if recipe.through_client {
            must_be_free(recipe, recipe.server_address())?;
        }
        let dir = tempfile::Builder::new()
            .prefix("weft-differential-")
            .tempdir()?;
        let base = r#"{"performance":{"raft_multiplier":1},"limits":{"http_max_conns_per_client":10000},"disable_update_check":true}"#;
        let texts: Vec<String> = std::iter::once(base.to_owned())
            .chain(family.config.iter().cloned())
            .collect();
        write_config(&dir.path().join("config"), &texts)?;
        if recipe.through_client {
            let texts: Result<Vec<String>> = texts.iter().map(|text| server_config(text)).collect();
            write_config(&dir.path().join("server-config"), &texts?)?;
        }
        let mut names = Names::default();
        names.through_client = recipe.through_client;
        let address = recipe.address.to_string();
        names.add(&address, "addr");
        names.add(&hex_of(recipe.address), "hexaddr");
        names.add(
            &address.split('.').rev().collect::<Vec<_>>().join("."),
            "revaddr",
        );
        names.add(&recipe.version, "version");
        let mut side = Self {
            recipe: recipe.clone(),
            names,
            token: management_token(&texts)?,
            dir,
            child: None,
            server: None,
            remote: None,
        };
        if recipe.through_client {
            side.launch_server()?;
        }
        side.launch()?;
        if let Some(datacenter) = &family.datacenter {
            side.launch_remote(datacenter, &texts)?;
        }
        Ok(side)
    }

    /// Starts the second datacenter and waits until it is reachable and its node is fully registered.
    fn launch_remote(&mut self, datacenter: &str, config: &[String]) -> Result<()> {
        let address = self.recipe.remote_address();
        must_be_free(&self.recipe, address)?;
        write_config(&self.dir.path().join("remote-config"), config)?;
        self.names.add(&address.to_string(), "remoteaddr");
        let server = if self.recipe.through_client {
            self.recipe.server_address()
        } else {
            self.recipe.address
        };
        let mut role = server_role();
        role.push(format!("-datacenter={datacenter}"));
        role.push(format!("-retry-join-wan={server}"));
        self.remote = Some(self.spawn(REMOTE_NODE, address, "remote-", &role)?);
        let health = format!("/v1/health/node/{REMOTE_NODE}?dc={datacenter}");
        let node = format!("/v1/catalog/node/{REMOTE_NODE}?dc={datacenter}");
        let is_known =
            || self.body_contains(&health, "serfHealth") && self.body_contains(&node, "\"lan\"");
        wait::within(READY_LIMIT, || is_known().then_some(())).with_context(|| {
            let label = self.recipe.label;
            let log = self.log_tail();
            format!("{label}: datacenter {datacenter} was not reached within 30 s:\n{log}")
        })
    }

    fn launch(&mut self) -> Result<()> {
        let role = if self.recipe.through_client {
            vec![format!("-retry-join={}", self.recipe.server_address())]
        } else {
            server_role()
        };
        self.child = Some(self.spawn(NODE, self.recipe.address, "", &role)?);
        self.wait_ready()
    }

    /// Starts the server behind the client agent and waits until it is the leader and its node is fully registered.
    fn launch_server(&mut self) -> Result<()> {
        let address = self.recipe.server_address();
        self.names.add(&address.to_string(), "serveraddr");
        self.server = Some(self.spawn(SERVER_NODE, address, "server-", &server_role())?);
        let http = SocketAddr::new(address, 8500);
        // The leader registers the node, and its agent adds the tagged addresses later.
        let is_complete = |body: &String| body.contains("serfHealth") && body.contains("\"lan\"");
        wait::within(READY_LIMIT, || {
            self.ask(http, "/v1/health/service/consul")
                .filter(is_complete)
        })
        .with_context(|| format!("{}: no server within 30 s", self.recipe.label))?;
        self.name_server(http)
    }

    fn name_server(&mut self, at: SocketAddr) -> Result<()> {
        let about = self
            .ask(at, "/v1/agent/self")
            .context("no /v1/agent/self")?;
        let about: serde_json::Value = serde_json::from_str(&about)?;
        let id = about["Config"]["NodeID"].as_str().unwrap_or_default();
        // Mask the full node ID, because Consul also uses it as the Raft ID and weft does not.
        self.names.hide(id);
        self.names.add(id.get(..8).unwrap_or_default(), "serverid8");
        Ok(())
    }

    /// Spawns an agent. `prefix` is prepended to the names of its data and config directories.
    fn spawn(&self, node: &str, address: IpAddr, prefix: &str, role: &[String]) -> Result<Process> {
        let dir = |name: &str| self.dir.path().join(format!("{prefix}{name}"));
        let mut command = agent_command(&self.recipe.binary, node, address, address);
        command.args(role).args([
            format!("-data-dir={}", dir("data").display()),
            format!("-config-dir={}", dir("config").display()),
        ]);
        Ok(Process::spawn(&mut command, &self.log_path())?)
    }

    /// Waits until there is a leader, the node is healthy, the `consul` service is in the catalog, and the agent has
    /// synced its node (as shown by the tagged addresses). Then registers the node ID with the normalizer.
    fn wait_ready(&mut self) -> Result<()> {
        let waited = Stopwatch::start();
        while waited.elapsed() < READY_LIMIT {
            let synced = format!("/v1/catalog/node/{NODE}");
            let alive = format!("/v1/health/node/{NODE}");
            // Also check `/v1/agent/self`: with ACLs enabled, a Consul agent may not have resolved the anonymous token
            // yet.
            if self.body_contains("/v1/health/service/consul", "serfHealth")
                && self.body_contains(&synced, "\"lan\"")
                && self.body_contains(&alive, "serfHealth")
                && self.body_contains("/v1/agent/self", "NodeID")
            {
                return self.name_node();
            }
            if let Some(status) = self.child.as_mut().and_then(Process::exit_status) {
                bail!(
                    "{} ended at start ({status}):\n{}",
                    self.recipe.label,
                    self.log_tail()
                );
            }
            std::thread::sleep(Duration::from_millis(25));
        }
        bail!(
            "{} was not ready within 30 s:\n{}",
            self.recipe.label,
            self.log_tail()
        )
    }

    fn name_node(&mut self) -> Result<()> {
        // Set the start index only on the first start. After a restart it would be above the indexes written by
        // scenarios, which must keep their order.
        if self.names.start_index == 0 {
            self.names.start_index = self.settled_index()?;
        }
        let answer = self.get(self.http(), "/v1/agent/self")?;
        let body: serde_json::Value = serde_json::from_slice(&answer.body)?;
        let id = body["Config"]["NodeID"]
            .as_str()
            .context("/v1/agent/self has no Config.NodeID")?;
        self.names.add(id, "nodeid");
        // CLI commands print only the first eight digits of the ID.
        self.names
            .add(id.get(..8).context("a node id is a UUID")?, "nodeid8");
        Ok(())
    }

    /// Waits until the writes made during startup have settled, and returns their highest index. The leader and the
    /// agent both write the joining node, in either order.
    fn settled_index(&self) -> Result<u64> {
        let mut before = 0;
        for _ in 0..40 {
            let now = self.newest_index()?;
            if now == before && self.has_agents_metadata()? {
                break;
            }
            before = now;
            std::thread::sleep(Duration::from_millis(150));
        }
        Ok(before)
    }

    /// Returns `true` if the catalog contains the agent's node metadata. If the leader wrote the node last, the
    /// metadata is missing and the agent will write the node again.
    fn has_agents_metadata(&self) -> Result<bool> {
        let read = |target: &str| -> Result<serde_json::Value> {
            Ok(serde_json::from_slice(
                &self.get(self.http(), target)?.body,
            )?)
        };
        let agent = read("/v1/agent/self")?;
        let catalog = read(&format!("/v1/catalog/node/{NODE}"))?;
        let mut entries = agent["Meta"].as_object().into_iter().flatten();
        Ok(entries.all(|(key, value)| catalog["Node"]["Meta"][key] == *value))
    }

    fn newest_index(&self) -> Result<u64> {
        let mut newest = 0;
        for target in [
            "/v1/catalog/nodes",
            "/v1/catalog/services",
            "/v1/health/state/any",
            // This endpoint returns no index if ACLs are disabled.
            "/v1/acl/tokens",
        ] {
            let answer = self.get(self.http(), target)?;
            let index = answer.header("X-Consul-Index").and_then(|v| v.parse().ok());
            newest = newest.max(index.unwrap_or(0));
        }
        Ok(newest)
    }

    fn body_contains(&self, target: &str, word: &str) -> bool {
        let body = self.ask(self.http(), target);
        body.is_some_and(|body| body.contains(word))
    }

    fn ask(&self, at: SocketAddr, target: &str) -> Option<String> {
        let answer = self.get(at, target).ok()?;
        (answer.status == 200).then(|| String::from_utf8_lossy(&answer.body).into_owned())
    }

    /// Sends a GET request on behalf of the harness, with the management token if there is one.
    fn get(&self, at: SocketAddr, target: &str) -> Result<Reply> {
        let headers = http::with_token(Vec::new(), &self.token);
        http::send(at, "GET", target, &headers, None, Duration::from_secs(2))
    }

    /// Kills the process with SIGKILL and restarts it with the same command and data.
    pub(crate) fn restart(&mut self) -> Result<()> {
        self.child = None;
        self.launch()
    }

    pub(crate) fn reload(&self) -> Result<()> {
        let process = self.child.as_ref().context("no process")?;
        Ok(process.signal(Signal::HUP)?)
    }

    pub(crate) fn http(&self) -> SocketAddr {
        SocketAddr::new(self.recipe.address, 8500)
    }

    pub(crate) fn dns(&self) -> SocketAddr {
        SocketAddr::new(self.recipe.address, 8600)
    }

    /// Returns the directory for files created by scenarios.
    pub(crate) fn folder(&self) -> &Path {
        self.dir.path()
    }

    fn log_path(&self) -> PathBuf {
        self.dir.path().join("server.log")
    }

    /// Returns the last lines of the server's log.
    pub(crate) fn log_tail(&self) -> String {
        log_tail(&self.log_path(), 20)
    }

    /// Returns `true` if the process is still running.
    pub(crate) fn alive(&mut self) -> bool {
        self.child
            .as_mut()
            .is_some_and(|child| child.exit_status().is_none())
    }
}

fn server_role() -> Vec<String> {
    ["-server", "-bootstrap-expect=1"].map(str::to_owned).into()
}

fn must_be_free(recipe: &Recipe, address: IpAddr) -> Result<()> {
    for port in PORTS {
        let address = SocketAddr::new(address, port);
        TcpListener::bind(address).with_context(|| {
            format!(
                "{address} is in use: choose another with --{}-addr",
                recipe.label
            )
        })?;
    }
    Ok(())
}

fn write_config(dir: &Path, texts: &[String]) -> Result<()> {
    std::fs::create_dir(dir)?;
    for (number, text) in texts.iter().enumerate() {
        std::fs::write(dir.join(format!("{number}.json")), text)?;
    }
    Ok(())
}

/// Returns `acl.tokens.master` from the given configs, or an empty string if it is not set.
fn management_token(texts: &[String]) -> Result<String> {
    let mut token = String::new();
    for text in texts {
        let config: serde_json::Value = serde_json::from_str(text)?;
        if let Some(found) = config["acl"]["tokens"]["master"].as_str() {
            found.clone_into(&mut token);
        }
    }
    Ok(token)
}

/// Returns the config for the server behind a client agent, without the services, checks, watches and node metadata
/// that belong to the agent.
fn server_config(text: &str) -> Result<String> {
    let mut config: serde_json::Map<String, serde_json::Value> = serde_json::from_str(text)?;
    for key in [
        "service",
        "services",
        "check",
        "checks",
        "watches",
        "node_meta",
    ] {
        config.remove(key);
    }
    Ok(serde_json::Value::from(config).to_string())
}

/// Returns the address in the hex encoding used by `.addr` DNS names.
pub(crate) fn hex_of(address: IpAddr) -> String {
    match address {
        IpAddr::V4(v4) => v4.octets().iter().map(|b| format!("{b:02x}")).collect(),
        IpAddr::V6(v6) => v6.octets().iter().map(|b| format!("{b:02x}")).collect(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn management_token_is_read_from_config() {
        let with = r#"{"acl":{"enabled":true,"tokens":{"master":"m"}}}"#;
        let token = |texts: &[&str]| {
            let texts: Vec<_> = texts.iter().map(|text| (*text).to_owned()).collect();
            management_token(&texts).unwrap()
        };
        assert_eq!(token(&["{}", with, "{}"]), "m");
        assert_eq!(token(&["{}"]), "");
    }

    #[test]
    fn version_is_extracted_from_word() {
        assert_eq!(version_in("v1.8.7").as_deref(), Some("1.8.7"));
        assert_eq!(version_in("(0.1.0-dev)").as_deref(), Some("0.1.0-dev"));
        assert_eq!(version_in("Protocol"), None);
        assert_eq!(version_in("2"), None);
    }
}
