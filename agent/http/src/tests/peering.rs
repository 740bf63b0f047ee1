//! Tests for the peering API and for reads of imported services.

use serde_json::{Value, json};
use weft_proto::v1::peering_command::Change;
use weft_proto::v1::stamped::Command;
use weft_proto::v1::{self, PeeringStage};

use super::blocking::until;
use super::world::World;

fn apply(world: &World, change: Change) {
    let command = v1::PeeringCommand {
        change: Some(change),
        ..v1::PeeringCommand::default()
    };
    let outcome = world.backend.apply(Command::Peering(command));
    let refused = matches!(outcome.result, Some(v1::outcome::Result::Refusal(_)));
    assert!(!refused, "{outcome:?}");
}

/// Imports the service `orders` with an instance at this port.
fn import(world: &World, port: u32) {
    let node = v1::Node {
        name: "e1".to_owned(),
        address: "192.0.2.1".to_owned(),
        datacenter: "dc2".to_owned(),
        ..v1::Node::default()
    };
    let service = v1::Service {
        id: "orders-1".to_owned(),
        name: "orders".to_owned(),
        port,
        ..v1::Service::default()
    };
    let defaults = v1::ConfigEntry {
        kind: "service-defaults".to_owned(),
        name: "orders".to_owned(),
        json: r#"{"Kind":"service-defaults","Name":"orders","Protocol":"tcp"}"#.to_owned(),
        ..v1::ConfigEntry::default()
    };
    let orders = v1::PeerService {
        name: "orders".to_owned(),
        instances: vec![v1::PeerInstance {
            node: Some(node),
            service: Some(service),
            checks: Vec::new(),
        }],
        entries: vec![defaults],
    };
    let import = v1::PeerImport {
        peer: "east".to_owned(),
        id: "1b".to_owned(),
        services: vec![orders],
        ..v1::PeerImport::default()
    };
    apply(world, Change::Import(import));
}

/// Starts the API on a cluster that has imported a service from the peer `east`.
async fn with_east() -> World {
    let world = World::start().await;
    let east = v1::Peering {
        name: "east".to_owned(),
        id: "1b".to_owned(),
        stage: PeeringStage::Active.into(),
        peer_datacenter: "dc2".to_owned(),
        trust_domain: "2c.consul".to_owned(),
        sealed_secret: "hidden".to_owned(),
        ..v1::Peering::default()
    };
    apply(&world, Change::Put(east));
    import(&world, 80);
    world
}

#[tokio::test]
async fn peer_parameter_selects_only_data_imported_from_that_peer() {
    let world = with_east().await;
    for path in [
        "/v1/catalog/nodes",
        "/v1/catalog/service/orders",
        "/v1/health/service/orders",
    ] {
        assert_eq!(world.get(path).await.text(), "[]", "{path}");
        let other = world.get(&format!("{path}?peer=west")).await;
        assert_eq!(other.text(), "[]", "{path}");
        let rows = world.get(&format!("{path}?peer=east")).await.json();
        let row = if rows[0]["Service"].is_object() {
            &rows[0]["Service"]
        } else {
            &rows[0]
        };
        assert_eq!(row["PeerName"], "east", "{path}: {rows}");
    }
    world
        .check(&[
            ("GET /v1/catalog/services", "", 200, "{}"),
            (
                "GET /v1/catalog/services?peer=east",
                "",
                200,
                r#"{"orders":[]}"#,
            ),
            (
                "GET /v1/health/service/orders?peer=east&filter=Service.Port==81",
                "",
                200,
                "[]",
            ),
            (
                "GET /v1/imported-services",
                "",
                200,
                r#"[{"Service":"orders","SourcePeer":"east"}]"#,
            ),
        ])
        .await;
    world.stop().await;
}

#[tokio::test]
async fn import_wakes_blocking_queries_for_peer() {
    let world = with_east().await;
    let path = "/v1/health/service/orders?peer=east";
    let index = world.get(path).await.index();
    let blocking = format!("{path}&index={index}&wait=60s");
    let (answer, ()) = tokio::join!(world.get(&blocking), async {
        until("the watch", || world.backend.watches() == 1).await;
        import(&world, 81);
    });
    assert!(answer.index() > index);
    assert_eq!(answer.json()[0]["Service"]["Port"], 81);
    world.stop().await;
}

#[tokio::test]
async fn peering_responses_omit_secrets() {
    let world = with_east().await;
    let east = world.get("/v1/peering/east").await;
    assert!(!east.text().contains("hidden"), "{}", east.text());
    let east = east.json();
    assert_eq!(world.get("/v1/peerings").await.json()[0]["ID"], east["ID"]);
    assert_eq!(east["State"], "ACTIVE");
    assert_eq!(east["PeerServerName"], "server.dc2.peering.2c.consul");
    assert_eq!(east["StreamStatus"]["ImportedServices"], json!(["orders"]));
    assert!(east["StreamStatus"]["LastHeartbeat"].is_string());
    assert_eq!(east["StreamStatus"]["LastSend"], Value::Null);
    world
        .check(&[
            ("GET /v1/peering/", "", 400, "Must specify a name to fetch."),
            (
                "GET /v1/peering/west",
                "",
                404,
                r#"Peering not found for "west""#,
            ),
            (
                "GET /v1/peering/east/diagnosis",
                "",
                200,
                r#"[{"Step":"TCP","OK":true,"Detail":"","Remedy":""}]"#,
            ),
            ("DELETE /v1/peering/west", "", 200, ""),
            (
                "POST /v1/peering/token",
                "",
                400,
                "The peering arguments must be provided in the body",
            ),
            (
                "POST /v1/peering/token",
                "{}",
                400,
                "PeerName is required in the payload when generating a new peering token.",
            ),
            (
                "POST /v1/peering/token",
                r#"{"PeerName":"west","ServerExternalAddresses":["192.0.2.9:8503"]}"#,
                200,
                r#"{"PeeringToken":"west@192.0.2.9:8503"}"#,
            ),
            (
                "POST /v1/peering/establish",
                r#"{"PeerName":"west"}"#,
                400,
                "PeeringToken is required in the payload when establishing a peering.",
            ),
            (
                "POST /v1/peering/establish",
                r#"{"PeerName":"west","PeeringToken":"bad"}"#,
                500,
                "the token is not base64",
            ),
            (
                "POST /v1/peering/establish",
                r#"{"PeerName":"west","PeeringToken":"good"}"#,
                200,
                "{}",
            ),
        ])
        .await;
    world.stop().await;
}

#[tokio::test]
async fn exported_services_are_listed_with_consumer_peers() {
    let world = World::start().await;
    let web = r#"{"Node":"n2","Address":"10.0.0.2","Service":{"Service":"web"}}"#;
    world.ask("PUT /v1/catalog/register", web).await;
    let entry = r#"{"Kind":"exported-services","Name":"default","Services":[{"Name":"*","Consumers":[{"Peer":"west"}]},{"Name":"db","Consumers":[{"Peer":"east"},{"Peer":"west"}]}]}"#;
    let written = world.ask("PUT /v1/config", entry).await;
    assert_eq!(written.text(), "true");
    let listed = r#"[{"Service":"db","Consumers":{"Peers":["east","west"]}},{"Service":"web","Consumers":{"Peers":["west"]}}]"#;
    world
        .check(&[("GET /v1/exported-services", "", 200, listed)])
        .await;
    world.stop().await;
}
