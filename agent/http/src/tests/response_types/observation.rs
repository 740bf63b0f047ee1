//! Contract tests for the endpoints that aggregate the reports of all agents.

use serde_json::json;
use weft_api::agent::findings::ClusterFindingsResponse;
use weft_api::changes::{ChangedInstanceRecord, RecentChangesResponse};
use weft_api::mesh::proxies::ClusterProxiesResponse;
use weft_api::mesh::tap::RefusalsResponse;
use weft_api::mesh::traffic::ClusterTrafficResponse;
use weft_cluster::{CatalogChange, ChangedKind};
use weft_proto::traffic_names::CLIENTS;
use weft_proto::v1;

use super::get;
use crate::test_doubles::report;
use crate::tests::world::World;

/// Records the change of an instance of `db` at index 9.
fn record_change(world: &World) {
    let change = CatalogChange {
        is_node_check: false,
        index: 9,
        at_millis: 4_000,
        kind: ChangedKind::Service,
        name: "db".to_owned(),
        node: "n2".to_owned(),
        accessor: String::new(),
        summary: String::new(),
        before: json!({"ID": "old"}).to_string(),
        after: json!({"ID": "new"}).to_string(),
    };
    let mut page = world.observer.changes.lock();
    page.index = 9;
    page.changes = vec![change.into()];
}

#[tokio::test]
async fn changes_match_api_type() {
    let world = World::start().await;
    record_change(&world);
    let response = world
        .get("/v1/internal/ui/changes?kind=service")
        .await
        .json();
    let mut page: RecentChangesResponse<ChangedInstanceRecord> =
        weft_api::decode(&response).unwrap();
    assert_eq!(page.index, Some(9));
    let change = page.changes.remove(0);
    assert_eq!(
        (change.at_millis, &*change.name, &*change.node),
        (4_000, "db", "n2")
    );
    assert_eq!(
        [change.before.unwrap().id, change.after.unwrap().id],
        ["old", "new"]
    );
    assert_eq!(response["Changes"][0]["Who"], change.author);
    world.stop().await;
}

#[tokio::test]
async fn proxies_match_api_type() {
    let world = World::start().await;
    record_change(&world);
    let upstream = v1::ObservedUpstream {
        name: "db".to_owned(),
        bind: String::new(),
        endpoints: vec!["10.0.0.7:21000".to_owned()],
    };
    let proxy = v1::ObservedProxy {
        id: "p".to_owned(),
        service: "web".to_owned(),
        listen: "10.0.0.2:21000".to_owned(),
        leaf_not_after: 50,
        upstreams: vec![upstream],
        ..Default::default()
    };
    world.observer.report(vec![v1::NodeReport {
        proxies: vec![proxy],
        settled_index: 7,
        server_time_millis: 10_000,
        ..report("n2")
    }]);
    let response: ClusterProxiesResponse = get(&world, "/v1/internal/ui/proxies").await;
    let proxy = &response.proxies[0];
    assert_eq!(
        [&proxy.node, &proxy.id, &proxy.service, &proxy.listen],
        ["n2", "p", "web", "10.0.0.2:21000"]
    );
    assert_eq!(
        (proxy.behind_millis, proxy.leaf_expires_millis),
        (6_000, Some(50_000))
    );
    assert_eq!(proxy.upstreams[0].name, "db");
    assert_eq!(proxy.upstreams[0].endpoints, ["10.0.0.7:21000"]);
    world.stop().await;
}

#[tokio::test]
async fn traffic_matches_api_type() {
    let world = World::at(1_570_000, None).await;
    let counts = v1::CallCounts {
        requests: 9,
        failures: 3,
        refusals: 2,
        retries: 1,
        last_success_millis: 1_500_001,
        reasons: [("proxy.connect".to_owned(), 3)].into(),
        ..Default::default()
    };
    let series = |source: &str, destination: &str, outbound| v1::CallSeries {
        source: source.to_owned(),
        destination: destination.to_owned(),
        outbound,
        steps: vec![v1::StepCounts {
            number: 100,
            counts: Some(counts.clone()),
        }],
        ..Default::default()
    };
    let gateway = v1::ObservedProxy {
        service: "edge".to_owned(),
        serves_clients: true,
        ..Default::default()
    };
    world.observer.report(vec![v1::NodeReport {
        proxies: vec![gateway],
        ..report("n2")
    }]);
    world.observer.found.lock().reply.calls =
        vec![series("edge", "db", true), series(CLIENTS, "edge", false)];
    let traffic: ClusterTrafficResponse =
        get(&world, "/v1/internal/ui/traffic?until=1560000").await;
    assert_eq!(traffic.clients[0].destination, "edge");
    let call = &traffic.calls[0];
    assert_eq!([&call.source, &call.destination], ["edge", "db"]);
    assert_eq!(
        [call.requests, call.failures, call.refusals, call.retries],
        [9, 3, 2, 1]
    );
    assert_eq!(call.last_success_millis, 1_500_001);
    assert_eq!(call.reasons["proxy.connect"], 3);
    assert_eq!(call.series[0], [9, 3, 2]);
    world.stop().await;
}

#[tokio::test]
async fn refusals_match_api_type() {
    let world = World::start().await;
    let request = v1::ObservedRequest {
        began_millis: 5,
        took_micros: 6,
        skipped: 7,
        status: 403,
        audited: true,
        source: "web".to_owned(),
        destination: "db".to_owned(),
        method: "GET".to_owned(),
        reason: "intention.deny".to_owned(),
        detail: "detail".to_owned(),
        progress: "sent".to_owned(),
        rule: "web => db".to_owned(),
        ..Default::default()
    };
    let cause = weft_explain::failure_cause(&request);
    world.observer.report(vec![v1::NodeReport {
        refusals: vec![request],
        ..report("n2")
    }]);
    let mut response: RefusalsResponse = get(&world, "/v1/internal/ui/refusals").await;
    let row = response.refusals.remove(0);
    assert_eq!([row.at_millis, row.took_micros, row.skipped], [5, 6, 7]);
    assert_eq!((row.status, row.audited), (403, true));
    assert_eq!(
        [row.node, row.source, row.destination, row.method],
        ["n2", "web", "db", "GET"]
    );
    assert_eq!(
        [row.reason, row.detail, row.progress, row.rule],
        ["intention.deny", "detail", "sent", "web => db"]
    );
    assert!(!cause.is_empty() && row.cause == cause);
    world.stop().await;
}

#[tokio::test]
async fn findings_match_api_type() {
    let world = World::start().await;
    let subject = v1::FindingSubject {
        kind: "call".to_owned(),
        name: "db".to_owned(),
        source: "web".to_owned(),
    };
    let finding = v1::ObservedFinding {
        id: "mesh.listens".to_owned(),
        status: "critical".to_owned(),
        detail: "detail".to_owned(),
        hint: "hint".to_owned(),
        subject: Some(subject.clone()),
        suspects: vec![subject],
        ..Default::default()
    };
    // The only live member is `n1`, which does not report.
    world.observer.report(vec![v1::NodeReport {
        findings: vec![finding],
        are_findings_pending: true,
        ..report("n2")
    }]);
    let response: ClusterFindingsResponse = get(&world, "/v1/internal/ui/diagnostics?agents").await;
    assert_eq!(response.coverage.nodes.missing, ["n1"]);
    assert_eq!(response.coverage.nodes.pending, ["n2"]);
    let finding = &response.findings[0];
    assert_eq!(
        [&finding.node, &finding.id, &finding.status],
        ["n2", "mesh.listens", "critical"]
    );
    assert_eq!([&finding.detail, &finding.hint], ["detail", "hint"]);
    for subject in [&finding.subject, &finding.suspects[0]] {
        assert_eq!(
            [&subject.kind, &subject.name, &subject.source],
            ["call", "db", "web"]
        );
    }
    world.stop().await;
}
