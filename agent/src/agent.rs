//! The running agent: all components, started in order and stopped in reverse.

mod start;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use arc_swap::ArcSwap;
use parking_lot::Mutex;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio_util::sync::CancellationToken;
use weft_acl::AccessControl;
use weft_audit::AuditLog;
use weft_config::RuntimeConfig;
use weft_dns::{DnsServer, HostnameLookup};
use weft_gossip::Gossip;
use weft_http::{HttpServer, InProcessApi};
use weft_identity::SealingKey;
use weft_local::{LocalState, LocalStateTasks};
use weft_mesh::NodeMesh;

use super::datacenters::DatacenterLinks;
use super::logging;
use super::node::{self, DataDirLock};
use super::settings::dns::dns_options;
use super::settings::http::{http_limits, http_naming, http_rates};
use super::settings::server::rpc_max_conns;
use super::tls::ConfiguredTls;
use super::watch::WatchManager;
use crate::role::agent_role::AgentRole;

/// Time allowed for this node's leave message to propagate through the gossip pool.
const GOSSIP_LEAVE_TIMEOUT: Duration = Duration::from_secs(5);

/// Timeout for stopping all components, after which the process exits anyway.
const STOP_LIMIT: Duration = Duration::from_secs(15);
/// Maximum time for the cluster to remove this server.
const LEAVE_LIMIT: Duration = Duration::from_secs(60);

/// The running agent's components.
pub(crate) struct RunningAgent {
    config: ArcSwap<RuntimeConfig>,
    role: AgentRole,
    access: AccessControl,
    audit: Option<Arc<AuditLog>>,
    gossip: Arc<Gossip>,
    datacenters: DatacenterLinks,
    /// Set when this agent leaves the gossip pool, after which the gossip task is expected to exit.
    leaving: AtomicBool,
    local: LocalState,
    running: Mutex<Option<LocalStateTasks>>,
    /// Tasks that keep the cached views and permissions up to date. Each task persists its cache before exiting.
    cache_tasks: Mutex<Vec<tokio::task::JoinHandle<()>>>,
    sealing: SealingKey,
    /// Task that configures the proxies. It exits once the proxies' connections have closed, or shortly afterwards.
    mesh_task: Mutex<Option<tokio::task::JoinHandle<()>>>,
    mesh: NodeMesh,
    http: Mutex<Option<HttpServer>>,
    in_process_api: InProcessApi,
    dns: Vec<DnsServer>,
    /// Resolves external hostnames for terminating gateways.
    hostnames: HostnameLookup,
    watches: WatchManager,
    tls: ConfiguredTls,
    stop: CancellationToken,
    /// Receives an error if the agent gives up joining the cluster, in which case the process must exit.
    join_failed: tokio::sync::Mutex<tokio::sync::mpsc::Receiver<String>>,
    /// True once a `retry_join` address has responded, or if no such address is configured.
    joined: tokio::sync::watch::Receiver<bool>,
    _data_dir: DataDirLock,
}

impl RunningAgent {
    /// Returns the effective configuration.
    pub(crate) fn config(&self) -> Arc<RuntimeConfig> {
        self.config.load_full()
    }

    /// Completes once a `retry_join` address has responded, or immediately if no such address is configured.
    pub(crate) async fn joined(&self) {
        if self
            .joined
            .clone()
            .wait_for(|joined| *joined)
            .await
            .is_err()
        {
            // The agent gave up joining, and the process is about to exit.
            std::future::pending::<()>().await;
        }
    }

    /// Returns a one-line summary of the agent's role and the gossip pool for the service manager.
    pub(crate) fn summary(&self) -> String {
        let members = self.gossip.members();
        let mut servers = 0;
        let mut alive = 0;
        for member in members.iter() {
            if member.status == weft_gossip::GossipMemberStatus::Alive {
                alive += 1;
                servers += usize::from(member.is_server());
            }
        }
        let datacenter = &self.config().datacenter;
        let role_summary = self.role.summary(&self.gossip, datacenter);
        let gone = members.len() - alive;
        format!("{role_summary}; {servers} servers and {alive} members alive, {gone} not alive")
    }

    /// Checks that the HTTP API responds to an in-process request. The request does not require a token.
    pub(crate) async fn check_api(&self) -> Result<(), String> {
        let Ok(mut stream) = self.in_process_api.connect() else {
            // The connection limit was reached. The API is busy serving requests, so treat it as healthy.
            return Ok(());
        };
        let call =
            b"GET /v1/agent/version HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\r\n";
        let mut answer = Vec::new();
        let exchange = async {
            stream.write_all(call).await?;
            stream.read_to_end(&mut answer).await
        };
        exchange.await.map_err(|cause| cause.to_string())?;
        if answer.starts_with(b"HTTP/1.1 200") {
            return Ok(());
        }
        let line = answer.split(|byte| *byte == b'\r').next();
        Err(String::from_utf8_lossy(line.unwrap_or_default()).into_owned())
    }

    /// Waits for a fatal error that requires the process to exit, and returns its reason.
    pub(crate) async fn fatal(&self) -> String {
        let mut given_up = self.join_failed.lock().await;
        tokio::select! {
            why = self.role.failed() => why,
            Some(why) = given_up.recv() => why,
            why = self.gossip_ended_early() => why,
        }
    }

    /// Waits for the gossip task to exit unexpectedly and returns the reason. Never completes if this agent is leaving
    /// the cluster.
    async fn gossip_ended_early(&self) -> String {
        self.gossip.ended().await;
        if self.leaving.load(Ordering::SeqCst) {
            std::future::pending::<()>().await;
        }
        match self.gossip.take_fatal_error() {
            Some(fatal_error) => format!("{}: {fatal_error}", fatal_error.reason()),
            None => "gossip.stopped: the gossip task ended; this is a bug in weft".into(),
        }
    }

    /// Applies the reloadable settings of a new configuration. Logs the changed settings that require a restart.
    pub(crate) async fn reload(&self, new: RuntimeConfig) -> Result<(), String> {
        let old = self.config();
        let mut changes = weft_config::config_changes(&old, &new);
        if old.network.https.is_empty() && !new.network.https.is_empty() {
            // Even if the HTTPS port was already configured, it has no certificate until the agent restarts.
            changes.needs_restart.retain(|key| key != "ports.https");
            changes.needs_restart.push("ports.https".into());
        }
        let switched = self.tls.reload(&new, &self.sealing);
        changes
            .needs_restart
            .extend(switched.map_err(|cause| format!("{cause:#}"))?);
        // Reload the tokens before the registrations, because the registrations are written using these tokens.
        self.access.reload(&new.acl.tokens);
        self.local
            .replace_files(new.services.clone(), new.node_checks.clone())
            .await
            .map_err(|causes| join_errors_text(&causes))?;
        let mut record = self.local.node();
        record.meta = node::record(&new, &record.id).meta;
        self.local.set_node(record);
        logging::set_level(&new.log);
        for dns in &self.dns {
            dns.reload(dns_options(&new));
        }
        self.hostnames.set_recursors(dns_options(&new).recursors);
        self.watches.replace(&new.watches);
        self.in_process_api
            .set_limits(http_limits(&new), http_rates(&new));
        self.in_process_api.set_naming(http_naming(&new));
        self.role.set_rpc_max_conns(rpc_max_conns(&new));
        if !changes.needs_restart.is_empty() {
            tracing::warn!(keys = ?changes.needs_restart, "these settings changed but need a restart");
        }
        self.config.store(Arc::new(new));
        Ok(())
    }

    /// Leaves the cluster permanently: first the Raft membership, then the gossip pool.
    pub(crate) async fn leave(&self) -> Result<(), String> {
        self.leaving.store(true, Ordering::SeqCst);
        // A client agent's registrations are removed together with its node, so stop anti-entropy to prevent it from
        // restoring them.
        let running = match &self.role {
            AgentRole::Client(_) => self.running.lock().take(),
            AgentRole::Server(..) => None,
        };
        if let Some(running) = running {
            within_limit(STOP_LIMIT, "ending checks", running.stop()).await;
        }
        let leaving = within_limit(LEAVE_LIMIT, "leaving", self.role.leave()).await;
        let left = leaving.unwrap_or_else(|| Err(format!("no response within {LEAVE_LIMIT:?}")));
        tokio::join!(
            self.gossip.leave(GOSSIP_LEAVE_TIMEOUT),
            self.datacenters.leave(GOSSIP_LEAVE_TIMEOUT),
        );
        left
    }

    /// Makes the proxies stop together with this agent. Used when the agent will not be restarted.
    pub(crate) fn end_proxies(&self) {
        self.mesh.leave();
    }

    /// Stops all components, waiting at most [`STOP_LIMIT`]. Durable data is already on disk at this point. Returns
    /// `true` if all components stopped in time.
    pub(crate) async fn stop(&self) -> bool {
        within_limit(STOP_LIMIT, "stopping", self.stop_all())
            .await
            .is_some()
    }

    async fn stop_all(&self) {
        self.watches.stop().await;
        self.stop.cancel();
        let http = self.http.lock().take();
        if let Some(http) = http {
            let _ = tokio::time::timeout(Duration::from_secs(2), http.stopped()).await;
        }
        let running = self.running.lock().take();
        if let Some(running) = running {
            let _ = tokio::time::timeout(Duration::from_secs(2), running.stop()).await;
        }
        let meshing = self.mesh_task.lock().take();
        if let Some(meshing) = meshing {
            let _ = tokio::time::timeout(Duration::from_secs(6), meshing).await;
        }
        let saving = futures::future::join_all(std::mem::take(&mut *self.cache_tasks.lock()));
        let _ = tokio::time::timeout(Duration::from_secs(5), saving).await;
        self.role.shutdown().await;
        self.gossip.shutdown().await;
        self.datacenters.shutdown().await;
        if let Some(audit) = &self.audit {
            audit.close();
        }
    }
}

/// Returns the result of `work`. If it takes too long, logs an error and returns `None`.
async fn within_limit<T>(limit: Duration, what: &str, work: impl Future<Output = T>) -> Option<T> {
    let done = tokio::time::timeout(limit, work).await.ok();
    if done.is_none() {
        tracing::error!(reason = "process.stop_limit", limit = ?limit, "{what} takes too long; continuing without it");
    }
    done
}

/// Joins all errors into one message, so that the user can fix them together.
fn join_errors_text(causes: &[weft_local::LocalError]) -> String {
    causes
        .iter()
        .map(ToString::to_string)
        .collect::<Vec<_>>()
        .join("; ")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn within_limit_returns_none_when_future_times_out() {
        let limit = Duration::from_millis(5);
        let never = within_limit(limit, "waiting", std::future::pending::<()>()).await;
        assert_eq!(never, None);
        assert_eq!(within_limit(limit, "counting", async { 3 }).await, Some(3));
    }
}
