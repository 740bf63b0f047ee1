//! Starts servers and client agents with TLS from `auto_encrypt`, a gossip key and default-deny ACLs.
//!
//! The agents and their proxy processes are killed when dropped.

use std::net::{IpAddr, Ipv4Addr};
use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result, ensure};
use rustix::process::{Pid, Signal, kill_process};
use serde_json::{Value, json};
use weft_harness::process::{Process, agent_command, log_tail};

use super::api::{AgentApi, UPSTREAM_PORT, wait_until_ok};
use crate::acl;
use crate::cluster::{BenchCluster, BenchFeature, BenchSystem};
use crate::procfs;

const RULES: &str = r#"node_prefix "" { policy = "write" } service_prefix "" { policy = "write" }"#;

/// The servers of a fleet.
pub(super) struct FleetServers {
    pub(super) cluster: BenchCluster,
    /// Second octet of every IP address in this fleet. Concurrent fleets use different values.
    network: u8,
}

impl FleetServers {
    /// Starts `count` servers, and creates the token of the client agents.
    pub(super) async fn ready(
        system: &BenchSystem,
        network: u8,
        count: u8,
        data: &Path,
    ) -> Result<Self> {
        let system = BenchSystem {
            feature: Some(BenchFeature::AutoEncrypt),
            ..system.clone()
        };
        let hosts: Vec<_> = (1..=count)
            .map(|host| IpAddr::from([127, network, 0, host]))
            .collect();
        let cluster = BenchCluster::ready(&system, &hosts, data).await?;
        acl::create_measured_token(cluster.client(0), RULES).await?;
        Ok(Self { cluster, network })
    }

    pub(super) fn api(&self) -> AgentApi {
        AgentApi(self.cluster.client(0).ip())
    }

    /// Makes `service` an HTTP service that `caller` may call.
    pub(super) fn allow_calls(&self, caller: &str, service: &str) -> Result<()> {
        let defaults = json!({"Kind": "service-defaults", "Name": service, "Protocol": "http"});
        self.api().put("/v1/config", &defaults)?;
        let sources = json!([{"Name": caller, "Action": "allow"}]);
        let intentions = json!({"Kind": "service-intentions", "Name": service, "Sources": sources});
        self.api().put("/v1/config", &intentions)
    }

    /// Starts a client agent without waiting for it. If `upstream` is set, the agent's first service gets a sidecar
    /// with that upstream.
    pub(super) fn start_agent(
        &self,
        number: u16,
        mut services: Value,
        upstream: Option<&str>,
    ) -> Result<FleetAgent> {
        let first = Ipv4Addr::new(127, self.network, 1, 1);
        let address = Ipv4Addr::from_bits(first.to_bits() + u32::from(number));
        if let Some(upstream) = upstream {
            let upstream = json!({"destination_name": upstream, "local_bind_address": address, "local_bind_port": UPSTREAM_PORT});
            // A sidecar listens on all addresses, so each needs a port of its own.
            let port = 21_000 + 1_000 * u16::from(self.network) + number;
            services[0]["connect"] =
                json!({"sidecar_service": {"port": port, "proxy": {"upstreams": [upstream]}}});
        }
        let name = format!("agent{number}");
        let data = self.cluster.folder().join(&name);
        let file = data.with_extension("json");
        let log = data.with_extension("log");
        let servers: Vec<_> = self.cluster.addresses().collect();
        let settings = json!({"data_dir": data, "retry_join": servers, "services": services, "disable_update_check": true});
        std::fs::write(&file, settings.to_string())?;
        let mut command = agent_command(self.cluster.binary(), &name, address, address);
        command
            .args(self.cluster.client_settings())
            .arg("-config-file")
            .arg(file);
        Ok(FleetAgent {
            api: AgentApi(address.into()),
            process: Process::spawn(&mut command, &log)?,
            has_sidecar: upstream.is_some(),
            log,
        })
    }
}

/// A running client agent.
pub(super) struct FleetAgent {
    pub(super) api: AgentApi,
    process: Process,
    has_sidecar: bool,
    log: PathBuf,
}

impl FleetAgent {
    /// Waits until the agent can reach a server. On timeout, the error includes the tail of the agent's log.
    pub(super) fn wait_joined(&self) -> Result<()> {
        wait_until_ok(|| self.api.get("/v1/status/leader").map(drop))
            .with_context(|| format!("{} has not joined\n{}", self.api.0, log_tail(&self.log, 10)))
    }

    pub(super) fn pid(&self) -> u32 {
        self.process.id()
    }

    /// Returns the PIDs of the agent's proxy processes. The list is empty if the agent has no sidecar.
    pub(super) fn proxy_pids(&self) -> Result<Vec<u32>> {
        let children = procfs::with_descendants(self.pid())?.split_off(1);
        ensure!(
            !self.has_sidecar || !children.is_empty(),
            "{} has no proxy process",
            self.api.0
        );
        Ok(children)
    }
}

impl Drop for FleetAgent {
    fn drop(&mut self) {
        // Proxies outlive their agent, so kill them too. Kill the agent first, because it would restart them.
        let proxies = self.proxy_pids().unwrap_or_default();
        let _ = self.process.signal(Signal::KILL);
        for pid in proxies
            .into_iter()
            .filter_map(|pid| Pid::from_raw(pid.cast_signed()))
        {
            let _ = kill_process(pid, Signal::KILL);
        }
    }
}
