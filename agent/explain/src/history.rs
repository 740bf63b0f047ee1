//! Uses recent catalog changes to detect that a service was deregistered or that a check is flapping.

use std::collections::{BTreeMap, BTreeSet};

use serde::Deserialize;
use weft_base::ShellCommand;
use weft_cluster::{CatalogChange, ChangedKind};

use crate::explanation::ExplainStep;
use crate::facts::ClusterFacts;
use crate::instance_fault::short_output;
use crate::presence::ServicePresence;
use crate::remedy::on_node;
use crate::step_kind::{STABILITY, StepKind};

/// Number of transitions to critical within [`FLAP_WINDOW_MILLIS`] at which a check counts as flapping.
const FLAPS_MIN: usize = 2;
const FLAP_WINDOW_MILLIS: u64 = 180_000;
/// Time without a transition to critical after which a check counts as stable again, in milliseconds.
const STABLE_MILLIS: u64 = 90_000;
/// Maximum time between a change and a deregistration for both to count as one event, in milliseconds.
const SAME_EVENT_MILLIS: u64 = 60_000;

/// The fields of a changed check that this module uses.
#[derive(Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
struct RecordedCheck {
    #[serde(rename = "CheckID")]
    check_id: String,
    name: String,
    status: String,
    output: String,
    #[serde(rename = "ServiceID")]
    service_id: String,
}

impl RecordedCheck {
    /// Returns the updated check if `change` moved it from a non-critical status to critical.
    fn turned_critical(change: &CatalogChange) -> Option<Self> {
        if change.kind != ChangedKind::Check {
            return None;
        }
        let [before, after] =
            [&change.before, &change.after].map(|json| serde_json::from_str::<Self>(json).ok());
        before
            .filter(|check| check.status != "critical")
            .and(after)
            .filter(|check| check.status == "critical")
    }
}

/// Returns `true` if `change` turned a check critical, unless an operator or a deployment did so through maintenance mode.
pub(crate) fn is_failure_of_application_check(change: &CatalogChange) -> bool {
    RecordedCheck::turned_critical(change).is_some_and(|check| !check.check_id.starts_with('_'))
}

fn changes_of<'a>(
    cluster: &ClusterFacts<'a>,
    service: &str,
) -> impl Iterator<Item = &'a CatalogChange> {
    let changes = cluster.changes.iter().map(|change| &**change);
    changes.filter(move |change| !change.is_node_check && change.name.eq_ignore_ascii_case(service))
}

/// Returns `true` if an instance or check of `service` on `node` has changed so recently that the counted traffic may
/// predate the change.
pub(crate) fn has_just_changed(
    cluster: &ClusterFacts<'_>,
    service: &ServicePresence<'_>,
    node: &str,
) -> bool {
    changes_of(cluster, &service.name).any(|change| {
        change.node.eq_ignore_ascii_case(node)
            && change.at_millis + SAME_EVENT_MILLIS >= cluster.now.get()
    })
}

/// Returns a failed step for a service that lost its last instance, or `None` if no deregistration is recorded.
pub(crate) fn deregistered(
    cluster: &ClusterFacts<'_>,
    kind: StepKind,
    service: &str,
) -> Option<ExplainStep> {
    let removal = changes_of(cluster, service)
        .find(|change| change.kind == ChangedKind::Service && change.after.is_empty())?;
    let node = &removal.node;
    let text = format!(
        "{service} has no instances: the last one, on {node}, was deregistered {}",
        cluster.ago(removal.at_millis)
    );
    if cluster.reader.node(node).rows.is_none() {
        if let Some(fault) = crate::node_fault::other_gossip_key(cluster, node) {
            return Some(
                kind.failed(format!("{text}, and {}", fault.text))
                    .with_remedy(fault.remedy),
            );
        }
        let remedy = format!(
            "{}: shows whether the agent runs and can join",
            on_node("weft check", node)
        );
        return Some(
            kind.failed(format!("{text}, and {node} has left the cluster"))
                .with_remedy(remedy),
        );
    }
    let mut before = changes_of(cluster, service).filter(|change| {
        change.node == *node && change.at_millis.abs_diff(removal.at_millis) <= SAME_EVENT_MILLIS
    });
    let text = match before.find_map(RecordedCheck::turned_critical) {
        Some(check) => format!(
            "{text}. Before that, check {:?} failed: {}",
            check.name,
            short_output(&check.output)
        ),
        None => format!(
            "{text}. The change at index {}: {}",
            removal.index, removal.summary
        ),
    };
    Some(
        kind.failed(text).with_remedy(
            ShellCommand::new("weft changes")
                .flag("name", service)
                .comment(format_args!(
                    "then check the log of {service} on {node} to see whether it has exited"
                )),
        ),
    )
}

/// Returns a step if a check is flapping. The step fails if all instances are affected, and is a warning otherwise.
pub(crate) fn flapping(
    cluster: &ClusterFacts<'_>,
    service: &ServicePresence<'_>,
) -> Option<ExplainStep> {
    let age = |change: &CatalogChange| cluster.now.get().saturating_sub(change.at_millis);
    let mut redeployed = BTreeSet::new();
    let mut flaps = BTreeMap::<_, Vec<_>>::new();
    for change in
        changes_of(cluster, &service.name).take_while(|change| age(change) <= FLAP_WINDOW_MILLIS)
    {
        // Ignore check failures that predate a registration, because they belong to an earlier deployment.
        if change.kind == ChangedKind::Service {
            redeployed.insert(&change.node);
        } else if !redeployed.contains(&change.node)
            && let Some(check) = RecordedCheck::turned_critical(change)
        {
            flaps
                .entry((&change.node, check.service_id.clone(), check.name.clone()))
                .or_default()
                .push((change, check));
        }
    }
    flaps.retain(|_, flaps| {
        flaps.len() >= FLAPS_MIN && flaps.iter().any(|(change, _)| age(change) <= STABLE_MILLIS)
    });
    let instances: BTreeSet<_> = flaps.keys().map(|(node, id, _)| (node, id)).collect();
    let ((node, id, name), worst) = flaps.iter().max_by_key(|(_, flaps)| flaps.len())?;
    let (latest, check) = worst.first()?;
    let text = format!(
        "check {name:?} of {id} on {node} is flapping: it failed {} times in {} minutes, most recently {}: {}",
        worst.len(),
        FLAP_WINDOW_MILLIS / 60_000,
        cluster.ago(latest.at_millis),
        short_output(&check.output)
    );
    let step = if instances.len() >= service.instances.len() {
        STABILITY.failed(text).observed().partly(true)
    } else {
        STABILITY.warning(text)
    };
    Some(
        step.because("instance.flapping").with_remedy(
            ShellCommand::new("weft changes -kind=check")
                .flag("name", &service.name)
                .comment(format_args!(
                    "compare the times with the log of {id} on {node}"
                )),
        ),
    )
}
