//! `weft status`: prints a one-screen health summary of a datacenter.
//!
//! Each section of the report is fetched separately. A section that cannot be fetched is shown as unknown, with the
//! reason. A datacenter with an unknown section is never reported as healthy.

mod servers;
mod text;

use std::cmp::Reverse;
use std::collections::BTreeMap;

use bytes::Bytes;
use http::Method;
use serde::Serialize;
use weft_api::agent::agent_self::AgentSelfResponse;

use self::servers::QuorumStatus;
use super::client::{AgentHttpClient, ClientArgs};
use super::failure::{CliExit, CliFailure, CliResult};
use super::inventory::{
    ClusterInventory, NodeCondition, NodeSummary, ServiceCondition, summarize_nodes,
    summarize_services,
};
use super::output::{self, OutputFormat};
use super::service_list::ServiceWithTraffic;
use super::traffic_rates::{ClusterTraffic, TrafficRates};

/// Request failure rate above which the cluster is reported as degraded. This covers the few seconds before `weft
/// check` reports the failures.
const DEGRADED_FAILURE_RATE: f64 = 0.05;

/// Show whether the cluster is healthy: servers, nodes, services, traffic and findings
///
/// The cluster is unhealthy (exit code 1) if it has no leader, or if `weft check` finds a failure. It is degraded (0) if a
/// server, a node or an instance is down, if calls have a finding, or if more than 5 % of a service's requests fail.
/// If the token may not read a part, the result is unknown (8). A complete
/// report needs read permission for operator, agents, nodes and services. Rates are those of the last minute;
/// requests that an intention has denied count as denied, and not as failed.
#[derive(clap::Args)]
#[command(after_help = "Examples:\n  weft status\n  weft status -o json")]
pub struct ClusterStatusArgs {
    #[command(flatten)]
    client: ClientArgs,
}

/// A problem found by `weft check`.
#[derive(Debug, Serialize)]
#[serde(rename_all = "PascalCase")]
pub struct OpenFinding {
    /// ID of the check that found the problem.
    #[serde(rename = "ID")]
    pub id: String,
    /// True for a failure, false for a warning.
    #[serde(rename = "Critical")]
    pub is_critical: bool,
    pub detail: String,
    pub hint: String,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
enum ClusterCondition {
    Healthy,
    Degraded,
    Unhealthy,
    Unknown,
}

/// The report sections that may be unavailable.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
enum StatusPart {
    Leader,
    Quorum,
    Nodes,
    Services,
    Traffic,
    Findings,
}

#[derive(Debug, Default, Serialize)]
#[serde(rename_all = "PascalCase")]
struct StatusReport {
    datacenter: Option<String>,
    /// The Raft address of the leader.
    leader: Option<String>,
    quorum: Option<QuorumStatus>,
    nodes: Option<Vec<NodeSummary>>,
    /// Services sorted by health (worst first), then by traffic (busiest first).
    services: Option<Vec<ServiceWithTraffic>>,
    traffic: Option<TrafficRates>,
    findings: Option<Vec<OpenFinding>>,
    /// The reason for each missing or incomplete section.
    unknown: BTreeMap<StatusPart, String>,
    /// True if any section is missing or incomplete because of ACLs.
    #[serde(skip)]
    is_restricted: bool,
    #[serde(skip)]
    has_token: bool,
}

#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
struct ReportWithCondition<'a> {
    status: ClusterCondition,
    #[serde(flatten)]
    report: &'a StatusReport,
}

/// Runs `weft status`. `run_checks` returns the findings of `weft check`. It is passed in to avoid a dependency on the
/// crate that implements the checks.
pub fn run(
    args: ClusterStatusArgs,
    run_checks: impl AsyncFnOnce(&AgentHttpClient) -> Vec<OpenFinding>,
) -> CliResult {
    let client = AgentHttpClient::new(&args.client)?;
    // Do not use `with_client` here, because the report already explains which data is hidden by ACLs.
    super::block_on(std::pin::pin!(async {
        let report = StatusReport::read(&client, run_checks).await?;
        let status = report.condition();
        match client.format() {
            OutputFormat::Json => output::serialized(&ReportWithCondition {
                status,
                report: &report,
            })?,
            OutputFormat::Table => output::text(text::render(&report, output::is_wide()))?,
        }
        match status {
            ClusterCondition::Healthy | ClusterCondition::Degraded => Ok(()),
            ClusterCondition::Unhealthy => Err(CliFailure::exit_with(CliExit::Negative as u8)),
            ClusterCondition::Unknown => Err(CliFailure::exit_with(CliExit::Unknown as u8)),
        }
    }))
}

impl StatusReport {
    async fn read(
        client: &AgentHttpClient,
        run_checks: impl AsyncFnOnce(&AgentHttpClient) -> Vec<OpenFinding>,
    ) -> Result<Self, CliFailure> {
        let agent = client.without_namespace();
        // Fail fast on an unreachable agent or an unknown datacenter, before running the checks.
        Self::default().read_leader(&agent).await?;
        crate::namespace_lookup::require_selected(client).await?;
        let mut report = Self {
            has_token: client.token().is_some(),
            ..Self::default()
        };
        if is_local_datacenter(&agent).await {
            // Run the checks before reading the other data, because the checks wait for a cluster that is starting or
            // electing a leader.
            report.findings = Some(run_checks(&agent).await);
        } else {
            // Skip the checks for a remote datacenter, because they would include the local agent's problems in the
            // report.
            let reason = "the checks need an agent of that datacenter; select it with -http-addr instead of -datacenter";
            report
                .unknown
                .insert(StatusPart::Findings, reason.to_owned());
        }
        report.read_leader(&agent).await?;
        let has_leader = report.leader.is_some();
        // If there is no leader, use stale reads to show the last known nodes and services.
        let reader = if has_leader {
            client.clone()
        } else {
            client.with_stale_reads()
        };
        let quorum = async {
            if has_leader {
                QuorumStatus::read(&agent).await
            } else {
                Err(CliFailure::new(CliExit::Unreachable, "there is no leader"))
            }
        };
        let (datacenter, quorum, inventory, traffic) = tokio::join!(
            datacenter_name(&agent),
            quorum,
            ClusterInventory::read(&reader),
            ClusterTraffic::read(&reader),
        );
        let inventory = match inventory {
            // Any valid token can list nodes, so a denial means that the token is invalid. Fail instead of reporting
            // the cluster as unhealthy.
            Err(failure) if failure.has_exit(CliExit::Denied) => return Err(failure),
            other => other,
        };
        report.datacenter = datacenter;
        match quorum {
            Err(failure) if failure.has_exit(CliExit::Denied) => {
                report.restrict(
                    StatusPart::Quorum,
                    "the token lacks the permission operator:read",
                );
            }
            quorum => report.quorum = report.known(StatusPart::Quorum, quorum),
        }
        let traffic = report.known(StatusPart::Traffic, traffic);
        report.add_inventory(inventory, traffic);
        Ok(report)
    }

    async fn read_leader(&mut self, agent: &AgentHttpClient) -> CliResult {
        let response = agent
            .send(Method::GET, "/v1/status/leader", &[], Bytes::new())
            .await?;
        if response.status.is_success() {
            self.leader = Some(response.decode::<String>()?).filter(|address| !address.is_empty());
        } else if response.status.is_client_error() || agent.datacenter().is_some() {
            return Err(response.failure_of_status());
        } else {
            // The agent is a client that cannot reach any server.
            self.unknown
                .insert(StatusPart::Leader, response.failure_of_status().to_string());
        }
        Ok(())
    }

    /// Returns the value for a report section. On error, records the reason and returns `None`.
    fn known<T>(&mut self, part: StatusPart, result: Result<T, CliFailure>) -> Option<T> {
        result
            .map_err(|failure| self.unknown.insert(part, failure.to_string()))
            .ok()
    }

    /// Records that a report section is missing or incomplete because of ACLs.
    fn restrict(&mut self, part: StatusPart, reason: &str) {
        let reason = if self.has_token {
            reason
        } else {
            "ACLs are enabled, and the request had no token"
        };
        self.unknown.insert(part, reason.to_owned());
        self.is_restricted = true;
    }

    fn add_inventory(
        &mut self,
        inventory: Result<ClusterInventory, CliFailure>,
        traffic: Option<ClusterTraffic>,
    ) {
        if let Some(traffic) = &traffic {
            self.traffic = Some(traffic.total);
            if !traffic.gaps.is_empty() {
                self.unknown.insert(
                    StatusPart::Traffic,
                    "some agents have not reported".to_owned(),
                );
            }
        }
        let Some(inventory) = self.known(StatusPart::Nodes, inventory) else {
            let reason = self.unknown[&StatusPart::Nodes].clone();
            self.unknown.insert(StatusPart::Services, reason);
            return;
        };
        if inventory.is_filtered {
            for part in [
                StatusPart::Nodes,
                StatusPart::Services,
                StatusPart::Traffic,
                StatusPart::Findings,
            ] {
                self.restrict(part, "ACLs may hide nodes or services from this token");
            }
            if inventory.nodes.is_empty() {
                self.traffic = None;
                self.findings = None;
                return;
            }
        }
        let mut services: Vec<ServiceWithTraffic> = summarize_services(&inventory.nodes, false)
            .into_iter()
            .map(|summary| ServiceWithTraffic::new(summary, traffic.as_ref()))
            .collect();
        services.sort_by_key(|service| {
            let traffic = service.traffic.unwrap_or_default();
            Reverse((
                service.summary.status,
                traffic.failures > 0,
                traffic.requests,
            ))
        });
        self.nodes = Some(summarize_nodes(&inventory.nodes, &[]));
        self.services = Some(services);
    }

    /// Returns the traffic rates of each service, followed by the total. The total also includes calls to services that
    /// are no longer in the catalog.
    fn rates(&self) -> impl Iterator<Item = TrafficRates> {
        let services = self.services.iter().flatten();
        services
            .filter_map(|service| service.traffic)
            .chain(self.traffic)
    }

    fn condition(&self) -> ClusterCondition {
        let has_failure = self
            .findings
            .iter()
            .flatten()
            .any(|finding| finding.is_critical);
        let is_degraded = self
            .quorum
            .as_ref()
            .is_some_and(|quorum| !quorum.unhealthy_servers.is_empty())
            || self
                .nodes
                .iter()
                .flatten()
                .any(|node| node.status >= NodeCondition::Critical)
            || self
                .services
                .iter()
                .flatten()
                .any(|service| service.summary.status >= ServiceCondition::Degraded)
            || self.findings.iter().flatten().any(|finding| {
                // Traffic may have stopped on purpose.
                finding.id.starts_with("calls.") && finding.id != "calls.stopped"
            })
            || self
                .rates()
                .any(|rates| rates.failures as f64 > DEGRADED_FAILURE_RATE * rates.requests as f64);
        if self.leader.is_none() || has_failure {
            ClusterCondition::Unhealthy
        } else if is_degraded {
            ClusterCondition::Degraded
        } else if self.unknown.is_empty() {
            ClusterCondition::Healthy
        } else {
            ClusterCondition::Unknown
        }
    }
}

/// Returns `true` if the selected datacenter is known to be the agent's local datacenter.
async fn is_local_datacenter(client: &AgentHttpClient) -> bool {
    let Some(selected) = client.datacenter() else {
        return true;
    };
    let agent = client
        .get_as::<AgentSelfResponse>("/v1/agent/self", &[])
        .await;
    agent.is_ok_and(|agent| agent.config.datacenter == selected)
}

/// Returns the selected datacenter, or else the agent's local datacenter. The latter is the first entry of the
/// datacenter list, which requires no token.
async fn datacenter_name(client: &AgentHttpClient) -> Option<String> {
    if let Some(name) = client.datacenter() {
        return Some(name.to_owned());
    }
    let names: Vec<String> = client.get_as("/v1/catalog/datacenters", &[]).await.ok()?;
    names.into_iter().next()
}
