//! Tests for Compose projects: scopes, closed containers and UDP.

use std::sync::Arc;

use weft_cluster::{CatalogChange, ChangedKind, sidecar_node};
use weft_config::definition::{CONTAINER_META, PROJECT_META, PUBLISHED_META};
use weft_proto::service_scope::SCOPE_META;
use weft_proto::v1;

use super::world::{NOW_MILLIS, TestWorld};
use crate::ExplainVerdict::{Degraded, Fails, Unknown, Works};
use crate::{StepVerdict, explain_health};

const NO_INSTANCE: &str = "web on n1 reaches db only on its own host, and no instance runs there";

/// Returns the project `shop`, whose `db` has the given scope and runs only on another host than `web`. The probe
/// succeeds.
fn project(scope: &str) -> TestWorld {
    let mut world = TestWorld::healthy();
    for id in ["web", "web-proxy", "db", "db-proxy"] {
        let meta = &mut world.service(id).meta;
        meta.insert(CONTAINER_META.into(), "true".into());
        meta.insert(PROJECT_META.into(), "shop".into());
        meta.insert(SCOPE_META.into(), scope.into());
    }
    world.observations.reports[0].probes = vec![v1::ProbeResult {
        attempts: vec![v1::ObservedRequest {
            progress: "last_byte".to_owned(),
            ..v1::ObservedRequest::default()
        }],
        ..v1::ProbeResult::default()
    }];
    world
}

fn close(world: &mut TestWorld, service: &str) {
    world.observations.reports[0].closed_containers = vec![v1::ClosedContainer {
        name: "shop-1".to_owned(),
        service: service.to_owned(),
        problem: "there is no label weft.alow".to_owned(),
    }];
}

#[test]
fn probe_of_another_host_does_not_prove_a_name_with_the_scope_host() {
    let found = project("host").expect(Fails, NO_INSTANCE);
    assert_eq!(found.cause().unwrap().reason, "call.scope");
    for scope in ["failover", "cluster"] {
        project(scope).expect(Works, "has reached the application");
    }
}

#[test]
fn scope_does_not_apply_to_callers_of_other_projects() {
    let mut world = project("host");
    let meta = &mut world.service("web-proxy").meta;
    meta.insert(PROJECT_META.into(), "mail".into());
    world.expect(Works, "has reached the application");
}

#[test]
fn scope_is_checked_for_each_host_of_the_caller() {
    let mut world = project("host");
    world.copy_to("n2", "web");
    assert!(world.expect(Degraded, NO_INSTANCE).is_failing());
    world.copy_to("n1", "db");
    world.expect(Works, "has reached the application");
}

#[test]
fn stopped_local_container_decides_the_scope() {
    let with_stopped = |remote, local: &str| {
        let mut world = project(remote);
        let scopes = &mut world.observations.reports[0].stopped_scopes;
        scopes.insert("shop/db".to_owned(), local.to_owned());
        world
    };
    with_stopped("cluster", "host").expect(Fails, NO_INSTANCE);
    with_stopped("host", "failover").expect(Works, "has reached the application");
}

#[test]
fn unhealthy_local_container_still_receives_the_calls() {
    let mut world = project("host");
    world.copy_to("n1", "db");
    world.fail_sidecar_port_check("db-proxy");
    world.copy_to("n2", "web");
    let found = world.explain_call();
    let step = found
        .steps
        .iter()
        .find(|step| step.kind == "scope")
        .unwrap();
    assert_eq!(step.verdict, StepVerdict::Warning, "{step:?}");
    assert!(step.text.starts_with("web on n2"), "{step:?}");
}

#[test]
fn published_port_is_mentioned_to_a_caller_on_another_host() {
    let mut world = project("cluster");
    let meta = &mut world.service("db").meta;
    meta.insert(PUBLISHED_META.into(), "8080".into());
    world.expect(
        Degraded,
        "calls from other hosts to its published port 8080",
    );
    world.succeeds(1_000);
    let found = world.expect(Works, "has reached the application");
    assert!(found.steps.iter().any(|step| step.kind == "published_port"));
}

#[test]
fn successful_calls_outweigh_the_scope_unless_they_may_predate_a_stop() {
    let mut world = project("host");
    world.succeeds(1_000);
    world.expect(Works, "has reached the application");
    world.changes = vec![Arc::new(CatalogChange {
        index: 1,
        at_millis: NOW_MILLIS - 500,
        kind: ChangedKind::Service,
        name: "db".to_owned(),
        node: "n1".to_owned(),
        is_node_check: false,
        accessor: String::new(),
        summary: String::new(),
        before: "{}".to_owned(),
        after: String::new(),
    })];
    world.expect(Fails, NO_INSTANCE);
}

#[test]
fn closed_container_is_the_cause_although_another_host_has_an_instance() {
    for scope in ["host", "failover", "cluster"] {
        let mut world = project(scope);
        close(&mut world, "shop/db");
        let found = world.expect(Fails, "is closed: there is no label weft.alow");
        assert_eq!(found.cause().unwrap().reason, "container.closed");
        let health = world.with_facts(|cluster| explain_health(cluster, "db"));
        assert_eq!(health.verdict, Degraded, "{health:#?}");
        close(&mut world, "mail/db");
        assert!(!world.explain_call().summary.contains("closed"));
    }
}

#[test]
fn service_without_instances_is_reported_with_its_closed_container() {
    for (service, declared) in [("db", "db"), ("db", "shop/db"), ("web", "web")] {
        let mut world = TestWorld::healthy();
        world.unregister(service);
        close(&mut world, declared);
        let cause = format!("the container shop-1 of {declared} on n1 is closed");
        world.expect(Fails, &cause);
        let health = world.with_facts(|cluster| explain_health(cluster, service));
        assert!(health.summary.contains(&cause), "{health:#?}");
    }
}

#[test]
fn datagrams_are_not_reported_as_the_absence_of_calls() {
    let mut world = TestWorld::healthy();
    world.observations.reports[1].calls = vec![v1::ObservedCalls {
        source: "web".to_owned(),
        destination: "db".to_owned(),
        ..v1::ObservedCalls::default()
    }];
    let found = world.expect(Unknown, "web has sent UDP datagrams to db");
    assert!(!format!("{found:?}").contains("no call"), "{found:#?}");
}

#[test]
fn remedy_for_an_agentless_sidecar_needs_no_agent() {
    let mut world = TestWorld::healthy();
    let node = sidecar_node::record(
        "0123abcd-0123-4567-89ab-0123456789ab",
        "job",
        "10.0.0.9",
        "dc1",
    );
    world.nodes.push(node.clone());
    let remedy = |node| world.with_facts(|cluster| cluster.at_agent("weft check", node));
    assert_eq!(remedy("n1"), "weft check # on n1");
    assert!(remedy(&node.name).starts_with("read the log of the sidecar job-"));
}
