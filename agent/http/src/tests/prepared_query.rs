//! `/v1/query`: permissions, namespaces, and sorting by distance.

use std::sync::atomic::Ordering;

use serde_json::{Value, json};
use weft_proto::v1::{self, PreparedQuery, PreparedQueryVerb as Verb, stamped::Command};

use super::kv::ONLY_MINE;
use super::namespaces::{instance, with_namespaces};
use super::permissions::{DENY, ROOT};
use super::world::World;

const ID: &str = "0f0c0000-0000-4000-8000-00000000000a";

fn query_command(verb: Verb, name: &str) -> Command {
    Command::PreparedQuery(v1::PreparedQueryCommand {
        verb: verb.into(),
        query: Some(PreparedQuery {
            id: ID.to_owned(),
            name: name.to_owned(),
            service: "db".to_owned(),
            ..PreparedQuery::default()
        }),
        judged_name: None,
    })
}

async fn name(world: &World) -> String {
    let answer = world.get(&format!("/v1/query/{ID}")).await;
    let rows: serde_json::Value = serde_json::from_slice(&answer.body).unwrap_or_default();
    rows[0]["Name"].as_str().unwrap_or_default().to_owned()
}

#[tokio::test]
async fn query_permissions_are_rechecked_after_concurrent_rename() {
    let path = format!("/v1/query/{ID}");
    for (request, body) in [
        (format!("DELETE {path}"), ""),
        (
            format!("PUT {path}"),
            r#"{"Name":"mine-too","Service":{"Service":"db"}}"#,
        ),
    ] {
        let world = World::with_rules(ONLY_MINE).await;
        world.backend.apply(query_command(Verb::Create, "mine"));
        // Between the permission check and the write, rename the query to a name that the caller may not write.
        *world.backend.overtaking.lock() = Some(query_command(Verb::Update, "theirs"));
        let before = world.backend.barriers.load(Ordering::Relaxed);
        assert_eq!(world.ask(&request, body).await.status, 403, "{request}");
        assert_eq!(name(&world).await, "theirs", "{request}");
        let barriers = world.backend.barriers.load(Ordering::Relaxed) - before;
        assert!(barriers >= 2, "each judgement reads what is current");

        world.backend.apply(query_command(Verb::Update, "mine"));
        *world.backend.overtaking.lock() = Some(query_command(Verb::Update, "mine-still"));
        assert_eq!(world.ask(&request, body).await.status, 200, "{request}");
        assert!(["", "mine-too"].contains(&name(&world).await.as_str()));
        world.stop().await;
    }
}

#[tokio::test]
async fn near_ip_uses_client_address_or_x_forwarded_for() {
    let world = World::start().await;
    for n in 0..6 {
        let body =
            format!(r#"{{"Node":"n{n}","Address":"10.0.0.{n}","Service":{{"Service":"db"}}}}"#);
        let answer = world.ask("PUT /v1/catalog/register", &body).await;
        assert_eq!(answer.status, 200);
    }
    let query = r#"{"Name":"near","Service":{"Service":"db","Near":"_ip"}}"#;
    assert_eq!(world.ask("POST /v1/query", query).await.status, 200);
    let orders = async |headers: &str| {
        let mut orders = Vec::new();
        for _ in 0..20 {
            let answer = world.send("GET /v1/query/near/execute", b"", headers).await;
            let body: serde_json::Value = serde_json::from_slice(&answer.body).unwrap();
            let nodes = body["Nodes"].as_array().unwrap().iter();
            let name = |row: &serde_json::Value| row["Node"]["Node"].as_str().unwrap().to_owned();
            orders.push(nodes.map(name).collect::<Vec<_>>());
        }
        orders
    };
    let stranger = orders("").await;
    assert!(stranger.iter().any(|order| order[0] != stranger[0][0]));
    let known = orders("X-Forwarded-For: 10.0.0.4, 192.0.2.1\r\n").await;
    assert!(known.iter().all(|order| order[0] == "n4"), "{known:?}");
    assert!(
        known.iter().any(|order| order[1] != known[0][1]),
        "those equally far have no order"
    );
    world.stop().await;
}

/// Starts a cluster with `db` in `default` (port 1), `db` in `shop` (port 2) and `team/api` in `default` (port 3). The
/// tokens `default` and `shop` may each read the services in the namespace of the same name.
async fn with_two_dbs() -> World {
    let world = World::with_acls(DENY).await;
    let nodes = r#"node_prefix "" { policy = "read" }"#;
    for (token, rules) in [
        (
            "root",
            format!(r#"{ROOT} namespace_prefix "" {{ policy = "write" }}"#),
        ),
        (
            "default",
            format!(r#"{nodes} service_prefix "" {{ policy = "read" }}"#),
        ),
        (
            "shop",
            format!(r#"{nodes} namespace "shop" {{ policy = "read" }}"#),
        ),
    ] {
        world.tokens.grant(token, &rules);
    }
    let world = with_namespaces(world, "root").await;
    for (namespace, name, port) in [
        ("default", "db", 1),
        ("shop", "db", 2),
        ("default", "team/api", 3),
    ] {
        let request = format!("PUT /v1/catalog/register?ns={namespace}");
        assert_eq!(
            world
                .ask_as("root", &request, &instance(name, port))
                .await
                .status,
            200
        );
    }
    world
}

async fn create(world: &World, parameters: &str, query: Value) {
    let request = format!("POST /v1/query{parameters}");
    let answer = world.ask_as("root", &request, &query.to_string()).await;
    assert_eq!(answer.status, 200, "{query}: {}", answer.text());
}

#[tokio::test]
async fn query_stores_service_name_and_namespace_separately() {
    let world = with_two_dbs().await;
    let template = json!({"Type": "name_prefix_match", "Regexp": "^in-(.*)-(.*)$"});
    let variables = json!({"Namespace": "${match(1)}", "Service": "${match(2)}"});
    for (parameters, query) in [
        (
            "",
            json!({"Name": "field", "Service": {"Service": "db", "Namespace": "Shop"}}),
        ),
        (
            "?ns=shop",
            json!({"Name": "parameter", "Service": {"Service": "db"}}),
        ),
        (
            "?ns=shop",
            json!({"Name": "plain", "Service": {"Service": "db", "Namespace": "default"}}),
        ),
        (
            "",
            json!({"Name": "slash", "Service": {"Service": "team/api"}}),
        ),
        (
            "",
            json!({"Name": "in-", "Template": template, "Service": variables}),
        ),
    ] {
        create(&world, parameters, query).await;
    }
    for (name, parameters, expected) in [
        ("field", "", json!(["db", "shop", 2])),
        ("parameter", "?ns=staging", json!(["db", "shop", 2])),
        ("plain", "", json!(["db", null, 1])),
        ("plain", "?ns=shop", json!(["db", "default", 1])),
        ("slash", "", json!(["team/api", null, 3])),
        ("in-shop-db", "", json!(["db", "shop", 2])),
        ("in-default-db", "", json!(["db", null, 1])),
    ] {
        let get = async |verb: &str| {
            let request = format!("GET /v1/query/{name}/{verb}{parameters}");
            world.ask_as("root", &request, "").await.json()
        };
        let result = get("execute").await;
        let explained = get("explain").await;
        let port = &result["Nodes"][0]["Service"]["Port"];
        for service in [&result, &explained["Query"]["Service"]] {
            assert_eq!(
                json!([service["Service"], service["Namespace"], port]),
                expected,
                "{name}"
            );
        }
    }
    for (service, reason) in [
        (
            json!({"Service": "db", "Namespace": "mail"}),
            "namespace.unknown",
        ),
        (
            json!({"Service": "shop/db", "Namespace": "staging"}),
            "namespace.invalid",
        ),
        (
            json!({"Service": "shop/db", "Namespace": "default"}),
            "namespace.invalid",
        ),
        (
            json!({"Service": "db", "Namespace": "${match(1)}"}),
            "http.body.decode",
        ),
    ] {
        let body = json!({"Name": "wrong", "Service": service}).to_string();
        let answer = world.ask_as("root", "POST /v1/query", &body).await;
        assert_eq!(
            (answer.status, answer.header("X-Weft-Reason")),
            (400, reason),
            "{body}"
        );
    }
    world.stop().await;
}

#[tokio::test]
async fn query_results_require_read_access_in_service_namespace() {
    let world = with_two_dbs().await;
    let ports = async |token: &str, name: &str| {
        let request = format!("GET /v1/query/{name}/execute");
        let result = world.ask_as(token, &request, "").await.json();
        let rows = result["Nodes"].as_array().unwrap().iter();
        rows.map(|row| row["Service"]["Port"].as_u64().unwrap())
            .collect::<Vec<_>>()
    };
    for (namespace, port) in [("default", 1), ("shop", 2)] {
        let service = json!({"Service": "db", "Namespace": namespace});
        create(&world, "", json!({"Name": namespace, "Service": service})).await;
        for token in ["default", "shop"] {
            let name = format!("{namespace}-as-{token}");
            create(
                &world,
                "",
                json!({"Name": name, "Token": token, "Service": service}),
            )
            .await;
            let expected = Vec::from_iter((token == namespace).then_some(port));
            assert_eq!(ports(token, namespace).await, expected, "{name}");
            assert_eq!(ports("root", &name).await, expected, "{name}");
        }
    }

    let template = json!({"Type": "name_prefix_match"});
    let service = json!({"Service": "${name.suffix}"});
    create(
        &world,
        "",
        json!({"Name": "any-", "Token": "root", "Template": template, "Service": service}),
    )
    .await;
    assert_eq!(ports("", "any-team/api").await, [3]);
    assert!(
        ports("", "any-shop/db").await.is_empty(),
        "a client cannot choose the namespace"
    );

    let gateway = json!({"Kind": "terminating-gateway", "Service": "edge", "Port": 4});
    let linked = json!([{"Name": "db", "Namespace": "shop"}]);
    for (request, body) in [
        (
            "PUT /v1/catalog/register",
            json!({"Node": "n2", "Address": "10.0.0.2", "Service": gateway}),
        ),
        (
            "PUT /v1/config",
            json!({"Kind": "terminating-gateway", "Name": "edge", "Services": linked}),
        ),
    ] {
        let answer = world.ask_as("root", request, &body.to_string()).await;
        assert_eq!(answer.status, 200, "{}", answer.text());
    }
    create(
        &world,
        "?ns=shop",
        json!({"Name": "mesh", "Service": {"Service": "db", "Connect": true}}),
    )
    .await;
    assert_eq!(ports("root", "mesh").await, [4]);
    assert!(ports("default", "mesh").await.is_empty());
    world.stop().await;
}
