//! Gives checks access to the agent's metrics: current gauge values and recent counter increases.
//!
//! Counter totals are deliberately not exposed, because a finding based on a total would persist after its cause is
//! fixed.

pub(crate) mod history;

use std::collections::BTreeMap;
use std::time::Duration;

use weft_api::agent::history::RecentCounter;
use weft_api::agent::metrics::MetricGaugeEntry;
use weft_base::counted;

use self::history::{intervals, retention};
use super::facts::CheckFacts;
use super::verdict::{CheckResult, CheckVerdict, pass_if_empty};

/// Minimum number of sample intervals with events for the events to count as sustained. This is longer than a restart
/// or an election takes.
const SUSTAINED_INTERVALS: usize = 3;

/// The recent increases of one counter.
pub(crate) struct RecentEvents {
    counters: Vec<RecentCounter>,
    period: Duration,
}

impl RecentEvents {
    /// Returns the increase in each sample interval, newest first.
    fn increases(&self) -> impl Iterator<Item = f64> {
        (0..intervals(self.period)).map(|age| {
            self.counters
                .iter()
                .filter_map(|counter| counter.increases.get(age))
                .sum()
        })
    }

    pub(crate) fn sum(&self) -> f64 {
        self.increases().sum()
    }

    pub(crate) fn count(&self) -> u64 {
        self.sum() as u64
    }

    /// Returns the number of these events as a percentage of `all`.
    pub(crate) fn percent_of(&self, all: &Self) -> u64 {
        (self.count().saturating_mul(100) / all.count().max(1)).min(100)
    }

    /// Returns `true` if the events span at least `SUSTAINED_INTERVALS` intervals, rather than being a single burst.
    pub(crate) fn is_sustained(&self) -> bool {
        self.increases().filter(|increase| *increase > 0.0).count() >= SUSTAINED_INTERVALS
    }

    pub(crate) fn occurred_within(&self, period: Duration) -> bool {
        self.increases()
            .take(intervals(period))
            .any(|increase| increase > 0.0)
    }

    /// Returns the number of events that occurred after the most recent event in `other`.
    pub(crate) fn count_after(&self, other: &Self) -> u64 {
        let later = other
            .increases()
            .take_while(|increase| *increase <= 0.0)
            .count();
        self.increases().take(later).sum::<f64>() as u64
    }

    /// Retains only the series in which the value of `label` satisfies `is_wanted`.
    pub(crate) fn with(mut self, label: &str, is_wanted: impl Fn(&str) -> bool) -> Self {
        self.counters.retain(|counter| {
            counter
                .series
                .labels
                .get(label)
                .is_some_and(|value| is_wanted(value))
        });
        self
    }

    /// Groups the events by the value of `label`.
    pub(crate) fn by(self, label: &str) -> BTreeMap<String, Self> {
        let mut groups = BTreeMap::new();
        for counter in self.counters {
            let value = counter
                .series
                .labels
                .get(label)
                .cloned()
                .unwrap_or_default();
            let empty = Self {
                counters: Vec::new(),
                period: self.period,
            };
            groups.entry(value).or_insert(empty).counters.push(counter);
        }
        groups
    }

    /// Formats the event count and the period, such as `3 connections in the last minute`.
    pub(crate) fn describe(&self, noun: &str) -> String {
        let events = counted(self.count(), noun);
        match self.period.as_secs() / 60 {
            1 => format!("{events} in the last minute"),
            minutes => format!("{events} in the last {minutes} minutes"),
        }
    }

    /// Returns a warning with a message that begins with `start` if any events occurred.
    pub(crate) fn warn(&self, start: &str, noun: &str) -> CheckVerdict {
        match self.count() {
            0 => CheckVerdict::passed(),
            _ => CheckVerdict::warning(format!("{start} {}", self.describe(noun))),
        }
    }

    /// Returns a warning with one problem per value of `label`. The label value is shown as the reason.
    pub(crate) fn warn_by(self, label: &str, start: &str, noun: &str) -> CheckResult {
        let groups = self.by(label).into_iter();
        let problems =
            groups.map(|(reason, events)| format!("{start} {} ({reason})", events.describe(noun)));
        pass_if_empty(problems.collect(), CheckVerdict::Warning)
    }

    /// Returns `self` if `condition` is true. Otherwise returns a "passed" verdict as the error, so that `?` ends the
    /// check early.
    pub(crate) fn only_if(self, condition: impl Fn(&Self) -> bool) -> Result<Self, CheckVerdict> {
        condition(&self)
            .then_some(self)
            .ok_or(CheckVerdict::passed())
    }
}

impl CheckFacts {
    /// Returns the value of a gauge, summed across all labels.
    pub(crate) fn metric(&self, name: &str) -> Result<f64, CheckVerdict> {
        self.metric_with_labels(name, |_| true)
    }

    /// Like [`CheckFacts::metric`], but sums only the series with labels that satisfy the predicate.
    pub(crate) fn metric_with_labels(
        &self,
        name: &str,
        label_filter: impl Fn(&MetricGaugeEntry) -> bool,
    ) -> Result<f64, CheckVerdict> {
        let values = self
            .gauges(name)?
            .filter(|gauge| label_filter(gauge))
            .filter_map(|gauge| gauge.value);
        values
            .reduce(|sum, value| sum + value)
            .ok_or_else(|| missing(name))
    }

    /// Returns all series of a gauge.
    pub(crate) fn gauges(
        &self,
        name: &str,
    ) -> Result<impl Iterator<Item = &MetricGaugeEntry>, CheckVerdict> {
        Ok(self
            .metrics()?
            .gauges
            .iter()
            .filter(move |gauge| gauge.name == name))
    }

    /// Returns the recent increases of a counter.
    pub(crate) fn events(&self, name: &str) -> Result<RecentEvents, CheckVerdict> {
        let period = retention(name).ok_or_else(|| missing(name))?;
        let counters = self.history()?.counters.iter();
        let counters = counters
            .filter(|counter| counter.series.name == name)
            .cloned()
            .collect();
        Ok(RecentEvents { counters, period })
    }

    /// Like [`CheckFacts::events`], but skips the check if the agent does not export the counter.
    pub(crate) fn events_if_counted(&self, name: &str) -> Result<RecentEvents, CheckVerdict> {
        let events = self.events(name);
        let counters = &self.metrics()?.counters;
        if counters.iter().any(|counter| counter.name == name) {
            events
        } else {
            Err(missing(name))
        }
    }
}

fn missing(name: &str) -> CheckVerdict {
    CheckVerdict::skipped(format!("the agent does not have the metric {name}"))
}
