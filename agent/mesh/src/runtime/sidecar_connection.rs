//! The agent's side of a connection from weft's proxy running as a sidecar task (ADR 53).
//!
//! Filters the task's reports. The job owner controls the process, so it is only trusted to report on its own proxy and
//! service. This module does not send anything to the task.

use std::sync::Arc;

use tokio::sync::{mpsc, watch};
use weft_proto::v1;
use weft_proxy::data_plane::SnapshotFault;
use weft_proxy::egress::OutsideCalls;
use weft_proxy::observe::access_log::line_queue::{LineBatch, LineDestination};
use weft_proxy::observe::sidecar_report::SidecarReport;
use weft_proxy::observe::telemetry::{ProxyMetrics, TrafficDirection};

use super::envoy::{ExternalPlan, ExternalPlans};
use super::envoy_connection::EnvoyConnection;
use super::sidecar_tasks::RequestedProbe;
use crate::gateway;
use crate::problem::ProxyProblem;
use crate::state::NodeMeshState;

/// Maximum number of probes waiting to be sent.
const PROBES_WAITING_MAX: usize = 8;
/// Maximum number of faults reported per plan.
const FAULTS_MAX: usize = 64;

/// A guard that lets a sidecar task run one of this node's proxies until the guard is dropped.
pub struct SidecarConnection {
    /// Probes that the task should run.
    pub probes: mpsc::Receiver<RequestedProbe>,
    claim: EnvoyConnection,
    state: Arc<NodeMeshState>,
    hello: v1::SidecarHello,
    scope: SidecarScope,
}

/// The proxy and service that a sidecar task may report on.
struct SidecarScope {
    proxy_id: String,
    /// The proxied service. `None` for a gateway, which carries traffic for many services.
    service: Option<String>,
}

impl SidecarScope {
    fn has_service(&self, name: &str) -> bool {
        self.service
            .as_ref()
            .is_none_or(|own| own.eq_ignore_ascii_case(name))
    }

    fn has_call(&self, instance: &str, is_outbound: bool, source: &str, destination: &str) -> bool {
        instance == self.proxy_id
            && self.has_service(if is_outbound { source } else { destination })
    }

    fn filter_metrics(&self, mut metrics: ProxyMetrics) -> ProxyMetrics {
        // Only `weft run` uses these counts, and its proxies never run as sidecar tasks.
        metrics.open_inbound.clear();
        metrics.retain_pairs(|pair| {
            self.has_call(
                &pair.instance,
                pair.direction == TrafficDirection::Outbound,
                &pair.source,
                &pair.destination,
            )
        });
        metrics
            .handshakes
            .retain(|(service, _), _| self.has_service(service));
        let mut outside = OutsideCalls::default();
        for (host, counts) in metrics
            .outside
            .iter()
            .filter(|(host, _)| self.has_service(&host.source))
        {
            outside.add(host, counts);
        }
        metrics.outside = outside;
        metrics
    }
}

impl SidecarConnection {
    /// Creates the connection. The caller must already have claimed the proxy for it. `service` is `None` for a
    /// gateway.
    pub(crate) fn new(
        state: Arc<NodeMeshState>,
        hello: v1::SidecarHello,
        service: Option<String>,
        mut first: SidecarReport,
    ) -> Self {
        let scope = SidecarScope {
            proxy_id: hello.proxy_id.clone(),
            service,
        };
        let (sender, probes) = mpsc::channel(PROBES_WAITING_MAX);
        let metrics = scope.filter_metrics(first.metrics.take().unwrap_or_default());
        state.sidecar_tasks.begin(&hello, metrics, sender);
        let claim = EnvoyConnection::new(state.clone(), hello.proxy_id.clone());
        let connection = Self {
            probes,
            claim,
            state,
            hello,
            scope,
        };
        connection.receive(first);
        connection
    }

    /// Subscribes to the plans of all external proxies.
    #[must_use]
    pub fn plans(&self) -> watch::Receiver<Arc<ExternalPlans>> {
        self.claim.plans()
    }

    /// Processes the metrics, records and requests in a report.
    pub fn receive(&self, report: SidecarReport) {
        let metrics = report
            .metrics
            .map(|metrics| self.scope.filter_metrics(metrics));
        self.state.sidecar_tasks.update(&self.hello, |task| {
            task.uptime = report.uptime;
            if let Some(metrics) = metrics {
                task.metrics = metrics;
            }
        });
        self.receive_lines(report.lines);
    }

    fn receive_lines(&self, batch: LineBatch) {
        let requests = &self.state.requests;
        // Reject future timestamps, because all records on this node are ordered by timestamp.
        let now = self
            .state
            .control
            .clock
            .get()
            .map_or(0, |clock| clock.wall().get());
        for (destination, lines) in batch.parts {
            match destination {
                LineDestination::Observed => {
                    self.state.records.observed.add_lines_if(&lines, |request| {
                        request.began_millis <= now
                            && self.scope.has_call(
                                &request.instance,
                                request.outbound,
                                &request.source,
                                &request.destination,
                            )
                    })
                }
                LineDestination::RequestedAddresses { .. } => {
                    let has_new = requests
                        .virtual_addresses
                        .add_lines(&self.scope.proxy_id, &lines);
                    if has_new {
                        requests.changed.notify_one();
                    }
                }
                LineDestination::TokenKeys => requests.token_keys.request_newest(&lines),
                // The task writes its own access log and exports its own spans.
                _ => {}
            }
        }
    }

    /// Records that the task has applied `plan`. `faults` lists the parts that failed, and `hidden` lists the parts
    /// that its token may not read.
    pub fn confirm(
        &self,
        plan: &ExternalPlan,
        mut faults: Vec<SnapshotFault>,
        hidden: &[ProxyProblem],
    ) {
        faults.truncate(FAULTS_MAX);
        let applied = faults.is_empty().then(|| plan.clone());
        self.state
            .sidecar_tasks
            .update(&self.hello, |task| task.applied = applied);
        let faults = gateway::attribute_gateway_faults(faults, &plan.snapshot).into_iter();
        let problems = faults.map(|fault| ProxyProblem::new(fault.reason, fault.detail));
        self.claim
            .report(problems.chain(hidden.iter().cloned()).collect());
        self.state.requests.changed.notify_one();
    }
}

#[cfg(test)]
mod tests {
    use weft_proxy::observe::telemetry::ServicePair;

    use super::*;

    #[test]
    fn sidecar_report_is_limited_to_own_proxy_and_service() {
        let mut metrics = ProxyMetrics::default();
        for (direction, source, destination, instance) in [
            (TrafficDirection::Inbound, "shop", "web", "web-proxy"),
            (TrafficDirection::Outbound, "web", "db", "web-proxy"),
            (TrafficDirection::Outbound, "shop", "db", "web-proxy"),
            (TrafficDirection::Inbound, "web", "db", "web-proxy"),
            (TrafficDirection::Outbound, "web", "db", "other-proxy"),
        ] {
            metrics.opened(&ServicePair {
                direction,
                source: source.into(),
                destination: destination.into(),
                instance: instance.into(),
            });
        }
        metrics.handshake_failed(&"db".into(), "tls.expired");
        let scope = SidecarScope {
            proxy_id: "web-proxy".to_owned(),
            service: Some("web".to_owned()),
        };
        let own = scope.filter_metrics(metrics);
        let calls: Vec<_> = own
            .pairs()
            .keys()
            .map(|pair| (&*pair.source, &*pair.destination))
            .collect();
        assert_eq!(calls, [("shop", "web"), ("web", "db")]);
        assert!(own.handshakes.is_empty());
    }
}
