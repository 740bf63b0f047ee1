//! Tests for anomaly detection. The gateway `edge` calls `web`, which calls `api`. Each scenario changes the traffic
//! one minute before the current time.

use weft_proto::traffic_names::{CLIENTS, UNKNOWN_DESTINATION};

use super::*;

const NOW_STEP: u64 = 1_000;
const BEFORE: std::ops::Range<u64> = NOW_STEP - 12..NOW_STEP - 4;
const SINCE: std::ops::Range<u64> = NOW_STEP - 4..NOW_STEP + 1;

struct TestSite {
    reply: v1::ObserveReply,
    changes: Vec<Arc<CatalogChange>>,
}

impl TestSite {
    fn idle() -> Self {
        let now_millis = NOW_STEP * STEP_MILLIS + 14_000;
        let proxy = |service: &str, upstream: &str| v1::ObservedProxy {
            service: service.to_owned(),
            serves_clients: service == "edge",
            upstreams: vec![v1::ObservedUpstream {
                name: upstream.to_owned(),
                ..Default::default()
            }],
            ..Default::default()
        };
        let report = v1::NodeReport {
            server_time_millis: now_millis,
            proxies: vec![proxy("edge", "web"), proxy("web", "api")],
            ..Default::default()
        };
        Self {
            reply: v1::ObserveReply {
                reports: vec![report],
                calls: Vec::new(),
                now_millis,
            },
            changes: Vec::new(),
        }
    }

    fn busy() -> Self {
        Self::idle()
            .with(BEFORE, ["edge", "web"], 200, "")
            .with(BEFORE, ["web", "api"], 200, "")
    }

    fn still_busy() -> Self {
        Self::busy()
            .then(["edge", "web"], 200, "")
            .then(["web", "api"], 200, "")
    }

    fn then(self, call: [&str; 2], status: u32, reason: &str) -> Self {
        self.with(SINCE, call, status, reason)
    }

    /// Adds traffic of two requests per second during `steps`.
    fn with(
        mut self,
        steps: std::ops::Range<u64>,
        [source, destination]: [&str; 2],
        status: u32,
        reason: &str,
    ) -> Self {
        let all_if = |condition: bool| 30 * u64::from(condition);
        let counts = v1::CallCounts {
            requests: 30,
            failures: all_if(!(1..500).contains(&status)),
            client_errors: all_if(status / 100 == 4),
            refusals: all_if(reason.starts_with("intention.")),
            statuses: [(status, 30)].into(),
            reasons: (!reason.is_empty())
                .then(|| (reason.to_owned(), 30))
                .into_iter()
                .collect(),
            ..Default::default()
        };
        self.reply.calls.push(v1::CallSeries {
            source: source.to_owned(),
            destination: destination.to_owned(),
            outbound: source != CLIENTS,
            steps: steps
                .map(|number| v1::StepCounts {
                    number,
                    counts: Some(counts.clone()),
                })
                .collect(),
            ..Default::default()
        });
        self
    }

    fn changed(mut self, entry: &str) -> Self {
        self.changes.push(Arc::new(CatalogChange {
            index: 7,
            at_millis: SINCE.start * STEP_MILLIS,
            kind: ChangedKind::ConfigEntry,
            name: entry.to_owned(),
            node: String::new(),
            is_node_check: false,
            accessor: String::new(),
            summary: format!("{entry} was created"),
            before: String::new(),
            after: r#"{"Parents":[{"Name":"edge"}]}"#.to_owned(),
        }));
        self
    }

    fn anomalies(&self) -> Vec<TrafficAnomaly> {
        traffic_anomalies(&self.reply, &self.changes, &|name| name != "secret")
    }
}

#[test]
fn single_fault_produces_exactly_one_anomaly() {
    let clients = [CLIENTS, "edge"];
    let unrouted = ["edge", UNKNOWN_DESTINATION];
    let behind_web = || TestSite::busy().then(["edge", "web"], 200, "");
    let mut slow = TestSite::still_busy();
    for step in &mut slow.reply.calls[3].steps {
        step.counts.as_mut().unwrap().durations = [vec![0; 10], vec![30]].concat();
    }
    for (site, is_outage, words) in [
        (
            TestSite::busy().then(clients, 0, "tls.not_tls"),
            true,
            "all connections to the gateway edge fail",
        ),
        (
            TestSite::idle().then(clients, 0, "gateway.proxy_protocol"),
            true,
            "PROXY protocol",
        ),
        (
            TestSite::busy().then(clients, 0, "tls.refused_by_peer"),
            true,
            "rejects the gateway's certificate",
        ),
        (
            TestSite::busy().then(unrouted, 404, "gateway.no_route"),
            true,
            "gateway.no_route",
        ),
        (
            TestSite::busy().then(unrouted, 308, ""),
            true,
            "redirect loop",
        ),
        (
            TestSite::busy()
                .then(["edge", "blog"], 200, "")
                .changed("http-route/blog"),
            true,
            "for web to blog",
        ),
        (
            TestSite::busy()
                .then(["edge", "secret"], 200, "")
                .changed("http-route/blog"),
            true,
            "for web to another service",
        ),
        (TestSite::busy(), false, "requests for web stopped arriving"),
        (
            behind_web(),
            false,
            "web stopped calling api 1m14s ago, after about 120 requests per minute",
        ),
        (
            behind_web().then(["web", "api"], 404, ""),
            true,
            "all requests from web to api now get status 404",
        ),
        (slow, false, "web to api now take more than 1 s"),
    ] {
        let found = site.anomalies();
        assert!(
            matches!(&found[..], [one] if one.is_outage == is_outage && one.detail.contains(words)),
            "{words}: {found:#?}"
        );
    }
}

#[test]
fn anomaly_mentions_config_change_only_if_relevant_to_call() {
    for (entry, status, expected) in [
        ("service-router/api", 404, true),
        ("proxy-defaults/global", 503, true),
        ("service-router/db", 404, false),
        ("http-route/blog", 404, false),
    ] {
        let site = TestSite::busy()
            .then(["edge", "web"], 200, "")
            .then(["web", "api"], status, "")
            .changed(entry);
        assert_eq!(
            site.anomalies()[0].change.contains(entry),
            expected,
            "{entry}"
        );
    }
}

#[test]
fn harmless_events_and_side_effects_are_not_reported() {
    let mut moved = TestSite::busy()
        .then(["edge", "web2"], 200, "")
        .changed("http-route/shop");
    moved.reply.reports[0].proxies[0].upstreams[0].name = "web2".to_owned();
    for (event, site) in [
        (
            "a client with the wrong CA",
            TestSite::still_busy().then([CLIENTS, "edge"], 0, "tls.refused_by_peer"),
        ),
        (
            "a crawler",
            TestSite::still_busy().then(["edge", "web"], 404, ""),
        ),
        (
            "a scan of an idle gateway",
            TestSite::idle().then([CLIENTS, "edge"], 0, "tls.not_tls"),
        ),
        (
            "unknown hosts at an idle gateway",
            TestSite::idle()
                .then(["edge", UNKNOWN_DESTINATION], 404, "gateway.no_route")
                .changed("http-route/shop"),
        ),
        (
            "a job has ended",
            TestSite::idle().with(BEFORE, ["job", "web"], 200, "").with(
                BEFORE,
                ["web", "api"],
                200,
                "",
            ),
        ),
        (
            "a deny",
            TestSite::busy().then(["edge", "web"], 403, "intention.deny"),
        ),
        ("the route leads to a new service", moved),
        (
            "web gets no requests",
            TestSite::busy().then(["edge", "web"], 503, "proxy.connect"),
        ),
    ] {
        assert_eq!(site.anomalies(), [], "{event}");
    }
}
