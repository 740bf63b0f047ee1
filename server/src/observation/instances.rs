//! Collects the traffic of individual instances, with which a diagnosis compares an instance with its siblings.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use prost::Message as _;
use weft_proto::duration_histogram::REQUEST_BOUNDS_MICROS;
use weft_proto::traffic::total;
use weft_proto::v1;

use super::subsets::SubsetDirectory;

/// Duration above which requests make a call more important at the size limit.
const SLOW_MICROS: u64 = 250_000;

/// The series of the instances that take part in each call, keyed by source and destination.
#[derive(Default)]
pub(super) struct InstanceTraffic {
    calls: BTreeMap<(String, String), Vec<v1::CallSeries>>,
}

impl InstanceTraffic {
    /// Adds the steps of one node.
    pub(super) fn add_node<'a>(
        &mut self,
        node: &str,
        counts: impl Iterator<Item = (u64, &'a v1::CallCounts)>,
        directory: &mut SubsetDirectory<'_>,
    ) {
        let mut rows: BTreeMap<_, Vec<v1::StepCounts>> = BTreeMap::new();
        for (number, counts) in counts.filter(|(_, counts)| !counts.instance.is_empty()) {
            let mut unnamed = v1::CallCounts::default();
            unnamed.add(counts);
            let key = (
                &counts.source,
                &counts.destination,
                counts.outbound,
                &counts.instance,
            );
            rows.entry(key).or_default().push(v1::StepCounts {
                number,
                counts: Some(unnamed),
            });
        }
        for ((source, destination, outbound, proxy), steps) in rows {
            let service = if outbound { source } else { destination };
            let (instance, version) = directory.instance_of(node, proxy);
            let subset = directory.subset_of(node, proxy, service);
            let call = self
                .calls
                .entry((source.clone(), destination.clone()))
                .or_default();
            call.push(v1::CallSeries {
                source: source.clone(),
                destination: destination.clone(),
                outbound,
                node: node.to_owned(),
                instance,
                version: version.unwrap_or_else(|| subset.clone()),
                subset,
                steps,
            });
        }
    }

    /// Returns the series of as many calls as fit into `bytes_max`, preferring calls with problems. A call is listed with
    /// all of its instances or not at all, because a partial list would single out the wrong instance.
    pub(super) fn into_series(self, bytes_max: usize) -> Vec<v1::CallSeries> {
        let mut calls = Vec::from_iter(self.calls.into_values());
        calls.sort_by_cached_key(|call| Reverse(problems(call)));
        let mut left = bytes_max;
        calls.retain(|call| {
            let rest = left.checked_sub(call.iter().map(v1::CallSeries::encoded_len).sum());
            left = rest.unwrap_or(left);
            rest.is_some()
        });
        calls.into_iter().flatten().collect()
    }
}

fn problems(call: &[v1::CallSeries]) -> u64 {
    let fast_buckets = REQUEST_BOUNDS_MICROS.partition_point(|bound| *bound <= SLOW_MICROS);
    let counts = call
        .iter()
        .flat_map(|series| &series.steps)
        .filter_map(|step| step.counts.as_ref());
    counts.fold(0, |sum, counts| {
        total(&[
            sum,
            counts.problems(),
            total(counts.durations.iter().skip(fast_buckets)),
        ])
    })
}

#[cfg(test)]
mod tests {
    use weft_catalog::{Catalog, ReadTrace};

    use super::*;

    #[test]
    fn call_without_problems_is_omitted_whole_at_size_limit() {
        let catalog = Catalog::default();
        let trace = ReadTrace::off();
        let mut directory = SubsetDirectory::new(catalog.state().read(&trace));
        let counts = |destination: &str, failures| v1::CallCounts {
            source: "web".to_owned(),
            destination: destination.to_owned(),
            instance: format!("{destination}-1-sidecar-proxy"),
            requests: 10,
            failures,
            ..v1::CallCounts::default()
        };
        let mut traffic = InstanceTraffic::default();
        for (node, failures) in [("n1", 0), ("n2", 5)] {
            let rows = [counts("cache", 0), counts("db", failures)];
            traffic.add_node(node, rows.iter().map(|counts| (7, counts)), &mut directory);
        }
        let series = traffic.into_series(90);
        let listed = Vec::from_iter(
            series
                .iter()
                .map(|series| (&*series.instance, &*series.node)),
        );
        assert_eq!(listed, [("db-1", "n1"), ("db-1", "n2")]);
    }
}
