//! Tests for ACL enforcement: required permissions per route group, list filtering, and denial messages.

mod blocking;

use weft_acl::TokenSlot;
use weft_catalog::acl::AclDefaults;

use super::world::World;

pub(super) const DENY: AclDefaults = AclDefaults {
    allow: false,
    key_list_policy: false,
};

/// ACL rules that allow all setup operations in these tests.
pub(super) const ROOT: &str = r#"
    acl = "write"
    operator = "write"
    key_prefix "" { policy = "write" }
    node_prefix "" { policy = "write" }
    query_prefix "" { policy = "write" }
    service_prefix "" { policy = "write" }
    session_prefix "" { policy = "write" }
"#;

/// Registers the services `web` and `db` on the node `n2`.
async fn with_services(defaults: AclDefaults) -> World {
    let world = World::with_acls(defaults).await;
    world.tokens.grant("root", ROOT);
    for name in ["web", "db"] {
        let body = registration(name);
        let answer = world
            .ask_as("root", "PUT /v1/catalog/register", &body)
            .await;
        assert_eq!(answer.text(), "true");
    }
    world
}

fn registration(service: &str) -> String {
    format!(r#"{{"Node":"n2","Address":"10.0.0.2","Service":{{"Service":"{service}"}}}}"#)
}

/// Requests with their bodies, and the rule that allows each.
const REQUIRED_RULES: &[(&str, &str, &str)] = &[
    ("GET /v1/kv/a", "", r#"key "a" { policy = "read" }"#),
    ("PUT /v1/kv/a", "1", r#"key "a" { policy = "write" }"#),
    (
        "DELETE /v1/kv/a?recurse",
        "",
        r#"key_prefix "a" { policy = "write" }"#,
    ),
    (
        "PUT /v1/session/create",
        r#"{"Node":"n1"}"#,
        r#"session "n1" { policy = "write" }"#,
    ),
    (
        "GET /v1/agent/self",
        "",
        r#"agent "n1" { policy = "read" }"#,
    ),
    (
        "GET /v1/agent/metrics",
        "",
        r#"agent "n1" { policy = "read" }"#,
    ),
    (
        "PUT /v1/agent/reload",
        "",
        r#"agent "n1" { policy = "write" }"#,
    ),
    (
        "PUT /v1/agent/maintenance?enable=false",
        "",
        r#"node "n1" { policy = "write" }"#,
    ),
    ("PUT /v1/agent/force-leave/n9", "", r#"operator = "write""#),
    (
        "PUT /v1/agent/service/register",
        r#"{"Name":"web"}"#,
        r#"service "web" { policy = "write" }"#,
    ),
    (
        "GET /v1/agent/health/service/name/web",
        "",
        r#"service "web" { policy = "read" }"#,
    ),
    (
        "PUT /v1/agent/service/deregister/web",
        "",
        r#"service "web" { policy = "write" }"#,
    ),
    (
        "PUT /v1/agent/check/register",
        r#"{"Name":"mem","TTL":"30s"}"#,
        r#"node "n1" { policy = "write" }"#,
    ),
    (
        "PUT /v1/catalog/register",
        r#"{"Node":"ext","Address":"10.0.0.9"}"#,
        r#"node "ext" { policy = "write" }"#,
    ),
    (
        "PUT /v1/catalog/deregister",
        r#"{"Node":"ext"}"#,
        r#"node "ext" { policy = "write" }"#,
    ),
    (
        "PUT /v1/config",
        r#"{"Kind":"service-defaults","Name":"web"}"#,
        r#"service "web" { policy = "write" }"#,
    ),
    (
        "PUT /v1/config",
        r#"{"Kind":"proxy-defaults"}"#,
        r#"mesh = "write""#,
    ),
    (
        "PUT /v1/connect/intentions/exact?source=a&destination=web",
        r#"{"Action":"allow"}"#,
        r#"service "web" { policy = "read" intentions = "write" }"#,
    ),
    (
        "GET /v1/connect/intentions/check?source=a&destination=web",
        "",
        r#"service "web" { policy = "read" }"#,
    ),
    (
        "GET /v1/connect/intentions/match?by=destination&name=web",
        "",
        r#"service "web" { policy = "read" }"#,
    ),
    (
        "POST /v1/query",
        r#"{"Name":"q","Service":{"Service":"db"}}"#,
        r#"query "q" { policy = "write" }"#,
    ),
    (
        "GET /v1/coordinate/node/n1",
        "",
        r#"node "n1" { policy = "read" }"#,
    ),
    (
        "PUT /v1/event/fire/deploy",
        "",
        r#"event "deploy" { policy = "write" }"#,
    ),
    (
        "GET /v1/operator/raft/configuration",
        "",
        r#"operator = "read""#,
    ),
    ("GET /v1/operator/keyring", "", r#"keyring = "read""#),
    (
        "GET /v1/internal/ui/catalog-overview",
        "",
        r#"operator = "read""#,
    ),
    ("GET /v1/snapshot", "", r#"acl = "write""#),
];

#[tokio::test]
async fn each_route_group_requires_only_its_own_permission() {
    let world = World::with_acls(DENY).await;
    world.tokens.grant("none", "");
    for (request, body, rules) in REQUIRED_RULES {
        let refused = world.ask_as("none", request, body).await;
        let start =
            "Permission denied: token with AccessorID 'accessor-of-none' lacks permission '";
        assert_eq!(refused.status, 403, "{request}: {}", refused.text());
        assert!(refused.text().starts_with(start), "{}", refused.text());
        assert_eq!(refused.header("X-Consul-Default-Acl-Policy"), "deny");
        world.tokens.grant("narrow", rules);
        let allowed = world.ask_as("narrow", request, body).await;
        assert_ne!(allowed.status, 403, "{request}: {}", allowed.text());
    }
    world.stop().await;
}

#[tokio::test]
async fn denial_names_missing_permission_and_suggests_fix() {
    let world = World::with_acls(DENY).await;
    world.tokens.grant(
        "t",
        r#"key_prefix "app/" { policy = "write" } key "app/secret" { policy = "deny" }"#,
    );
    for (token, request, body, second) in [
        (
            "t",
            "PUT /v1/agent/service/register",
            r#"{"Name":"web"}"#,
            "To allow it: weft acl token update -accessor-id=accessor-of-t -append-service-identity=web",
        ),
        (
            "t",
            "GET /v1/kv/app/secret",
            "",
            r#"It is denied by policy "test": key "app/secret""#,
        ),
        (
            "t",
            "GET /v1/kv/b",
            "",
            r#"give the token a policy with this rule: key "b""#,
        ),
        (
            "",
            "GET /v1/kv/b",
            "",
            r#"anonymous token lacks permission 'key:read' on "b". The anonymous token is used implicitly when a request does not specify a token."#,
        ),
    ] {
        let answer = world.ask_as(token, request, body).await;
        assert_eq!(answer.status, 403);
        assert!(answer.text().contains(second), "{}", answer.text());
    }
    let unknown = world.ask_as("nobody", "GET /v1/kv/b", "").await;
    assert_eq!(
        (unknown.status, unknown.header("X-Weft-Reason")),
        (403, "acl.token.unknown")
    );
    assert!(unknown.text().ends_with("ACL not found"));
    // Public endpoints succeed even with an unknown token.
    let leader = world.ask_as("nobody", "GET /v1/status/leader", "").await;
    assert_eq!(leader.status, 200);
    world.stop().await;
}

#[tokio::test]
async fn default_token_is_used_when_request_has_no_token() {
    let world = World::with_acls(DENY).await;
    world
        .tokens
        .grant("fallback", r#"key "a" { policy = "write" }"#);
    world.tokens.grant("other", "");
    assert_eq!(world.ask("PUT /v1/kv/a", "1").await.status, 403);
    world
        .access
        .set_token(TokenSlot::Default, "fallback")
        .unwrap();
    assert_eq!(world.ask("PUT /v1/kv/a", "1").await.text(), "true");
    let refused = world.ask("PUT /v1/kv/b", "1").await;
    assert!(
        refused
            .text()
            .contains("No token was sent, so the agent's default token was used"),
        "{}",
        refused.text()
    );
    let own = world.ask_as("other", "PUT /v1/kv/a", "1").await;
    assert_eq!(own.status, 403, "a request's own token is not replaced");
    for headers in [
        "Authorization: Bearer fallback\r\n",
        "X-Consul-Token: fallback\r\nAuthorization: Bearer other\r\n",
    ] {
        let answer = world.send("GET /v1/kv/a", b"", headers).await;
        assert_eq!(answer.status, 200, "{headers}");
    }
    let parameter = world.ask_as("other", "GET /v1/kv/a?token=fallback", "");
    assert_eq!(parameter.await.status, 200);
    world.stop().await;
}

#[tokio::test]
async fn filtered_lists_set_acl_header_only_for_callers_with_token() {
    let world = with_services(DENY).await;
    let nodes = r#"node_prefix "" { policy = "read" }"#;
    let narrow = format!(r#"{nodes} service "web" {{ policy = "read" }}"#);
    world.tokens.grant("narrow", &narrow);
    // Only lists of all records report the number of hidden rows. For a narrower query, the count would reveal
    // information about the hidden rows.
    for (path, shown, count) in [
        ("/v1/catalog/services", r#"{"web":[]}"#, "1"),
        ("/v1/health/service/db", "[]", ""),
        // The second response comes from the cache.
        ("/v1/health/service/db", "[]", ""),
        ("/v1/health/service/absent", "[]", ""),
        ("/v1/catalog/service/db", "[]", ""),
    ] {
        let answer = world.ask_as("narrow", &format!("GET {path}"), "").await;
        assert_eq!((answer.status, answer.text().as_str()), (200, shown));
        let headers = (
            answer.header("X-Consul-Results-Filtered-By-Acls"),
            answer.header("X-Weft-Filtered"),
        );
        assert_eq!(headers, ("true", count), "{path}");
    }
    let all = world.ask_as("root", "GET /v1/health/service/db", "").await;
    assert_eq!(all.json().as_array().unwrap().len(), 1);
    assert_eq!(all.header("X-Consul-Results-Filtered-By-Acls"), "");
    let anonymous = world.get("/v1/health/service/db").await;
    assert_eq!(anonymous.text(), "[]");
    assert_eq!(anonymous.header("X-Weft-Filtered"), "");
    let proxies = world.ask_as("narrow", "GET /v1/health/connect/db", "");
    assert_eq!(proxies.await.text(), "[]");
    world.stop().await;
}

/// Writes `app/a`, `app/b` and `own/a`.
async fn with_keys(defaults: AclDefaults) -> World {
    let world = World::with_acls(defaults).await;
    world.tokens.grant("root", ROOT);
    for key in ["app/a", "app/b", "own/a"] {
        let request = format!("PUT /v1/kv/{key}");
        assert_eq!(world.ask_as("root", &request, "1").await.text(), "true");
    }
    world
}

#[tokio::test]
async fn folder_is_listed_if_it_contains_readable_key() {
    let world = with_keys(DENY).await;
    world
        .tokens
        .grant("reader", r#"key "app/a" { policy = "read" }"#);
    let folders = world.ask_as("reader", "GET /v1/kv/?keys&separator=/", "");
    assert_eq!(folders.await.text(), r#"["app/"]"#);
    let keys = world.ask_as("reader", "GET /v1/kv/?recurse", "").await;
    assert_eq!(keys.json().as_array().unwrap().len(), 1);
    assert_eq!(keys.header("X-Weft-Filtered"), "2");
    let hidden = world.ask_as("reader", "GET /v1/kv/own/?recurse", "").await;
    assert_eq!(hidden.status, 404);
    world.stop().await;
}

#[tokio::test]
async fn key_list_policy_requires_list_permission_to_list_keys() {
    let world = with_keys(AclDefaults {
        allow: false,
        key_list_policy: true,
    })
    .await;
    for (access, status) in [("read", 403), ("list", 200)] {
        let rule = format!(r#"key_prefix "app/" {{ policy = "{access}" }}"#);
        world.tokens.grant("t", &rule);
        for request in ["GET /v1/kv/app/?recurse", "GET /v1/kv/app/?keys"] {
            let answer = world.ask_as("t", request, "").await;
            assert_eq!(answer.status, status, "{access}: {}", answer.text());
        }
        assert_eq!(world.ask_as("t", "GET /v1/kv/app/a", "").await.status, 200);
    }
    world.stop().await;
}

#[tokio::test]
async fn registration_requires_write_on_service_and_proxy_destination() {
    let world = with_services(DENY).await;
    world
        .tokens
        .grant("web", r#"service "web" { policy = "write" }"#);
    let proxy = r#"{"Node":"n2","Address":"10.0.0.2","Service":{"Kind":"connect-proxy","Service":"web","ID":"p","Proxy":{"DestinationServiceName":"db"}}}"#;
    let moved = r#"{"Node":"n2","Address":"10.0.0.3","Service":{"Service":"web"}}"#;
    let taken = r#"{"Node":"n2","Address":"10.0.0.2","Service":{"Service":"web","ID":"db"}}"#;
    for (request, body, status) in [
        (
            "PUT /v1/catalog/register",
            registration("web").as_str(),
            200,
        ),
        ("PUT /v1/catalog/register", proxy, 403),
        ("PUT /v1/catalog/register", moved, 403),
        ("PUT /v1/catalog/register", taken, 403),
        ("PUT /v1/agent/service/register", r#"{"Name":"db"}"#, 403),
        (
            "PUT /v1/agent/service/register",
            r#"{"Name":"web","Kind":"connect-proxy","Port":1,"Proxy":{"DestinationServiceName":"db"}}"#,
            403,
        ),
        (
            "PUT /v1/catalog/deregister",
            r#"{"Node":"n2","ServiceID":"db"}"#,
            403,
        ),
        (
            "PUT /v1/catalog/deregister",
            r#"{"Node":"n2","ServiceID":"web"}"#,
            200,
        ),
        ("PUT /v1/catalog/deregister", r#"{"Node":"n2"}"#, 403),
    ] {
        let answer = world.ask_as("web", request, body).await;
        assert_eq!(answer.status, status, "{request} {body}: {}", answer.text());
    }
    world.stop().await;
}

#[tokio::test]
async fn transaction_reports_denied_operations_and_filters_results() {
    let world = World::with_acls(DENY).await;
    world.tokens.grant("root", ROOT);
    world
        .tokens
        .grant("t", r#"key_prefix "mine/" { policy = "write" }"#);
    let op = |verb: &str, key: &str| {
        format!(r#"{{"KV":{{"Verb":"{verb}","Key":"{key}","Value":"MQ=="}}}}"#)
    };
    let mixed = format!(
        "[{},{},{}]",
        op("set", "mine/a"),
        op("set", "theirs"),
        op("check-index", "theirs")
    );
    let refused = world.ask_as("t", "PUT /v1/txn", &mixed).await;
    assert_eq!(refused.status, 409);
    let errors = refused.json()["Errors"].clone();
    assert_eq!(
        (&errors[0]["OpIndex"], &errors[1]["OpIndex"]),
        (&1.into(), &2.into())
    );
    assert!(errors[0]["What"].to_string().contains("'key:write'"));
    assert!(errors[1]["What"].to_string().contains("'key:read'"));
    let unchanged = world.ask_as("root", "GET /v1/kv/mine/a", "").await;
    assert_eq!(unchanged.status, 404, "nothing was written");
    let both = format!("[{},{}]", op("set", "mine/a"), op("set", "theirs"));
    assert_eq!(world.ask_as("root", "PUT /v1/txn", &both).await.status, 200);
    let reads = format!("[{},{}]", op("get", "mine/a"), op("get", "theirs"));
    let read = world.ask_as("t", "PUT /v1/txn", &reads).await;
    assert_eq!(read.json()["Results"].as_array().unwrap().len(), 1);
    assert_eq!(
        read.header("X-Weft-Filtered"),
        "",
        "it would say which keys exist"
    );
    world.stop().await;
}

#[tokio::test]
async fn prepared_query_uses_stored_token_without_revealing_it() {
    let world = with_services(DENY).await;
    let query = r#"{"Name":"find-db","Token":"root","Service":{"Service":"db"}}"#;
    let made = world.ask_as("root", "POST /v1/query", query).await;
    let path = format!("GET /v1/query/{}", made.json()["ID"].as_str().unwrap());
    let found = world.get("/v1/query/find-db/execute").await;
    assert_eq!(found.json()["Nodes"].as_array().unwrap().len(), 1);
    world
        .tokens
        .grant("reader", r#"query "find-db" { policy = "read" }"#);
    let shown = world.ask_as("reader", &path, "").await.json();
    assert_eq!(shown[0]["Token"], "<hidden>");
    let shown = world.ask_as("root", &path, "").await.json();
    assert_eq!(shown[0]["Token"], "root");
    assert_eq!(world.ask(&path, "").await.status, 403);
    world.tokens.delete("root");
    let orphan = world.get("/v1/query/find-db/execute").await;
    assert_eq!(orphan.status, 403, "{}", orphan.text());
    world.stop().await;
}

#[tokio::test]
async fn renewing_unknown_session_returns_404_not_403() {
    let world = World::with_acls(DENY).await;
    world
        .tokens
        .grant("t", r#"session "n1" { policy = "write" }"#);
    let id = "0f0c0000-0000-4000-8000-00000000000a";
    let request = format!("PUT /v1/session/renew/{id}");
    assert_eq!(world.ask_as("t", &request, "").await.status, 404);
    world.stop().await;
}

#[tokio::test]
async fn access_granted_by_default_policy_is_reported_per_token() {
    let world = with_services(AclDefaults {
        allow: true,
        key_list_policy: false,
    })
    .await;
    for token in ["a", "b"] {
        world.tokens.grant(token, "");
        // The request with the second token is served from the body cache.
        let answer = world.ask_as(token, "GET /v1/health/service/web", "").await;
        assert_eq!(answer.json().as_array().unwrap().len(), 1);
        assert_eq!(answer.header("X-Consul-Default-Acl-Policy"), "allow");
    }
    let report = world.access.report();
    for token in ["a", "b"] {
        let accessor = format!("accessor-of-{token}");
        let kinds = report.iter().filter(|row| row.accessor_id == accessor);
        let mut kinds: Vec<_> = kinds.map(|row| (row.resource, row.access)).collect();
        kinds.sort_unstable();
        assert_eq!(kinds, [("node", "read"), ("service", "read")], "{token}");
    }
    world.stop().await;
}
