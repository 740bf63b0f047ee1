//! `weft migrate bridge`: connects a Consul cluster and a weft cluster while hosts move.
//!
//! Owns: that both ends are the right ones, the restart of each part after an error, and the end of the move.
//! Never: deletes a copy because a cluster does not answer, or because a token hides rows.

mod follow;
pub(super) mod lease;
mod ledger;
mod mirror;

use std::cell::RefCell;
use std::convert::Infallible;
use std::time::Duration;

use http::{Method, StatusCode};
use serde_json::{Value, json};
use weft_catalog::acl::MANAGEMENT_POLICY;
use weft_config::stderr::note;

use super::nodes::{self, CatalogNode, NODES_PATH};
use super::records::OWN_KEYS;
use super::{ConsulSourceArgs, change, get, is_weft, items, send};
use crate::child::ForwardedSignals;
use crate::client::{AgentHttpClient, ClientArgs};
use crate::failure::{CliExit, CliFailure, CliResult};
use crate::output::{self, field_text};
use lease::{BRIDGE_KEY, BridgeLease, BridgeReport};

/// Pause before a part starts again after an error.
const RETRY_PAUSE: Duration = Duration::from_secs(1);
/// Longest wait of a blocking query.
const WATCH_WAIT: &str = "20s";
/// Pause between two renewals of the bridge's session in Consul.
const RENEWAL_INTERVAL: Duration = Duration::from_secs(3);
/// Maximum number of lines in one list of the report.
const REPORTED_MAX: usize = 50;

/// Connect Consul and weft while hosts move; runs until it is stopped
///
/// Each cluster sees the other's instances and their health. Keys, config entries, intentions, queries and ACLs follow from
/// Consul to weft. Both tokens must be management tokens.
#[derive(clap::Args)]
#[command(
    after_help = "Examples:\n  weft migrate bridge -from=10.0.0.1:8500 -from-token-file=consul.token\n  weft migrate bridge -finish"
)]
pub(super) struct MigrateBridgeArgs {
    /// End the move: remove each cluster's copies of the other's hosts. Without -from, Consul must be gone
    #[arg(long, required_unless_present = "from")]
    finish: bool,
    #[command(flatten)]
    source: ConsulSourceArgs,
    #[command(flatten)]
    client: ClientArgs,
}

struct ClusterBridge {
    consul: AgentHttpClient,
    weft: AgentHttpClient,
    report: RefCell<BridgeReport>,
    /// Id of the bridge's session in Consul; empty: none.
    session: RefCell<String>,
}

pub(super) fn run(args: &MigrateBridgeArgs) -> CliResult {
    crate::with_client(&args.client, async |weft: AgentHttpClient| {
        let consul = match args.source.client(&args.client)? {
            Some(consul) if !args.finish => consul,
            consul => return finish(&weft, consul.as_ref()).await,
        };
        let bridge = ClusterBridge {
            consul,
            weft,
            report: RefCell::default(),
            session: RefCell::default(),
        };
        bridge.check_ends().await?;
        let mut lease = BridgeLease::take(&bridge.weft).await?;
        let mut signals = ForwardedSignals::listen();
        note!("the bridge runs; `weft migrate status` shows its state");
        let parts = async {
            tokio::join!(
                bridge.repeat("instances", async || mirror::run(&bridge).await),
                bridge.repeat("data", async || follow::run(&bridge).await),
                bridge.repeat("announcement", async || bridge.announce().await),
            )
        };
        let result = tokio::select! {
            lost = lease.keep(&bridge.report) => Err(lost),
            _ = parts => Ok(()),
            _ = signals.stop_requested() => output::print_result(bridge.weft.format(), "The bridge has stopped. Each cluster shows the other's hosts as they are now, until it runs again.", json!({"Stopped": true})),
        };
        // Otherwise the session ends by its TTL.
        let _ = tokio::time::timeout(RENEWAL_INTERVAL, bridge.end_session()).await;
        result
    })
}

/// Whether the cluster has ACLs. Errors: the token is no management token, so that lists could be incomplete.
pub(super) async fn has_all_rights(
    client: &AgentHttpClient,
    cluster: &str,
) -> Result<bool, CliFailure> {
    let response = send(client, Method::GET, "/v1/acl/token/self", &[], &Value::Null)
        .await
        .map_err(|why| why.context(cluster))?;
    let denied = |why: String| {
        CliFailure::new(CliExit::Denied, format!("{cluster}: {why}"))
            .hint("the token needs the policy global-management")
    };
    match response.status {
        StatusCode::UNAUTHORIZED => Ok(false),
        StatusCode::OK
            if items(&response.json()?["Policies"])
                .iter()
                .any(|policy| policy["ID"] == MANAGEMENT_POLICY) =>
        {
            Ok(true)
        }
        StatusCode::OK => Err(denied("the token is no management token".into())),
        StatusCode::FORBIDDEN => Err(denied(response.failure_of_status().to_string())),
        _ => Err(response.failure_of_status().context(cluster)),
    }
}

/// Whether a bridge has copied into this cluster, and was not finished.
pub(super) async fn has_run(weft: &AgentHttpClient) -> Result<bool, CliFailure> {
    Ok(!get(weft, &format!("/v1/kv/{OWN_KEYS}"), &[("keys", "")])
        .await?
        .is_null())
}

impl ClusterBridge {
    /// Checks that the addresses still lead to the two clusters, with all rights. Called before anything is deleted.
    async fn check_ends(&self) -> CliResult {
        let refuse = |why: &str| Err(CliFailure::new(CliExit::Negative, why));
        let has_acls = (
            has_all_rights(&self.consul, "Consul").await?,
            has_all_rights(&self.weft, "weft").await?,
        );
        let (theirs, ours) = (
            get(&self.consul, "/v1/agent/self", &[]).await?,
            get(&self.weft, "/v1/agent/self", &[]).await?,
        );
        if is_weft(&theirs) || !is_weft(&ours) {
            return refuse(
                "-from must be an agent of Consul, and -http-addr one of weft; if that host has moved, use one of Consul's servers",
            );
        }
        if theirs["Config"]["Datacenter"] != ours["Config"]["Datacenter"] {
            return refuse(
                "Consul and weft have different datacenters: start weft's servers with the same name",
            );
        }
        let denies = |agent: &Value| {
            [
                "/DebugConfig/ACLDefaultPolicy",
                "/DebugConfig/ACLResolverSettings/ACLDefaultPolicy",
            ]
            .iter()
            .any(|path| agent.pointer(path).is_some_and(|policy| policy == "deny"))
        };
        if has_acls.0 && (!has_acls.1 || (denies(&theirs) && !denies(&ours))) {
            return refuse(
                "weft would allow what Consul denies: give its servers the same acl.enabled and acl.default_policy",
            );
        }
        Ok(())
    }

    /// Runs a part, and again after each error.
    async fn repeat(
        &self,
        name: &'static str,
        part: impl AsyncFn() -> Result<Infallible, CliFailure>,
    ) {
        loop {
            let failure = match self.check_ends().await {
                Ok(()) => {
                    let Err(failure) = part().await;
                    failure
                }
                Err(failure) => failure,
            };
            self.set_problems(
                name,
                vec![format!("{name}: {failure}; what was copied stays as it is")],
            );
            tokio::time::sleep(RETRY_PAUSE).await;
        }
    }

    /// Replaces the problems of a part, and prints the new ones.
    fn set_problems(&self, part: &str, mut lines: Vec<String>) {
        shorten(&mut lines);
        let problems = &mut self.report.borrow_mut().problems;
        let before = problems.remove(part).unwrap_or_default();
        lines
            .iter()
            .filter(|line| !before.contains(line))
            .for_each(|line| note!("error: {line}"));
        match (lines.is_empty(), before.is_empty()) {
            (false, _) => drop(problems.insert(part.to_owned(), lines)),
            (true, false) => note!("{part}: in step again"),
            (true, true) => {}
        }
    }

    /// Holds a key in Consul from which `weft migrate host` learns that the bridge works, and where weft's servers are.
    async fn announce(&self) -> Result<Infallible, CliFailure> {
        self.end_session().await?;
        // Hosts may move once both other parts have made a round.
        while self.report.borrow().parts_in_step < 2 {
            tokio::time::sleep(RETRY_PAUSE / 10).await;
        }
        let session = json!({"Name": "weft migrate bridge", "TTL": "10s", "Behavior": "delete", "LockDelay": "1ms"});
        let session = field_text(
            &self
                .put_in_consul("/v1/session/create", &[], &session)
                .await?,
            "ID",
        );
        self.session.replace(session.clone());
        let (path, mut announced) = (format!("/v1/kv/{BRIDGE_KEY}"), Value::Null);
        loop {
            let members = get(&self.weft, "/v1/agent/members", &[]).await?;
            let servers = items(&members)
                .iter()
                .filter(|member| member["Tags"]["role"] == "consul" && member["Status"] == 1);
            let mut join: Vec<_> = servers
                .filter_map(|member| {
                    Some(std::net::SocketAddr::new(
                        member["Addr"].as_str()?.parse().ok()?,
                        member["Port"].as_u64()?.try_into().ok()?,
                    ))
                })
                .collect();
            join.sort();
            let wanted = json!({"Join": join, "SharesCA": self.shares_ca().await?});
            if wanted != announced {
                // The session of a bridge that was killed may still hold the key.
                change(&self.consul, Method::DELETE, &path, &[], &Value::Null).await?;
                self.put_in_consul(&path, &[("acquire", &session)], &wanted)
                    .await?;
                announced = wanted;
            }
            let problem = (announced["SharesCA"] == false).then(|| "the clusters have different CAs, so their proxies cannot call each other: run `weft migrate import`, and do not rotate a root during the move".to_owned());
            self.set_problems("announcement", problem.into_iter().collect());
            tokio::time::sleep(RENEWAL_INTERVAL).await;
            self.put_in_consul(&format!("/v1/session/renew/{session}"), &[], &Value::Null)
                .await?;
        }
    }

    /// Whether weft trusts Consul's active root, or Consul has no mesh.
    async fn shares_ca(&self) -> Result<bool, CliFailure> {
        let theirs = send(
            &self.consul,
            Method::GET,
            "/v1/connect/ca/roots",
            &[],
            &Value::Null,
        )
        .await?
        .json()
        .unwrap_or_default();
        let Some(active) = items(&theirs["Roots"])
            .iter()
            .find(|root| root["Active"] == true)
        else {
            return Ok(true);
        };
        let ours = get(&self.weft, "/v1/connect/ca/roots", &[]).await?;
        Ok(ours["TrustDomain"] == theirs["TrustDomain"]
            && items(&ours["Roots"]).iter().any(|root| {
                field_text(root, "RootCert").trim() == field_text(active, "RootCert").trim()
            }))
    }

    async fn put_in_consul(
        &self,
        path: &str,
        query: &[(&str, &str)],
        body: &Value,
    ) -> Result<Value, CliFailure> {
        let response = send(&self.consul, Method::PUT, path, query, body).await?;
        match response.status {
            StatusCode::OK => response.json(),
            _ => Err(response.failure_of_status().context("Consul")),
        }
    }

    async fn end_session(&self) -> CliResult {
        let session = self.session.take();
        if !session.is_empty() {
            self.put_in_consul(&format!("/v1/session/destroy/{session}"), &[], &Value::Null)
                .await?;
        }
        Ok(())
    }
}

fn shorten(lines: &mut Vec<String>) {
    if let Some(more @ 1..) = lines.len().checked_sub(REPORTED_MAX) {
        lines.truncate(REPORTED_MAX);
        lines.push(format!("and {more} more"));
    }
}

async fn finish(weft: &AgentHttpClient, consul: Option<&AgentHttpClient>) -> CliResult {
    has_all_rights(weft, "weft").await?;
    if let Some(seen) = lease::observe(weft).await?.filter(|seen| seen.is_running) {
        return Err(CliFailure::new(
            CliExit::Conflict,
            format!(
                "the bridge still runs on {}: stop it first",
                seen.report.host
            ),
        ));
    }
    let mut mirrors = Vec::new();
    for cluster in [weft].into_iter().chain(consul) {
        let nodes = CatalogNode::all_of(&get(cluster, NODES_PATH, &[]).await?).into_values();
        mirrors.push((
            cluster,
            nodes.filter(CatalogNode::is_mirror).collect::<Vec<_>>(),
        ));
    }
    let serving: Option<Vec<_>> = mirrors
        .iter()
        .map(|(_, nodes)| {
            nodes
                .iter()
                .find(|node| node.is_alive() && !node.services.is_empty())
        })
        .collect();
    if let Some([left, ..]) = serving.as_deref() {
        let why = format!(
            "{} has services and still runs Consul, as far as the bridge has seen; weft would lose them",
            left.name()
        );
        return Err(CliFailure::new(CliExit::Conflict, why).hint("run the bridge until all hosts have moved, or remove the node with PUT /v1/catalog/deregister"));
    }
    let mut removed = 0;
    for (cluster, nodes) in &mirrors {
        let requests: Vec<_> = nodes.iter().map(CatalogNode::removal).collect();
        if let Some(why) = nodes::send_all(cluster, &requests).await? {
            return Err(CliFailure::new(CliExit::Negative, why));
        }
        removed += requests.len();
    }
    weft.call(
        Method::DELETE,
        &format!("/v1/kv/{OWN_KEYS}"),
        &[("recurse", "")],
        bytes::Bytes::new(),
    )
    .await?;
    output::print_result(
        weft.format(),
        format!("The move is finished; {removed} copies of nodes were removed."),
        json!({"Removed": removed}),
    )
}
