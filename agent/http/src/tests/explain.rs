//! Tests for the endpoints that explain locks and routes.

use serde_json::json;

use super::permissions::{DENY, ROOT};
use super::world::World;

#[tokio::test]
async fn lock_explanation_is_filtered_by_token_permissions() {
    let world = World::with_acls(DENY).await;
    world.tokens.grant("root", ROOT);
    let check = json!({"Name": "alive", "CheckID": "serfHealth", "Status": "passing"});
    let node = json!({"Node": "n2", "Address": "10.0.0.2", "Check": check}).to_string();
    let session = r#"{"Name": "import", "Node": "n2"}"#;
    world
        .ask_as("root", "PUT /v1/catalog/register", &node)
        .await;
    let session = world
        .ask_as("root", "PUT /v1/session/create", session)
        .await;
    let session = session.json()["ID"].as_str().unwrap().to_owned();
    let lock = format!("PUT /v1/kv/app//leader?acquire={session}");
    assert_eq!(world.ask_as("root", &lock, "").await.text(), "true");

    let request = "GET /v1/agent/explain/lock/app//leader";
    let key = r#"key_prefix "app/" { policy = "read" }"#;
    let sessions = format!(r#"{key} session "n2" {{ policy = "read" }}"#);
    let all = format!(r#"{sessions} node "n2" {{ policy = "read" }}"#);
    // `shown` indicates whether the session name and the node's health are expected in the response.
    for (rules, shown) in [
        (key, [false; 2]),
        (&sessions, [true, false]),
        (&all, [true; 2]),
    ] {
        world.tokens.grant("t", rules);
        let answer = world.ask_as("t", request, "").await;
        let explanation = answer.json();
        assert_eq!(explanation["Cause"], "lock", "{explanation}");
        let remedy = explanation["Remedy"].as_str().unwrap();
        assert!(remedy.starts_with(&format!("weft session destroy {session}")));
        let text = answer.text();
        let found = [text.contains("import ("), text.contains("n2 responds")];
        assert_eq!(found, shown, "{rules}: {text}");
    }
    world
        .tokens
        .grant("t", r#"key "other" { policy = "read" }"#);
    assert_eq!(world.ask_as("t", request, "").await.status, 403);
    let nameless = world.ask_as("t", "GET /v1/agent/explain/lock/", "").await;
    assert_eq!(nameless.status, 400);
    world.stop().await;
}

#[tokio::test]
async fn chain_endpoint_returns_404_for_unknown_service() {
    let world = World::with_acls(DENY).await;
    let intentions = r#"service "called" { policy = "read" intentions = "write" }"#;
    world.tokens.grant("root", &format!("{ROOT}{intentions}"));
    let service = r#"{"Node": "n2", "Address": "10.0.0.2", "Service": {"Service": "payments"}}"#;
    let resolver =
        r#"{"Kind": "service-resolver", "Name": "old", "Redirect": {"Service": "target"}}"#;
    let intentions = r#"{"Kind": "service-intentions", "Name": "called", "Sources": [{"Name": "caller", "Action": "allow"}]}"#;
    for (request, body) in [
        ("PUT /v1/catalog/register", service),
        ("PUT /v1/config", resolver),
        ("PUT /v1/config", intentions),
    ] {
        assert_eq!(world.ask_as("root", request, body).await.text(), "true");
    }
    let path = "GET /v1/internal/ui/chain/";
    for name in ["PAYMENTS", "old", "target", "called", "caller"] {
        let chain = world.ask_as("root", &format!("{path}{name}"), "").await;
        assert_eq!(chain.status, 200, "{name}: {}", chain.text());
    }
    let misspelt = format!("{path}paymets");
    let answer = world.ask_as("root", &misspelt, "").await;
    let reason = answer.header("X-Weft-Reason");
    assert_eq!(
        (answer.status, reason),
        (404, "observation.service_unknown")
    );
    assert!(answer.text().ends_with("Similar names: payments"));
    world
        .tokens
        .grant("t", r#"service "paymets" { policy = "read" }"#);
    let narrow = world.ask_as("t", &misspelt, "").await;
    assert_eq!(narrow.status, 404);
    assert!(!narrow.text().contains("payments"), "{}", narrow.text());
    world.stop().await;
}
