//! Calls to hosts outside the mesh.

use serde_json::json;

use super::world::TestWorld;
use crate::{ExplainVerdict, Explanation, OutsideTarget, explain_outside};

fn explained(world: &TestWorld, target: &str) -> Explanation {
    world.with_facts(|cluster| {
        let target = OutsideTarget::read(cluster.reader, target).unwrap();
        explain_outside(cluster, "web", &target)
    })
}

#[test]
fn denied_external_host_requires_destination_and_gateway() {
    let mut world = TestWorld::healthy();
    let verdict = |world: &TestWorld, target: &str| {
        let explanation = explained(world, target);
        let reason = explanation.cause().map(|step| step.reason.clone());
        (explanation.verdict, reason.unwrap_or_default())
    };
    let unknown = ExplainVerdict::Unknown;
    let fails = ExplainVerdict::Fails;
    assert_eq!(verdict(&world, "api.example.com"), (unknown, String::new()));
    world.entry(json!({"Kind": "mesh", "TransparentProxy": {"MeshDestinationsOnly": true}}));
    let denied = "egress.denied".to_owned();
    let suspected = (unknown, denied.clone());
    assert_eq!(verdict(&world, "api.example.com"), suspected);
    let refusal = world.fails("web-proxy", "egress.denied");
    refusal.detail = "192.0.2.7:443 (api.example.com): no service".to_owned();
    assert_eq!(verdict(&world, "API.example.com:443"), (fails, denied));
    assert_eq!(verdict(&world, "192.0.2.9"), suspected);
    let destination = json!({"Addresses": ["api.example.com"], "Port": 443});
    world.entry(json!({"Kind": "service-defaults", "Name": "api", "Destination": destination}));
    let no_gateway = "egress.no_gateway".to_owned();
    assert_eq!(verdict(&world, "api.example.com"), (fails, no_gateway));
    let linked_service = |world: &TestWorld, text| {
        world.with_facts(|cluster| {
            OutsideTarget::read(cluster.reader, text)?.linked_service(cluster.reader, "web")
        })
    };
    assert_eq!(linked_service(&world, "api.example.com"), None);
    world.entry(json!({"Kind": "terminating-gateway", "Name": "out", "Services": [{"Name": "*"}]}));
    assert_eq!(
        linked_service(&world, "api.example.com").as_deref(),
        Some("api")
    );
    assert_eq!(linked_service(&world, "api.example.com:80"), None);
    assert_eq!(verdict(&world, "api.example.com"), (unknown, String::new()));
}

#[test]
fn external_target_parses_hosts_but_not_service_names() {
    let world = TestWorld::healthy();
    for (text, target) in [
        ("db", None),
        ("db:443", None),
        ("api.example.com.", Some("api.example.com:443")),
        ("api.example.com:5432", Some("api.example.com:5432")),
        ("2001:db8::1", Some("[2001:db8::1]:443")),
        ("[2001:db8::1]:5432", Some("[2001:db8::1]:5432")),
    ] {
        let read = world.with_facts(|cluster| OutsideTarget::read(cluster.reader, text));
        let read = read.map(|target| target.to_string());
        assert_eq!(read.as_deref(), target, "{text}");
    }
}

#[test]
fn intentions_of_service_without_instances_are_not_taken_for_a_misspelling() {
    let mut world = TestWorld::healthy();
    super::calls::outside(&mut world);
    world.remove("db");
    world.denies = true;
    let destination = json!({"Addresses": ["db.example"], "Port": 443});
    world.entry(json!({"Kind": "service-defaults", "Name": "db", "Destination": destination}));
    let sources = json!([{"Name": "other", "Action": "allow"}]);
    world.entry(json!({"Kind": "service-intentions", "Name": "db", "Sources": sources}));
    let steps = world.explain_call().steps;
    let denial = steps
        .iter()
        .find(|step| step.reason == "intention.default_deny");
    assert_eq!(
        denial.unwrap().text,
        "no intention allows web to call db, and the default policy denies it"
    );
}
