//! Compares the current traffic of each call with the traffic of the preceding minutes (ADR 67).
//!
//! Decides which differences are reported, formats their messages, and finds the catalog change that preceded them.
//! `weft check`, the web UI and `weft explain call` show the same results. Failing requests are not reported unless
//! they replace successful requests.

mod calls;
mod gateway_clients;
mod history;
mod series;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use weft_base::ShellCommand;
use weft_cluster::{CatalogChange, ChangedKind};
use weft_proto::traffic_names::is_service;
use weft_proto::v1;

pub use history::HISTORY_STEPS;
use history::{CallHistory, STEP_MILLIS};
use series::SeriesShift;

use crate::facts::is_current;

/// Kinds of config entries that can affect every call.
const GLOBAL_KINDS: [&str; 3] = ["mesh", "proxy-defaults", "jwt-provider"];
/// Time allowed for a catalog change to propagate to the proxies.
const PROPAGATION_MILLIS: u64 = 2_000;
/// Minimum number of successes required to conclude that a call worked before a change.
const SUCCESSES_MIN: u64 = 3;

/// The kind of change detected in a call's traffic.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AnomalyKind {
    /// Clients of a gateway fail during the handshake, before sending a request.
    Handshakes,
    /// A gateway responds to requests itself, or routes them to a different service.
    Routing,
    /// Previously successful requests now receive client errors or redirects.
    Status,
    Slow,
    Stopped,
    /// Requests fail. Failures are visible without a comparison, so this anomaly only adds the preceding catalog
    /// change.
    Failing,
}

impl AnomalyKind {
    /// Returns the ID of the check that reports this kind of anomaly.
    #[must_use]
    pub const fn check_id(self) -> &'static str {
        match self {
            Self::Handshakes => "gateways.handshakes",
            Self::Routing => "gateways.routing",
            Self::Status => "calls.status",
            Self::Slow => "calls.slow",
            Self::Stopped => "calls.stopped",
            Self::Failing => "calls.failing",
        }
    }
}

/// A deviation of a call's traffic from its recent baseline.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TrafficAnomaly {
    pub kind: AnomalyKind,
    pub source: String,
    /// The destination service. Empty if the anomaly affects all calls of a gateway.
    pub destination: String,
    /// True if no request succeeds.
    pub is_outage: bool,
    pub detail: String,
    /// Summary and age of the catalog change that preceded the anomaly. Empty if no such change was found.
    pub change: String,
    pub remedy: String,
}

/// Finds the anomalies in `observations`, which must include traffic, proxies and failed requests. `changes` must be
/// sorted newest first.
#[must_use]
pub fn traffic_anomalies(
    observations: &v1::ObserveReply,
    changes: &[Arc<CatalogChange>],
    shows_service: &dyn Fn(&str) -> bool,
) -> Vec<TrafficAnomaly> {
    let all = CallHistory::all(observations);
    let mut facts = TrafficFacts {
        observations,
        changes,
        shows_service,
        proxies: BTreeMap::new(),
        outgoing: BTreeMap::new(),
        incoming: BTreeMap::new(),
    };
    let reports = observations
        .reports
        .iter()
        .filter(|report| is_current(report, observations.now_millis));
    for proxy in reports.flat_map(|report| &report.proxies) {
        facts.proxies.entry(&proxy.service).or_default().push(proxy);
    }
    for call in &all {
        facts.outgoing.entry(call.source).or_default().push(call);
        facts
            .incoming
            .entry(call.destination)
            .or_default()
            .push(call);
    }
    let gateways = facts
        .proxies
        .keys()
        .filter(|name| facts.is_gateway(name) && shows_service(name));
    let mut found: Vec<_> = gateways
        .filter_map(|name| gateway_clients::of_gateway(&facts, name))
        .collect();
    let explained: BTreeSet<_> = found
        .iter()
        .filter(|one| one.is_outage)
        .map(|one| one.source.clone())
        .collect();
    let is_shown = |name| is_service(name) && shows_service(name);
    for call in all.iter().filter(|call| {
        is_shown(call.source) && is_shown(call.destination) && !explained.contains(call.source)
    }) {
        let at_gateway = facts
            .is_gateway(call.source)
            .then(|| gateway_clients::of_call(&facts, call));
        found.extend(
            at_gateway
                .flatten()
                .or_else(|| calls::of_call(&facts, call)),
        );
    }
    found
}

struct TrafficFacts<'a> {
    observations: &'a v1::ObserveReply,
    changes: &'a [Arc<CatalogChange>],
    shows_service: &'a dyn Fn(&str) -> bool,
    /// Running proxies by service.
    proxies: BTreeMap<&'a str, Vec<&'a v1::ObservedProxy>>,
    /// Calls indexed by source (`outgoing`) and by destination (`incoming`).
    outgoing: BTreeMap<&'a str, Vec<&'a CallHistory<'a>>>,
    incoming: BTreeMap<&'a str, Vec<&'a CallHistory<'a>>>,
}

impl<'a> TrafficFacts<'a> {
    fn proxies_of(&self, service: &str) -> &[&'a v1::ObservedProxy] {
        self.proxies.get(service).map_or(&[], Vec::as_slice)
    }

    fn calls_of(&self, service: &str) -> &[&'a CallHistory<'a>] {
        self.outgoing.get(service).map_or(&[], Vec::as_slice)
    }

    fn calls_to(&self, service: &str) -> &[&'a CallHistory<'a>] {
        self.incoming.get(service).map_or(&[], Vec::as_slice)
    }

    fn is_gateway(&self, service: &str) -> bool {
        self.proxies_of(service)
            .iter()
            .any(|proxy| proxy.serves_clients)
    }

    /// Returns `true` if the caller is still running and, if it is a gateway, still has a route to the destination.
    fn is_expected(&self, call: &CallHistory<'_>) -> bool {
        self.proxies_of(call.source).iter().any(|proxy| {
            !proxy.serves_clients
                || proxy
                    .upstreams
                    .iter()
                    .any(|upstream| upstream.name.eq_ignore_ascii_case(call.destination))
        })
    }

    /// Returns a representative recent request of `call` that failed with `reason`.
    fn sample(&self, call: &CallHistory<'_>, reason: &str) -> Option<&'a v1::ObservedRequest> {
        let all = self
            .observations
            .reports
            .iter()
            .flat_map(|report| &report.refusals);
        let samples: Vec<_> = all
            .filter(|one| {
                one.source == call.source
                    && one.destination == call.destination
                    && one.reason == reason
            })
            .collect();
        let newest = samples.iter().map(|one| one.began_millis).max()?;
        // A gateway's samples include requests from stray clients, so pick the most frequent recent detail message.
        let recent = samples
            .iter()
            .filter(|one| one.began_millis + STEP_MILLIS >= newest);
        let (detail, _) = history::most_frequent(recent.map(|one| (&one.detail, &1)))?;
        samples.iter().rfind(|one| one.detail == *detail).copied()
    }

    fn begin_millis(&self, step: usize) -> u64 {
        (history::first_step(self.observations.now_millis) + step as u64) * STEP_MILLIS
    }

    /// Formats a timestamp as an age, such as `1m5s ago`.
    fn ago(&self, at_millis: u64) -> String {
        let age =
            Duration::from_secs(self.observations.now_millis.saturating_sub(at_millis) / 1_000);
        format!("{} ago", weft_proto::duration::format(age))
    }

    /// Returns the latest catalog change near step `onset` that affects `call`. Prefers a config entry if several
    /// changes are simultaneous.
    fn change_before(&self, call: &CallHistory<'_>, onset: usize) -> Option<&'a CatalogChange> {
        let begin = self.begin_millis(onset);
        let period = begin.saturating_sub(2 * STEP_MILLIS)..begin + STEP_MILLIS;
        let is_named = |name: &str| {
            [call.source, call.destination]
                .iter()
                .any(|end| end.eq_ignore_ascii_case(name))
        };
        let gateway = self.is_gateway(call.source).then(|| {
            format!(
                "{:?}",
                weft_proto::service_name::ServiceName::parse(call.source).name()
            )
        });
        let concerns_call =
            |change: &&CatalogChange| match (change.kind, change.name.split_once('/')) {
                (ChangedKind::ConfigEntry, Some((kind, name))) => {
                    let is_of_gateway = |gateway: &String| {
                        kind.ends_with("-certificate")
                            || (kind.ends_with("-route")
                                && (change.before.contains(gateway)
                                    || change.after.contains(gateway)))
                    };
                    is_named(name)
                        || name == "*"
                        || GLOBAL_KINDS.contains(&kind)
                        || gateway.as_ref().is_some_and(is_of_gateway)
                }
                (ChangedKind::Service, _) => {
                    is_named(change.name.trim_end_matches("-sidecar-proxy"))
                }
                _ => false,
            };
        let changes = self
            .changes
            .iter()
            .map(|change| &**change)
            .filter(|change| period.contains(&change.at_millis));
        changes.filter(concerns_call).max_by_key(|change| {
            (
                change.at_millis / PROPAGATION_MILLIS,
                change.kind == ChangedKind::ConfigEntry,
                is_named(&change.name),
                change.index,
            )
        })
    }

    /// Returns `true` if a shift is unlikely to be noise: it affected steady traffic, or the successes stopped after a
    /// catalog change.
    fn is_credible(&self, call: &CallHistory<'_>, shift: SeriesShift) -> bool {
        let success = call.last_success_millis();
        // One or two successes right after a change may just be an operator testing the change.
        let tolerance = if shift.good_before >= SUCCESSES_MIN {
            PROPAGATION_MILLIS
        } else {
            0
        };
        shift.was_steady
            || self
                .change_before(call, shift.onset)
                .is_some_and(|change| success <= change.at_millis + tolerance)
    }

    /// Builds a warning-level anomaly for `call` that starts at step `onset`. The detail and remedy are left empty.
    fn anomaly(
        &self,
        kind: AnomalyKind,
        call: &CallHistory<'_>,
        onset: Option<usize>,
    ) -> TrafficAnomaly {
        let change = onset.and_then(|onset| self.change_before(call, onset));
        TrafficAnomaly {
            kind,
            source: call.source.to_owned(),
            destination: call.destination.to_owned(),
            is_outage: false,
            detail: String::new(),
            change: change
                .map(|change| format!("{} ({})", change.summary, self.ago(change.at_millis)))
                .unwrap_or_default(),
            remedy: String::new(),
        }
    }

    /// Returns the command that displays the config entry changed just before step `onset`.
    fn review_command(&self, call: &CallHistory<'_>, onset: usize) -> Option<String> {
        let change = self
            .change_before(call, onset)
            .filter(|change| change.kind == ChangedKind::ConfigEntry && !change.after.is_empty())?;
        let (kind, name) = change.name.split_once('/')?;
        let name = weft_proto::service_name::ServiceName::parse(name);
        let mut command = ShellCommand::new("weft config read")
            .flag("kind", kind)
            .flag("name", name.name());
        if !name.is_in_default() {
            command = command.flag("namespace", name.namespace());
        }
        Some(command.into())
    }
}

/// Formats a percentage as `all` or, for example, `40 % of the`.
fn share(percent: u64) -> String {
    match percent {
        100 => "all".to_owned(),
        percent => format!("{percent} % of the"),
    }
}
