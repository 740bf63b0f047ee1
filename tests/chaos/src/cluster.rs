//! The servers under test, each a real process in its own network namespace.
//!
//! Manages their command lines, data and logs, sends signals, and waits for readiness. All processes are killed on
//! drop.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context as _, Result, bail, ensure};
use rustix::process::Signal;
use serde_json::Value;
use tempfile::TempDir;
use weft_harness::http::{Reply, Request};
use weft_harness::process::{Process, agent_command, log_tail};
use weft_harness::wait;
use weft_proto::clock::{Clock as _, SystemClock};

use crate::network::{client_address, in_namespace, server_address};
use crate::sessions::{SESSION_NAME, SESSION_TTL};

const HTTP_PORT: u16 = 8500;
const RPC_PORT: u16 = 8300;
/// Timeout for a server to become ready. Generous even for a busy machine.
const READY_LIMIT: Duration = Duration::from_secs(90);
const REQUEST_LIMIT: Duration = Duration::from_secs(2);
/// Extra time allowed for an abandoned session to expire. Much longer than normally needed.
const SESSION_GRACE: Duration = Duration::from_secs(30);
const LOG_LINES: usize = 40;

pub(crate) struct ChaosCluster<'a> {
    weft: PathBuf,
    servers: u8,
    lease_reads: bool,
    /// Declared before `dir`, so that the servers are killed before their data is removed.
    running: BTreeMap<u8, Process>,
    /// Descriptions of servers that exited unexpectedly.
    crashes: Vec<String>,
    dir: TempDir,
    pub(crate) clock: &'a SystemClock,
}

impl<'a> ChaosCluster<'a> {
    /// Starts servers 1 to `servers`, with their data in a temporary folder in `data`.
    pub(crate) fn start(
        weft: &Path,
        servers: u8,
        lease_reads: bool,
        data: &Path,
        clock: &'a SystemClock,
    ) -> Result<Self> {
        let dir = tempfile::Builder::new()
            .prefix("weft-chaos-")
            .tempdir_in(data)
            .context("make a folder for the servers")?;
        let mut cluster = Self {
            weft: weft.to_owned(),
            servers,
            lease_reads,
            running: BTreeMap::new(),
            crashes: Vec::new(),
            dir,
            clock,
        };
        for server in cluster.names() {
            cluster.launch(server, None)?;
        }
        if let Err(cause) = cluster.wait_until_ready() {
            bail!("{cause:#}\n{}", cluster.logs(LOG_LINES));
        }
        Ok(cluster)
    }

    pub(crate) fn names(&self) -> Vec<u8> {
        (1..=self.servers).collect()
    }

    pub(crate) fn http_addresses(&self) -> Vec<SocketAddr> {
        self.names().into_iter().map(http_address).collect()
    }

    /// Starts a server. `faketime` optionally specifies the path of libfaketime and a clock offset such as `+3600`.
    pub(crate) fn launch(&mut self, server: u8, faketime: Option<(&Path, &str)>) -> Result<()> {
        let address = server_address(server);
        let data = self.dir.path().join(format!("s{server}"));
        let node = format!("s{server}");
        let mut command = agent_command(&self.weft, &node, address, client_address(server));
        command
            .args(["-server", &format!("-data-dir={}", data.display())])
            .arg(format!("-bootstrap-expect={}", self.servers))
            .arg("-hcl=allow_unencrypted = true")
            .arg("-hcl=allow_open_http = true")
            .arg("-hcl=retry_interval = \"1s\"")
            .arg(format!("-hcl=session_ttl_min = \"{SESSION_TTL:?}\""))
            // Compact the log aggressively, so that a server that was down for a few seconds must catch up from a
            // snapshot.
            .args([
                "-hcl=raft_snapshot_threshold = 1000",
                r#"-hcl=raft_snapshot_interval = "100ms""#,
                "-hcl=raft_trailing_logs = 1000",
            ]);
        for other in self.names().into_iter().filter(|other| *other != server) {
            command.arg(format!("-retry-join={}", server_address(other)));
        }
        if self.lease_reads {
            command.arg("-hcl=performance { lease_reads = true }");
        }
        if let Some((library, shift)) = faketime {
            command
                .env("LD_PRELOAD", library)
                .env("FAKETIME", shift)
                // Shift only the wall clock, because the monotonic clock never jumps on a real machine.
                .env("FAKETIME_DONT_FAKE_MONOTONIC", "1");
        }
        let log = self.log_path(server);
        let process = in_namespace(server, || Process::spawn(&mut command, &log))??;
        self.running.insert(server, process);
        Ok(())
    }

    /// Kills a server with SIGKILL, keeping its data.
    pub(crate) fn kill(&mut self, server: u8) {
        let process = self.running.remove(&server);
        if let Some(status) = process.and_then(|mut process| process.exit_status()) {
            self.crashes.push(format!("server {server}: {status}"));
        }
    }

    pub(crate) fn signal(&self, server: u8, signal: Signal) -> Result<()> {
        let process = self.running.get(&server).context("the server is running")?;
        process.signal(signal).context("send a signal to a server")
    }

    /// Checks that no server has crashed.
    ///
    /// # Errors
    /// Fails if a server has exited unexpectedly.
    fn check_running(&mut self) -> Result<()> {
        for (server, process) in &mut self.running {
            if let Some(status) = process.exit_status() {
                self.crashes.push(format!("server {server}: {status}"));
            }
        }
        let crashes = self.crashes.join(", ");
        ensure!(
            crashes.is_empty(),
            "servers have ended by themselves: {crashes}"
        );
        Ok(())
    }

    /// Waits until every server serves a linearizable read.
    pub(crate) fn wait_until_ready(&mut self) -> Result<()> {
        let begun = self.clock.monotonic();
        self.check_running()?;
        for server in self.names() {
            while self.get(server, "/v1/kv/ready?consistent").is_none() {
                self.check_running()?;
                if self.clock.monotonic() > begun + READY_LIMIT {
                    bail!("server {server} answers no read {READY_LIMIT:?} after the last fault");
                }
                std::thread::sleep(Duration::from_millis(50));
            }
        }
        Ok(())
    }

    /// Returns a server that reports itself as the leader.
    pub(crate) fn leader(&self) -> Option<u8> {
        self.names().into_iter().find(|server| {
            let address = format!("{}:{RPC_PORT}", server_address(*server));
            let leader = self.get(*server, "/v1/status/leader");
            leader.is_some_and(|leader| leader == address.as_str())
        })
    }

    /// Returns the highest Raft term reported by any server.
    pub(crate) fn term(&self) -> u64 {
        let term = |server| {
            let about = self.get(server, "/v1/agent/self")?;
            about["Stats"]["raft"]["term"].as_str()?.parse().ok()
        };
        let terms = self.names().into_iter().filter_map(term);
        terms.max().unwrap_or(0)
    }

    /// Returns the time it takes until every server has acknowledged a write, capped at [`READY_LIMIT`].
    pub(crate) fn time_to_write(&self) -> Duration {
        let begun = self.clock.monotonic();
        let waited = || self.clock.monotonic() - begun;
        for server in self.names() {
            while waited() < READY_LIMIT {
                let response = send(server, "PUT", "/v1/kv/ready", "");
                if response.is_some_and(|response| response.status == 200) {
                    break;
                }
                std::thread::sleep(Duration::from_millis(20));
            }
        }
        waited()
    }

    /// Creates a session that never expires. Retries, because creation fails until the first server is in the catalog.
    pub(crate) fn create_session(&self) -> Result<String> {
        let body = r#"{"Checks": [], "LockDelay": "0s"}"#;
        let id = wait::within(READY_LIMIT, || {
            let made = send(1, "PUT", "/v1/session/create", body)?;
            let session: Value = serde_json::from_slice(&made.body).ok()?;
            session["ID"].as_str().map(str::to_owned)
        });
        id.context("no session could be created")
    }

    /// Makes the servers keep the history of the workload's keys.
    pub(crate) fn enable_key_history(&self) -> Result<()> {
        let body =
            r#"{"Kind": "kv-history", "Name": "chaos", "Prefix": "chaos/", "MaxVersions": 3}"#;
        let written = wait::within(READY_LIMIT, || {
            send(1, "PUT", "/v1/config", body).filter(|reply| reply.body.trim_ascii() == b"true")
        });
        written
            .map(drop)
            .context("the history of keys could not be enabled")
    }

    /// Waits for the abandoned sessions to expire. Returns the sessions that still exist after the deadline.
    pub(crate) fn endless_sessions(&self) -> Vec<String> {
        let begun = self.clock.monotonic();
        loop {
            let sessions = self.get(1, "/v1/session/list?consistent");
            let left = sessions.as_ref().and_then(Value::as_array).map(|sessions| {
                let abandoned = sessions
                    .iter()
                    .filter(|session| session["Name"] == SESSION_NAME);
                abandoned.map(ToString::to_string).collect::<Vec<_>>()
            });
            let is_late = self.clock.monotonic() > begun + 2 * SESSION_TTL + SESSION_GRACE;
            match left {
                Some(left) if left.is_empty() || is_late => return left,
                None if is_late => return vec!["unknown: server 1 does not list them".into()],
                _ => std::thread::sleep(Duration::from_millis(100)),
            }
        }
    }

    /// Sends a GET request. Returns the JSON body on success, `Null` for a 404, and `None` on any other failure.
    fn get(&self, server: u8, path: &str) -> Option<Value> {
        let response = send(server, "GET", path, "")?;
        match response.status {
            200 => serde_json::from_slice(&response.body).ok(),
            404 => Some(Value::Null),
            _ => None,
        }
    }

    fn log_path(&self, server: u8) -> PathBuf {
        self.dir.path().join(format!("s{server}.log"))
    }

    /// Returns the last `lines_max` lines of each server's log.
    pub(crate) fn logs(&self, lines_max: usize) -> String {
        let mut text = String::new();
        for server in self.names() {
            let last = log_tail(&self.log_path(server), lines_max);
            text += &format!("\nlog of server {server}:\n{last}\n");
        }
        text
    }
}

fn send(server: u8, method: &str, target: &str, body: &str) -> Option<Reply> {
    let request = Request {
        method,
        target,
        headers: &[],
        body: Some(body.as_bytes()),
    };
    request.send(http_address(server), REQUEST_LIMIT).ok()
}

fn http_address(server: u8) -> SocketAddr {
    SocketAddr::new(client_address(server).into(), HTTP_PORT)
}
