//! Input data for explanations.
//!
//! Provides access to the catalog state and the agents' observations, and hides names that the user may not read.
//! Contains no diagnostic logic.

use std::borrow::Cow;
use std::sync::Arc;

use weft_catalog::StateReader;
use weft_catalog::intention::DefaultPolicy;
use weft_cluster::{CatalogChange, sidecar_node};
use weft_proto::ids::UnixMillis;
use weft_proto::v1;

use crate::remedy::on_node;
use crate::similar;
use crate::traffic_finding::TrafficFinding;

/// Maximum age of a current report. Agents report every five seconds, so an older report means that the agent has lost
/// its server connection.
const REPORT_AGE_MAX_MILLIS: u64 = 8_000;

/// Returns `true` if `report` is recent enough to show that its agent is still reporting.
#[must_use]
pub const fn is_current(report: &v1::NodeReport, now_millis: u64) -> bool {
    report.server_time_millis + REPORT_AGE_MAX_MILLIS >= now_millis
}

/// Minimum clock skew that can break certificate validation, in milliseconds.
const SKEW_MIN_MILLIS: u64 = 30_000;

/// Describes a node's clock skew relative to its server. Returns `None` if the skew is harmless.
#[must_use]
pub fn clock_fault(report: &v1::NodeReport) -> Option<String> {
    let node = &report.node_name;
    let ahead = report.clock_ahead_millis;
    let size =
        weft_proto::duration::format(std::time::Duration::from_secs(ahead.unsigned_abs() / 1_000));
    let side = if ahead > 0 { "ahead of" } else { "behind" };
    (ahead.unsigned_abs() > SKEW_MIN_MILLIS).then(|| {
        format!(
            "the clock of {node} is {size} {side} that of its server, so its checks of \
             certificate validity are wrong"
        )
    })
}

/// Cluster state shared by all kinds of explanations.
#[derive(Clone, Copy)]
pub struct ClusterFacts<'a> {
    /// Reader for the full catalog state, rather than a partial view.
    pub reader: StateReader<'a>,
    pub datacenter: &'a str,
    /// The `default_intention_policy` setting, which applies if no intention matches.
    pub default_policy: DefaultPolicy,
    /// True if the servers have a leader. Without a leader, the state may be stale.
    pub has_leader: bool,
    /// Current time according to the server's clock.
    pub now: UnixMillis,
    /// Time of the latest configuration change for the queried services, in Unix milliseconds, or 0 if unknown.
    pub changed_millis: u64,
    /// Recent changes visible to the user, newest first. Includes changes to the queried services, and the latest
    /// changes to any config entry or check.
    pub changes: &'a [Arc<CatalogChange>],
    /// Agent reports (proxies, failed requests and findings) and the traffic of the last few minutes.
    pub observations: &'a v1::ObserveReply,
    /// The result of [`crate::evaluate_traffic`] for the whole mesh.
    pub traffic_findings: &'a [TrafficFinding],
    /// Returns `true` if the requesting user has read permission on a service.
    pub shows_service: &'a dyn Fn(&str) -> bool,
    /// Returns `true` if the requesting user has read permission on a node.
    pub shows_node: &'a dyn Fn(&str) -> bool,
}

/// Returns registered services with a name similar to `service`, most similar first. Services in other namespaces match
/// only if the name is identical. Excludes sidecars and services rejected by `shows_service`.
#[must_use]
pub fn similar_services<'a>(
    reader: StateReader<'a>,
    service: &str,
    shows_service: &dyn Fn(&str) -> bool,
) -> Vec<&'a str> {
    let names = reader.services().rows.into_keys();
    let names = names.filter(|name| !name.ends_with("-sidecar-proxy"));
    similar::services(service, names.filter(|name| shows_service(name)))
}

impl<'a> ClusterFacts<'a> {
    pub(crate) fn now_seconds(&self) -> i64 {
        i64::try_from(self.now.get() / 1_000).unwrap_or(i64::MAX)
    }

    /// Formats a Unix time in milliseconds as an age, such as `1m5s ago`.
    pub(crate) fn ago(&self, at_millis: u64) -> String {
        let age = std::time::Duration::from_secs(self.now.get().saturating_sub(at_millis) / 1_000);
        format!("{} ago", weft_proto::duration::format(age))
    }

    /// Returns the node name, or a placeholder if the user may not read the node.
    pub(crate) fn node_name<'n>(&self, node: &'n str) -> Cow<'n, str> {
        if (self.shows_node)(node) {
            node.into()
        } else {
            "a hidden node".into()
        }
    }

    /// Returns a remedy that runs `command` on the agent of `node`. An agentless sidecar has neither an API nor a
    /// service unit, so its remedy refers to its log.
    pub(crate) fn at_agent(&self, command: &str, node: &str) -> String {
        let found = self.reader.node(node).rows;
        if found.is_some_and(|node| sidecar_node::is_sidecar(node)) {
            format!("read the log of the sidecar {node}, which names the cause")
        } else {
            on_node(command, node)
        }
    }

    /// Returns the service name, or a placeholder if the user may not read the service.
    pub(crate) fn service_name<'n>(&self, service: &'n str) -> Cow<'n, str> {
        if (self.shows_service)(service) {
            service.into()
        } else {
            "a hidden service".into()
        }
    }

    /// Calls [`similar_services`], excluding services that the user may not read.
    pub(crate) fn similar_services(&self, service: &str) -> Vec<&'a str> {
        similar_services(self.reader, service, self.shows_service)
    }

    /// Returns the report of `node`, or `None` if its agent has not reported recently.
    pub(crate) fn report(&self, node: &str) -> Option<&'a v1::NodeReport> {
        let mut reports = self.observations.reports.iter();
        reports.find(|report| {
            report.node_name.eq_ignore_ascii_case(node) && is_current(report, self.now.get())
        })
    }

    /// Returns a node on which the agent reports a proxy for `service`, whether or not that proxy is in the catalog.
    pub(crate) fn node_with_proxy_of(&self, service: &str) -> Option<&'a str> {
        let mut reports = self.observations.reports.iter();
        let has_it = |proxy: &v1::ObservedProxy| proxy.service.eq_ignore_ascii_case(service);
        let report = reports.find(|report| {
            is_current(report, self.now.get()) && report.proxies.iter().any(has_it)
        })?;
        Some(&report.node_name)
    }

    /// Returns the state of proxy `id` as reported by the agent on `node`.
    pub(crate) fn proxy(&self, node: &str, id: &str) -> Option<&'a v1::ObservedProxy> {
        let mut proxies = self.report(node)?.proxies.iter();
        proxies.find(|proxy| proxy.id.eq_ignore_ascii_case(id))
    }

    /// Returns the results of the probe run for this explanation, each with its node name.
    pub(crate) fn probes(&self) -> impl Iterator<Item = (&'a str, &'a v1::ProbeResult)> + use<'a> {
        self.observations.reports.iter().flat_map(|report| {
            report
                .probes
                .iter()
                .map(|result| (report.node_name.as_str(), result))
        })
    }

    /// Returns the failed diagnostics with the given ID, each with the reporting node's name.
    pub(crate) fn findings(
        &self,
        id: &'a str,
    ) -> impl Iterator<Item = (&'a str, &'a v1::ObservedFinding)> + use<'a> {
        self.observations.reports.iter().flat_map(move |report| {
            let findings = report.findings.iter();
            let findings = findings.filter(move |finding| finding.id == id);
            findings.map(move |finding| (report.node_name.as_str(), finding))
        })
    }
}
