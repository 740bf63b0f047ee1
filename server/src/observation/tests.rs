//! Tests for reports and queries on a single server, using a manual clock.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use weft_catalog::CatalogState;
use weft_proto::clock::Clock;
use weft_proto::ids::UnixMillis;
use weft_proto::v1;

use super::*;

/// A clock that only moves when [`Self::advance`] is called.
#[derive(Default)]
pub(crate) struct ManualClock {
    seconds: AtomicU64,
}

impl ManualClock {
    pub(crate) fn advance(&self, seconds: u64) {
        self.seconds.fetch_add(seconds, Ordering::SeqCst);
    }
}

impl Clock for ManualClock {
    fn monotonic(&self) -> Duration {
        Duration::from_secs(self.seconds.load(Ordering::SeqCst))
    }

    fn wall(&self) -> UnixMillis {
        UnixMillis(self.seconds.load(Ordering::SeqCst) * 1_000)
    }
}

struct ObservationFixture {
    clock: Arc<ManualClock>,
    store: ObservationStore,
}

impl ObservationFixture {
    /// Creates a store with the clock set to one hour.
    fn new() -> Self {
        let clock = Arc::new(ManualClock::default());
        clock.advance(3_600);
        let store = ObservationStore::new(clock.clone(), ObservationMetrics::default());
        Self { clock, store }
    }

    fn query(&self, query: &v1::ObserveRequest) -> v1::ObserveReply {
        let selected = self.store.select(query).unwrap();
        let state = CatalogState::default();
        build_reply(selected, query, &state, &self.store.metrics)
    }

    /// Reports requests from `web` to `db` in the given steps. Returns `true` if the server requests a complete report.
    fn report(&self, node: &str, steps: &[(u64, u64)]) -> bool {
        let report = self.store.report(report(node, steps)).unwrap();
        report.wants_complete
    }

    fn nodes(&self) -> Vec<String> {
        let reports = self.query(&v1::ObserveRequest::default()).reports;
        reports.into_iter().map(|report| report.node_name).collect()
    }
}

fn report(node: &str, steps: &[(u64, u64)]) -> v1::NodeReport {
    let steps = steps.iter().map(|(number, requests)| v1::TrafficStep {
        number: *number,
        samples: Vec::new(),
        calls: vec![v1::CallCounts {
            outbound: true,
            source: "web".to_owned(),
            destination: "db".to_owned(),
            requests: *requests,
            ..v1::CallCounts::default()
        }],
    });
    v1::NodeReport {
        node_name: node.to_owned(),
        steps: steps.collect(),
        ..v1::NodeReport::default()
    }
}

fn traffic(from_step: u64, until_step: u64) -> v1::ObserveRequest {
    v1::ObserveRequest {
        traffic: Some(v1::TrafficQuery {
            from_step,
            until_step,
            service: String::new(),
        }),
        ..v1::ObserveRequest::default()
    }
}

/// Returns the step number and request count of each step in the reply's only series.
fn steps(reply: &v1::ObserveReply) -> Vec<(u64, u64)> {
    assert_eq!(reply.calls.len(), 1, "{reply:?}");
    let steps = reply.calls[0].steps.iter();
    steps
        .map(|step| (step.number, step.counts.as_ref().unwrap().requests))
        .collect()
}

#[test]
fn reports_are_stored_only_while_being_queried() {
    let world = ObservationFixture::new();
    assert!(!world.report("n1", &[]));
    assert!(world.nodes().is_empty(), "the first query finds nothing");
    world.report("n1", &[]);
    assert_eq!(world.nodes(), ["n1"]);
    world.clock.advance(15);
    world.report("n2", &[]);
    assert_eq!(world.nodes(), ["n1", "n2"]);
    world.clock.advance(15);
    assert_eq!(world.nodes(), ["n2"], "n1 is silent");
    world.clock.advance(21);
    world.store.refresh();
    assert!(!world.report("n1", &[]), "the demand has ended");
    assert!(world.nodes().is_empty());
}

#[test]
fn reported_step_replaces_earlier_step_with_same_number() {
    let world = ObservationFixture::new();
    world.query(&traffic(0, 0));
    // An hour has 240 steps.
    assert!(world.report("n1", &[(100, 1), (238, 5), (239, 7), (999, 1)]));
    assert!(!world.report("N1", &[(239, 8), (240, 1)]));
    assert!(
        world.report("n2", &[(240, 2)]),
        "it has been elsewhere before"
    );
    let reply = world.query(&traffic(0, u64::MAX));
    assert_eq!(steps(&reply), [(238, 5), (239, 8), (240, 3)]);
    assert_eq!(steps(&world.query(&traffic(239, 239))), [(239, 8)]);
    assert!(world.query(&traffic(240, 239)).calls.is_empty());
    let complete = v1::NodeReport {
        is_complete: true,
        ..report("n3", &[(240, 4)])
    };
    let reply = world.store.report(complete).unwrap();
    assert!(!reply.wants_complete);
}

#[test]
fn reply_contains_only_requested_parts() {
    let world = ObservationFixture::new();
    world.query(&v1::ObserveRequest::default());
    let full = v1::NodeReport {
        proxies: vec![v1::ObservedProxy::default()],
        refusals: vec![v1::ObservedRequest::default()],
        findings: vec![v1::ObservedFinding::default()],
        calls: vec![v1::ObservedCalls::default()],
        settled_index: 7,
        ..report("n1", &[(240, 1)])
    };
    world.store.report(full).unwrap();
    let parts = |query: v1::ObserveRequest| {
        let report = world.query(&query).reports.remove(0);
        assert_eq!((report.settled_index, report.steps.len()), (7, 0));
        [
            report.proxies.len(),
            report.refusals.len(),
            report.findings.len(),
            report.calls.len(),
        ]
    };
    assert_eq!(parts(v1::ObserveRequest::default()), [0; 4]);
    let all = v1::ObserveRequest {
        proxies: true,
        refusals: true,
        findings: true,
        calls: true,
        ..v1::ObserveRequest::default()
    };
    assert_eq!(parts(all), [1; 4]);
}

#[test]
fn reply_contains_tapped_requests_since_previous_reply() {
    let world = ObservationFixture::new();
    let query = |tap: &str, after: u64, now: u64| {
        let query = v1::ObserveRequest {
            tap: Some(v1::RequestTap {
                id: tap.to_owned(),
                ..v1::RequestTap::default()
            }),
            tapped_after_millis: after,
            now_millis: now,
            ..v1::ObserveRequest::default()
        };
        let reports = world.query(&query).reports;
        let tapped = reports.into_iter().flat_map(|report| report.tapped);
        tapped.map(|request| request.path).collect::<Vec<_>>()
    };
    let tap = |id: &str, path: &str| {
        let request = v1::ObservedRequest {
            tap: id.to_owned(),
            path: path.to_owned(),
            ..v1::ObservedRequest::default()
        };
        let tapped = vec![request];
        let report = v1::NodeReport {
            tapped,
            ..report("n1", &[])
        };
        world.store.report(report).unwrap();
    };
    assert!(query("one", 0, 100).is_empty());
    tap("one", "/a");
    tap("other", "/b");
    assert_eq!(query("one", 100, 200), ["/a"]);
    tap("one", "/c");
    assert_eq!(query("one", 200, 300), ["/c"]);
    assert_eq!(query("one", 200, 300), ["/c"], "the reply was lost");
    assert!(query("one", 300, 400).is_empty());
    assert_eq!(query("other", 0, 400), ["/b"]);
}

#[test]
fn report_is_dropped_when_node_switches_server() {
    let world = ObservationFixture::new();
    world.query(&v1::ObserveRequest::default());
    world.report("n1", &[]);
    let time = world.query(&v1::ObserveRequest::default()).reports[0].server_time_millis;
    let outdated = |server_time_millis| v1::ObserveRequest {
        outdated: vec![v1::OutdatedReport {
            node_name: "N1".to_owned(),
            server_time_millis,
        }],
        ..v1::ObserveRequest::default()
    };
    world.clock.advance(1);
    world.report("n1", &[]);
    let reply = world.query(&outdated(time));
    assert_eq!(reply.reports.len(), 1, "it has come back");
    let reply = world.query(&outdated(time + 1_000));
    assert!(reply.reports.is_empty());
}

#[test]
fn oversized_report_drops_oldest_steps() {
    let world = ObservationFixture::new();
    world.query(&v1::ObserveRequest::default());
    let mut large = report(
        "n1",
        &[(230, 1), (231, 1), (232, 1), (233, 1), (234, 1), (235, 1)],
    );
    for step in &mut large.steps {
        step.calls[0].source = "x".repeat(800 << 10);
    }
    world.store.report(large.clone()).unwrap();
    let reply = world.query(&traffic(0, u64::MAX));
    assert_eq!(
        steps(&reply),
        [231, 232, 233, 234, 235].map(|step| (step, 1))
    );
    assert_eq!(reply.reports[0].traffic_since_millis, 231 * 15_000);
    large.steps[5].calls[0].source = "x".repeat(5 << 20);
    let refused = world.store.report(large).unwrap_err();
    assert_eq!(refused.reason(), "observation.too_large");
    assert!(world.nodes().is_empty());
}
