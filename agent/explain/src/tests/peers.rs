//! Tests for calls from `web` to the service `db` of the peer `east`, when a local `db` also exists.

use serde_json::json;
use weft_proto::v1::{self, PeeringStage, peering_command::Change};

use super::world::TestWorld;
use crate::ExplainVerdict;

const ID: &str = "11111111-2222-3333-4444-555555555555";

fn peered(gateways: &[&str]) -> TestWorld {
    let mut world = TestWorld::healthy();
    world.upstream("DestinationPeer", json!("east"));
    world.peerings.push(Change::Put(v1::Peering {
        name: "east".to_owned(),
        id: ID.to_owned(),
        stage: PeeringStage::Active.into(),
        name_there: "west".to_owned(),
        gateways: gateways.iter().map(|at| (*at).to_owned()).collect(),
        ..v1::Peering::default()
    }));
    world
}

/// Imports the service `db`, with one instance, from the peer `east`.
fn import(world: &mut TestWorld) {
    let service = v1::Service {
        id: "db".to_owned(),
        name: "db".to_owned(),
        port: 80,
        connect_json: r#"{"Native":true}"#.to_owned(),
        ..v1::Service::default()
    };
    let instance = v1::PeerInstance {
        node: Some(v1::Node {
            name: "e1".to_owned(),
            address: "10.0.0.1".to_owned(),
            ..v1::Node::default()
        }),
        service: Some(service),
        checks: Vec::new(),
    };
    let defaults = json!({"Kind": "service-defaults", "Name": "db", "Protocol": "tcp"});
    world.peerings.push(Change::Import(v1::PeerImport {
        peer: "east".to_owned(),
        id: ID.to_owned(),
        services: vec![v1::PeerService {
            name: "db".to_owned(),
            instances: vec![instance],
            entries: vec![v1::ConfigEntry {
                kind: "service-defaults".to_owned(),
                name: "db".to_owned(),
                json: defaults.to_string(),
                ..v1::ConfigEntry::default()
            }],
        }],
        ..v1::PeerImport::default()
    }));
}

#[test]
fn call_to_peer_reports_peering_specific_causes() {
    let gateway = ["198.51.100.1:8443"];
    for (gateways, is_exported, failure, cause) in [
        (&gateway[..], true, "", None),
        (
            &gateway,
            false,
            "",
            Some(("destination", "proxy.not_imported")),
        ),
        (&[], true, "", Some(("connection", "proxy.no_mesh_gateway"))),
        (
            &gateway,
            true,
            "intention.denied",
            Some(("intention", "intention.denied")),
        ),
        (
            &gateway,
            true,
            "proxy.connect",
            Some(("connection", "proxy.connect")),
        ),
    ] {
        let mut world = peered(gateways);
        if is_exported {
            import(&mut world);
        }
        if !failure.is_empty() {
            world.fails("web-proxy", failure).destination = "db.east.peer".to_owned();
        }
        for name in ["db", "db.east.peer"] {
            world.destination = name;
            let explanation = world.explain_call();
            let found = explanation.cause();
            let found = found.map(|step| (step.kind, step.reason.as_str()));
            assert_eq!(found, cause, "{explanation:#?}");
            let is_unknown = explanation.verdict == ExplainVerdict::Unknown;
            assert_eq!(is_unknown, cause.is_none(), "{explanation:#?}");
        }
    }
}
