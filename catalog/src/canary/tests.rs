//! Tests of the full canary lifecycle against an in-memory catalog.

use serde_json::{Value, json};
use weft_proto::ids::UnixMillis;
use weft_proto::v1::{self, ConfigEntryVerb, outcome, stamped::Command};

use super::figures::{detect_unreachable, exceeded_limit, with_thousands_separators};
use super::*;
use crate::config_entry::{ConfigEntryBody, Kind, ParsedConfigEntry};
use crate::{Catalog, ReadTrace};

/// Histogram bucket indexes: `FAST` is for requests up to 5 ms, and `SLOW` for requests from 250 ms to 1 s.
const FAST: usize = 3;
const SLOW: usize = 9;
const MINUTE: u64 = 60_000;

/// Simulates a leader that drives a canary. Only the catalog persists between actions, as if the leader changed after
/// each action.
struct CanaryFixture {
    catalog: Catalog,
    now: UnixMillis,
}

impl CanaryFixture {
    /// Creates a catalog with two healthy instances of `db`, with versions v1 and v2.
    fn new() -> Self {
        let mut world = Self {
            catalog: Catalog::new(),
            now: UnixMillis(1_800_000_000_000),
        };
        world.set(json!({"Kind": "service-defaults", "Name": "db", "Protocol": "http"}));
        world.register("db", "v1", "passing");
        world.register("db", "v2", "passing");
        world
    }

    fn apply(&mut self, command: Command) -> Result<(), v1::Refusal> {
        match self.catalog.apply_next(0, command).result {
            Some(outcome::Result::Refusal(refusal)) => Err(refusal),
            _ => Ok(()),
        }
    }

    /// Registers a sidecar of `service` on a node that is named after `version`.
    fn register(&mut self, service: &str, version: &str, status: &str) {
        let node = format!("n-{version}");
        let id = format!("{service}-{version}-proxy");
        let register = v1::Register {
            node: Some(v1::Node {
                name: node.clone(),
                address: "192.0.2.1".to_owned(),
                ..v1::Node::default()
            }),
            service: Some(v1::Service {
                id: id.clone(),
                name: format!("{service}-proxy"),
                kind: "connect-proxy".to_owned(),
                meta: [("version".to_owned(), version.to_owned())].into(),
                proxy_json: json!({"DestinationServiceName": service}).to_string(),
                ..v1::Service::default()
            }),
            checks: vec![v1::Check {
                node,
                id: format!("alive-{id}"),
                service_id: id,
                status: status.to_owned(),
                ..v1::Check::default()
            }],
            ..v1::Register::default()
        };
        self.apply(Command::Register(register)).unwrap();
    }

    fn set(&mut self, entry: Value) {
        let entry = ParsedConfigEntry::parse(&entry).unwrap();
        self.write(&entry).unwrap();
    }

    fn write(&mut self, entry: &ParsedConfigEntry) -> Result<(), v1::Refusal> {
        self.apply(Command::ConfigEntry(v1::ConfigEntryCommand {
            verb: ConfigEntryVerb::Set.into(),
            entry: Some(entry.row()),
        }))
    }

    fn write_body(&mut self, kind: Kind, body: ConfigEntryBody) {
        let entry = ParsedConfigEntry::checked(kind, "db".to_owned(), body).unwrap();
        self.write(&entry).unwrap();
    }

    fn plan(&self, request: &Value) -> Result<CanaryEntry, v1::Refusal> {
        let request = CanaryRequest::parse(request).unwrap();
        plan_canary(self.catalog.state(), "db", &request, self.now)
    }

    fn start(&mut self, request: &Value) {
        let canary = self.plan(request).unwrap();
        self.write_body(Kind::Canary, ConfigEntryBody::Canary(Box::new(canary)));
    }

    fn canary(&self) -> CanaryEntry {
        let trace = ReadTrace::off();
        let reader = self.catalog.state().read(&trace);
        match &reader.config_entry(Kind::Canary, "db").rows.unwrap().body {
            ConfigEntryBody::Canary(canary) => CanaryEntry::clone(canary),
            other => panic!("{other:?}"),
        }
    }

    /// Formats the current splits, for example `v2 5, not-v2 95`.
    fn splits(&self) -> String {
        let trace = ReadTrace::off();
        let reader = self.catalog.state().read(&trace);
        let Some(entry) = reader.config_entry(Kind::ServiceSplitter, "db").rows else {
            return String::new();
        };
        let ConfigEntryBody::Splitter(splitter) = &entry.body else {
            panic!("{entry:?}");
        };
        let split = splitter.splits.iter().map(|split| {
            let name = [&*split.service_subset, &*split.service].concat();
            format!("{name} {}", split.weight.text())
        });
        split.collect::<Vec<_>>().join(", ")
    }

    /// Runs canary actions until the canary has to wait. Reports 200 requests to v2, of which `errors` failed.
    fn run(&mut self, errors: u64) -> CanaryWait {
        self.run_with(|step| {
            [
                series("v2", step, [200, errors], FAST),
                series("not-v2", step, [1_000, 1], FAST),
            ]
        })
    }

    /// Like [`Self::run`], but `reported` supplies the traffic for the first traffic step that the canary has not
    /// counted yet.
    fn run_with(&mut self, reported: impl Fn(i64) -> [v1::CallSeries; 2]) -> CanaryWait {
        for _ in 0..20 {
            let canary = self.canary();
            let step = CanaryTraffic::step_at(self.now);
            let mut traffic = CanaryTraffic::default();
            let series = reported(canary.counted_until + 1);
            traffic.add("db", &canary, "db", &series);
            let action = {
                let trace = ReadTrace::off();
                let reader = self.catalog.state().read(&trace);
                let facts =
                    CanaryFacts::read(reader, "db", &canary, Some(&traffic), self.now, step);
                next_action("db", &canary, &facts)
            };
            match action {
                CanaryAction::Wait(wait) => return wait,
                CanaryAction::Save(next) => {
                    self.write_body(Kind::Canary, ConfigEntryBody::Canary(next));
                }
                CanaryAction::WriteResolver(resolver) => {
                    self.write_body(Kind::ServiceResolver, ConfigEntryBody::Resolver(resolver));
                }
                CanaryAction::WriteSplitter(splitter) => {
                    self.write_body(Kind::ServiceSplitter, ConfigEntryBody::Splitter(splitter));
                }
            }
        }
        panic!("it never waits: {:?}", self.canary());
    }

    fn pass(&mut self, millis: u64) {
        self.now = UnixMillis(self.now.get() + millis);
    }
}

/// Builds a traffic series for a subset of `db` from the total and failed request counts. All latencies fall into
/// `bucket`.
fn series(
    subset: &str,
    step: i64,
    [requests, failures]: [u64; 2],
    bucket: usize,
) -> v1::CallSeries {
    let mut durations = vec![0; 13];
    durations[bucket] = requests;
    let counts = v1::CallCounts {
        requests,
        failures,
        durations,
        ..v1::CallCounts::default()
    };
    v1::CallSeries {
        source: "web".to_owned(),
        destination: "db".to_owned(),
        subset: subset.to_owned(),
        steps: vec![v1::StepCounts {
            number: step.try_into().unwrap(),
            counts: Some(counts),
        }],
        ..v1::CallSeries::default()
    }
}

#[test]
fn healthy_version_is_promoted_through_all_steps() {
    let mut world = CanaryFixture::new();
    world.start(&json!({"To": "v2", "Steps": [5, 50], "Every": "5m"}));
    assert_eq!(world.splits(), "", "the leader has not seen it yet");
    for splits in ["v2 5, not-v2 95", "v2 50, not-v2 50", "v2 100"] {
        assert_eq!(world.run(0), CanaryWait::Time);
        assert_eq!(world.splits(), splits);
        world.pass(5 * MINUTE);
    }
    assert_eq!(world.run(0), CanaryWait::Ended);
    let canary = world.canary();
    assert_eq!(canary.canary_state(), Some(CanaryState::Completed));
    assert_eq!(
        (world.splits().as_str(), canary.checks.len()),
        ("v2 100", 3)
    );
    // The promoted version becomes the baseline of the next canary.
    world.register("db", "v3", "passing");
    let next = world.plan(&json!({"To": "v3"})).unwrap();
    assert_eq!(next.baseline.service_subset, "v2");
}

#[test]
fn version_with_high_error_rate_is_rolled_back() {
    let mut world = CanaryFixture::new();
    world.start(&json!({"To": "v2"}));
    assert_eq!(world.run(0), CanaryWait::Time);
    world.pass(5 * MINUTE);
    assert_eq!(world.run(2), CanaryWait::Time, "1 % is allowed");
    assert_eq!(world.splits(), "v2 25, not-v2 75");
    assert_eq!(world.run(14), CanaryWait::Ended);
    assert_eq!(world.splits(), "not-v2 100");
    let canary = world.canary();
    assert_eq!(canary.canary_state(), Some(CanaryState::Failed));
    assert_eq!(
        canary.message,
        "v2 has an error rate of 7 % over 200 requests (limit 1 %)"
    );
    // A new canary can be started afterwards, for the same version or a different version.
    world.register("db", "v3", "passing");
    for version in ["v2", "v3"] {
        let next = world.plan(&json!({"To": version})).unwrap();
        assert_eq!(next.baseline.service_subset, format!("not-{version}"));
    }
}

#[test]
fn canary_stops_without_overwriting_manually_edited_splitter() {
    let mut world = CanaryFixture::new();
    world.start(&json!({"To": "v2"}));
    assert_eq!(world.run(0), CanaryWait::Time);
    world.set(json!({"Kind": "service-splitter", "Name": "db", "Splits": [
        {"Weight": 30, "ServiceSubset": "v2"}, {"Weight": 70, "ServiceSubset": "not-v2"}]}));
    assert_eq!(world.run(200), CanaryWait::Ended);
    assert_eq!(world.splits(), "v2 30, not-v2 70");
    assert_eq!(world.canary().canary_state(), Some(CanaryState::Stopped));
}

#[test]
fn version_without_requests_or_healthy_instances_is_not_promoted() {
    let mut world = CanaryFixture::new();
    world.start(&json!({"To": "v2", "MinRequests": 1000}));
    assert_eq!(world.run(0), CanaryWait::Time);
    world.pass(60 * MINUTE);
    let canary = world.canary();
    let step = CanaryTraffic::step_at(world.now);
    let trace = ReadTrace::off();
    let traffic = CanaryTraffic::default();
    let reader = world.catalog.state().read(&trace);
    for (traffic, expected) in [
        (None, CanaryWait::Reports),
        (Some(&traffic), CanaryWait::Requests),
    ] {
        // Pass an early traffic step. With the real step, the next action would be to persist the counts in the entry.
        let early_step = canary.counted_until + 1;
        let facts = CanaryFacts::read(reader, "db", &canary, traffic, world.now, early_step);
        let action = next_action("db", &canary, &facts);
        assert_eq!(action, CanaryAction::Wait(expected));
    }
    // Agents discard their counts after 15 minutes, so the counts must be persisted in the canary entry.
    assert!(step > canary.counted_until + 60);
    assert_eq!(world.run(0), CanaryWait::Requests);
    assert_eq!(world.canary().counted.target.requests, 200);
    world.register("db", "v2", "critical");
    assert_eq!(world.run(0), CanaryWait::Ended);
    assert_eq!(world.canary().reason, "canary.no_instance");
    assert_eq!(world.splits(), "not-v2 100");
}

#[test]
fn operator_can_pause_promote_and_abort_canary() {
    let mut world = CanaryFixture::new();
    world.start(&json!({"To": "v2"}));
    let change = |world: &mut CanaryFixture, change| {
        let next = change_canary("db", &world.canary(), change, world.now)?;
        world.write_body(Kind::Canary, ConfigEntryBody::Canary(Box::new(next)));
        Ok::<_, v1::Refusal>(world.run(0))
    };
    let refused = change(&mut world, CanaryChange::Promote).unwrap_err();
    assert_eq!(refused.reason, "canary.pending");
    world.run(0);
    let paused = change(&mut world, CanaryChange::Pause);
    world.pass(60 * MINUTE);
    assert_eq!(
        (paused, world.run(0)),
        (Ok(CanaryWait::Resume), CanaryWait::Resume)
    );
    for (next, splits) in [
        (CanaryChange::Promote, "v2 25, not-v2 75"),
        (CanaryChange::PromoteFully, "v2 100"),
        (CanaryChange::Abort, "not-v2 100"),
    ] {
        change(&mut world, next).unwrap();
        assert_eq!(world.splits(), splits, "{next:?}");
    }
    let refused = change(&mut world, CanaryChange::Resume).unwrap_err();
    assert_eq!(refused.reason, "canary.ended");
}

#[test]
fn invalid_canary_request_is_rejected() {
    let split = |splits: Value| json!({"Kind": "service-splitter", "Name": "db", "Splits": splits});
    let subsets =
        |subsets: Value| json!({"Kind": "service-resolver", "Name": "db", "Subsets": subsets});
    let both = json!([{"Weight": 50, "Service": "db"}, {"Weight": 50, "Service": "other"}]);
    let to_v2 = json!({"To": "v2"});
    for (entries, request, reason) in [
        (vec![], json!({}), "canary.target"),
        (
            vec![],
            json!({"To": "v2", "ToService": "x"}),
            "canary.target",
        ),
        (vec![], json!({"To": "v9"}), "canary.version_unknown"),
        (vec![], json!({"ToService": "x"}), "canary.service_unknown"),
        (
            vec![],
            json!({"To": "v2", "Steps": [5, 25, 25]}),
            "canary.setting",
        ),
        (
            vec![],
            json!({"To": "v2", "Steps": [0, 25]}),
            "canary.setting",
        ),
        (
            vec![],
            json!({"To": "v2", "Every": "10ms"}),
            "canary.setting",
        ),
        (
            vec![],
            json!({"To": "v2", "MaxErrors": 100}),
            "canary.setting",
        ),
        (
            vec![],
            json!({"To": "v2", "MinRequests": 0}),
            "canary.setting",
        ),
        (
            vec![json!({"Kind": "service-defaults", "Name": "db", "Protocol": "tcp"})],
            to_v2.clone(),
            "canary.protocol",
        ),
        (
            vec![
                json!({"Kind": "service-defaults", "Name": "other", "Protocol": "http"}),
                split(both),
            ],
            to_v2.clone(),
            "canary.split_already",
        ),
        (
            vec![
                subsets(json!({"v2": {"Filter": "Service.Meta.version == v2"}})),
                split(json!([{"Weight": 100, "ServiceSubset": "v2"}])),
            ],
            to_v2.clone(),
            "canary.promoted_already",
        ),
        (
            vec![
                subsets(json!({"all": {}})),
                split(json!([{"Weight": 100, "ServiceSubset": "all"}])),
            ],
            to_v2.clone(),
            "canary.subsets_overlap",
        ),
    ] {
        let mut world = CanaryFixture::new();
        entries.into_iter().for_each(|entry| world.set(entry));
        let refusal = world.plan(&request).unwrap_err();
        assert_eq!(refusal.reason, reason, "{request}: {}", refusal.message);
    }
    let mut world = CanaryFixture::new();
    world.start(&to_v2);
    let refusal = world.plan(&to_v2).unwrap_err();
    assert_eq!(refusal.reason, "canary.running");
}

#[test]
fn version_is_marked_unreachable_only_after_report_delay() {
    let mut world = CanaryFixture::new();
    world.start(&json!({"To": "v2", "Steps": [50], "Every": "5m"}));
    let without_v2 = |step| {
        let callers = v1::CallSeries {
            outbound: true,
            ..series("", step, [1_000, 490], FAST)
        };
        [callers, series("not-v2", step, [500, 0], FAST)]
    };
    // The first traffic step that the canary counts ends after 30 s.
    for millis in [0, 20_000, 19_999] {
        world.pass(millis);
        assert_eq!(world.run_with(without_v2), CanaryWait::Time);
    }
    world.pass(1);
    assert_eq!(world.run_with(without_v2), CanaryWait::Ended);
    assert_eq!(world.canary().reason, "canary.unreachable");
}

#[test]
fn exceeded_limits_produce_expected_failure_messages() {
    let mut world = CanaryFixture::new();
    world.start(&json!({"To": "v2", "Steps": [50]}));
    let mut canary = world.canary();
    let figures = |requests: i64, errors: i64, bucket: usize| {
        let mut durations = vec![0; 13];
        durations[bucket] = requests;
        CanaryFigures {
            requests,
            errors,
            durations,
        }
    };
    let none = CanaryFigures::default;
    let mut check = |target, baseline, callers, max_millis: i64, expected: &str| {
        canary.max_latency.nanos = max_millis * 1_000_000;
        let counts = CanaryCounts {
            target,
            baseline,
            callers,
        };
        let broken =
            exceeded_limit("db", &canary, &counts).or(detect_unreachable("db", &canary, &counts));
        assert_eq!(broken.map_or(String::new(), |(_, text)| text), expected);
    };
    let good = || figures(1_000, 0, FAST);
    check(figures(1_204, 12, FAST), good(), none(), 0, "");
    let text = "v2 has an error rate of 7.2 % over 1,204 requests (limit 1 %)";
    check(figures(1_204, 87, FAST), good(), none(), 0, text);
    check(figures(20, 1, FAST), good(), none(), 0, "");
    let text = "v2 has an error rate of 10 % over 20 requests (limit 1 %)";
    check(figures(20, 2, FAST), good(), none(), 0, text);
    let text =
        "v2 has a p99 latency of 992ms over 200 requests (limit 10ms, 1.5 times that of not-v2)";
    check(figures(200, 0, SLOW), good(), none(), 0, text);
    check(figures(200, 0, SLOW), figures(200, 0, SLOW), none(), 0, "");
    check(figures(200, 0, SLOW), none(), none(), 0, "");
    let text = "v2 has a p99 latency of 992ms over 200 requests (limit 500ms)";
    check(figures(200, 0, SLOW), good(), none(), 500, text);
    let text = "v2 received 0 of about 500 requests, and 490 got no response";
    check(none(), good(), figures(1_000, 490, FAST), 0, text);
    check(none(), good(), figures(1_000, 10, FAST), 0, "");
    assert_eq!(
        [7, 1_204, 1_000_000].map(with_thousands_separators),
        ["7", "1,204", "1,000,000"]
    );
}

#[test]
fn prepared_version_receives_no_traffic_until_healthy() {
    let mut world = CanaryFixture::new();
    assert!(world.plan(&json!({"To": "v3"})).is_err());
    world.start(&json!({"To": "v3", "Prepare": true}));
    assert_eq!(world.run(0), CanaryWait::Instances);
    world.register("db", "v3", "critical");
    assert_eq!(
        (world.run(0), world.splits().as_str()),
        (CanaryWait::Instances, "not-v3 100")
    );
    world.register("db", "v3", "passing");
    assert_eq!(
        (world.run(0), world.splits().as_str()),
        (CanaryWait::Time, "v3 5, not-v3 95")
    );
}

#[test]
fn requests_are_not_counted_while_share_change_is_pending() {
    let mut world = CanaryFixture::new();
    world.start(&json!({"To": "v2"}));
    let counts = |world: &CanaryFixture| {
        let canary = world.canary();
        let mut traffic = CanaryTraffic::default();
        let reported = [series("v2", canary.counted_until + 1, [200, 0], FAST)];
        traffic.add("db", &canary, "db", &reported);
        let trace = ReadTrace::off();
        let reader = world.catalog.state().read(&trace);
        let step = CanaryTraffic::step_at(world.now);
        CanaryFacts::read(reader, "db", &canary, Some(&traffic), world.now, step).counts(&canary)
    };
    assert!(world.canary().pending);
    assert_eq!(counts(&world), CanaryCounts::default());
    world.run(0);
    assert_ne!(counts(&world), CanaryCounts::default());
}
