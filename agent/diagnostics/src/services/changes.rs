//! Analyzes recent changes to services and health checks in the catalog, to determine whether an instance is starting,
//! stopping, flapping or deregistered.

use std::collections::BTreeMap;
use std::time::Duration;

use serde::Deserialize;
use serde::de::DeserializeOwned;
use weft_base::counted;
use weft_proto::service_name::ServiceName;

use crate::facts::{CHECK_CHANGES, CheckFacts, SERVICE_CHANGES};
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

/// A health check as returned by the API.
#[derive(Default, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub(crate) struct HealthCheckRow {
    pub(crate) node: String,
    #[serde(rename = "CheckID")]
    pub(crate) id: String,
    pub(crate) name: String,
    pub(crate) namespace: String,
    pub(crate) status: String,
    pub(crate) notes: String,
    pub(crate) output: String,
    #[serde(rename = "ServiceID")]
    pub(crate) service_id: String,
    pub(crate) service_name: String,
    #[serde(rename = "Type")]
    pub(crate) kind: String,
    create_index: u64,
    modify_index: u64,
}

impl HealthCheckRow {
    pub(crate) fn read_all(facts: &CheckFacts, path: &str) -> Result<Vec<Self>, CheckVerdict> {
        facts.rows(path)?.into_iter().map(parse).collect()
    }

    pub(crate) fn is_passing(&self) -> bool {
        self.status == "passing"
    }

    pub(crate) fn is_maintenance(&self) -> bool {
        self.id == "_node_maintenance" || self.id.contains("_service_maintenance:")
    }

    /// Returns `true` for an alias check, which only mirrors the status of other checks.
    pub(crate) fn is_alias(&self) -> bool {
        self.kind == "alias"
    }

    pub(crate) fn is_stopping(&self) -> bool {
        !self.is_passing()
            && STOPPING_MARKS
                .iter()
                .any(|mark| self.notes.contains(mark) || self.output.contains(mark))
    }

    fn key(&self) -> [String; 3] {
        // Some endpoints return IDs that already include the namespace.
        let id = ServiceName::from_key(&self.namespace, &self.id);
        [self.node.as_str(), id.namespace(), id.name()].map(str::to_owned)
    }
}

/// A change to a catalog record of type `R`.
#[derive(Default, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub(crate) struct ListedChange<R: Default> {
    at_millis: u64,
    /// The service name, or the node name for a node-level check.
    pub(crate) name: String,
    pub(crate) node: String,
    /// Description of the token that made the change.
    #[serde(rename = "Who")]
    pub(crate) author: String,
    pub(crate) before: Option<R>,
    pub(crate) after: Option<R>,
}

impl<R: Default> ListedChange<R> {
    pub(crate) fn age(&self, facts: &CheckFacts) -> Duration {
        Duration::from_millis(facts.now.get().saturating_sub(self.at_millis))
    }
}

pub(crate) fn parse<T: DeserializeOwned>(value: &serde_json::Value) -> Result<T, CheckVerdict> {
    T::deserialize(value).map_err(|error| {
        CheckVerdict::skipped(format!("unexpected response of the agent: {error}"))
    })
}

#[derive(Default, Deserialize)]
#[serde(default)]
pub(crate) struct ChangedInstance {
    #[serde(rename = "ID")]
    pub(crate) id: String,
}

/// Returns the most recent instance deregistration for each service, keyed by lower-case service name.
pub(crate) fn removals(
    facts: &CheckFacts,
) -> Result<BTreeMap<String, ListedChange<ChangedInstance>>, CheckVerdict> {
    let changes: Vec<ListedChange<ChangedInstance>> =
        parse(&facts.response(SERVICE_CHANGES)?["Changes"])?;
    let removals = changes
        .into_iter()
        .rev()
        .filter(|change| change.after.is_none());
    Ok(removals
        .map(|change| (change.name.to_ascii_lowercase(), change))
        .collect())
}

/// The change history of each health check, newest first.
#[derive(Default)]
pub(crate) struct CheckTimelines {
    by_check: BTreeMap<[String; 3], Vec<ListedChange<HealthCheckRow>>>,
    /// Catalog index at which the changes were read. Health checks are fetched separately and may be newer.
    index: Option<u64>,
}

/// A health check that has failed and recovered, and has not stabilized yet.
pub(crate) struct FlappingCheck<'a> {
    /// Name of the service or node that the check belongs to.
    pub(crate) owner: &'a str,
    pub(crate) check: &'a HealthCheckRow,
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

impl CheckTimelines {
    pub(crate) fn read(facts: &CheckFacts) -> Result<Self, CheckVerdict> {
        let response = facts.response(CHECK_CHANGES)?;
        let changes: Vec<ListedChange<HealthCheckRow>> = parse(&response["Changes"])?;
        let mut timelines = Self {
            by_check: BTreeMap::new(),
            index: response["Index"].as_u64(),
        };
        for change in changes {
            if let Some(check) = change.after.as_ref().or(change.before.as_ref()) {
                timelines
                    .by_check
                    .entry(check.key())
                    .or_default()
                    .push(change);
            }
        }
        Ok(timelines)
    }

    fn of(&self, check: &HealthCheckRow) -> &[ListedChange<HealthCheckRow>] {
        self.by_check.get(&check.key()).map_or(&[], Vec::as_slice)
    }

    fn ends_before(&self, index: u64) -> bool {
        self.index.is_some_and(|read_at| read_at < index)
    }

    /// Returns `true` if a health check is new and has not passed yet. Its age is measured from the first registration,
    /// so that a crash loop is still reported.
    pub(crate) fn is_starting(&self, facts: &CheckFacts, check: &HealthCheckRow) -> bool {
        let failing = self.of(check).iter().take_while(|change| {
            !change
                .before
                .iter()
                .chain(&change.after)
                .any(HealthCheckRow::is_passing)
        });
        let ages = failing
            .filter(|change| change.before.is_none())
            .map(|change| change.age(facts));
        !check.is_maintenance()
            && !check.service_id.is_empty()
            && ages.max().map_or_else(
                || self.ends_before(check.create_index),
                |age| age < START_PERIOD,
            )
    }

    /// Returns `true` if a health check indicates that its instance recently started draining.
    pub(crate) fn is_draining(&self, facts: &CheckFacts, check: &HealthCheckRow) -> bool {
        let newest = self.of(check).first();
        check.is_stopping()
            && (self.ends_before(check.modify_index)
                || newest.is_some_and(|change| change.age(facts) < START_PERIOD))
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
                change.before.is_some() && change.age(facts) < FLAPPING_PERIOD
            });
            let recovered = recent.skip_while(|change| {
                !change
                    .after
                    .as_ref()
                    .is_some_and(HealthCheckRow::is_passing)
            });
            let failures = recovered.filter(|change| {
                change.after.as_ref().is_some_and(|after| {
                    !after.is_stopping()
                        && (after.status == "critical"
                            || change
                                .before
                                .as_ref()
                                .is_some_and(HealthCheckRow::is_passing))
                })
            });
            let ages: Vec<Duration> = failures.map(|change| change.age(facts)).collect();
            let recoveries = u32::try_from(ages.len()).ok()?;
            let cycle = ages.last()?.saturating_sub(newest.age(facts)) / recoveries;
            (newest.age(facts) < STABLE_MIN.max(2 * cycle)).then_some(FlappingCheck {
                owner: &newest.name,
                check,
                recoveries,
            })
        })
    }
}
