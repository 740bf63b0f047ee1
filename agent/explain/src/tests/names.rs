//! Tests for DNS explanations: which records an agent returns, and why an answer is empty.

use serde_json::json;

use super::world::TestWorld;
use crate::{DnsFacts, Explanation, explain_dns};

fn explained(world: &TestWorld, name: &str, record_type: &str) -> Explanation {
    let domains = ["consul.".to_owned(), "weft".to_owned()];
    world.with_facts(|cluster| {
        explain_dns(&DnsFacts {
            cluster: *cluster,
            name,
            record_type,
            domains: &domains,
            datacenters: &["dc1".to_owned(), "far".to_owned()],
            only_passing: false,
        })
    })
}

#[test]
fn resolvable_names_are_explained_without_fault() {
    let world = TestWorld::healthy();
    for (name, expected) in [
        ("db.service.consul", "DNS returns 10.0.0.2"),
        ("DB.Service.dc1.WEFT.", "DNS returns 10.0.0.2"),
        ("v1.db.service.consul", "DNS returns 10.0.0.2"),
        ("n3.node.consul", "DNS returns 10.0.0.3"),
        ("db.connect.consul", "DNS returns 10.0.0.2"),
        ("db.virtual.consul", "DNS returns 240.0.0."),
        ("_db._tcp.default.ns.consul", "DNS returns 10.0.0.2"),
        (
            "3.0.0.10.in-addr.arpa",
            "DNS returns the name of the node n3",
        ),
        ("consul.", "the name is the domain itself"),
        (
            "db.service.far.consul",
            "DNS returns the records of the datacenter far",
        ),
    ] {
        let explanation = explained(&world, name, "A");
        assert!(explanation.cause().is_none(), "{explanation:#?}");
        assert!(
            explanation.summary.starts_with(expected),
            "{explanation:#?}"
        );
    }
}

#[test]
fn empty_answer_reports_cause_and_suggests_corrected_name() {
    let mut world = TestWorld::healthy();
    world.check("spare", "critical", "connection refused");
    world.proxy("spare-proxy", "DestinationServiceName", json!("other"));
    for (name, record_type, reason, remedy) in [
        (
            "dbb.service.consul",
            "A",
            "dns.unknown_service",
            "db.service.consul",
        ),
        (
            "v2.db.service.consul",
            "A",
            "dns.no_such_tag",
            "v1.db.service.consul",
        ),
        (
            "admin.port.db.service.consul",
            "A",
            "dns.no_such_port",
            "db.service.consul",
        ),
        (
            "db.service.dc2.consul",
            "A",
            "dns.unknown_datacenter",
            "db.service.consul",
        ),
        (
            "db.service.consol",
            "A",
            "dns.foreign_name",
            "db.service.consul",
        ),
        (
            "db.service.east.peer.consul",
            "A",
            "dns.unknown_service",
            "-name=east",
        ),
        (
            "9.9.9.10.in-addr.arpa",
            "PTR",
            "dns.unknown_address",
            "nodes",
        ),
        ("db.dc1.consul", "A", "dns.not_a_name", "db.service.consul"),
        ("db.consul", "A", "dns.not_a_name", "db.service.consul"),
        ("n1.consul", "A", "dns.not_a_name", "n1.node.consul"),
        ("n9.node.consul", "A", "dns.unknown_node", ".node.consul"),
        (
            "db.query.consul",
            "A",
            "dns.unknown_query",
            "db.service.consul",
        ),
        (
            "spare.connect.consul",
            "A",
            "dns.not_in_mesh",
            "spare.service.consul",
        ),
        (
            "spare.service.consul",
            "A",
            "dns.nothing_healthy",
            "start spare on n3",
        ),
        (
            "db.service.consul",
            "AAAA",
            "dns.no_such_type",
            "db.service.consul A",
        ),
    ] {
        let explanation = explained(&world, name, record_type);
        let cause = explanation.cause().expect(name);
        assert_eq!(cause.reason, reason, "{name}: {explanation:#?}");
        assert!(cause.remedy.contains(remedy), "{name}: {explanation:#?}");
    }
}

#[test]
fn resolver_that_does_not_forward_is_reported_as_cause() {
    let mut world = TestWorld::healthy();
    world.finding("n1", "dns.resolver", "db.service.consul is not resolved");
    let explanation = explained(&world, "db.service.consul", "");
    assert_eq!(
        explanation.cause().unwrap().id,
        "resolver",
        "{explanation:#?}"
    );
}

#[test]
fn unresponsive_agent_is_reported_as_dns_no_answer() {
    let mut world = TestWorld::healthy();
    world.finding("n1", "dns.answers", "no answer within 3s");
    let explanation = explained(&world, "db.service.consul", "");
    assert_eq!(explanation.cause().unwrap().reason, "dns.no_answer");
}

#[test]
fn resolver_step_fails_only_if_forwarding_worked_previously() {
    use weft_proto::v1;
    let mut world = TestWorld::healthy();
    world.observations.reports[0].probes.push(v1::ProbeResult {
        dns: Some(v1::DnsProbeResult {
            answers: 1,
            ..Default::default()
        }),
        attempts: vec![v1::ObservedRequest {
            reason: "dns.not_forwarded".to_owned(),
            ..Default::default()
        }],
        ..Default::default()
    });
    let never = explained(&world, "db.service.consul", "");
    assert!(!never.is_failing() && never.steps.iter().any(|step| step.kind == "resolver"));
    world.finding("n1", "dns.resolver", "no longer forwards");
    assert!(explained(&world, "db.service.consul", "").is_failing());
}
