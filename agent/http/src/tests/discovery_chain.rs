//! Tests that compiled discovery chains match Consul's names and JSON format.

use serde_json::{Value, json};
use weft_proto::v1::{self, stamped::Command};

use super::blocking::until;
use super::permissions::{DENY, ROOT};
use super::world::World;

/// Starts a cluster with a mesh CA.
async fn mesh() -> World {
    let world = World::start().await;
    create_ca(&world);
    world
}

fn create_ca(world: &World) {
    let root = v1::MeshRoot {
        id: "a".to_owned(),
        active: true,
        ..v1::MeshRoot::default()
    };
    let ca = v1::MeshCa {
        trust_domain: "1.consul".to_owned(),
        roots: vec![root],
        ..v1::MeshCa::default()
    };
    world.backend.apply(Command::MeshCa(v1::MeshCaCommand {
        expect_modify_index: 0,
        wanted: Some(ca),
    }));
}

async fn write(world: &World, entry: &Value) {
    let answer = world.ask("PUT /v1/config", &entry.to_string()).await;
    assert_eq!(answer.text(), "true", "{entry}");
}

fn target(service: &str, subset: &str, definition: Value) -> Value {
    let prefix = match subset {
        "" => String::new(),
        subset => format!("{subset}."),
    };
    let name = format!("{prefix}{service}.default.dc1.internal.1.consul");
    let mut target = json!({"ConnectTimeout": "5s", "ID": format!("{prefix}{service}.default.default.dc1"),
        "Service": service, "Namespace": "default", "Partition": "default", "Datacenter": "dc1",
        "MeshGateway": {}, "Subset": definition, "TransparentProxy": {}, "SNI": name, "Name": name});
    if !subset.is_empty() {
        target["ServiceSubset"] = json!(subset);
    }
    target
}

#[tokio::test]
async fn chain_contains_router_splitter_and_resolver_nodes() {
    let world = mesh().await;
    let v1 = json!({"Filter": "Service.Meta.version == v1"});
    for entry in [
        json!({"Kind": "proxy-defaults", "Name": "global", "Config": {"protocol": "http"}}),
        json!({"Kind": "service-defaults", "Name": "web", "Protocol": "http", "Meta": {"team": "shop"}}),
        json!({"Kind": "service-resolver", "Name": "web", "Subsets": {"v1": v1}, "RequestTimeout": "3s"}),
        json!({"Kind": "service-splitter", "Name": "web",
            "Splits": [{"Weight": 33.3, "ServiceSubset": "v1"}, {"Weight": 66.7, "Service": "next"}]}),
        json!({"Kind": "service-router", "Name": "web", "Routes": [
            {"Match": {"HTTP": {"PathPrefix": "/admin"}}, "Destination": {"Service": "admin", "RequestTimeout": "15s"}}]}),
    ] {
        write(&world, &entry).await;
    }
    let resolver = |target: &str| {
        json!({"Type": "resolver", "Name": target,
        "Resolver": {"ConnectTimeout": "5s", "Default": true, "Target": target}})
    };
    let mut subset = resolver("v1.web.default.default.dc1");
    subset["Resolver"] = json!({"ConnectTimeout": "5s", "RequestTimeout": 3_000_000_000_u64,
        "Target": "v1.web.default.default.dc1"});
    let last = json!({"Match": {"HTTP": {"PathPrefix": "/"}},
        "Destination": {"Service": "web", "Namespace": "default", "Partition": "default"}});
    let expected = json!({"Chain": {
        "ServiceName": "web", "Namespace": "default", "Partition": "default", "Datacenter": "dc1",
        "Protocol": "http", "ServiceMeta": {"team": "shop"}, "StartNode": "router:web.default.default",
        "Nodes": {
            "router:web.default.default": {"Type": "router", "Name": "web.default.default", "Routes": [
                {"Definition": {"Match": {"HTTP": {"PathPrefix": "/admin"}},
                    "Destination": {"Service": "admin", "RequestTimeout": "15s"}},
                    "NextNode": "resolver:admin.default.default.dc1"},
                {"Definition": last, "NextNode": "splitter:web.default.default"}]},
            "splitter:web.default.default": {"Type": "splitter", "Name": "web.default.default", "Splits": [
                {"Definition": {"Weight": 33.3, "ServiceSubset": "v1"}, "Weight": 33.3,
                    "NextNode": "resolver:v1.web.default.default.dc1"},
                {"Definition": {"Weight": 66.7, "Service": "next"}, "Weight": 66.7,
                    "NextNode": "resolver:next.default.default.dc1"}]},
            "resolver:admin.default.default.dc1": resolver("admin.default.default.dc1"),
            "resolver:next.default.default.dc1": resolver("next.default.default.dc1"),
            "resolver:v1.web.default.default.dc1": subset},
        "Targets": {
            "admin.default.default.dc1": target("admin", "", json!({})),
            "next.default.default.dc1": target("next", "", json!({})),
            "v1.web.default.default.dc1": target("web", "v1", v1)},
        "AutoVirtualIPs": null, "ManualVirtualIPs": null}});
    let answer = world.get("/v1/discovery-chain/web").await;
    assert_eq!(answer.json(), expected, "{}", answer.text());
    // With TCP, routers and splitters do not apply.
    let tcp = r#"{"OverrideProtocol": "tcp"}"#;
    let tcp = world.ask("POST /v1/discovery-chain/web", tcp).await.json();
    assert_eq!(
        tcp["Chain"]["StartNode"],
        "resolver:web.default.default.dc1"
    );
    assert_eq!(tcp["Chain"]["Nodes"].as_object().unwrap().len(), 1, "{tcp}");
    world.stop().await;
}

#[tokio::test]
async fn chain_includes_failover_targets_in_other_datacenters() {
    let world = mesh().await;
    let default = world.get("/v1/discovery-chain/web").await.json();
    assert_eq!(default["Chain"]["Default"], true, "{default}");
    assert_eq!(default["Chain"]["CustomizationHash"], Value::Null);
    let failover = json!({"*": {"Datacenters": ["dc3", "dc1"]}});
    let entry = json!({"Kind": "service-resolver", "Name": "web", "ConnectTimeout": "15s", "Failover": failover});
    write(&world, &entry).await;
    let overrides =
        r#"{"override_connect_timeout": "7s", "OverrideMeshGateway": {"Mode": "remote"}}"#;
    let answer = world.ask("POST /v1/discovery-chain/web", overrides).await;
    let chain = &answer.json()["Chain"];
    let resolver = &chain["Nodes"]["resolver:web.default.default.dc1"]["Resolver"];
    let expected = json!({"ConnectTimeout": "7s", "Target": "web.default.default.dc1",
        "Failover": {"Targets": ["web.default.default.dc3"]}});
    assert_eq!(*resolver, expected);
    let far = &chain["Targets"]["web.default.default.dc3"];
    assert_eq!(far["MeshGateway"], json!({"Mode": "remote"}));
    assert_eq!(far["SNI"], "web.default.dc3.internal.1.consul");
    assert_eq!(chain["CustomizationHash"].as_str().unwrap().len(), 8);
    let there = world
        .get("/v1/discovery-chain/web?compile-dc=dc3")
        .await
        .json();
    assert_eq!(
        there["Chain"]["StartNode"],
        "resolver:web.default.default.dc3"
    );
    world.stop().await;
}

#[tokio::test]
async fn blocking_query_returns_when_chain_changes() {
    let world = mesh().await;
    let index = world.get("/v1/discovery-chain/web").await.index();
    let path = format!("GET /v1/discovery-chain/web?index={index}&wait=60s");
    let query = world.ask(&path, "");
    let change = async {
        until("the watch", || world.backend.watches() == 1).await;
        let other = json!({"Kind": "service-resolver", "Name": "other", "ConnectTimeout": "1s"});
        write(&world, &other).await;
        let own =
            json!({"Kind": "service-resolver", "Name": "web", "Redirect": {"Service": "next"}});
        write(&world, &own).await;
    };
    let (answer, ()) = tokio::join!(query, change);
    assert_eq!(
        answer.json()["Chain"]["StartNode"],
        "resolver:next.default.default.dc1"
    );
    assert!(answer.index() > index);
    world.stop().await;
}

#[tokio::test]
async fn invalid_or_unauthorized_chain_requests_are_rejected() {
    let world = World::with_acls(DENY).await;
    world.tokens.grant("root", ROOT);
    let early = world
        .ask_as("root", "GET /v1/discovery-chain/web", "")
        .await;
    assert_eq!(
        (early.status, early.header("X-Weft-Reason")),
        (500, "ca.starting")
    );
    create_ca(&world);
    world
        .tokens
        .grant("t", r#"service "web" { policy = "read" }"#);
    for (request, body, status) in [
        ("GET /v1/discovery-chain/web", "", 200),
        ("GET /v1/discovery-chain/db", "", 403),
        ("POST /v1/discovery-chain/db", "{}", 403),
        ("GET /v1/discovery-chain/", "", 400),
        ("POST /v1/discovery-chain/web", "", 400),
        (
            "POST /v1/discovery-chain/web",
            r#"{"OverrideMeshGateway": {"Mode": "far"}}"#,
            400,
        ),
        (
            "POST /v1/discovery-chain/web",
            r#"{"OverrideConnectTimeout": "soon"}"#,
            400,
        ),
    ] {
        let answer = world.ask_as("t", request, body).await;
        assert_eq!(answer.status, status, "{request} {body}: {}", answer.text());
    }
    world.stop().await;
}

#[tokio::test]
async fn excess_failover_targets_are_omitted_with_warning() {
    let world = mesh().await;
    for (count, kept, is_warned) in [(128, 128, false), (129, 128, true), (40_000, 128, true)] {
        let datacenters: Vec<_> = (0..count).map(|n| format!("d{n}")).collect();
        let entry = json!({"Kind": "service-resolver", "Name": "web", "Failover": {"*": {"Datacenters": datacenters}}});
        let answer = world.ask("PUT /v1/config", &entry.to_string()).await;
        assert_eq!(answer.text(), "true");
        let mut headers = answer.headers.values();
        let has_warning = headers.any(|text| text.contains("more than 128 failover targets"));
        assert_eq!(has_warning, is_warned, "{count}");
        let chain = world.get("/v1/discovery-chain/web").await.json();
        let node = &chain["Chain"]["Nodes"]["resolver:web.default.default.dc1"];
        let targets = node["Resolver"]["Failover"]["Targets"].as_array().unwrap();
        assert_eq!(targets.len(), kept);
        assert_eq!(targets[kept - 1], "web.default.default.d127");
    }
}
