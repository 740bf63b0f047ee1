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
    world.entry(json!({"Kind": "terminating-gateway", "Name": "out", "Services": [{"Name": "*"}]}));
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
