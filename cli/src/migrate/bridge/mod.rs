//! `weft migrate bridge`: connects a Consul cluster and a weft cluster while hosts are being migrated.
//!
//! The bridge validates both clusters and restarts each of its tasks after an error. Client requests do not pass
//! through the bridge. Copied records are never deleted just because a cluster is unreachable or a token lacks
//! permission to list the originals.

mod announce;
mod finish;
mod follow;
mod forwarding;
mod handover;
mod keys;
pub(super) mod lease;
mod ledger;
mod mirror;

use std::cell::RefCell;
use std::convert::Infallible;
use std::time::Duration;

use serde_json::json;
use weft_config::stderr::note;
use weft_proto::migration::WEFT;

use super::api::{get, require_management_token, shortened};
use super::responses::AgentDescription;
use super::{ConsulSourceArgs, gossip_keys};
use crate::child::ForwardedSignals;
use crate::client::{AgentHttpClient, ClientArgs};
use crate::failure::{CliExit, CliFailure, CliResult};
use crate::output;
use lease::{BridgeLease, BridgeReport};

/// Delay before a failed bridge task is restarted.
const RETRY_PAUSE: Duration = Duration::from_secs(1);
/// Maximum wait time for a blocking query.
const WATCH_WAIT: &str = "20s";
/// Timeout for cleanup requests when the command exits.
const STOP_TIMEOUT: Duration = Duration::from_secs(3);

/// Connect Consul and weft during a migration; runs until it is stopped
///
/// Each cluster sees the service instances of the other cluster, and their health. From the first start until -finish, Consul owns keys, sessions,
/// ACLs and config entries, and weft's servers forward requests for them. Both tokens must be management tokens.
#[derive(clap::Args)]
#[command(
    after_help = "Examples:\n  weft migrate bridge -from=10.0.0.1:8500 -from-token-file=consul.token\n  weft migrate bridge -finish"
)]
pub(super) struct MigrateBridgeArgs {
    /// Finish the migration: weft takes over keys, sessions and locks. Consul's servers must still be running
    #[arg(long, required_unless_present_any = ["from", "abort"])]
    finish: bool,
    /// Abort the migration after all hosts are back on Consul: weft stops forwarding and imports nothing
    #[arg(long, conflicts_with = "finish")]
    abort: bool,
    /// With -abort: continue even if hosts still run weft, or Consul is unavailable. Such hosts keep the data of the last import
    #[arg(long, requires = "abort", conflicts_with = "finish")]
    force: bool,
    #[command(flatten)]
    source: ConsulSourceArgs,
    #[command(flatten)]
    client: ClientArgs,
}

struct ClusterBridge {
    consul: AgentHttpClient,
    /// Client that reads and writes weft's copy of Consul's data.
    weft: AgentHttpClient,
    report: RefCell<BridgeReport>,
}

pub(super) fn run(args: &MigrateBridgeArgs) -> CliResult {
    crate::with_client(&args.client, async |agent: AgentHttpClient| {
        let weft = agent.for_cluster(WEFT);
        match args.source.client(&args.client)? {
            Some(consul) if !args.finish && !args.abort => {
                ClusterBridge::connect(consul, weft).await?.run().await
            }
            _ => finish::run(args, &agent).await,
        }
    })
}

impl ClusterBridge {
    async fn connect(consul: AgentHttpClient, weft: AgentHttpClient) -> Result<Self, CliFailure> {
        let bridge = Self {
            consul,
            weft,
            report: RefCell::default(),
        };
        bridge.verify_clusters().await?;
        Ok(bridge)
    }

    async fn run(&self) -> CliResult {
        forwarding::begin(self).await?;
        let mut lease = BridgeLease::take(&self.weft).await?;
        let mut signals = ForwardedSignals::listen();
        note!("the bridge runs; `weft migrate status` shows its state");
        let parts = async {
            gossip_keys::copy(&self.consul, &self.weft).await?;
            tokio::join!(
                self.repeat("instances", async || mirror::run(self).await),
                self.repeat("data", async || follow::run(self).await),
                self.repeat("announcement", async || announce::run(self).await),
            );
            Ok(())
        };
        tokio::select! {
            lost = lease.keep(&self.report) => return Err(lost),
            failed = parts => return failed,
            _ = signals.stop_requested() => {}
        }
        // Best effort: if the session cannot be destroyed, it expires after its TTL.
        let _ = tokio::time::timeout(STOP_TIMEOUT, announce::withdraw(&self.consul)).await;
        let text = "The bridge has stopped. Keys and locks keep working. Until the bridge runs again, each cluster shows the last known state of the other cluster's hosts.";
        output::print_result(self.weft.format(), text, json!({"Stopped": true}))
    }

    /// Verifies that both addresses still point to the expected clusters and that both tokens have full permissions.
    /// Called before anything is deleted.
    async fn verify_clusters(&self) -> CliResult {
        let refuse = |why: &str| Err(CliFailure::new(CliExit::Negative, why));
        let consul_has_acls = require_management_token(&self.consul, "Consul").await?;
        let weft_has_acls = require_management_token(&self.weft, "weft").await?;
        let theirs: AgentDescription = get(&self.consul, AgentDescription::PATH, &[]).await?;
        let ours: AgentDescription = get(&self.weft, AgentDescription::PATH, &[]).await?;
        if theirs.is_weft() || !theirs.config.server || !ours.is_weft() {
            return refuse("-from must be a Consul server, and -http-addr must be a weft agent");
        }
        if theirs.config.datacenter != ours.config.datacenter {
            return refuse(
                "Consul and weft have different datacenters: start weft's servers with the same name",
            );
        }
        if consul_has_acls
            && (!weft_has_acls || (theirs.denies_by_default() && !ours.denies_by_default()))
        {
            return refuse(
                "weft would allow what Consul denies: give its servers the same acl.enabled and acl.default_policy",
            );
        }
        Ok(())
    }

    /// Runs a bridge task, restarting it after every error.
    async fn repeat(
        &self,
        name: &'static str,
        part: impl AsyncFn() -> Result<Infallible, CliFailure>,
    ) {
        loop {
            let failure = match self.verify_clusters().await {
                Ok(()) => {
                    let Err(failure) = part().await;
                    failure
                }
                Err(failure) => failure,
            };
            self.set_problems(
                name,
                vec![format!("{name}: {failure}; the existing copies are kept")],
            );
            tokio::time::sleep(RETRY_PAUSE).await;
        }
    }

    /// Replaces the list of problems for a bridge task, and prints any problems that are new.
    fn set_problems(&self, part: &str, lines: Vec<String>) {
        let lines = shortened(lines);
        let problems = &mut self.report.borrow_mut().problems;
        let before = problems.remove(part).unwrap_or_default();
        lines
            .iter()
            .filter(|line| !before.contains(line))
            .for_each(|line| note!("error: {line}"));
        match (lines.is_empty(), before.is_empty()) {
            (false, _) => drop(problems.insert(part.to_owned(), lines)),
            (true, false) => note!("{part}: in sync again"),
            (true, true) => {}
        }
    }
}
