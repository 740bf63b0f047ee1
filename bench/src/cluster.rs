//! Starts clusters of one or three weft, Consul or etcd servers, and waits until they are ready.
//!
//! The servers listen on loopback addresses, store their data on a real disk, and are killed when dropped.

mod production;

use std::net::{IpAddr, SocketAddr, TcpListener};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result, bail};
use serde_json::Value;
use tempfile::TempDir;
use weft_harness::process::{Process, agent_command, log_tail};

use crate::acl_settings;
use crate::http;
use crate::peer::SystemKind;
use crate::stopwatch::BenchStopwatch;

const READY_LIMIT: Duration = Duration::from_secs(60);
/// Consul configuration with the fastest Raft timing and a connection limit high enough for the load.
const CONFIG: &str = r#"{"performance":{"raft_multiplier":1},"limits":{"http_max_conns_per_client":15000},"disable_update_check":true}"#;
/// weft configuration. It matches Consul's, and also raises the total connection limit, because one benchmark has more
/// watchers than the default allows.
const WEFT_CONFIG: &str = r#"{"performance":{"raft_multiplier":1},"limits":{"http_max_conns_per_client":15000,"http_max_conns":15000}}"#;

/// A system that can be started: its kind and executable.
#[derive(Debug, Clone)]
pub(crate) struct BenchSystem {
    pub(crate) kind: SystemKind,
    /// Name of the system in the results.
    pub(crate) name: &'static str,
    pub(crate) binary: PathBuf,
    /// Optional feature to enable on the servers.
    pub(crate) feature: Option<BenchFeature>,
}

/// A server feature that is disabled in most benchmarks.
#[derive(Debug, Clone, Copy)]
pub(crate) enum BenchFeature {
    Acl,
    /// TLS, a gossip key, and ACLs that deny by default.
    Production,
    /// Like `Production`, but client agents get their certificates from the mesh CA.
    AutoEncrypt,
    /// Writes an audit log. Only weft supports this feature.
    AuditLog,
    /// Enables lease-based reads in weft. Consul's leader always uses them.
    LeaseReads,
    /// Serves xDS to Envoy proxies on [`ENVOY_PORT`].
    EnvoyPort,
}

pub(crate) const ENVOY_PORT: u16 = 8502;

#[derive(Debug)]
struct BenchServer {
    address: IpAddr,
    process: Option<Process>,
}

/// One or more servers of the same system.
#[derive(Debug)]
pub(crate) struct BenchCluster {
    pub(crate) kind: SystemKind,
    system: BenchSystem,
    /// Declared before `dir`, so that the servers are killed before their data is removed.
    servers: Vec<BenchServer>,
    dir: TempDir,
}

impl BenchCluster {
    /// Starts a server on each address without waiting for any of them.
    pub(crate) fn spawn(system: &BenchSystem, hosts: &[IpAddr], data: &Path) -> Result<Self> {
        for port in ports(system.kind) {
            for host in hosts {
                let address = SocketAddr::new(*host, *port);
                TcpListener::bind(address)
                    .with_context(|| format!("{address} is in use: choose others with --hosts"))?;
            }
        }
        let dir = tempfile::Builder::new()
            .prefix(system.kind.name())
            .tempdir_in(data)?;
        if matches!(
            system.feature,
            Some(BenchFeature::Production | BenchFeature::AutoEncrypt)
        ) {
            production::make_certificates(&system.binary, dir.path())?;
        }
        let servers = hosts
            .iter()
            .map(|address| BenchServer {
                address: *address,
                process: None,
            })
            .collect();
        let mut cluster = Self {
            kind: system.kind,
            system: system.clone(),
            servers,
            dir,
        };
        for number in 0..hosts.len() {
            cluster.start(number)?;
        }
        Ok(cluster)
    }

    /// Starts the servers, and waits until all of them agree on a leader and are in the catalog.
    pub(crate) async fn ready(system: &BenchSystem, hosts: &[IpAddr], data: &Path) -> Result<Self> {
        let mut cluster = Self::spawn(system, hosts, data)?;
        cluster.wait_ready().await?;
        Ok(cluster)
    }

    /// Starts or restarts a server, with its existing data.
    pub(crate) fn start(&mut self, number: usize) -> Result<()> {
        let mut command = match self.kind {
            SystemKind::Etcd => self.etcd(number),
            SystemKind::Weft | SystemKind::Consul => self.consul(number)?,
        };
        let process = Process::spawn(command.env_clear(), &self.log(number))?;
        self.servers[number].process = Some(process);
        Ok(())
    }

    fn consul(&self, number: usize) -> Result<Command> {
        // Write a separate file for each server, because another server may be reading its configuration right now.
        let config = self.dir.path().join(format!("n{}.json", number + 1));
        let text = if self.kind == SystemKind::Weft {
            WEFT_CONFIG
        } else {
            CONFIG
        };
        std::fs::write(&config, text)?;
        let address = self.servers[number].address;
        let node = format!("n{}", number + 1);
        let mut command = agent_command(&self.system.binary, &node, address, address);
        command
            .args([
                "-server",
                &format!("-bootstrap-expect={}", self.servers.len()),
            ])
            .arg(format!("-data-dir={}", self.data(number).display()))
            .arg(format!("-config-file={}", config.display()));
        for other in self.servers.iter().filter(|other| other.address != address) {
            command.arg(format!("-retry-join={}", other.address));
        }
        match self.system.feature {
            None => (),
            Some(BenchFeature::Acl) => {
                command.arg(format!("-hcl={}", acl_settings::SETTINGS));
            }
            Some(BenchFeature::Production) => {
                command.arg(production::settings(self.dir.path(), true));
            }
            Some(BenchFeature::AutoEncrypt) => {
                command.arg(production::auto_encrypt_settings(self.dir.path(), true));
            }
            Some(BenchFeature::EnvoyPort) => {
                command.arg(format!("-grpc-port={ENVOY_PORT}"));
            }
            Some(BenchFeature::LeaseReads) if self.kind == SystemKind::Weft => {
                command.arg("-hcl=performance { lease_reads = true raft_multiplier = 1 }");
            }
            Some(BenchFeature::LeaseReads) => (),
            Some(BenchFeature::AuditLog) => {
                let path = self.dir.path().join(format!("n{}.audit", number + 1));
                command.arg(format!(
                    r#"-hcl=audit {{ enabled = true sink "log" {{ type = "file" path = "{}" }} }}"#,
                    path.display()
                ));
            }
        }
        command.arg("-log-level=warn");
        Ok(command)
    }

    fn etcd(&self, number: usize) -> Command {
        let url = |address: IpAddr, port: u16| format!("http://{address}:{port}");
        let members = self
            .servers
            .iter()
            .enumerate()
            .map(|(n, s)| format!("n{}={}", n + 1, url(s.address, 2380)));
        let client = url(self.servers[number].address, 2379);
        let peer = url(self.servers[number].address, 2380);
        let mut command = Command::new(&self.system.binary);
        command
            .args(["--name", &format!("n{}", number + 1), "--data-dir"])
            .arg(self.data(number))
            .args([
                "--listen-client-urls",
                &client,
                "--advertise-client-urls",
                &client,
            ])
            .args([
                "--listen-peer-urls",
                &peer,
                "--initial-advertise-peer-urls",
                &peer,
            ])
            .args([
                "--initial-cluster",
                &members.collect::<Vec<_>>().join(","),
                "--log-level",
                "warn",
                "--logger",
                "zap",
            ]);
        command
    }

    /// Waits until all running servers report the same leader and, with Consul's API, all are healthy in the catalog.
    pub(crate) async fn wait_ready(&mut self) -> Result<()> {
        let waited = BenchStopwatch::start();
        while waited.elapsed() < READY_LIMIT {
            self.check_alive()?;
            if self.leader().await.is_some() && self.all_servers_are_healthy().await {
                return Ok(());
            }
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
        bail!(
            "{} was not ready within 60 s:\n{}",
            self.kind.name(),
            self.log_tail(0)
        )
    }

    async fn all_servers_are_healthy(&self) -> bool {
        if !self.kind.has_catalog() {
            return true;
        }
        for server in &self.servers {
            let target = "/v1/health/service/consul?passing&consistent";
            let Ok((200, body)) =
                http::once(SocketAddr::new(server.address, 8500), "GET", target, b"").await
            else {
                return false;
            };
            let text = String::from_utf8_lossy(&body);
            if text.matches("\"serfHealth\"").count() < self.servers.len() {
                return false;
            }
        }
        true
    }

    /// Returns the index of the leader, if all running servers agree on it.
    pub(crate) async fn leader(&self) -> Option<usize> {
        let mut found = None;
        for number in self.running() {
            let leader = self.leader_by(number).await?;
            if found.is_some_and(|f| f != leader) {
                return None;
            }
            found = Some(leader);
        }
        found.filter(|leader| self.servers[*leader].process.is_some())
    }

    /// Returns the index of the leader as reported by server `number`.
    async fn leader_by(&self, number: usize) -> Option<usize> {
        if self.kind == SystemKind::Etcd {
            let id = self.etcd_status(number).await?["leader"]
                .as_str()
                .filter(|id| *id != "0")?
                .to_owned();
            for other in self.running() {
                if self.etcd_status(other).await?["header"]["member_id"].as_str() == Some(&id) {
                    return Some(other);
                }
            }
            return None;
        }
        let (status, body) = http::once(self.client(number), "GET", "/v1/status/leader", b"")
            .await
            .ok()?;
        let text: String = serde_json::from_slice(&body)
            .ok()
            .filter(|_| status == 200)?;
        let address: SocketAddr = text.parse().ok()?;
        self.servers
            .iter()
            .position(|server| server.address == address.ip())
    }

    /// Returns the Raft term of server `number`, or 0 if the system does not report it.
    pub(crate) async fn term(&self, number: usize) -> Result<u64> {
        if !self.kind.has_catalog() {
            return Ok(0);
        }
        let (_, body) = http::once(self.client(number), "GET", "/v1/agent/self", b"").await?;
        let about: Value = serde_json::from_slice(&body)?;
        let term = &about["Stats"]["raft"]["term"];
        Ok(term
            .as_str()
            .and_then(|text| text.parse().ok())
            .unwrap_or(0))
    }

    async fn etcd_status(&self, number: usize) -> Option<Value> {
        let (_, body) = http::once(self.client(number), "POST", "/v3/maintenance/status", b"{}")
            .await
            .ok()?;
        serde_json::from_slice(&body).ok()
    }

    /// Returns an error if a server has exited. The error includes the tail of the server's log.
    pub(crate) fn check_alive(&mut self) -> Result<()> {
        for number in 0..self.servers.len() {
            let process = self.servers[number].process.as_mut();
            if let Some(status) = process.and_then(Process::exit_status) {
                bail!(
                    "{} n{} ended ({status}):\n{}",
                    self.kind.name(),
                    number + 1,
                    self.log_tail(number)
                );
            }
        }
        Ok(())
    }

    /// Kills a server with SIGKILL and keeps its data directory.
    pub(crate) fn kill(&mut self, number: usize) {
        self.servers[number].process = None;
    }

    fn running(&self) -> impl Iterator<Item = usize> {
        (0..self.servers.len()).filter(|n| self.servers[*n].process.is_some())
    }

    /// Address of a server's client API.
    pub(crate) fn client(&self, number: usize) -> SocketAddr {
        SocketAddr::new(self.servers[number].address, self.kind.client_port())
    }

    /// Address of a server's DNS interface.
    pub(crate) fn dns(&self, number: usize) -> SocketAddr {
        SocketAddr::new(self.servers[number].address, 8600)
    }

    /// Name of the system in the results.
    pub(crate) fn name(&self) -> &'static str {
        self.system.name
    }

    /// Path of the servers' executable.
    pub(crate) fn binary(&self) -> &Path {
        &self.system.binary
    }

    /// Returns the extra command-line flag that a client agent needs to join this cluster, if any.
    pub(crate) fn client_settings(&self) -> Option<String> {
        match self.system.feature? {
            BenchFeature::Production => Some(production::settings(self.folder(), false)),
            BenchFeature::AutoEncrypt => {
                Some(production::auto_encrypt_settings(self.folder(), false))
            }
            _ => None,
        }
    }

    /// Directory of the servers' files. It is removed when the cluster is dropped.
    pub(crate) fn folder(&self) -> &Path {
        self.dir.path()
    }

    /// IP addresses of the servers.
    pub(crate) fn addresses(&self) -> impl Iterator<Item = IpAddr> {
        self.servers.iter().map(|server| server.address)
    }

    /// Process ids of the running servers.
    pub(crate) fn pids(&self) -> Vec<u32> {
        self.servers
            .iter()
            .filter_map(|s| s.process.as_ref().map(Process::id))
            .collect()
    }

    fn data(&self, number: usize) -> PathBuf {
        self.dir.path().join(format!("n{}", number + 1))
    }

    fn log(&self, number: usize) -> PathBuf {
        self.dir.path().join(format!("n{}.log", number + 1))
    }

    fn log_tail(&self, number: usize) -> String {
        log_tail(&self.log(number), 15)
    }
}

fn ports(kind: SystemKind) -> &'static [u16] {
    match kind {
        SystemKind::Etcd => &[2379, 2380],
        SystemKind::Weft | SystemKind::Consul => &[8500, 8600, 8300, 8301, 8302],
    }
}
