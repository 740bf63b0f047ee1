//! Tests for errors and warnings about request bodies.

use serde_json::json;

use crate::tests::world::World;

const REGISTER: &str = "PUT /v1/agent/service/register";

#[tokio::test]
async fn type_errors_include_field_path() {
    let world = World::start().await;
    let tags = json!({"Name": "web", "Tags": vec!["a"; 8_193]}).to_string();
    let proxy = r#"{"Name":"web","Connect":{"SidecarService":{"Proxy":{"Upstreams":[{"DestinationName":"db","LocalBindPort":[1]}]}}}}"#;
    #[rustfmt::skip]
    let cases = [
        (REGISTER, tags.as_str(), 400, "Tags has 8193 entries, more than the limit of 8192"),
        (REGISTER, r#"{"Name":"web","Tags":["a",1]}"#, 400, "Request decode failed: Tags[1] must be a string, not a number"),
        (REGISTER, r#"{"Name":"web","Meta":{"a":1}}"#, 400, "Request decode failed: Meta.a must be a string, not a number"),
        (REGISTER, r#"{"Name":"web","Check":[1]}"#, 400, "Request decode failed: Check must be an object, not a number"),
        (REGISTER, proxy, 400, "Request decode failed: 'Connect.SidecarService.Proxy.Upstreams[0].LocalBindPort' expected a number, got a list"),
        ("GET /v1/agent/services", "", 200, "{}"),
    ];
    world.check(&cases).await;
}

#[tokio::test]
async fn error_response_includes_unknown_field_warning() {
    let answer = World::start()
        .await
        .ask(REGISTER, r#"{"Nmae":"web"}"#)
        .await;
    assert_eq!(answer.text(), "Missing service name");
    let warning = r#"unknown field "Nmae" has no effect; did you mean "Name"?"#;
    assert_eq!(answer.header("X-Weft-Warnings"), warning);
}

#[tokio::test]
async fn error_messages_truncate_large_input() {
    let world = World::start().await;
    let large = "x y".repeat(100_000);
    for (request, body) in [
        (REGISTER, json!({"Name": "web", "Kind": large})),
        (REGISTER, json!({"Name": "web", "Meta": {"a": large}})),
        ("PUT /v1/agent/check/update/a", json!({"Status": large})),
        ("PUT /v1/session/create", json!({"TTL": large})),
        ("PUT /v1/config", json!({"Kind": large})),
        ("PUT /v1/txn", json!([{"KV": {"Verb": large}}])),
    ] {
        let answer = world.ask(request, &body.to_string()).await;
        let text = answer.text();
        assert!(answer.status >= 400 && text.contains("x yx y"), "{request}");
        assert!(text.len() < 500, "{request}: {} bytes", text.len());
    }
}

#[tokio::test]
async fn transaction_accepts_base64_with_line_breaks() {
    let world = World::start().await;
    let body = json!([{"KV": {"Verb": "set", "Key": "a", "Value": "aGVs\r\nbG8=\n"}}]);
    assert_eq!(
        world.ask("PUT /v1/txn", &body.to_string()).await.status,
        200
    );
    assert_eq!(world.get("/v1/kv/a?raw").await.text(), "hello");
}
