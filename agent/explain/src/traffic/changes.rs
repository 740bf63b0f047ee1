//! Finds the catalog changes that preceded an anomaly.

use std::cmp::Reverse;

use weft_base::ShellCommand;
use weft_cluster::{CatalogChange, ChangedKind};
use weft_proto::service_name::ServiceName;

use super::comparison::{EVENTS_MIN, Sample, Shift, last, sum};
use super::graph::{CallEdge, CallGraph, STEPS};

/// Kinds of config entries that can affect every call.
const GLOBAL_KINDS: [&str; 3] = ["mesh", "proxy-defaults", "jwt-provider"];
/// Time before the onset's step in which a change is relevant.
const LEAD_MILLIS: u64 = 30_000;
/// Time before the onset's step in which a restore or a new instance is relevant. An instance needs time to start, and
/// open connections outlive a restore.
const LONG_LEAD_MILLIS: u64 = 120_000;
/// Time allowed for a catalog change to propagate to the proxies.
const PROPAGATION_MILLIS: u64 = 2_000;
/// Minimum number of successes required to conclude that a call worked before a change.
const SUCCESSES_MIN: u64 = 3;
const SIDECAR_SUFFIX: &str = "-sidecar-proxy";

/// Returns the changes just before step `onset` that concern `call`, most relevant first. Of the two services, only the
/// instances of those in `suspected` are considered.
pub(super) fn changes_before<'a>(
    graph: &CallGraph<'a>,
    call: &CallEdge<'_>,
    suspected: &[&str],
    onset: usize,
) -> Vec<&'a CatalogChange> {
    let begin = graph.timeline.begin_millis(onset);
    let end = graph.timeline.begin_millis(onset + 1) + PROPAGATION_MILLIS;
    let is_named = |name: &str| {
        [call.source, call.destination]
            .iter()
            .any(|end| end.eq_ignore_ascii_case(&ServiceName::parse(name).key()))
    };
    let gateway = graph
        .is_gateway(call.source)
        .then(|| format!("{:?}", ServiceName::parse(call.source).name()));
    // Returns how directly a change concerns the call, and for how long the change is relevant.
    let relevance = |change: &CatalogChange| match (change.kind, change.name.split_once('/')) {
        (ChangedKind::Restore, _) => Some((4, LONG_LEAD_MILLIS)),
        (ChangedKind::ConfigEntry, Some((kind, name))) => {
            let is_of_gateway = |gateway: &String| {
                kind.ends_with("-certificate")
                    || (kind.ends_with("-route")
                        && (change.before.contains(gateway) || change.after.contains(gateway)))
            };
            // Intentions only concern calls to their service.
            let is_own = is_named(name)
                && (kind != "service-intentions"
                    || !call
                        .source
                        .eq_ignore_ascii_case(&ServiceName::parse(name).key()));
            let is_shared = name == "*"
                || GLOBAL_KINDS.contains(&kind)
                || gateway.as_ref().is_some_and(is_of_gateway);
            (is_own || is_shared).then_some((3, LEAD_MILLIS))
        }
        (ChangedKind::Service, _)
            if suspected
                .iter()
                .any(|service| is_instance_of(change, service)) =>
        {
            // A deployment ends with the removal of the old instance, but the new instance is what has changed.
            Some(if change.after.is_empty() {
                (1, LEAD_MILLIS)
            } else {
                (2, LONG_LEAD_MILLIS)
            })
        }
        _ => None,
    };
    // The registrations with which the call began are not changes to it.
    let first_traffic = super::symptom::activity(call)
        .iter()
        .position(|step| step.total > 0)
        .unwrap_or_default();
    let set_up_until = graph
        .timeline
        .begin_millis((first_traffic + 1).min(onset.saturating_sub(1)));
    let changes = graph.cluster.changes.iter().map(|change| &**change);
    let mut changes = Vec::from_iter(changes.filter_map(|change| {
        let (rank, lead) = relevance(change)?;
        (begin.saturating_sub(lead).max(set_up_until)..end)
            .contains(&change.at_millis)
            .then_some((rank, change))
    }));
    changes.sort_by_key(|(rank, change)| {
        Reverse((
            *rank,
            change.at_millis / PROPAGATION_MILLIS,
            !change.name.ends_with(SIDECAR_SUFFIX),
            change.index,
        ))
    });
    let has_instance = changes.iter().any(|(_, change)| {
        change.kind == ChangedKind::Service && !change.name.ends_with(SIDECAR_SUFFIX)
    });
    let changes = changes.into_iter().map(|(_, change)| change);
    changes
        .filter(|change| {
            !(has_instance
                && change.kind == ChangedKind::Service
                && change.name.ends_with(SIDECAR_SUFFIX))
        })
        .collect()
}

/// Returns `true` if `change` registers, updates or removes an instance of `service` or the instance's sidecar.
pub(super) fn is_instance_of(change: &CatalogChange, service: &str) -> bool {
    let name = ServiceName::parse(change.name.trim_end_matches(SIDECAR_SUFFIX));
    change.kind == ChangedKind::Service && name.key().eq_ignore_ascii_case(service)
}

/// Detects that every event of `series` has been bad since a catalog change. The change makes up for a baseline that is
/// too small for a comparison.
pub(super) fn outage_after_change(
    graph: &CallGraph<'_>,
    call: &CallEdge<'_>,
    series: &[Sample],
) -> Option<Shift> {
    let onset = series.iter().rposition(|step| step.good() > 0)? + 1;
    let since = sum(&series[onset..]);
    let follows_at_once = series[onset..].iter().take(2).any(|step| step.bad > 0);
    if since.bad < 2 * EVENTS_MIN || !follows_at_once || sum(last(series, 3)).bad == 0 {
        return None;
    }
    let first_good = series.iter().position(|step| step.good() > 0)?;
    let was_clean = sum(&series[first_good.saturating_sub(2)..onset - 1]).share() < 0.5;
    let last_success = call.traffic.sum(0..STEPS).last_success_millis;
    // One or two successes right after a change may just be an operator testing the change.
    let tolerance = if sum(series).good() >= SUCCESSES_MIN {
        PROPAGATION_MILLIS
    } else {
        0
    };
    let changes = changes_before(graph, call, &[call.source, call.destination], onset);
    let is_after_change = changes
        .iter()
        .any(|change| last_success <= change.at_millis + tolerance);
    (was_clean && is_after_change).then(|| Shift::at(series, onset))
}

/// Returns the command that shows what a change did to a config entry.
pub(super) fn review_command(change: &CatalogChange) -> Option<String> {
    let (kind, name) = change
        .name
        .split_once('/')
        .filter(|_| change.kind == ChangedKind::ConfigEntry)?;
    let name = ServiceName::parse(name);
    let action = if change.before.is_empty() {
        "weft config read"
    } else {
        "weft config diff"
    };
    let mut command = ShellCommand::new(action)
        .flag("kind", kind)
        .flag("name", name.name());
    if !name.is_in_default() {
        command = command.flag("namespace", name.namespace());
    }
    Some(command.into())
}

/// Returns `true` if a health check of `service` has turned critical at or after step `onset`.
pub(super) fn has_check_failed_since(graph: &CallGraph<'_>, service: &str, onset: usize) -> bool {
    let period = graph
        .timeline
        .begin_millis(onset)
        .saturating_sub(LEAD_MILLIS)
        ..graph.timeline.now_millis + PROPAGATION_MILLIS;
    graph.cluster.changes.iter().any(|change| {
        period.contains(&change.at_millis)
            && !change.is_node_check
            && ServiceName::parse(&change.name)
                .key()
                .eq_ignore_ascii_case(service)
            && crate::history::is_failure_of_application_check(change)
    })
}
