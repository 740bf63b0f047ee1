//! Tests for the events recorded in the audit log.

use std::sync::atomic::Ordering;

use super::namespaces::{instance, with_namespaces};
use super::permissions::{DENY, ROOT};
use super::world::World;

#[tokio::test]
async fn audit_log_records_writes_and_denials_but_not_allowed_reads() {
    let world = World::with_acls(DENY).await;
    world.tokens.grant("root", ROOT);
    world.tokens.grant("t", "");
    let register = r#"{"Name":"web"}"#;
    world.ask_as("root", "PUT /v1/kv/a/b?token=root", "v").await;
    world.ask_as("root", "GET /v1/kv/a/b", "").await;
    world.ask_as("t", "GET /v1/kv/a/b", "").await;
    let request = "PUT /v1/agent/service/register";
    world.ask_as("root", request, register).await;
    let txn = r#"[{"KV":{"Verb":"set","Key":"x","Value":""}},{"KV":{"Verb":"set","Key":"y","Value":""}}]"#;
    world.ask_as("t", "PUT /v1/txn", txn).await;
    let events = std::mem::take(&mut *world.audit.events.lock());
    let rows: Vec<_> = events
        .iter()
        .map(|event| {
            let names = (
                event.accessor.as_str(),
                event.route,
                event.resource.as_str(),
            );
            (names, event.allowed, event.status)
        })
        .collect();
    assert_eq!(
        rows,
        [
            (("accessor-of-root", "/v1/kv/", "a/b"), true, 200),
            (("accessor-of-t", "/v1/kv/", "a/b"), false, 403),
            (
                ("accessor-of-root", "/v1/agent/service/register", "web"),
                true,
                200
            ),
            (("accessor-of-t", "/v1/txn", "key x, key y"), false, 409),
        ]
    );
    assert_eq!(events[0].policy, "policy \"test\"");
    assert!(events[0].index > 0);
    assert_eq!(events[0].source, Some([127, 0, 0, 1].into()));
    world.stop().await;
}

#[tokio::test]
async fn writes_are_rejected_while_audit_log_is_full() {
    let world = World::with_acls(DENY).await;
    world.tokens.grant("root", ROOT);
    world.audit.is_full.store(true, Ordering::Relaxed);
    let refused = world.ask_as("root", "PUT /v1/kv/a", "1").await;
    assert_eq!(
        (refused.status, refused.header("X-Weft-Reason")),
        (500, "audit.full")
    );
    let read = world.ask_as("root", "GET /v1/kv/a", "").await;
    assert_eq!(read.status, 404, "reads go on, and nothing was written");
    world.stop().await;
}

#[tokio::test]
async fn audit_log_records_service_with_namespace() {
    let world = World::with_acls(DENY).await;
    let all = format!(r#"{ROOT} namespace_prefix "" {{ policy = "write" }}"#);
    world.tokens.grant("root", &all);
    let world = with_namespaces(world, "root").await;
    let last_resource = || world.audit.events.lock().pop().map(|event| event.resource);
    let db = instance("db", 1);
    let intention = r#"{"SourceName":"web","DestinationName":"db","Action":"allow"}"#;
    #[rustfmt::skip]
    let cases = [
        ("root", "PUT /v1/catalog/register?ns=shop", &*db, "node n2, service shop/db"),
        ("root", "PUT /v1/catalog/deregister?ns=shop", r#"{"Node":"n2","ServiceID":"db"}"#, "n2, service shop/db"),
        ("root", "PUT /v1/agent/service/register", r#"{"Name":"db","Namespace":"shop"}"#, "shop/db"),
        ("root", "PUT /v1/agent/service/maintenance/db?enable=true&ns=shop", "", "shop/db"),
        ("root", "PUT /v1/agent/service/deregister/db?ns=Shop", "", "shop/db"),
        ("root", "PUT /v1/config", r#"{"Kind":"service-defaults","Name":"db","Namespace":"shop"}"#, "shop/db"),
        ("root", "DELETE /v1/config/service-defaults/db?ns=shop", "", "service-defaults/shop/db"),
        ("root", "DELETE /v1/config/service-defaults/db?ns=default", "", "service-defaults/db"),
        ("root", "PUT /v1/connect/intentions/exact?source=staging/web&destination=shop/db", r#"{"Action":"deny"}"#, "shop/db, service staging/web"),
        ("root", "POST /v1/query?ns=shop", r#"{"Name":"q","Service":{"Service":"db"}}"#, "q, service shop/db"),
        ("", "GET /v1/agent/connect/ca/leaf/db?ns=shop", "", "shop/db"),
        ("", "GET /v1/connect/intentions/check?source=web&destination=db&ns=shop", "", "service shop/db"),
        ("", "PUT /v1/agent/maintenance?enable=true&ns=shop", "", "n1"),
    ];
    for (token, request, body, resource) in cases {
        world.ask_as(token, request, body).await;
        assert_eq!(last_resource().as_deref(), Some(resource), "{request}");
    }
    let header = "X-Consul-Namespace: staging\r\n";
    world
        .send("GET /v1/agent/connect/ca/leaf/db", b"", header)
        .await;
    assert_eq!(last_resource().unwrap(), "staging/db");

    let created = world
        .ask_as("root", "POST /v1/connect/intentions?ns=shop", intention)
        .await
        .json();
    let id = created["ID"].as_str().unwrap();
    world
        .ask_as("root", &format!("DELETE /v1/connect/intentions/{id}"), "")
        .await;
    assert_eq!(last_resource().unwrap(), format!("{id}, service shop/db"));
    world.stop().await;
}
