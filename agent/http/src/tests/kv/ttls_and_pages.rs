//! Tests for TTLs, pages and counts of keys, and for parameters that would narrow a write.

use serde_json::json;

use crate::tests::world::World;

/// Asserts that `request` is rejected with status 400, and that the message contains `named`.
async fn assert_names(world: &World, request: &str, body: &str, named: &str) {
    let answer = world.ask(request, body).await;
    assert_eq!(answer.status, 400, "{request}: {}", answer.text());
    assert!(
        answer.text().contains(named),
        "{request}: {}",
        answer.text()
    );
}

#[tokio::test]
async fn ttl_is_shown_renewed_and_removed() {
    let world = World::start().await;
    // The test backend advances cluster time by one second with each write.
    let shown = async || {
        let entry = world.get("/v1/kv/a").await.json()[0].clone();
        json!([
            entry["Value"],
            entry["TTL"],
            entry["ExpiresAt"],
            entry["ModifyIndex"]
        ])
    };
    let written = world.ask("PUT /v1/kv/a?ttl=90s", "v").await;
    assert_eq!(written.header("X-Weft-Applied"), "ttl");
    assert_eq!(
        shown().await,
        json!(["dg==", "1m30s", "1970-01-01T00:01:31.000Z", 1])
    );
    assert_eq!(
        world.ask("PUT /v1/kv/a?renew&cas=7", "").await.text(),
        "false"
    );
    let renewed = world.ask("PUT /v1/kv/a?renew&cas=1", "").await;
    assert_eq!(
        (renewed.text().as_str(), renewed.header("X-Weft-Applied")),
        ("true", "renew")
    );
    assert_eq!(
        shown().await,
        json!(["dg==", "1m30s", "1970-01-01T00:01:33.000Z", 1])
    );
    world.ask("PUT /v1/kv/a?persist", "").await;
    assert_eq!(shown().await, json!(["dg==", null, null, 4]));
    for (request, status, reason) in [
        ("PUT /v1/kv/a?renew", 409, "kv.ttl.missing"),
        ("PUT /v1/kv/b?renew&ttl=5s", 404, "kv.key.unknown"),
    ] {
        let answer = world.ask(request, "").await;
        assert_eq!(
            (answer.status, answer.header("X-Weft-Reason")),
            (status, reason)
        );
    }
    world.stop().await;
}

#[tokio::test]
async fn transaction_sets_renews_and_removes_ttls() {
    let world = World::start().await;
    let operations = json!([
        {"KV": {"Verb": "set", "Key": "a", "Value": "dg==", "TTL": "10s"}},
        {"KV": {"Verb": "renew", "Key": "a", "TTL": "20s"}},
        {"KV": {"Verb": "get", "Key": "a"}},
        {"KV": {"Verb": "persist", "Key": "a"}},
    ]);
    let answer = world.ask("PUT /v1/txn", &operations.to_string()).await;
    assert_eq!(answer.header("X-Weft-Applied"), "ttl");
    let results = answer.json();
    let ttls: Vec<_> = (0..4)
        .map(|at| results["Results"][at]["KV"]["TTL"].as_str())
        .collect();
    assert_eq!(ttls, [Some("10s"), Some("20s"), Some("20s"), None]);
    for (operation, named) in [
        (
            json!({"Verb": "set", "Key": "a", "TTL": "10"}),
            "[0].KV.TTL",
        ),
        (
            json!({"Verb": "lock", "Key": "a", "TTL": "10s"}),
            "[0].KV.TTL",
        ),
        (
            json!({"Verb": "renew", "Key": "a", "Value": "dg=="}),
            "[0].KV.Value",
        ),
        (
            json!({"Verb": "set", "Key": "a", "Purge": true}),
            "[0].KV.Purge",
        ),
    ] {
        assert_names(
            &world,
            "PUT /v1/txn",
            &json!([{"KV": operation}]).to_string(),
            named,
        )
        .await;
    }
    world.stop().await;
}

#[tokio::test]
async fn invalid_write_names_the_parameter_and_changes_nothing() {
    let world = World::start().await;
    world
        .ask("PUT /v1/kv/a/1?stale&consistent&wait=1s&index=5", "v")
        .await;
    assert_eq!(world.backend.writes(), 1);
    for (request, named) in [
        ("PUT /v1/kv/a/1?ttl=30", "?ttl"),
        ("PUT /v1/kv/a/1?ttl=", "?ttl"),
        ("PUT /v1/kv/a/1?ttl=0s", "?ttl"),
        ("PUT /v1/kv/a/1?ttl=5s&acquire=x", "?acquire"),
        ("PUT /v1/kv/a/1?ttl=5s&persist", "?ttl"),
        ("PUT /v1/kv/a/1?renew&flags=1", "?flags"),
        ("PUT /v1/kv/a/1?renew&cas=0", "?cas"),
        ("PUT /v1/kv/a/1?renew=false", "?renew"),
        ("PUT /v1/kv/a/1?renew&cas=x", "?cas"),
        ("PUT /v1/kv/a/1?purge", "?purge"),
        ("GET /v1/kv/a/1?version=x", "?version"),
        ("GET /v1/config/mesh/mesh?version=3", "?version"),
        ("PUT /v1/agent/service/update/web?reset&dc=dc2", "?dc"),
        ("PUT /v1/kv/a/1?version=3", "?version"),
        ("DELETE /v1/kv/a/1?ttl=5s", "?ttl"),
        ("DELETE /v1/kv/a/1?history", "?history"),
        ("DELETE /v1/kv/a/?recurse&limit=1", "?limit"),
        ("DELETE /v1/kv/a/?recurse&per_page=1", "?per_page"),
        ("DELETE /v1/kv/a/?recurse&next_token=t", "?next_token"),
        ("DELETE /v1/kv/a/?recurse&since=9", "?since"),
        ("DELETE /v1/kv/a/?recurse&separator=/", "?separator"),
        ("DELETE /v1/kv/a/?recurse&filter=x", "?filter"),
        ("PUT /v1/txn?limit=1", "?limit"),
        ("DELETE /v1/config/mesh/mesh?version=3", "?version"),
        ("DELETE /v1/config/mesh/mesh?purge", "?purge"),
    ] {
        assert_names(&world, request, "", named).await;
    }
    assert_names(&world, "PUT /v1/kv/a/1?renew", "new value", "?renew").await;
    let history = r#"{"Kind": "kv-history", "Name": "a", "Prefix": "", "MaxVersions": 1001}"#;
    assert_names(&world, "PUT /v1/config", history, "MaxVersions").await;
    assert_eq!(world.backend.writes(), 1);
    let misspelled = world.ask("PUT /v1/kv/a/2?TTL=5s", "").await;
    assert!(misspelled.header("X-Weft-Warnings").contains("?ttl"));
    world.stop().await;
}

/// Returns the pages of a listing of key names.
async fn pages(world: &World, path: &str) -> Vec<String> {
    let mut pages = Vec::new();
    let mut token = String::new();
    loop {
        let page = world.get(&format!("{path}&next_token={token}")).await;
        assert_eq!(page.header("X-Weft-Applied"), "per_page");
        pages.push(page.text());
        token = page.header("X-Weft-Nexttoken").to_owned();
        if token.is_empty() {
            return pages;
        }
    }
}

#[tokio::test]
async fn pages_and_counts_omit_hidden_keys() {
    let world = World::with_rules(r#"key_prefix "" { policy = "write" }"#).await;
    for key in ["p/a", "p/b/1", "p/b/2", "p/c", "p/hidden/1", "p/z", "q"] {
        world.ask(&format!("PUT /v1/kv/{key}"), "v").await;
    }
    let rules = r#"key_prefix "p/" { policy = "read" } key_prefix "p/hidden" { policy = "deny" } key "p/z" { policy = "deny" }"#;
    world.tokens.grant("", rules);
    assert_eq!(
        pages(&world, "/v1/kv/p/?keys&separator=/&per_page=2").await,
        [r#"["p/a","p/b/"]"#, r#"["p/c"]"#]
    );
    assert_eq!(
        pages(&world, "/v1/kv/p/?keys&per_page=2").await,
        [r#"["p/a","p/b/1"]"#, r#"["p/b/2","p/c"]"#]
    );
    assert_eq!(
        pages(&world, "/v1/kv/none/?recurse&per_page=2").await,
        ["[]"]
    );
    let whole = world.get("/v1/kv/p/?recurse").await.text();
    assert_eq!(pages(&world, "/v1/kv/p/?recurse&per_page=4").await, [whole]);
    world
        .check(&[
            ("GET /v1/kv/?count", "", 200, r#"{"Count":4}"#),
            (
                "GET /v1/kv/p/?count&keys&separator=/",
                "",
                200,
                r#"{"Count":3}"#,
            ),
        ])
        .await;
    let first = world.get("/v1/kv/p/?keys&per_page=1").await;
    let of_other_prefix = format!(
        "GET /v1/kv/q?keys&per_page=1&next_token={}",
        first.header("X-Weft-Nexttoken")
    );
    for (request, named) in [
        (of_other_prefix.as_str(), "?next_token"),
        (
            "GET /v1/kv/p/?keys&per_page=1&next_token=p/a",
            "?next_token",
        ),
        ("GET /v1/kv/p/?recurse&deletions&since=-1", "?since"),
        (
            "GET /v1/kv/p/?recurse&deletions&permissions=zz",
            "?permissions",
        ),
        ("GET /v1/kv/p/?keys&per_page=0", "?per_page"),
        ("GET /v1/kv/p/?keys&per_page=10001", "?per_page"),
    ] {
        assert_names(&world, request, "", named).await;
    }
    world.stop().await;
}
