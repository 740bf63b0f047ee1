//! Tests for the history of keys and config entries.

use serde_json::{Value, json};
use weft_catalog::KEY_FEATURES_MIN_VERSION;
use weft_proto::v1::{self, stamped::Command};

use super::permissions::{DENY, ROOT};
use super::world::{Answer, World};

async fn finalized() -> World {
    let world = World::with_acls(DENY).await;
    world.tokens.grant("root", ROOT);
    let version = KEY_FEATURES_MIN_VERSION;
    world
        .backend
        .apply(Command::ClusterVersion(v1::ClusterVersion { version }));
    world
}

/// Sends a request that must succeed, with a token that has all permissions.
async fn as_root(world: &World, request: &str, body: &str) -> Answer {
    let answer = world.ask_as("root", request, body).await;
    assert_eq!(answer.status, 200, "{request}: {}", answer.text());
    answer
}

fn field_of_versions(history: &Answer, pointer: &str) -> Value {
    let versions = history.json()["Versions"].as_array().unwrap().clone();
    versions
        .iter()
        .map(|version| version.pointer(pointer).cloned().unwrap_or_default())
        .collect()
}

fn defaults(name: &str, protocol: &str) -> Value {
    json!({"Kind": "service-defaults", "Name": name, "Protocol": protocol})
}

#[tokio::test]
async fn key_history_needs_write_permission_and_ends_with_a_purge() {
    let world = finalized().await;
    let policy =
        json!({"Kind": "kv-history", "Name": "app", "Prefix": "app/", "MaxAge": "1h"}).to_string();
    world.tokens.grant(
        "writer",
        r#"key_prefix "" { policy = "write" } mesh = "write""#,
    );
    assert_eq!(
        world
            .ask_as("writer", "PUT /v1/config", &policy)
            .await
            .status,
        403
    );
    as_root(&world, "PUT /v1/config", &policy).await;
    as_root(&world, "PUT /v1/kv/app/a?flags=3&ttl=1m", "one").await;
    as_root(&world, "DELETE /v1/kv/app/a", "").await;

    let history = world.ask_as("writer", "GET /v1/kv/app/a?history", "").await;
    let expected = json!({
        "Key": "app/a",
        "ModifyIndex": 0,
        "Policy": {"Name": "app", "Prefix": "app/", "MaxVersions": 10, "MaxAge": "1h0m0s"},
        "Versions": [
            {"ModifyIndex": 4, "ModifyTime": "1970-01-01T00:00:04.000Z", "Deleted": true, "Flags": 0, "Value": null},
            {"ModifyIndex": 3, "ModifyTime": "1970-01-01T00:00:03.000Z", "Deleted": false, "Flags": 3, "Value": "b25l", "TTL": "1m0s"},
        ],
    });
    assert_eq!(history.json(), expected);
    assert_eq!(
        as_root(&world, "GET /v1/kv/app/a?version=3&raw", "")
            .await
            .text(),
        "one"
    );
    assert_eq!(
        as_root(&world, "GET /v1/kv/other?history", "").await.json()["Policy"],
        Value::Null
    );

    world
        .tokens
        .grant("reader", r#"key_prefix "" { policy = "read" }"#);
    for request in [
        "GET /v1/kv/app/a?history",
        "GET /v1/kv/app/a?version=3",
        "DELETE /v1/kv/app/a?purge",
    ] {
        assert_eq!(
            world.ask_as("reader", request, "").await.status,
            403,
            "{request}"
        );
    }
    assert_eq!(
        as_root(&world, "DELETE /v1/kv/app/a?purge", "")
            .await
            .header("X-Weft-Applied"),
        "purge"
    );
    let purged = world.ask_as("root", "GET /v1/kv/app/a?version=3", "").await;
    assert_eq!(
        (purged.status, purged.header("X-Weft-Reason")),
        (404, "kv.version.unknown")
    );
    world.stop().await;
}

#[tokio::test]
async fn undo_reverts_a_whole_transaction_with_the_permissions_of_a_write() {
    let world = finalized().await;
    for name in ["changed", "deleted"] {
        as_root(&world, "PUT /v1/config", &defaults(name, "tcp").to_string()).await;
    }
    let change = json!([
        {"Verb": "set", "Entry": defaults("changed", "http")},
        {"Verb": "set", "Entry": defaults("created", "http")},
        {"Verb": "delete", "Entry": defaults("deleted", "")},
    ]);
    as_root(&world, "PUT /v1/txn/config", &change.to_string()).await;
    let undo = format!("GET /v1/config/?undo={}", world.backend.writes());

    world
        .tokens
        .grant("partial", r#"service "changed" { policy = "write" }"#);
    assert_eq!(
        world
            .ask_as("partial", &undo, "")
            .await
            .header("X-Weft-Reason"),
        "history.change.unknown"
    );
    let hidden = world
        .ask_as(
            "partial",
            "GET /v1/config/service-defaults/deleted?history",
            "",
        )
        .await;
    assert_eq!(hidden.status, 403);
    world
        .tokens
        .grant("reader", r#"service_prefix "" { policy = "read" }"#);
    let operations = world.ask_as("reader", &undo, "").await.text();
    assert_eq!(
        world
            .ask_as("reader", "PUT /v1/txn/config", &operations)
            .await
            .status,
        403
    );

    as_root(&world, "PUT /v1/txn/config", &operations).await;
    let entries = as_root(&world, "GET /v1/config/service-defaults", "")
        .await
        .json();
    let entries: Vec<_> = entries
        .as_array()
        .unwrap()
        .iter()
        .map(|entry| [&entry["Name"], &entry["Protocol"]])
        .collect();
    assert_eq!(
        json!(entries),
        json!([["changed", "tcp"], ["deleted", "tcp"]])
    );
    let again = world.ask_as("root", &undo, "").await;
    assert_eq!(
        (again.status, again.header("X-Weft-Reason")),
        (409, "history.changed_since")
    );
    let history = as_root(
        &world,
        "GET /v1/config/service-defaults/changed?history",
        "",
    )
    .await;
    assert_eq!(
        field_of_versions(&history, "/Entry/Protocol"),
        json!(["tcp", "http", "tcp"])
    );
    world.stop().await;
}

#[tokio::test]
async fn undo_restores_a_replaced_intention() {
    let world = finalized().await;
    world.tokens.grant(
        "root",
        r#"service_prefix "" { policy = "read" intentions = "write" }"#,
    );
    let exact = "/v1/connect/intentions/exact?source=web&destination=db";
    for action in ["allow", "deny"] {
        as_root(
            &world,
            &format!("PUT {exact}"),
            &json!({"Action": action}).to_string(),
        )
        .await;
    }
    let undo = format!("GET /v1/config/?undo={}", world.backend.writes());
    let operations = as_root(&world, &undo, "").await.text();
    as_root(&world, "PUT /v1/txn/config", &operations).await;
    assert_eq!(
        as_root(&world, &format!("GET {exact}"), "").await.json()["Action"],
        "allow"
    );
    world.stop().await;
}

#[tokio::test]
async fn version_with_a_secret_is_shown_without_it_and_cannot_be_restored() {
    let world = finalized().await;
    let entry = json!({"Kind": "acme-certificate", "Name": "shop", "Hostnames": ["shop.example"],
        "EAB": {"KeyID": "id", "HMACKey": "c2VjcmV0"}});
    as_root(&world, "PUT /v1/config", &entry.to_string()).await;
    as_root(&world, "DELETE /v1/config/acme-certificate/shop", "").await;
    let history = as_root(&world, "GET /v1/config/acme-certificate/shop?history", "").await;
    assert!(!history.text().contains("c2VjcmV0"));
    assert_eq!(
        field_of_versions(&history, "/SecretOmitted"),
        json!([null, true])
    );
    let undo = world
        .ask_as(
            "root",
            &format!("GET /v1/config/?undo={}", world.backend.writes()),
            "",
        )
        .await;
    assert_eq!(
        (undo.status, undo.header("X-Weft-Reason")),
        (409, "history.secret")
    );
    for request in [
        "GET /v1/config/mesh?history",
        "GET /v1/config/mesh/mesh?undo=3",
        "GET /v1/config/?undo=last",
    ] {
        assert_eq!(
            world
                .ask_as("root", request, "")
                .await
                .header("X-Weft-Reason"),
            "history.parameter",
            "{request}"
        );
    }
    world.stop().await;
}

#[tokio::test]
async fn dry_run_warns_about_discarded_versions() {
    let world = finalized().await;
    let policy = json!({"Kind": "kv-history", "Name": "app", "Prefix": "app/"}).to_string();
    as_root(&world, "PUT /v1/config", &policy).await;
    for value in ["one", "two"] {
        as_root(&world, "PUT /v1/kv/app/a", value).await;
    }
    let unchanged = as_root(&world, "PUT /v1/config?dry-run", &policy).await;
    assert_eq!(unchanged.json()["Warnings"], json!([]));
    let deleted = as_root(&world, "DELETE /v1/config/kv-history/app?dry-run", "").await;
    assert_eq!(
        deleted.json()["Warnings"],
        json!(["this change permanently discards versions from the history of keys: 2"])
    );
    world.stop().await;
}

#[tokio::test]
async fn versions_of_an_entry_have_the_index_of_their_creation() {
    let world = finalized().await;
    let path = "/v1/config/service-defaults/web";
    for protocol in ["tcp", "http"] {
        as_root(
            &world,
            "PUT /v1/config",
            &defaults("web", protocol).to_string(),
        )
        .await;
    }
    as_root(&world, &format!("DELETE {path}"), "").await;
    for protocol in ["tcp", "grpc"] {
        as_root(
            &world,
            "PUT /v1/config",
            &defaults("web", protocol).to_string(),
        )
        .await;
    }
    let history = as_root(&world, &format!("GET {path}?history"), "").await;
    assert_eq!(
        field_of_versions(&history, "/ModifyIndex"),
        json!([6, 5, 4, 3, 2])
    );
    assert_eq!(
        field_of_versions(&history, "/Entry/CreateIndex"),
        json!([5, 5, null, 2, 2])
    );
    world.stop().await;
}
