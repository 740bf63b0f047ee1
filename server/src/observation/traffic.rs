//! Aggregates the traffic between services across the proxies of many nodes.
//!
//! There is one series per source, destination and direction, and inbound traffic is further split by subset. Inbound
//! and outbound series are never summed, because they count the same requests.

use std::cmp::Reverse;
use std::collections::{BTreeMap, HashMap};
use std::ops::Range;

use prost::Message as _;
use weft_proto::v1;

/// Number of steps to retain: 15 minutes plus the current step.
pub(super) const STEPS_KEPT: u64 = 61;
/// Maximum number of service pairs with separate series. The remaining pairs are merged into an overflow series.
pub(super) const CALLS_MAX: usize = 5_000;

/// Accumulator for traffic series.
#[derive(Default)]
pub(super) struct TrafficSum {
    calls: HashMap<SeriesKey, BTreeMap<u64, v1::CallCounts>>,
}

/// Identifies a traffic series. The names are empty for the overflow series.
#[derive(PartialEq, Eq, Hash)]
struct SeriesKey {
    source: String,
    destination: String,
    subset: String,
    outbound: bool,
}

/// The series of one source and destination pair, with the totals used to rank the pair.
struct CallRank {
    series: Range<usize>,
    /// Number of failed and refused requests.
    problems: u64,
    requests: u64,
    size_bytes: usize,
}

impl TrafficSum {
    /// Adds one step of a node's traffic. `subset_of` maps a proxy's registration id and the destination service to a
    /// subset.
    pub(super) fn add_step(
        &mut self,
        step: v1::TrafficStep,
        mut subset_of: impl FnMut(&str, &str) -> String,
    ) {
        for counts in step.calls {
            let has_subset = !counts.outbound && !counts.destination.is_empty();
            let subset = if has_subset {
                subset_of(&counts.instance, &counts.destination)
            } else {
                String::new()
            };
            let key = SeriesKey {
                source: counts.source.clone(),
                destination: counts.destination.clone(),
                subset,
                outbound: counts.outbound,
            };
            self.add(key, step.number, &counts);
        }
    }

    /// Adds a series reported by another server.
    pub(super) fn add_series(&mut self, series: v1::CallSeries) {
        let key = SeriesKey {
            source: series.source,
            destination: series.destination,
            subset: series.subset,
            outbound: series.outbound,
        };
        let steps = self.calls.entry(key).or_default();
        for step in series.steps {
            if let Some(counts) = &step.counts {
                steps.entry(step.number).or_default().add(counts);
            }
        }
    }

    fn add(&mut self, key: SeriesKey, step: u64, counts: &v1::CallCounts) {
        let steps = self.calls.entry(key).or_default();
        steps.entry(step).or_default().add(counts);
    }

    /// Returns all series, sorted by source and destination.
    ///
    /// If the result exceeds `calls_max` service pairs or `bytes_max` encoded bytes, only the pairs with the most
    /// failures and requests are listed. The rest are merged into trailing overflow series with empty names, one per
    /// direction.
    pub(super) fn into_series(self, calls_max: usize, bytes_max: usize) -> Vec<v1::CallSeries> {
        let series = self.into_sorted();
        let mut calls = ranked_calls(&series);
        let size_bytes: usize = calls.iter().map(|call| call.size_bytes).sum();
        if calls.len() <= calls_max && size_bytes <= bytes_max {
            return series;
        }
        calls.sort_by_key(|call| Reverse((call.problems, call.requests)));
        let mut is_listed = vec![false; series.len()];
        let mut left = bytes_max;
        for call in calls.into_iter().take(calls_max) {
            let Some(rest) = left.checked_sub(call.size_bytes) else {
                break;
            };
            left = rest;
            is_listed[call.series].fill(true);
        }
        let mut listed = Vec::new();
        let mut others = Self::default();
        for (series, is_listed) in series.into_iter().zip(is_listed) {
            if is_listed {
                listed.push(series);
                continue;
            }
            others.add_series(v1::CallSeries {
                outbound: series.outbound,
                steps: series.steps,
                ..v1::CallSeries::default()
            });
        }
        listed.extend(others.into_sorted());
        listed
    }

    fn into_sorted(self) -> Vec<v1::CallSeries> {
        let series = self.calls.into_iter().map(|(key, steps)| v1::CallSeries {
            source: key.source,
            destination: key.destination,
            subset: key.subset,
            outbound: key.outbound,
            steps: steps
                .into_iter()
                .map(|(number, counts)| v1::StepCounts {
                    number,
                    counts: Some(counts),
                })
                .collect(),
            ..v1::CallSeries::default()
        });
        let mut series: Vec<_> = series.collect();
        series.sort_by(|one, other| sort_key(one).cmp(&sort_key(other)));
        series
    }
}

fn sort_key(series: &v1::CallSeries) -> (&str, &str, bool, &str) {
    let source = series.source.as_str();
    let destination = series.destination.as_str();
    (source, destination, series.outbound, series.subset.as_str())
}

/// Groups sorted series by service pair and computes the totals of each pair.
fn ranked_calls(series: &[v1::CallSeries]) -> Vec<CallRank> {
    let is_same_call = |one: &v1::CallSeries, other: &v1::CallSeries| {
        one.source == other.source && one.destination == other.destination
    };
    let mut begin = 0;
    let calls = series.chunk_by(is_same_call).map(|call| {
        let range = begin..begin + call.len();
        begin = range.end;
        // Rank the unnamed overflow series last, regardless of its traffic.
        let has_name = !call[0].source.is_empty() || !call[0].destination.is_empty();
        let counts = call.iter().flat_map(|series| &series.steps);
        let counts = counts.filter_map(|step| step.counts.as_ref());
        let mut problems = 0_u64;
        let mut requests = 0_u64;
        for counts in counts.filter(|_| has_name) {
            problems = problems.saturating_add(counts.failures.saturating_add(counts.refusals));
            requests = requests.saturating_add(counts.requests);
        }
        CallRank {
            series: range,
            problems,
            requests,
            size_bytes: call.iter().map(v1::CallSeries::encoded_len).sum(),
        }
    });
    calls.collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Builds the counts for a call that the proxy `instance` reports. The instance `-` marks outbound traffic.
    fn counts(
        source: &str,
        destination: &str,
        instance: &str,
        requests: u64,
        failures: u64,
    ) -> v1::CallCounts {
        v1::CallCounts {
            outbound: instance == "-",
            source: source.to_owned(),
            destination: destination.to_owned(),
            instance: instance.to_owned(),
            requests,
            failures,
            durations: vec![requests, 0, failures],
            reasons: (failures > 0)
                .then(|| ("proxy.connect".to_owned(), failures))
                .into_iter()
                .collect(),
            ..v1::CallCounts::default()
        }
    }

    fn step(number: u64, calls: Vec<v1::CallCounts>) -> v1::TrafficStep {
        v1::TrafficStep {
            number,
            calls,
            samples: Vec::new(),
        }
    }

    /// Maps the proxy `db-2` to subset `v2`, and all other proxies to `v1`.
    fn subset(instance: &str, _destination: &str) -> String {
        let is_second = instance.ends_with("-2");
        (if is_second { "v2" } else { "v1" }).to_owned()
    }

    /// Formats each series as a line with its names, its direction, and `requests/failures` for each step.
    fn lines(series: &[v1::CallSeries]) -> Vec<String> {
        let line = |series: &v1::CallSeries| {
            let steps = series.steps.iter().map(|step| {
                let counts = step.counts.as_ref().unwrap();
                format!(" {}:{}/{}", step.number, counts.requests, counts.failures)
            });
            let side = if series.outbound { "out" } else { "in" };
            let source = &series.source;
            let destination = &series.destination;
            let steps = steps.collect::<String>();
            format!("{source}>{destination} {side} {}{steps}", series.subset)
        };
        series.iter().map(line).collect()
    }

    #[test]
    fn series_are_split_by_direction_and_inbound_subset() {
        let mut sum = TrafficSum::default();
        let calls = vec![
            counts("web", "db", "-", 10, 1),
            counts("web", "db", "db-1", 8, 0),
            counts("web", "db", "db-2", 3, 2),
        ];
        sum.add_step(step(7, calls), subset);
        sum.add_step(step(7, vec![counts("web", "db", "-", 5, 1)]), subset);
        sum.add_step(step(8, vec![counts("web", "db", "-", 1, 0)]), subset);
        let series = sum.into_series(CALLS_MAX, usize::MAX);
        assert_eq!(
            lines(&series),
            [
                "web>db in v1 7:8/0",
                "web>db in v2 7:3/2",
                "web>db out  7:15/2 8:1/0",
            ]
        );
        let counts = series[2].steps[0].counts.as_ref().unwrap();
        assert_eq!(counts.durations, [15, 0, 2]);
        assert_eq!(counts.reasons["proxy.connect"], 2);
        assert!(counts.source.is_empty() && counts.instance.is_empty());
    }

    #[test]
    fn least_busy_pairs_are_merged_into_overflow_series() {
        let mut sum = TrafficSum::default();
        let calls = vec![
            counts("a", "failing", "-", 1, 1),
            counts("a", "busy", "-", 100, 0),
            counts("a", "busy", "busy-1", 90, 0),
            counts("a", "quiet", "-", 2, 0),
            counts("b", "quiet", "-", 3, 0),
            counts("b", "quiet", "quiet-1", 3, 0),
            // This is a proxy's own overflow series.
            counts("", "", "-", 900, 0),
        ];
        sum.add_step(step(1, calls), subset);
        let series = sum.into_series(2, usize::MAX);
        let expected = [
            "a>busy in v1 1:90/0",
            "a>busy out  1:100/0",
            "a>failing out  1:1/1",
            "> in  1:3/0",
            "> out  1:905/0",
        ];
        assert_eq!(lines(&series), expected);
        // Servers combine their series in the same way.
        let mut combined = TrafficSum::default();
        let size_bytes = series.iter().map(v1::CallSeries::encoded_len).sum();
        for series in series {
            combined.add_series(series);
        }
        let same = combined.into_series(CALLS_MAX, size_bytes);
        assert_eq!(same.len(), expected.len());
        let mut combined = TrafficSum::default();
        for series in same {
            combined.add_series(series);
        }
        let short = combined.into_series(CALLS_MAX, size_bytes / 3);
        assert!(short.len() < expected.len(), "{:?}", lines(&short));
        let requests = |series: &v1::CallSeries| {
            let steps = series.steps.iter();
            let counts = steps.filter_map(|step| step.counts.as_ref());
            counts.map(|counts| counts.requests).sum::<u64>()
        };
        assert_eq!(short.iter().map(requests).sum::<u64>(), 1_099);
    }

    #[test]
    fn step_size_is_bounded_for_oversized_report() {
        let mut sum = v1::CallCounts::default();
        let reasons = (0..100).map(|n| (format!("reason-{n:02}"), 1));
        let counts = v1::CallCounts {
            durations: vec![1; 10_000],
            reasons: reasons.collect(),
            requests: u64::MAX,
            ..v1::CallCounts::default()
        };
        sum.add(&counts);
        sum.add(&counts);
        assert_eq!(sum.requests, u64::MAX);
        assert_eq!(sum.durations.len(), 32);
        assert_eq!(sum.reasons.len(), 33);
        assert_eq!(sum.reasons.values().sum::<u64>(), 200);
    }
}
