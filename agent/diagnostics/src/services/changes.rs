//! Analyzes recent changes to services and health checks in the catalog, to determine whether an instance is starting,
//! stopping, flapping or deregistered.

use std::collections::BTreeMap;
use std::time::Duration;

use weft_api::changes::{ChangedInstanceRecord, RecentChangeEntry};
use weft_api::health::HealthCheckEntry;
use weft_base::counted;
use weft_proto::service_name::ServiceName;

use crate::facts::CheckFacts;
use crate::metrics::history::START_PERIOD;
use crate::verdict::CheckVerdict;

/// Period in which the failures of a check are counted.
const FLAPPING_PERIOD: Duration = Duration::from_mins(10);
/// Shortest time without a change after which a check has stopped flapping.
const STABLE_MIN: Duration = Duration::from_mins(1);
/// Grace period during which a restarting service may have no instances.
pub(crate) const RESTART_TIME: Duration = Duration::from_secs(15);
/// Period after the removal of a service's last instance during which the service is reported as missing rather than
/// unknown.
pub(crate) const MISSING_TIME: Duration = Duration::from_mins(15);
/// Substrings in the notes or output of a health check that indicate that the instance is stopping. Older versions
/// write the second string.
const STOPPING_MARKS: [&str; 3] = [
    "weft run is stopping the program",
    "weft run stops it",
    "the container is stopping",
];

type CheckChange = RecentChangeEntry<HealthCheckEntry>;
type InstanceChange = RecentChangeEntry<ChangedInstanceRecord>;

/// Returns `true` if the health check fails because its instance is stopping.
pub(crate) fn is_stopping(check: &HealthCheckEntry) -> bool {
    !check.is_passing()
        && STOPPING_MARKS
            .iter()
            .any(|mark| check.notes.contains(mark) || check.output.contains(mark))
}

/// Returns the node, namespace and ID that identify a health check.
fn check_key(check: &HealthCheckEntry) -> [String; 3] {
    // Some endpoints return IDs that already include the namespace.
    let id = ServiceName::from_key(&check.namespace, &check.check_id);
    [check.node.as_str(), id.namespace(), id.name()].map(str::to_owned)
}

/// Returns the time since a catalog change.
pub(crate) fn change_age<R>(facts: &CheckFacts, change: &RecentChangeEntry<R>) -> Duration {
    Duration::from_millis(facts.now.get().saturating_sub(change.at_millis))
}

/// Returns the most recent instance deregistration for each service, keyed by lower-case service name.
pub(crate) fn removals(
    facts: &CheckFacts,
) -> Result<BTreeMap<String, &InstanceChange>, CheckVerdict> {
    let changes = facts.service_changes()?.changes.iter().rev();
    let removals = changes.filter(|change| change.after.is_none());
    Ok(removals
        .map(|change| (change.name.to_ascii_lowercase(), change))
        .collect())
}

/// The change history of each health check, newest first.
#[derive(Default)]
pub(crate) struct CheckTimelines<'f> {
    by_check: BTreeMap<[String; 3], Vec<&'f CheckChange>>,
    /// Catalog index at which the changes were read. Health checks are fetched separately and may be newer.
    index: Option<u64>,
}

/// A health check that has failed and recovered, and has not stabilized yet.
pub(crate) struct FlappingCheck<'a> {
    /// Name of the service or node that the check belongs to.
    pub(crate) owner: &'a str,
    pub(crate) check: &'a HealthCheckEntry,
    pub(crate) recoveries: u32,
}

impl FlappingCheck<'_> {
    pub(crate) fn describe(&self) -> String {
        format!(
            "is flapping: it failed and recovered {} in the last 10 minutes",
            counted(self.recoveries, "time")
        )
    }
}

impl<'f> CheckTimelines<'f> {
    pub(crate) fn read(facts: &'f CheckFacts) -> Result<Self, CheckVerdict> {
        let response = facts.check_changes()?;
        let mut timelines = Self {
            by_check: BTreeMap::new(),
            index: response.index,
        };
        for change in &response.changes {
            if let Some(check) = change.after.as_ref().or(change.before.as_ref()) {
                timelines
                    .by_check
                    .entry(check_key(check))
                    .or_default()
                    .push(change);
            }
        }
        Ok(timelines)
    }

    fn of(&self, check: &HealthCheckEntry) -> &[&'f CheckChange] {
        self.by_check
            .get(&check_key(check))
            .map_or(&[], Vec::as_slice)
    }

    fn ends_before(&self, index: u64) -> bool {
        self.index.is_some_and(|read_at| read_at < index)
    }

    /// Returns `true` if a health check is new and has not passed yet. Its age is measured from the first registration,
    /// so that a crash loop is still reported.
    pub(crate) fn is_starting(&self, facts: &CheckFacts, check: &HealthCheckEntry) -> bool {
        let failing = self.of(check).iter().take_while(|change| {
            !change
                .before
                .iter()
                .chain(&change.after)
                .any(HealthCheckEntry::is_passing)
        });
        let ages = failing
            .filter(|change| change.before.is_none())
            .map(|change| change_age(facts, change));
        !check.is_maintenance()
            && !check.service_id.is_empty()
            && ages.max().map_or_else(
                || self.ends_before(check.create_index),
                |age| age < START_PERIOD,
            )
    }

    /// Returns `true` if a health check indicates that its instance recently started draining.
    pub(crate) fn is_draining(&self, facts: &CheckFacts, check: &HealthCheckEntry) -> bool {
        let newest = self.of(check).first();
        is_stopping(check)
            && (self.ends_before(check.modify_index)
                || newest.is_some_and(|change| change_age(facts, change) < START_PERIOD))
    }

    /// Returns the health checks that are flapping. Failures during startup or shutdown, and changes before the latest
    /// registration, are ignored.
    pub(crate) fn flapping<'a>(
        &'a self,
        facts: &'a CheckFacts,
    ) -> impl Iterator<Item = FlappingCheck<'a>> {
        self.by_check.values().filter_map(|changes| {
            let newest = changes.first()?;
            let check = newest.after.as_ref().filter(|check| !check.is_alias())?;
            let recent = changes.iter().take_while(|change| {
                change.before.is_some() && change_age(facts, change) < FLAPPING_PERIOD
            });
            let recovered = recent.skip_while(|change| {
                !change
                    .after
                    .as_ref()
                    .is_some_and(HealthCheckEntry::is_passing)
            });
            let failures = recovered.filter(|change| {
                change.after.as_ref().is_some_and(|after| {
                    !is_stopping(after)
                        && (after.status == "critical"
                            || change
                                .before
                                .as_ref()
                                .is_some_and(HealthCheckEntry::is_passing))
                })
            });
            let ages: Vec<Duration> = failures.map(|change| change_age(facts, change)).collect();
            let recoveries = u32::try_from(ages.len()).ok()?;
            let cycle = ages.last()?.saturating_sub(change_age(facts, newest)) / recoveries;
            (change_age(facts, newest) < STABLE_MIN.max(2 * cycle)).then_some(FlappingCheck {
                owner: &newest.name,
                check,
                recoveries,
            })
        })
    }
}
