//! Contract tests for the endpoints that read the catalog.

use serde_json::json;
use weft_api::config_outline::ConfigEntryOutline;
use weft_api::health::{HealthCheckEntry, ServiceHealthEntry};
use weft_api::mesh::ca::MeshRootsResponse;
use weft_api::mesh::discovery_chain::DiscoveryChainSummary;
use weft_api::namespaces::NamespaceDefinitionRecord;
use weft_api::overview::CatalogOverviewResponse;
use weft_api::sessions::SessionEntry;
use weft_identity::pki::{CaRequest, create_ca};
use weft_proto::ids::UnixMillis;
use weft_proto::v1::{self, stamped::Command};

use super::{get, put};
use crate::tests::world::World;

/// Starts an API whose cluster supports all features.
async fn start() -> World {
    let world = World::start().await;
    let version = v1::ClusterVersion {
        version: weft_catalog::CLUSTER_VERSION_MAX,
    };
    world.backend.apply(Command::ClusterVersion(version));
    world
}

#[tokio::test]
async fn health_and_overview_match_api_types() {
    let world = start().await;
    put(&world, "/v1/namespace", json!({"Name": "shop"})).await;
    let check = json!({"CheckID": "c", "Name": "alive", "Status": "critical", "Notes": "notes",
        "Output": "output", "ServiceID": "db-1"});
    let service = json!({"ID": "db-1", "Service": "db"});
    let node = json!({"Node": "n2", "Address": "10.0.0.2", "Service": service, "Check": check});
    put(&world, "/v1/catalog/register?ns=shop", node).await;

    let namespaces: Vec<NamespaceDefinitionRecord> = get(&world, "/v1/namespaces").await;
    assert!(namespaces.iter().any(|namespace| namespace.name == "shop"));
    let critical: Vec<HealthCheckEntry> = get(&world, "/v1/health/state/critical?ns=*").await;
    let instances: Vec<ServiceHealthEntry> = get(&world, "/v1/health/service/db?ns=shop").await;
    for check in [&critical[0], &instances[0].checks[0]] {
        assert_eq!(
            [&check.node, &check.check_id, &check.name, &check.status],
            ["n2", "c", "alive", "critical"]
        );
        assert_eq!(
            [&check.namespace, &check.service_id, &check.service_name],
            ["shop", "db-1", "db"]
        );
        assert_eq!([&check.notes, &check.output], ["notes", "output"]);
        assert!(check.create_index > 0 && check.modify_index > 0);
    }
    assert_eq!(instances[0].service.namespace, "shop");

    let overview: CatalogOverviewResponse =
        get(&world, "/v1/internal/ui/catalog-overview?ns=*").await;
    let service = &overview.services[0];
    assert_eq!([&service.namespace, &service.name], ["shop", "db"]);
    assert_eq!([service.total, service.critical], [1, 1]);
    world.stop().await;
}

#[tokio::test]
async fn sessions_match_api_type() {
    let world = start().await;
    let checks = json!([{"CheckID": "a", "Status": "passing"},
        {"CheckID": "b", "Status": "passing", "ServiceID": "db"}]);
    let node = json!({"Node": "n2", "Address": "10.0.0.2", "Service": {"Service": "db"}, "Checks": checks});
    put(&world, "/v1/catalog/register", node).await;
    let session = json!({"Name": "backup", "Node": "n2", "TTL": "30s", "NodeChecks": ["a"],
        "ServiceChecks": [{"ID": "b"}]});
    put(&world, "/v1/session/create", session).await;
    let mut sessions: Vec<SessionEntry> = get(&world, "/v1/session/list").await;
    let session = sessions.remove(0);
    assert!(!session.id.is_empty());
    assert_eq!(
        [session.name, session.node, session.ttl],
        ["backup", "n2", "30s"]
    );
    assert_eq!(session.node_checks.unwrap(), ["a"]);
    assert_eq!(session.service_checks.unwrap()[0].id, "b");
    world.stop().await;
}

#[tokio::test]
async fn mesh_roots_match_api_type() {
    let world = start().await;
    let request = CaRequest {
        domain: "consul".to_owned(),
        days: 30,
        common_name: None,
        name_constraint: false,
        additional_name_constraints: Vec::new(),
    };
    // 2026-06-15T00:00:00Z
    let ca = create_ca(&request, UnixMillis(1_781_481_600_000)).unwrap();
    let root = v1::MeshRoot {
        id: "r".to_owned(),
        certificate: ca.certificate,
        active: true,
        ..Default::default()
    };
    let wanted = v1::MeshCa {
        trust_domain: "x.consul".to_owned(),
        roots: vec![root],
        ..Default::default()
    };
    world.backend.apply(Command::MeshCa(v1::MeshCaCommand {
        expect_modify_index: 0,
        wanted: Some(wanted),
    }));
    let response: MeshRootsResponse = get(&world, "/v1/connect/ca/roots").await;
    assert_eq!(response.trust_domain, "x.consul");
    let root = &response.roots[0];
    assert!(
        root.active
            && root.not_before.starts_with("2026-06")
            && root.not_after.starts_with("2026-07")
    );
    world.stop().await;
}

#[tokio::test]
async fn routing_entries_and_chain_match_api_types() {
    let world = start().await;
    let proxy = json!({"Service": "db-proxy", "Kind": "connect-proxy", "Port": 21_000,
        "Proxy": {"DestinationServiceName": "db"}});
    put(
        &world,
        "/v1/catalog/register",
        json!({"Node": "n2", "Address": "10.0.0.2", "Service": proxy}),
    )
    .await;
    let failover = json!({"v1": {"Targets": [{"Service": "spare"}]}, "v2": {"Service": "spare", "Datacenters": ["dc2"]}});
    for entry in [
        json!({"Kind": "proxy-defaults", "Name": "global", "Config": {"protocol": "http"}}),
        json!({"Kind": "service-resolver", "Name": "db", "Subsets": {"v1": {}, "v2": {}}, "Failover": failover}),
        json!({"Kind": "service-resolver", "Name": "old", "Redirect": {"Service": "db", "Datacenter": "dc2"}}),
        json!({"Kind": "service-resolver", "Name": "far", "Redirect": {"Peer": "east"}}),
        json!({"Kind": "service-splitter", "Name": "db", "Splits": [{"Weight": 100, "Service": "db", "ServiceSubset": "v1"}]}),
        json!({"Kind": "service-router", "Name": "web", "Routes": [{"Destination": {"Service": "db"}}]}),
    ] {
        put(&world, "/v1/config", entry).await;
    }
    let entries: Vec<ConfigEntryOutline> = get(&world, "/v1/config/").await;
    let failover = &find(&entries, "service-resolver", "db").failover;
    assert_eq!(failover["v1"].targets[0].service, "spare");
    assert_eq!(
        [&failover["v2"].service, &failover["v2"].datacenters[0]],
        ["spare", "dc2"]
    );
    let redirect = |name| {
        find(&entries, "service-resolver", name)
            .redirect
            .as_ref()
            .unwrap()
    };
    assert_eq!(
        [
            &redirect("old").service,
            &redirect("old").datacenter,
            &redirect("far").peer
        ],
        ["db", "dc2", "east"]
    );
    let split = &find(&entries, "service-splitter", "db").splits[0];
    assert_eq!((split.weight, &*split.service), (Some(100.0), "db"));
    assert_eq!(
        find(&entries, "service-router", "web").routes[0]
            .destination
            .service,
        "db"
    );

    let chain: DiscoveryChainSummary = get(&world, "/v1/internal/ui/chain/db").await;
    assert!(!chain.routes[0].matches.is_empty());
    let share = &chain.routes[0].shares[0];
    assert_eq!(
        (share.percent, &*share.service, &*share.subset),
        (Some(100.0), "db", "v1")
    );
    assert_eq!(share.instances, ["n2/db-proxy"]);
    assert_eq!(share.failover, ["spare"]);
    world.stop().await;
}

#[tokio::test]
async fn gateway_and_intention_entries_match_api_type() {
    let world = start().await;
    let services = json!([{"Name": "db"}]);
    let parents = json!([{"Kind": "api-gateway", "Name": "edge"}]);
    let source = json!({"Name": "web", "Peer": "east", "Description": "why", "Action": "allow"});
    for entry in [
        json!({"Kind": "service-intentions", "Name": "db", "Sources": [source], "Meta": {"team": "a"}}),
        json!({"Kind": "ingress-gateway", "Name": "in", "Listeners": [{"Port": 80, "Services": services}]}),
        json!({"Kind": "tcp-route", "Name": "tcp", "Parents": parents, "Services": services}),
        json!({"Kind": "http-route", "Name": "http", "Parents": parents, "Rules": [{"Services": services}]}),
    ] {
        put(&world, "/v1/config", entry).await;
    }
    let entries: Vec<ConfigEntryOutline> = get(&world, "/v1/config/").await;
    let intentions = find(&entries, "service-intentions", "db");
    let source = &intentions.sources[0];
    assert_eq!(
        [&source.name, &source.peer, &source.description],
        ["web", "east", "why"]
    );
    assert_eq!(intentions.meta["team"], "a");
    assert_eq!(
        find(&entries, "ingress-gateway", "in").listeners[0].services[0].name,
        "db"
    );
    assert_eq!(
        find(&entries, "http-route", "http").rules[0].services[0].name,
        "db"
    );
    let route = find(&entries, "tcp-route", "tcp");
    assert_eq!(
        [&route.services[0].name, &route.parents[0].name],
        ["db", "edge"]
    );
    // The route's gateway does not exist, so one of the conditions is false.
    let mut conditions = route.status.conditions.iter();
    let failed = conditions
        .find(|condition| condition.status == "False")
        .unwrap();
    assert!(![&failed.condition_type, &failed.reason, &failed.message].contains(&&String::new()));
    world.stop().await;
}

fn find<'e>(entries: &'e [ConfigEntryOutline], kind: &str, name: &str) -> &'e ConfigEntryOutline {
    entries
        .iter()
        .find(|entry| entry.kind == kind && entry.name == name)
        .unwrap()
}
