//! What an explanation is based on.
//!
//! Owns: the state of the catalog, the observations of the agents, and which names the reader may see.
//! Never: draws a conclusion.

use std::borrow::Cow;
use std::sync::Arc;

use weft_catalog::StateReader;
use weft_catalog::intention::DefaultPolicy;
use weft_cluster::CatalogChange;
use weft_proto::ids::UnixMillis;
use weft_proto::v1;

use crate::similar;

/// Agents report every five seconds. One with an older report has lost its server.
const REPORT_AGE_MAX_MILLIS: u64 = 8_000;

/// Whether the agent that has sent a report still does so.
#[must_use]
pub const fn is_current(report: &v1::NodeReport, now_millis: u64) -> bool {
    report.server_time_millis + REPORT_AGE_MAX_MILLIS >= now_millis
}

/// Smaller differences between clocks do not make a certificate invalid, in milliseconds.
const SKEW_MIN_MILLIS: u64 = 30_000;

/// What is wrong with the clock of a node, compared with that of its server.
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

/// Facts about the cluster, for all explanations.
#[derive(Clone, Copy)]
pub struct ClusterFacts<'a> {
    /// Reads the whole state, not a view.
    pub reader: StateReader<'a>,
    pub datacenter: &'a str,
    /// `default_intention_policy`: applies where no intention matches.
    pub default_policy: DefaultPolicy,
    /// Whether the servers have a leader. Without one, the state may be old.
    pub has_leader: bool,
    /// The server's clock.
    pub now: UnixMillis,
    /// Time of the latest change of the settings of the services in question, in Unix milliseconds; 0: none is known.
    pub changed_millis: u64,
    /// Recent changes that the reader may see, newest first: those of the services in question, and the latest ones of all
    /// config entries and checks.
    pub changes: &'a [Arc<CatalogChange>],
    /// Reports of the agents with proxies, refusals and findings, and the traffic of the last minutes.
    pub observations: &'a v1::ObserveReply,
    /// Whether the reader of the explanation may read a service.
    pub shows_service: &'a dyn Fn(&str) -> bool,
    /// Whether the reader of the explanation may read a node.
    pub shows_node: &'a dyn Fn(&str) -> bool,
}

/// Registered services with a name like `service`, the most similar one first; of other namespaces, those with the same
/// name. Left out are sidecars, and services that `shows_service` returns false for.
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

    /// How long ago a Unix time in milliseconds was, such as `1m5s ago`.
    pub(crate) fn ago(&self, at_millis: u64) -> String {
        let age = std::time::Duration::from_secs(self.now.get().saturating_sub(at_millis) / 1_000);
        format!("{} ago", weft_proto::duration::format(age))
    }

    /// The name of a node, unless it is hidden from the reader.
    pub(crate) fn node_name<'n>(&self, node: &'n str) -> Cow<'n, str> {
        if (self.shows_node)(node) {
            node.into()
        } else {
            "a hidden node".into()
        }
    }

    /// The name of a service, unless it is hidden from the reader.
    pub(crate) fn service_name<'n>(&self, service: &'n str) -> Cow<'n, str> {
        if (self.shows_service)(service) {
            service.into()
        } else {
            "a hidden service".into()
        }
    }

    /// As [`similar_services`], without those that are hidden from the reader.
    pub(crate) fn similar_services(&self, service: &str) -> Vec<&'a str> {
        similar_services(self.reader, service, self.shows_service)
    }

    /// The report of a node, if its agent still sends them.
    pub(crate) fn report(&self, node: &str) -> Option<&'a v1::NodeReport> {
        let mut reports = self.observations.reports.iter();
        reports.find(|report| {
            report.node_name.eq_ignore_ascii_case(node) && is_current(report, self.now.get())
        })
    }

    /// A node whose agent has a proxy of this service, registered in the catalog or not.
    pub(crate) fn node_with_proxy_of(&self, service: &str) -> Option<&'a str> {
        let mut reports = self.observations.reports.iter();
        let has_it = |proxy: &v1::ObservedProxy| proxy.service.eq_ignore_ascii_case(service);
        let report = reports.find(|report| {
            is_current(report, self.now.get()) && report.proxies.iter().any(has_it)
        })?;
        Some(&report.node_name)
    }

    /// What the agent of a node has reported about a proxy.
    pub(crate) fn proxy(&self, node: &str, id: &str) -> Option<&'a v1::ObservedProxy> {
        let mut proxies = self.report(node)?.proxies.iter();
        proxies.find(|proxy| proxy.id.eq_ignore_ascii_case(id))
    }

    /// The results of the probe that was run for this explanation, with their nodes.
    pub(crate) fn probes(&self) -> impl Iterator<Item = (&'a str, &'a v1::ProbeResult)> + use<'a> {
        self.observations.reports.iter().flat_map(|report| {
            report
                .probes
                .iter()
                .map(|result| (report.node_name.as_str(), result))
        })
    }

    /// Failed diagnostics with this id, and the nodes that have reported them.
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
