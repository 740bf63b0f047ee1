//! Tests for dry runs of config entry changes.

use serde_json::json;

use super::permissions::{DENY, ROOT};
use super::world::World;
use crate::test_doubles::report;

/// Registers `db`, and a proxy for `web` that has `db` as an upstream. All setup requests use the token `root`.
async fn with_web_and_db(world: World) -> World {
    world.tokens.grant("root", ROOT);
    for body in [
        json!({"Node": "n2", "Address": "10.0.0.2", "Service": {"Service": "db", "Port": 5432}}),
        json!({"Node": "n2", "Address": "10.0.0.2", "Service": {"Service": "web-proxy", "Kind": "connect-proxy",
            "Port": 21_000, "Proxy": {"DestinationServiceName": "web",
                "Upstreams": [{"DestinationName": "db", "LocalBindPort": 9_000}]}}}),
    ] {
        let body = body.to_string();
        let written = world.ask_as("root", "PUT /v1/catalog/register", &body);
        assert_eq!(written.await.text(), "true");
    }
    for name in ["db", "other"] {
        let http = json!({"Kind": "service-defaults", "Name": name, "Protocol": "http"});
        let http = http.to_string();
        let written = world.ask_as("root", "PUT /v1/config", &http).await;
        assert_eq!(written.text(), "true");
    }
    world.observer.report(vec![report("n2")]);
    world
}

const ROUTER: &str = r#"{"Kind":"service-router","Name":"db","Routes":[{"Match":{"HTTP":{"PathPrefix":"/a"}},"Destination":{"Service":"other"}}]}"#;

#[tokio::test]
async fn dry_run_shows_route_changes_without_writing() {
    let world = with_web_and_db(World::start().await).await;
    let plan = world.ask("PUT /v1/config?dry-run", ROUTER).await.json();
    assert_eq!(plan["Valid"], true);
    assert_eq!(plan["Decisions"], json!([]));
    let routes = plan["Routes"].as_array().unwrap();
    assert_eq!(routes.len(), 1, "{plan}");
    assert_eq!(routes[0]["Service"], "db");
    assert_eq!(routes[0]["Callers"], json!(["web"]));
    assert_ne!(routes[0]["Before"], routes[0]["After"]);
    assert_eq!(routes[0]["After"][0]["Shares"][0]["Service"], "other");
    assert_eq!(routes[0]["After"][0]["Shares"][0]["Percent"], 100.0);
    let path = "/v1/config/service-router/db";
    assert_eq!(world.get(path).await.status, 404);
    // Clients add a `cas` index that never matches, so that a server that ignores `dry-run` still writes nothing.
    let never = "cas=18446744073709551615";
    let same = world
        .ask(&format!("PUT /v1/config?dry-run&{never}"), ROUTER)
        .await;
    assert_eq!(same.json(), plan);
    let ignored = world.ask(&format!("PUT /v1/config?{never}"), ROUTER).await;
    assert_eq!(ignored.text(), "false");
    assert_eq!(world.get(path).await.status, 404);

    let written = world.ask("PUT /v1/config?dry-run=false", ROUTER).await;
    assert_eq!(written.text(), "true");
    let back = world
        .ask(&format!("DELETE {path}?dry-run"), "")
        .await
        .json();
    assert_eq!(back["Routes"][0]["Before"], routes[0]["After"]);
    assert_eq!(back["Routes"][0]["After"], routes[0]["Before"]);
    assert_eq!(world.get(path).await.status, 200);
    let chain = world.get("/v1/internal/ui/chain/db").await.json();
    assert_eq!(chain["Routes"], routes[0]["After"]);
    world.stop().await;
}

#[tokio::test]
async fn dry_run_returns_same_errors_as_real_write() {
    let world = with_web_and_db(World::start().await).await;
    for entry in [
        "",
        "{}",
        r#"{"Kind":"service-router","Name":"tcp-only"}"#,
        r#"{"Kind":"service-router","Name":"db","Rotues":[]}"#,
        r#"{"Kind":"service-resolver","Name":"db","DefaultSubset":"v9"}"#,
    ] {
        let planned = world.ask("PUT /v1/config?dry-run", entry).await;
        let written = world.ask("PUT /v1/config", entry).await;
        assert_ne!(written.status, 200, "{entry}");
        let found = (
            planned.status,
            planned.text(),
            planned.header("X-Weft-Reason"),
        );
        let expected = (
            written.status,
            written.text(),
            written.header("X-Weft-Reason"),
        );
        assert_eq!(found, expected, "{entry}");
    }
    let unclear = world.ask("PUT /v1/config?dry-run=maybe", ROUTER).await;
    assert_eq!(
        (unclear.status, unclear.header("X-Weft-Reason")),
        (400, "config.dry_run")
    );
    assert_eq!(world.get("/v1/config/service-router/db").await.status, 404);
    // A dry run with a stale `cas` index is reported as invalid, but still includes the route changes.
    let late = world
        .ask("PUT /v1/config?dry-run&cas=7", ROUTER)
        .await
        .json();
    assert_eq!(late["Valid"], false);
    assert!(
        late["Warnings"][0]
            .as_str()
            .unwrap()
            .contains("has changed")
    );
    assert_eq!(late["Routes"][0]["Service"], "db");
    world.stop().await;
}

#[tokio::test]
async fn dry_run_shows_changed_intention_decisions() {
    let world = with_web_and_db(World::with_acls(DENY).await).await;
    let deny =
        r#"{"Kind":"service-intentions","Name":"db","Sources":[{"Name":"web","Action":"deny"}]}"#;
    let request = "PUT /v1/config?dry-run";
    let all = r#"service_prefix "" { policy = "write" intentions = "write" }"#;
    world.tokens.grant("root", all);
    let plan = world.ask_as("root", request, deny).await.json();
    let change = |source: &str| json!([{"Source": source, "Destination": "db", "Before": "allow", "After": "deny", "RequestsPerMinute": 0}]);
    assert_eq!(plan["Decisions"], change("web"));
    let narrow = r#"service "db" { policy = "read" intentions = "write" }"#;
    world.tokens.grant("t", narrow);
    let plan = world.ask_as("t", request, deny).await.json();
    assert_eq!(plan["Decisions"], change("hidden"));
    world
        .tokens
        .grant("t", r#"service "db" { policy = "read" }"#);
    assert_eq!(world.ask_as("t", request, deny).await.status, 403);
    world.stop().await;
}

#[tokio::test]
async fn oversized_routes_are_omitted_with_warning() {
    let world = with_web_and_db(World::start().await).await;
    let sidecar = json!({"Node": "n2", "Address": "10.0.0.2", "Service": {"ID": "x".repeat(100_000),
        "Service": "db-proxy", "Kind": "connect-proxy", "Port": 21_001, "Proxy": {"DestinationServiceName": "db"}}});
    let sidecar = sidecar.to_string();
    let written = world.ask("PUT /v1/catalog/register", &sidecar).await;
    assert_eq!(written.text(), "true");
    let routes = vec![json!({"Destination": {"Service": "db"}}); 700];
    let router = json!({"Kind": "service-router", "Name": "db", "Routes": routes}).to_string();
    let plan = world.ask("PUT /v1/config?dry-run", &router).await.json();
    assert_eq!(plan["Routes"].as_array().unwrap().len(), 0);
    let warnings = plan["Warnings"].to_string();
    assert!(
        warnings.contains("the routes of db were not compared"),
        "{warnings}"
    );

    assert_eq!(world.ask("PUT /v1/config", &router).await.text(), "true");
    let chain = world.get("/v1/internal/ui/chain/db").await.json();
    assert_eq!(chain["Routes"].as_array().unwrap().len(), 0);
    assert_eq!(
        chain["Problems"][0]["Reason"],
        "observation.chain_too_large"
    );
}

#[tokio::test]
async fn dry_run_warns_when_chain_has_too_many_endpoints() {
    let world = with_web_and_db(World::start().await).await;
    for port in 22_000..22_100 {
        let sidecar = json!({"Node": "n2", "Address": "10.0.0.2", "Service": {"ID": format!("db-proxy-{port}"),
            "Service": "db-proxy", "Kind": "connect-proxy", "Port": port, "Proxy": {"DestinationServiceName": "db"}}});
        let sidecar = sidecar.to_string();
        let written = world.ask("PUT /v1/catalog/register", &sidecar).await;
        assert_eq!(written.text(), "true");
    }
    let names = || (0..50).map(|number| format!("v{number}"));
    let subsets: serde_json::Map<_, _> = names().map(|name| (name, json!({}))).collect();
    let mut resolver = json!({"Kind": "service-resolver", "Name": "db", "Subsets": subsets});
    let splits = names().map(|name| json!({"Weight": 2, "ServiceSubset": name}));
    let splits: Vec<_> = splits.collect();
    let splitter = json!({"Kind": "service-splitter", "Name": "db", "Splits": splits});
    for entry in [resolver.to_string(), splitter.to_string()] {
        let plan = world.ask("PUT /v1/config?dry-run", &entry).await.json();
        assert_eq!(plan["Warnings"], json!([]));
        assert_eq!(world.ask("PUT /v1/config", &entry).await.text(), "true");
    }

    let targets: Vec<_> = names().map(|name| json!({"ServiceSubset": name})).collect();
    resolver["Failover"] = json!({"*": {"Targets": targets}});
    let resolver = resolver.to_string();
    let plan = world.ask("PUT /v1/config?dry-run", &resolver).await.json();
    let warnings = plan["Warnings"].to_string();
    let expected = "the discovery chain of db has more than 250000 endpoints";
    assert_eq!(warnings.matches(expected).count(), 1, "{warnings}");
    world.stop().await;
}
