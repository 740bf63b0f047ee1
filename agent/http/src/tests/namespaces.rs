//! Tests for namespace records, Consul-compatible response formats, and isolation between namespaces.

use proptest::prelude::*;
use serde_json::{Value, json};
use weft_proto::v1::{self, stamped::Command};

use super::permissions::{DENY, ROOT};
use super::world::World;

const NAMESPACES: [&str; 3] = ["default", "shop", "staging"];
const SERVICES: [&str; 2] = ["web", "db"];

pub(super) async fn with_namespaces(world: World, token: &str) -> World {
    let version = weft_catalog::CLUSTER_VERSION_MAX;
    world
        .backend
        .apply(Command::ClusterVersion(v1::ClusterVersion { version }));
    for name in &NAMESPACES[1..] {
        let body = json!({"Name": name}).to_string();
        let created = world.ask_as(token, "PUT /v1/namespace", &body).await;
        assert_eq!(created.status, 200, "{}", created.text());
    }
    world
}

pub(super) fn instance(name: &str, port: u16) -> String {
    let check = json!({"CheckID": name, "ServiceID": name, "Status": "passing"});
    json!({"Node": "n2", "Address": "10.0.0.2", "Service": {"Service": name, "Port": port}, "Check": check}).to_string()
}

/// Sends each request and asserts the expected status and reason id.
async fn check(world: &World, cases: &[(&str, &str, u16, &str)]) {
    for (request, body, status, reason) in cases {
        let answer = world.ask(request, body).await;
        let found = (answer.status, answer.header("X-Weft-Reason"));
        assert_eq!(
            found,
            (*status, *reason),
            "{request} {body}: {}",
            answer.text()
        );
    }
}

#[tokio::test]
async fn instance_is_returned_with_unqualified_name_and_namespace() {
    let world = with_namespaces(World::start().await, "").await;
    for (namespace, port) in NAMESPACES.into_iter().zip(1..) {
        let request = format!("PUT /v1/catalog/register?ns={namespace}");
        check(&world, &[(&request, &instance("db", port), 200, "")]).await;
    }
    let row = world.get("/v1/health/service/db?ns=shop").await.json()[0].take();
    let service = &row["Service"];
    let check = &row["Checks"][0];
    assert_eq!(
        json!([
            service["ID"],
            service["Service"],
            service["Namespace"],
            service["Port"]
        ]),
        json!(["db", "db", "shop", 2])
    );
    assert_eq!(
        json!([
            check["CheckID"],
            check["ServiceID"],
            check["ServiceName"],
            check["Namespace"]
        ]),
        json!(["db", "db", "db", "shop"])
    );
    let by_header = world
        .send(
            "GET /v1/catalog/service/db",
            b"",
            "X-Consul-Namespace: Staging\r\n",
        )
        .await;
    assert_eq!(by_header.json()[0]["ServicePort"], 3);
    for path in [
        "health/service/db",
        "catalog/services",
        "catalog/node/n2",
        "health/state/any",
        "health/node/n2",
    ] {
        let text = world.get(&format!("/v1/{path}")).await.text();
        assert!(
            !text.contains("Namespace") && !text.contains("shop"),
            "{text}"
        );
    }
    for (query, expected) in [
        ("ns=shop", json!({"db": []})),
        ("ns=*", json!({"db": [], "shop/db": [], "staging/db": []})),
        (
            "ns=*&filter=Namespace==shop+and+ServiceName==db",
            json!({"shop/db": []}),
        ),
    ] {
        assert_eq!(
            world
                .get(&format!("/v1/catalog/services?{query}"))
                .await
                .json(),
            expected,
            "{query}"
        );
    }
}

#[tokio::test]
async fn namespace_cannot_be_deleted_while_in_use() {
    let world = with_namespaces(World::start().await, "").await;
    let entry = r#"{"Kind":"service-defaults","Name":"db"}"#;
    let removal = r#"{"Node":"n2","ServiceID":"db"}"#;
    #[rustfmt::skip]
    check(&world, &[
        ("PUT /v1/namespace", r#"{"Name":"Shop"}"#, 409, "namespace.exists"),
        ("PUT /v1/namespace", r#"{"Name":"my_shop"}"#, 400, "namespace.invalid"),
        ("PUT /v1/namespace/shop", r#"{"Name":"mail"}"#, 400, "namespace.invalid"),
        ("PUT /v1/namespace/shop", r#"{"ACLs":{"RoleDefaults":[{"Name":"r"}]}}"#, 400, "namespace.invalid"),
        ("DELETE /v1/namespace/default", "", 400, "namespace.default"),
        ("PUT /v1/catalog/register?ns=mail", &instance("db", 1), 400, "namespace.unknown"),
        ("PUT /v1/agent/service/register?ns=mail", r#"{"Name":"db"}"#, 400, "namespace.unknown"),
        ("PUT /v1/config?ns=mail", entry, 400, "namespace.unknown"),
        ("GET /v1/health/service/db?ns=mail", "", 400, "namespace.unknown"),
        ("GET /v1/health/service/db?ns=*", "", 400, "namespace.invalid"),
        ("PUT /v1/kv/a?ns=shop", "1", 400, "scope.enterprise"),
        ("PUT /v1/snapshot?ns=shop", "", 400, "scope.enterprise"),
        ("PUT /v1/operator/join-token?ns=shop", "{}", 400, "scope.enterprise"),
        ("GET /v1/agent/version?ns=shop", "", 200, ""),
        ("PUT /v1/catalog/register?ns=shop", &instance("db", 1), 200, ""),
        ("PUT /v1/config?ns=shop", entry, 200, ""),
        ("PUT /v1/catalog/deregister?ns=shop", r#"{"Node":"n2"}"#, 400, "http.body.decode"),
        ("DELETE /v1/namespace/shop?force", "", 409, "namespace.in_use"),
        ("PUT /v1/catalog/deregister?ns=shop", removal, 200, ""),
        ("DELETE /v1/namespace/shop", "", 409, "namespace.in_use"),
        ("DELETE /v1/namespace/shop?force", "", 200, ""),
        ("GET /v1/namespace/shop", "", 404, "namespace.unknown"),
    ]).await;
    assert_eq!(
        world.get("/v1/config/service-defaults?ns=*").await.text(),
        "[]"
    );
}

#[tokio::test]
async fn name_with_slash_in_default_cannot_access_other_namespace() {
    let world = World::with_acls(DENY).await;
    world.tokens.grant(
        "all",
        &format!(r#"{ROOT} namespace_prefix "" {{ policy = "write" }}"#),
    );
    world.tokens.grant("", ROOT);
    let world = with_namespaces(world, "all").await;
    let in_shop = world
        .ask_as(
            "all",
            "PUT /v1/catalog/register?ns=shop",
            &instance("db", 1),
        )
        .await;
    assert_eq!(in_shop.status, 200);
    let entry = r#"{"Kind":"service-defaults","Name":"team/api"}"#;
    let proxy = r#"{"Kind":"connect-proxy","Name":"p","Port":1,"Proxy":{"DestinationServiceName":"shop/db"}}"#;
    #[rustfmt::skip]
    check(&world, &[
        ("PUT /v1/catalog/register", &instance("team/api", 2), 200, ""),
        ("PUT /v1/config", entry, 200, ""),
        ("GET /v1/config/service-defaults/team/api", "", 200, ""),
        ("PUT /v1/namespace", r#"{"Name":"team"}"#, 409, "namespace.name_taken"),
        ("PUT /v1/catalog/register", &instance("shop/web", 3), 400, "namespace.name_taken"),
        ("PUT /v1/config", &entry.replace("team", "shop"), 400, "namespace.name_taken"),
        ("PUT /v1/agent/service/register", proxy, 403, "acl.default_policy"),
        ("DELETE /v1/config/service-defaults/shop/db", "", 403, "acl.default_policy"),
        ("PUT /v1/config?ns=shop", r#"{"Kind":"ingress-gateway","Name":"edge"}"#, 403, "acl.default_policy"),
    ]).await;
    assert_eq!(
        world.get("/v1/catalog/services?ns=*").await.json(),
        json!({"team/api": []})
    );
    assert_eq!(
        world.get("/v1/health/service/team/api").await.json()[0]["Service"]["Service"],
        "team/api"
    );
    assert_eq!(world.get("/v1/health/service/shop/db").await.text(), "[]");
    assert_eq!(
        world
            .ask_as("all", "GET /v1/catalog/service/shop/db", "")
            .await
            .json()[0]["Namespace"],
        "shop"
    );
}

#[tokio::test]
async fn namespace_is_ignored_when_reading_cluster_wide_resources() {
    let world = with_namespaces(World::start().await, "").await;
    world
        .ask("PUT /v1/catalog/register", &instance("db", 1))
        .await;
    check(
        &world,
        &[("PUT /v1/event/fire/deploy?ns=shop", "", 200, "")],
    )
    .await;
    for path in [
        "catalog/nodes",
        "catalog/datacenters",
        "coordinate/nodes",
        "coordinate/datacenters",
        "event/list",
        "query",
    ] {
        let plain = world.get(&format!("/v1/{path}")).await;
        for namespace in ["shop", "unknown", "*"] {
            let answer = world.get(&format!("/v1/{path}?ns={namespace}")).await;
            assert_eq!(
                (answer.status, answer.text()),
                (200, plain.text()),
                "{path}"
            );
        }
    }
    #[rustfmt::skip]
    check(&world, &[
        ("PUT /v1/event/fire/deploy?ns=shop&service=db", "", 400, "namespace.invalid"),
        ("GET /v1/kv/a?ns=default&ns=shop", "", 400, "scope.enterprise"),
    ]).await;
    for request in [
        "GET /v1/kv/a",
        "PUT /v1/session/create",
        "PUT /v1/txn",
        "PUT /v1/acl/token",
        "POST /v1/acl/login",
    ] {
        let answer = world
            .send(request, b"", "X-Consul-Namespace: shop\r\n")
            .await;
        let text = answer.text();
        assert!(
            answer.status == 400 && text.contains("only in the namespace default"),
            "{request}: {text}"
        );
    }
}

/// Generates a write request and its body, without a namespace.
fn any_change() -> impl Strategy<Value = (String, Value)> {
    let name = || prop::sample::select(&SERVICES[..]);
    let side = || prop::sample::select(&["web", "db", "*"][..]);
    let kinds = &[
        "service-defaults",
        "service-resolver",
        "service-router",
        "service-intentions",
    ];
    let put = |path: &str, body: Value| (format!("PUT /v1/{path}"), body);
    prop_oneof![
        (name(), 1..4_u16).prop_map(move |(name, port)| put("catalog/register", serde_json::from_str(&instance(name, port)).unwrap())),
        name().prop_map(move |name| put("catalog/deregister", json!({"Node": "n2", "ServiceID": name}))),
        (name(), name()).prop_map(move |(name, upstream)| {
            let proxy = json!({"Upstreams": [{"DestinationName": upstream, "LocalBindPort": 1}]});
            put("agent/service/register", json!({"Name": name, "Check": {"TTL": "1h"}, "Connect": {"SidecarService": {"Port": 2, "Proxy": proxy, "Check": {"TTL": "1h"}}}}))
        }),
        name().prop_map(move |name| put(&format!("agent/service/deregister/{name}"), Value::Null)),
        name().prop_map(move |name| put(&format!("agent/check/pass/service:{name}"), Value::Null)),
        name().prop_map(move |name| put("config", json!({"Kind": "service-defaults", "Name": name, "Protocol": "http"}))),
        (name(), name()).prop_map(move |(name, to)| put("config", json!({"Kind": "service-resolver", "Name": name, "Redirect": {"Service": to}}))),
        (name(), name()).prop_map(move |(name, to)| put("config", json!({"Kind": "service-router", "Name": name, "Routes": [{"Destination": {"Service": to}}]}))),
        (side(), side(), prop::sample::select(&["allow", "deny"][..])).prop_map(move |(from, to, action)| {
            put("config", json!({"Kind": "service-intentions", "Name": to, "Sources": [{"Name": from, "Action": action}]}))
        }),
        (prop::sample::select(&kinds[..]), side()).prop_map(|(kind, name)| (format!("DELETE /v1/config/{kind}/{name}"), Value::Null)),
    ]
}

/// Collects the catalog, discovery chain and intention responses for a namespace.
async fn observe(world: &World, namespace: &str) -> Vec<String> {
    let lists = [
        "catalog/services",
        "catalog/node-services/n2",
        "health/state/any",
        "agent/services",
        "agent/checks",
        "config/",
        "connect/intentions",
    ];
    let mut paths: Vec<_> = lists.map(|path| format!("{path}?")).into();
    for (name, other) in [("web", "db"), ("db", "web")] {
        let routes = [
            "health/service",
            "health/connect",
            "health/checks",
            "discovery-chain",
            "agent/service",
        ];
        paths.extend(routes.map(|route| format!("{route}/{name}?")));
        paths.push(format!(
            "connect/intentions/check?source={name}&destination={other}&"
        ));
        paths.push(format!(
            "connect/intentions/match?by=destination&name={name}&"
        ));
    }
    let mut answers = Vec::new();
    for path in paths {
        let text = world.get(&format!("/v1/{path}ns={namespace}")).await.text();
        answers.push(format!("{path}: {text}"));
    }
    answers
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(12))]

    #[test]
    fn write_in_one_namespace_does_not_affect_other_namespaces(
        changes in prop::collection::vec((0..NAMESPACES.len(), any_change()), 10..30),
        watched in 0..NAMESPACES.len(),
    ) {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        runtime.block_on(async {
            let world = with_namespaces(World::start().await, "").await;
            // Register the node up front, because nodes are shared by all namespaces.
            world.ask("PUT /v1/catalog/register", r#"{"Node":"n2","Address":"10.0.0.2"}"#).await;
            let mut before = observe(&world, NAMESPACES[watched]).await;
            for (namespace, (request, body)) in changes {
                let request = format!("{request}?ns={}", NAMESPACES[namespace]);
                let answer = world.ask(&request, &body.to_string()).await;
                assert_ne!(answer.status, 400, "{request} {body}: {}", answer.text());
                let after = observe(&world, NAMESPACES[watched]).await;
                if namespace != watched {
                    assert_eq!(after, before, "{request} {body}");
                }
                before = after;
            }
        });
    }
}
