//! A simulated site. The gateway `edge` calls `web`, which calls two instances of `orders`, which call `db` over TCP.

use std::ops::Range;
use std::sync::Arc;

use weft_catalog::intention::DefaultPolicy;
use weft_catalog::{Catalog, ReadTrace};
use weft_cluster::{CatalogChange, ChangedKind};
use weft_proto::duration_histogram::REQUEST_BOUNDS_MICROS;
use weft_proto::ids::{LogIndex, UnixMillis};
use weft_proto::traffic_names::CLIENTS;
use weft_proto::v1::{self, stamped::Command};

use crate::traffic::{Timeline, TrafficEvaluation, TrafficFinding, evaluate_traffic};
use crate::{CallFacts, ClusterFacts, Explanation, explain_call};

pub(super) const STEP_MILLIS: u64 = 15_000;
const NOW_STEP: u64 = 1_000;
pub(super) const NOW_MILLIS: u64 = NOW_STEP * STEP_MILLIS + 14_000;
pub(super) const BEFORE: Range<u64> = NOW_STEP - 12..NOW_STEP - 4;
pub(super) const SINCE: Range<u64> = NOW_STEP - 4..NOW_STEP + 1;
pub(super) const ALWAYS: Range<u64> = BEFORE.start..SINCE.end;

/// The instances, with their nodes and versions. An ID is the service's name, optionally followed by a dash and a number.
const INSTANCES: [(&str, &str, &str); 10] = [
    ("edge", "n0", ""),
    ("web", "n0", ""),
    ("orders-1", "n1", "1"),
    ("orders-2", "n2", "2"),
    ("orders-3", "n3", "2"),
    ("stock-1", "n1", ""),
    ("stock-2", "n2", ""),
    ("stock-3", "n2", ""),
    ("db", "n3", ""),
    ("job", "n3", ""),
];

/// The traffic from one instance to another in each step.
#[derive(Clone)]
pub(super) struct Flow {
    from: &'static str,
    to: &'static str,
    count: u64,
    /// HTTP status, or `None` for TCP.
    status: Option<u32>,
    reason: &'static str,
    millis: u64,
    /// Latency as the destination's proxy measures it, if that differs.
    inbound_millis: Option<u64>,
    route: &'static str,
    sizes: (u64, u64),
    connections: v1::ConnectionCounts,
}

/// Returns 30 successful requests.
pub(super) fn http(from: &'static str, to: &'static str) -> Flow {
    Flow {
        from,
        to,
        count: 30,
        status: Some(200),
        reason: "",
        millis: 4,
        inbound_millis: None,
        route: "GET /",
        sizes: (0, 500),
        connections: v1::ConnectionCounts::default(),
    }
}

/// Returns 30 exchanges on an open connection.
pub(super) fn tcp(from: &'static str, to: &'static str) -> Flow {
    Flow {
        status: None,
        millis: 1,
        sizes: (40, 10),
        ..http(from, to)
    }
}

impl Flow {
    pub(super) fn times(self, count: u64) -> Self {
        Self { count, ..self }
    }

    pub(super) fn status(self, status: u32) -> Self {
        self.refused(status, "")
    }

    pub(super) fn refused(self, status: u32, reason: &'static str) -> Self {
        Self {
            status: Some(status),
            reason,
            ..self
        }
    }

    pub(super) fn taking(self, millis: u64) -> Self {
        Self { millis, ..self }
    }

    pub(super) fn delayed_by_network(self, millis: u64) -> Self {
        Self {
            inbound_millis: Some(self.millis),
            millis,
            ..self
        }
    }

    pub(super) fn route(self, route: &'static str) -> Self {
        Self { route, ..self }
    }

    pub(super) fn sizes(self, request: u64, response: u64) -> Self {
        Self {
            sizes: (request, response),
            ..self
        }
    }

    /// Makes the destination close each connection after one response.
    pub(super) fn closed_by_destination(mut self) -> Self {
        self.connections.opened = self.count;
        self.connections.closed = self.count;
        self.connections.closed_by_destination = self.count;
        self.connections.lifetime_sum_millis = self.count;
        self
    }

    pub(super) fn on_new_connections(mut self) -> Self {
        self.connections.opened = self.count;
        self
    }

    pub(super) fn closed_by_source(mut self) -> Self {
        self.connections.closed = self.count;
        self.connections.closed_by_source = self.count;
        self
    }

    /// Makes the caller close each connection after `exchanges` responses.
    pub(super) fn reconnecting(mut self, exchanges: u64) -> Self {
        self.connections.opened = self.count / exchanges;
        self.connections.closed = self.count / exchanges;
        self.connections.closed_by_source = self.count / exchanges;
        self
    }

    /// Makes two connections wait for the whole step.
    pub(super) fn stalled(mut self) -> Self {
        self.connections.stalled_millis = 2 * STEP_MILLIS;
        self.times(0)
    }

    pub(super) fn with_one_way_messages(mut self) -> Self {
        self.connections.unanswered_writes = self.count;
        self
    }

    fn counts(&self, number: u64, outbound: bool) -> v1::CallCounts {
        let count = self.count;
        let micros = 1_000
            * self
                .inbound_millis
                .filter(|_| !outbound)
                .unwrap_or(self.millis);
        let mut durations = vec![0; REQUEST_BOUNDS_MICROS.partition_point(|bound| *bound < micros)];
        durations.push(count);
        let common = v1::CallCounts {
            bytes: count * (self.sizes.0 + self.sizes.1),
            response_bytes: count * self.sizes.1,
            ..v1::CallCounts::default()
        };
        let Some(status) = self.status else {
            let connections = v1::ConnectionCounts {
                first_bytes: durations,
                first_byte_sum_micros: count * micros,
                ..self.connections.clone()
            };
            return v1::CallCounts {
                requests: connections.opened,
                connections: Some(connections),
                ..common
            };
        };
        let all_if = |condition: bool| count * u64::from(condition);
        let route = v1::RouteCounts {
            requests: count,
            failures: all_if(!(1..500).contains(&status)),
            client_errors: all_if(status / 100 == 4),
            redirects: all_if(status / 100 == 3),
            durations: durations.clone(),
        };
        v1::CallCounts {
            requests: count,
            failures: route.failures,
            client_errors: route.client_errors,
            refusals: all_if(self.reason.starts_with("intention.")),
            statuses: (status > 0)
                .then_some((status, count))
                .into_iter()
                .collect(),
            reasons: (!self.reason.is_empty())
                .then(|| (self.reason.to_owned(), count))
                .into_iter()
                .collect(),
            last_success_millis: if (1..400).contains(&status) {
                ((number + 1) * STEP_MILLIS).min(NOW_MILLIS)
            } else {
                0
            },
            duration_sum_micros: count * micros,
            durations,
            routes: (!outbound)
                .then(|| (self.route.to_owned(), route))
                .into_iter()
                .collect(),
            ..common
        }
    }
}

fn service_of(instance: &str) -> &str {
    instance.split('-').next().unwrap()
}

pub(super) struct TestSite {
    pub(super) reply: v1::ObserveReply,
    changes: Vec<Arc<CatalogChange>>,
    /// A service that the user may not read.
    pub(super) hidden: &'static str,
}

impl TestSite {
    pub(super) fn idle() -> Self {
        let reports = ["n0", "n1", "n2", "n3"].map(|node| {
            let own = INSTANCES.iter().filter(|(_, own, _)| *own == node);
            let proxies = own.map(|(id, ..)| v1::ObservedProxy {
                id: format!("{id}-sidecar-proxy"),
                service: service_of(id).to_owned(),
                serves_clients: *id == "edge",
                upstreams: vec![v1::ObservedUpstream {
                    name: "web".to_owned(),
                    ..v1::ObservedUpstream::default()
                }],
                has_intentions: true,
                leaf_not_after: i64::MAX / 2,
                wanted_index: u64::MAX,
                applied_index: u64::MAX,
                ..v1::ObservedProxy::default()
            });
            v1::NodeReport {
                node_name: node.to_owned(),
                server_time_millis: NOW_MILLIS,
                traffic_since_millis: BEFORE.start * STEP_MILLIS,
                proxies: proxies.collect(),
                ..v1::NodeReport::default()
            }
        });
        Self {
            reply: v1::ObserveReply {
                reports: reports.into(),
                now_millis: NOW_MILLIS,
                ..v1::ObserveReply::default()
            },
            changes: Vec::new(),
            hidden: "secret",
        }
    }

    /// Returns the site with its usual traffic, in which `changed` replaces the flows between the same instances.
    pub(super) fn changing(changed: &[Flow]) -> Self {
        let usual = [
            http("edge", "web").times(60),
            http("web", "orders-1"),
            http("web", "orders-2"),
            tcp("orders-1", "db"),
            tcp("orders-2", "db"),
        ];
        let is_kept = |flow: &&Flow| {
            !changed
                .iter()
                .any(|new| (new.from, new.to) == (flow.from, flow.to))
        };
        let unchanged = Vec::from_iter(usual.iter().filter(is_kept).cloned());
        Self::idle()
            .with(BEFORE, &usual)
            .with(SINCE, &unchanged)
            .with(SINCE, changed)
    }

    pub(super) fn with(mut self, steps: Range<u64>, flows: &[Flow]) -> Self {
        for flow in flows
            .iter()
            .filter(|flow| flow.count > 0 || flow.connections.stalled_millis > 0)
        {
            let reaches_destination = ["", "proxy.timeout", "proxy.client_gone"]
                .contains(&flow.reason)
                || flow.from == CLIENTS;
            for outbound in [true, false].into_iter().filter(|outbound| {
                if *outbound {
                    flow.from != CLIENTS
                } else {
                    reaches_destination
                }
            }) {
                self.add_series(steps.clone(), flow, outbound);
            }
            let is_recorded = flow
                .status
                .is_some_and(|status| status >= 500 || !flow.reason.is_empty());
            for step in steps.clone().filter(|_| is_recorded) {
                self.record(flow, step * STEP_MILLIS + 13_000).skipped = flow.count - 1;
            }
        }
        self
    }

    /// Adds the record of a failed request of `flow` that ended at the given time.
    pub(super) fn record(&mut self, flow: &Flow, end_millis: u64) -> &mut v1::ObservedRequest {
        let node_of = |instance: &str| {
            INSTANCES
                .iter()
                .find(|(id, ..)| *id == instance)
                .map_or("n0", |(_, node, _)| *node)
        };
        let mut reports = self.reply.reports.iter_mut();
        let report = reports.find(|report| report.node_name == node_of(flow.from));
        report.unwrap().refusals.push_mut(v1::ObservedRequest {
            began_millis: end_millis - flow.millis,
            took_micros: flow.millis * 1_000,
            outbound: true,
            source: service_of(flow.from).to_owned(),
            destination: service_of(flow.to).to_owned(),
            method: "GET".to_owned(),
            path: "/".to_owned(),
            status: flow.status.unwrap_or_default(),
            reason: flow.reason.to_owned(),
            progress: "sent".to_owned(),
            upstream: format!("{}:80", node_of(flow.to).replace('n', "10.0.0.1")),
            rule: format!("{} => {}", service_of(flow.from), service_of(flow.to)),
            ..v1::ObservedRequest::default()
        })
    }

    fn add_series(&mut self, steps: Range<u64>, flow: &Flow, outbound: bool) {
        let steps = steps.map(|number| v1::StepCounts {
            number,
            counts: Some(flow.counts(number, outbound)),
        });
        let series = v1::CallSeries {
            source: service_of(flow.from).to_owned(),
            destination: service_of(flow.to).to_owned(),
            outbound,
            steps: steps.collect(),
            ..v1::CallSeries::default()
        };
        self.reply.calls.push(series.clone());
        let own = if outbound { flow.from } else { flow.to };
        let Some((instance, node, version)) = INSTANCES.into_iter().find(|(id, ..)| *id == own)
        else {
            return;
        };
        let is_same = |known: &&mut v1::CallSeries| {
            known.instance == instance
                && (&known.source, &known.destination) == (&series.source, &series.destination)
        };
        match self.reply.instances.iter_mut().find(is_same) {
            Some(known) => known.steps.extend(series.steps),
            None => self.reply.instances.push(v1::CallSeries {
                instance: instance.to_owned(),
                node: node.to_owned(),
                version: version.to_owned(),
                ..series
            }),
        }
    }

    /// Adds a change at the time when the traffic changes. An empty `after` describes a removal.
    pub(super) fn changed(mut self, kind: ChangedKind, name: &str, after: &str) -> Self {
        let change = CatalogChange {
            index: self.changes.len() as u64 + 1,
            at_millis: SINCE.start * STEP_MILLIS,
            kind,
            name: name.to_owned(),
            node: "n0".to_owned(),
            is_node_check: false,
            accessor: String::new(),
            summary: format!(
                "{} {name} {}",
                kind.as_str(),
                if after.is_empty() {
                    "removed"
                } else {
                    "written"
                }
            ),
            before: r#"{"Status":"passing"}"#.to_owned(),
            after: after.to_owned(),
        };
        self.changes.insert(0, Arc::new(change));
        self
    }

    pub(super) fn with_entry(self, name: &str) -> Self {
        self.changed(
            ChangedKind::ConfigEntry,
            name,
            r#"{"Parents":[{"Name":"edge"}]}"#,
        )
    }

    pub(super) fn deployed(self, service: &str) -> Self {
        self.changed(ChangedKind::Service, service, "{}")
    }

    pub(super) fn without_report(mut self, node: &str) -> Self {
        self.reply.reports.retain(|report| report.node_name != node);
        self
    }

    pub(super) fn with_facts<T>(&self, run: impl FnOnce(&ClusterFacts<'_>) -> T) -> T {
        let catalog = catalog();
        let trace = ReadTrace::off();
        run(&ClusterFacts {
            reader: catalog.state().read(&trace),
            datacenter: "dc1",
            default_policy: DefaultPolicy::Allow,
            has_leader: true,
            now: UnixMillis(self.reply.now_millis),
            changed_millis: 0,
            changes: &self.changes,
            observations: &self.reply,
            traffic_findings: &[],
            shows_service: &|name| name != self.hidden,
            shows_node: &|_| true,
        })
    }

    pub(super) fn evaluation(&self) -> TrafficEvaluation {
        self.with_facts(|cluster| evaluate_traffic(cluster, Timeline::current(NOW_MILLIS)))
    }

    /// Returns the only finding, after checking that its detail contains `words`.
    #[track_caller]
    pub(super) fn finding(&self, words: &[&str]) -> TrafficFinding {
        let mut findings = self.evaluation().findings;
        assert_eq!(findings.len(), 1, "{words:?}: {findings:#?}");
        let finding = findings.remove(0);
        let detail = finding.cause.detail_with_change();
        assert!(
            words.iter().all(|word| detail.contains(word)),
            "{words:?}: {finding:#?}"
        );
        finding
    }

    pub(super) fn explain_call(&self, caller: &str, destination: &str) -> Explanation {
        let traffic_findings = &self.evaluation().findings;
        self.with_facts(|cluster| {
            explain_call(&CallFacts {
                cluster: ClusterFacts {
                    traffic_findings,
                    ..*cluster
                },
                caller,
                destination,
                port: None,
                method: "",
                path: "",
                headers: &[],
            })
        })
    }
}

fn catalog() -> Catalog {
    let services = INSTANCES.into_iter().flat_map(|(id, node, _)| {
        let name = service_of(id);
        let upstreams = serde_json::json!([{"DestinationName": "orders", "LocalBindPort": 5000}]);
        let proxy = serde_json::json!({
            "DestinationServiceName": name, "DestinationServiceID": id,
            "LocalServicePort": 80, "Upstreams": upstreams,
        });
        let service = v1::Service {
            id: id.to_owned(),
            name: name.to_owned(),
            port: 80,
            ..v1::Service::default()
        };
        let sidecar = v1::Service {
            id: format!("{id}-sidecar-proxy"),
            name: format!("{name}-sidecar-proxy"),
            kind: "connect-proxy".to_owned(),
            proxy_json: proxy.to_string(),
            ..service.clone()
        };
        [(node, service), (node, sidecar)]
    });
    let mut catalog = Catalog::new();
    for (index, (node, service)) in (1..).zip(services) {
        let register = v1::Register {
            node: Some(v1::Node {
                name: node.to_owned(),
                address: node.replace('n', "10.0.0.1"),
                ..v1::Node::default()
            }),
            service: Some(service),
            ..v1::Register::default()
        };
        let stamped = v1::Stamped {
            command: Some(Command::Register(register)),
            ..v1::Stamped::default()
        };
        catalog.apply(LogIndex(index), &stamped).unwrap();
    }
    catalog
}
