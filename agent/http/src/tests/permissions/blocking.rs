//! Permissions that change while a blocking query waits.

use super::{DENY, ROOT};
use crate::tests::blocking::until;
use crate::tests::world::{Answer, World};

/// Sends a blocking query with the token `t`, calls `change` while the query is waiting, and then wakes the query with
/// a write.
async fn woken_after(
    world: &World,
    path: &str,
    change: impl FnOnce(),
    request: &str,
    body: &str,
) -> Answer {
    let before = world.ask_as("t", &format!("GET {path}"), "").await;
    let waiting = format!("GET {path}?index={}&wait=60s", before.index());
    let (answer, ()) = tokio::join!(world.ask_as("t", &waiting, ""), async {
        until("the watch", || world.backend.watches() == 1).await;
        change();
        let written = world.ask_as("root", request, body).await;
        assert_eq!(written.text(), "true");
    });
    answer
}

#[tokio::test]
async fn blocking_query_fails_when_permission_is_revoked() {
    let world = World::with_acls(DENY).await;
    world.tokens.grant("root", ROOT);
    let write = "PUT /v1/kv/a";
    world.tokens.grant("t", r#"key "a" { policy = "read" }"#);
    let lost = woken_after(
        &world,
        "/v1/kv/a",
        || world.tokens.grant("t", ""),
        write,
        "secret",
    );
    let lost = lost.await;
    assert_eq!(lost.status, 403);
    assert!(lost.text().contains("'key:read'"), "{}", lost.text());

    world.tokens.grant("t", r#"key "a" { policy = "read" }"#);

    let gone = woken_after(
        &world,
        "/v1/kv/a",
        || world.tokens.delete("t"),
        write,
        "secret too",
    );
    let gone = gone.await;
    assert_eq!(gone.status, 403);
    assert!(gone.text().ends_with("ACL not found"), "{}", gone.text());
    world.stop().await;
}

#[tokio::test]
async fn blocking_query_filters_rows_by_reduced_permissions() {
    let world = World::with_acls(DENY).await;
    world.tokens.grant("root", ROOT);
    let register = |node: &str| {
        format!(r#"{{"Node":"{node}","Address":"10.0.0.2","Service":{{"Service":"web"}}}}"#)
    };
    let request = "PUT /v1/catalog/register";
    world.ask_as("root", request, &register("n2")).await;
    let service = r#"service "web" { policy = "read" }"#;
    let all = format!(r#"{service} node_prefix "" {{ policy = "read" }}"#);
    let one = format!(r#"{service} node "n2" {{ policy = "read" }}"#);
    world.tokens.grant("t", &all);
    let narrow = || world.tokens.grant("t", &one);
    let path = "/v1/health/service/web";
    let answer = woken_after(&world, path, narrow, request, &register("n3")).await;
    let rows = answer.json();
    assert_eq!(rows.as_array().unwrap().len(), 1, "{rows}");
    assert_eq!(rows[0]["Node"]["Node"], "n2");
    assert_eq!(answer.header("X-Consul-Results-Filtered-By-Acls"), "true");
    // The filtered body must not be served from the cache to a caller that may see both rows.
    let both = world.ask_as("root", &format!("GET {path}"), "").await;
    assert_eq!(both.json().as_array().unwrap().len(), 2);
    world.stop().await;
}
