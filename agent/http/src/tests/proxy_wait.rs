//! Tests for writes with the `wait-for-proxies` parameter.

use std::time::Duration;

use serde_json::json;
use weft_proto::v1;

use super::permissions::{DENY, ROOT};
use super::world::World;
use crate::test_doubles::report;

/// Registers a sidecar for `db` on `n2` and a sidecar for `web` on `n3`, and returns the catalog index.
async fn with_sidecars(world: &World) -> u64 {
    for (node, service) in [("n2", "db"), ("n3", "web")] {
        let body = json!({"Node": node, "Address": "10.0.0.2", "Service": {"Service": format!("{service}-proxy"),
            "Kind": "connect-proxy", "Port": 21_000, "Proxy": {"DestinationServiceName": service}}});
        let body = body.to_string();
        let written = world.ask_as("root", "PUT /v1/catalog/register", &body);
        assert_eq!(written.await.text(), "true");
    }
    2
}

fn settled(node: &str, settled_index: u64) -> v1::NodeReport {
    v1::NodeReport {
        settled_index,
        ..report(node)
    }
}

const ENTRY: &str = r#"{"Kind":"service-defaults","Name":"db","Protocol":"http"}"#;

#[tokio::test]
async fn write_returns_once_proxies_have_applied_change() {
    let world = World::start().await;
    let index = with_sidecars(&world).await + 1;
    world
        .observer
        .report(vec![settled("n2", index - 1), settled("n3", 0)]);
    let request = "PUT /v1/config?wait-for-proxies=1m";
    let (answer, ()) = tokio::join!(world.ask(request, ENTRY), async {
        while world.observer.requests.lock().len() < 2 {
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
        world.observer.report(vec![settled("n2", index)]);
    });
    let sent = world.observer.requests.lock()[0].clone();
    assert_eq!((sent.settle_index, sent.proxies), (index, true));
    let answer = answer.json();
    assert_eq!(
        (&answer["Result"], &answer["Index"]),
        (&json!(true), &json!(index))
    );
    let all = json!({"Concerned": 1, "Current": 1, "Behind": []});
    assert_eq!(answer["Proxies"], all);
    for (request, body, result) in [
        (
            "PUT /v1/connect/intentions/exact?source=web&destination=db",
            r#"{"Action":"allow"}"#,
            json!(true),
        ),
        (
            "DELETE /v1/connect/intentions/exact?source=web&destination=db",
            "",
            json!(true),
        ),
        (
            "DELETE /v1/config/service-defaults/db?cas=1",
            "",
            json!(false),
        ),
        ("DELETE /v1/config/service-defaults/db", "", json!({})),
    ] {
        world.observer.report(vec![settled("n2", u64::MAX)]);
        let mark = if request.contains('?') { '&' } else { '?' };
        let request = format!("{request}{mark}wait-for-proxies");
        let answer = world.ask(&request, body).await.json();
        assert_eq!(answer["Result"], result, "{request}");
        assert_eq!(answer["Proxies"]["Behind"], json!([]), "{request}");
        let concerned = u64::from(result != json!(false));
        assert_eq!(answer["Proxies"]["Concerned"], concerned, "{request}");
    }
    world.stop().await;
}

#[tokio::test]
async fn response_lists_lagging_proxies_after_timeout() {
    let world = World::with_acls(DENY).await;
    world.tokens.grant("root", ROOT);
    with_sidecars(&world).await;
    world.observer.report(vec![settled("n2", 1)]);
    let everywhere =
        r#"{"Kind":"service-intentions","Name":"*","Sources":[{"Name":"*","Action":"allow"}]}"#;
    let rules = r#"service_prefix "" { policy = "read" intentions = "write" } node "n2" { policy = "read" }"#;
    world.tokens.grant("t", rules);
    let request = "PUT /v1/config?wait-for-proxies=50ms";
    let answer = world.ask_as("t", request, everywhere).await.json();
    let behind = json!([
        {"Node": "n2", "ID": "db-proxy", "Service": "db", "Why": "it uses index 1"},
        {"Node": "hidden", "ID": "web-proxy", "Service": "web",
            "Why": "its agent has not reported: it cannot be reached, or has an older version"},
    ]);
    let expected = json!({"Concerned": 2, "Current": 0, "Behind": behind});
    assert_eq!(answer["Proxies"], expected);
    assert!(answer["AfterMillis"].as_u64().unwrap() >= 50);
    world.stop().await;
}

#[tokio::test]
async fn invalid_wait_for_proxies_value_prevents_write() {
    let world = World::start().await;
    for wait in ["6m", "10", "soon"] {
        for request in [
            "PUT /v1/config?",
            "PUT /v1/connect/intentions/exact?source=web&destination=db&",
        ] {
            let request = format!("{request}wait-for-proxies={wait}");
            let answer = world.ask(&request, ENTRY).await;
            let found = (answer.status, answer.header("X-Weft-Reason"));
            assert_eq!(found, (400, "http.wait_for_proxies"), "{request}");
        }
    }
    assert_eq!(world.get("/v1/config/").await.text(), "[]");
    world.stop().await;
}

#[tokio::test]
async fn node_agent_reports_on_behalf_of_pod_proxies() {
    let world = World::start().await;
    for service in [
        json!({"Service": "db-proxy", "Kind": "connect-proxy", "Port": 80, "Proxy": {"DestinationServiceName": "db"}}),
        json!({"Service": "edge", "Kind": "api-gateway", "Port": 80}),
    ] {
        let body = json!({"Node": "n2-virtual", "Address": "10.0.0.2", "NodeMeta": {"weft-cluster": "k"}, "Service": service});
        let written = world
            .ask("PUT /v1/catalog/register", &body.to_string())
            .await;
        assert_eq!(written.text(), "true");
    }
    world.observer.report(vec![settled("n2", u64::MAX)]);
    let request = "PUT /v1/connect/intentions/exact?source=web&destination=*&wait-for-proxies=50ms";
    let answer = world.ask(request, r#"{"Action":"allow"}"#).await.json();
    assert_eq!(
        answer["Proxies"],
        json!({"Concerned": 2, "Current": 2, "Behind": []})
    );
    for path in ["traffic", "proxies", "refusals", "calls"] {
        let answer = world
            .ask(&format!("GET /v1/internal/ui/{path}"), "")
            .await
            .json();
        assert_eq!(
            answer["Nodes"],
            json!({"Expected": 1, "Reported": 1, "Missing": []}),
            "{path}"
        );
    }
    world.stop().await;
}
