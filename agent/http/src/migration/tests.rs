//! Tests for a server during a migration, using a mock Consul with test-controlled response timing.

use std::convert::Infallible;

use axum::body::Body;
use http::request::Parts;
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use tokio::net::TcpListener;
use tokio::sync::{mpsc, oneshot};
use weft_cluster::Backend as _;
use weft_proto::v1::migration_command::Step;
use weft_proto::v1::{self, Unit};

use crate::tests::world::World;

const FOR_COPY: &str = "X-Weft-Migration-Cluster: weft\r\n";

/// A request received by the mock Consul. The mock responds when this value is dropped.
struct ReceivedByConsul {
    head: Parts,
    _answer: oneshot::Sender<()>,
}

async fn step(world: &World, step: Step) {
    let command = v1::stamped::Command::Migration(v1::MigrationCommand { step: Some(step) });
    let outcome = world.backend.write(command).await.unwrap();
    assert!(
        matches!(outcome.result, Some(v1::outcome::Result::Unit(_))),
        "{outcome:?}"
    );
}

async fn bridge(world: &World) -> mpsc::Receiver<ReceivedByConsul> {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    // The first address points back to weft, like the address of a Consul server that has already been migrated.
    let addresses = vec![
        world.address.to_string(),
        listener.local_addr().unwrap().to_string(),
    ];
    let (sender, received) = mpsc::channel(8);
    let service = service_fn(move |request: http::Request<Incoming>| {
        let (answer, answered) = oneshot::channel();
        drop(sender.try_send(ReceivedByConsul {
            head: request.into_parts().0,
            _answer: answer,
        }));
        async move {
            let _ = answered.await;
            Ok::<_, Infallible>(http::Response::new(Body::from("Consul")))
        }
    });
    tokio::spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            tokio::spawn(
                http1::Builder::new().serve_connection(TokioIo::new(stream), service.clone()),
            );
        }
    });
    step(
        world,
        Step::Bridge(v1::ConsulServers {
            addresses,
            connections_max: 200,
            has_acls: true,
            ..Default::default()
        }),
    )
    .await;
    received
}

async fn finish(world: &World) {
    step(world, Step::PauseWrites(Unit {})).await;
    step(world, Step::PauseAll(0)).await;
    step(
        world,
        Step::Finish(v1::MigrationHandover {
            revision: 1,
            ..Default::default()
        }),
    )
    .await;
}

#[tokio::test]
async fn only_requests_for_consul_owned_data_are_forwarded() {
    let world = World::start().await;
    let own_node = r#"{"Node": "own", "Address": "10.0.0.1"}"#;
    assert_eq!(
        world.ask("PUT /v1/catalog/register", own_node).await.status,
        200
    );
    drop(bridge(&world).await);
    let entry = r#"{"Kind": "service-defaults", "Name": "web"}"#;
    for (request, body, status, is_forwarded) in [
        ("GET /v1/kv/a?stale", "", 200, true),
        ("PUT /v1/kv/a?dry-run", "1", 200, true),
        ("PUT /v1/txn", "[]", 200, true),
        ("PUT /v1/session/create", "", 200, true),
        ("POST /v1/acl/login", "{}", 200, true),
        ("GET /v1/snapshot", "", 200, true),
        ("PUT /v1/config?dry-run=false", entry, 200, true),
        (
            "PUT /v1/catalog/register",
            r#"{"Node": "hosted"}"#,
            200,
            true,
        ),
        ("PUT /v1/catalog/register", own_node, 200, false),
        ("PUT /v1/config?dry-run", entry, 200, false),
        ("GET /v1/health/service/web", "", 200, false),
        (
            "PUT /v1/acl/policy",
            r#"{"Rules": "key \"a_glob\" { policy = \"deny\" }"}"#,
            200,
            true,
        ),
        (
            "PUT /v1/acl/policy",
            r#"{"Rules": "key_glob \"*\" { policy = \"deny\" }"}"#,
            409,
            false,
        ),
        (
            "POST /v1/query",
            r#"{"Service": {"Service": "db"}}"#,
            200,
            true,
        ),
        (
            "POST /v1/query",
            r#"{"Service": {"Merge": {"Datacenters": ["*"]}}}"#,
            409,
            false,
        ),
        ("PUT /v1/txn/config", "[]", 409, false),
        ("PUT /v1/snapshot", "", 409, false),
        ("PUT /v1/operator/ca/import", "{}", 409, false),
        ("PUT /v1/operator/ca/retire/old", "", 409, false),
    ] {
        let answer = world.ask(request, body).await;
        assert_eq!(
            (answer.status, answer.text() == "Consul"),
            (status, is_forwarded),
            "{request}: {}",
            answer.text()
        );
    }
}

/// Starts a cluster at a cluster version that supports changing the CA.
async fn upgraded_world() -> World {
    let world = World::start().await;
    let version = weft_catalog::CLUSTER_VERSION_MAX;
    let command = v1::stamped::Command::ClusterVersion(v1::ClusterVersion { version });
    world.backend.apply(command);
    world
}

/// Attempts each CA and gossip key change, and returns the names of the changes that were rejected because of the
/// migration.
async fn refused_changes(world: &World, query: &str) -> String {
    let key = r#"{"Key": "k"}"#;
    let mut refused = Vec::new();
    for (name, request, body) in [
        ("signer", "PUT /v1/operator/tls/ca", "{}"),
        (
            "replace",
            "PUT /v1/operator/tls/ca",
            r#"{"Replace": true, "Force": true}"#,
        ),
        ("retire", "POST /v1/operator/tls/ca/retire", ""),
        ("install", "POST /v1/operator/keyring", key),
        ("use", "PUT /v1/operator/keyring", key),
        ("remove", "DELETE /v1/operator/keyring", key),
    ] {
        let answer = world.ask(&format!("{request}{query}"), body).await;
        let is_refused = answer.status == 409 && answer.text().contains("still run Consul");
        refused.extend(is_refused.then_some(name));
    }
    refused.join(" ")
}

#[tokio::test]
async fn ca_and_gossip_key_changes_are_rejected_during_migration() {
    const IGNORING: &str = "?ignore-consul";
    let world = upgraded_world().await;
    assert_eq!(refused_changes(&world, "").await, "");
    step(&world, Step::BeginImport(Unit {})).await;
    step(&world, Step::EndImport(Unit {})).await;
    assert_eq!(refused_changes(&world, "").await, "replace retire");
    assert_eq!(refused_changes(&world, IGNORING).await, "");
    drop(bridge(&world).await);
    for next in [
        Step::PauseWrites(Unit {}),
        Step::PauseAll(0),
        Step::Abort(Unit {}),
    ] {
        assert_eq!(
            refused_changes(&world, "").await,
            "replace retire use remove"
        );
        assert_eq!(refused_changes(&world, IGNORING).await, "replace retire");
        step(&world, next).await;
    }
    assert_eq!(refused_changes(&world, "").await, "");

    let world = upgraded_world().await;
    step(&world, Step::BeginImport(Unit {})).await;
    drop(bridge(&world).await);
    finish(&world).await;
    assert_eq!(refused_changes(&world, "").await, "");
}

#[tokio::test]
async fn consul_response_is_discarded_after_handover() {
    for (request, status, reason) in [
        ("PUT /v1/kv/a", 500, "outcome of this write is not known"),
        ("GET /v1/kv/a", 404, ""),
    ] {
        let world = World::start().await;
        let mut consul = bridge(&world).await;
        let (answer, ()) = tokio::join!(world.ask(request, ""), async {
            let _delayed = consul.recv().await;
            finish(&world).await;
        });
        assert_eq!(answer.status, status);
        assert!(answer.text().contains(reason), "{}", answer.text());
    }
}

#[tokio::test]
async fn write_pause_delays_writes_but_not_reads_or_renewals() {
    let world = World::start().await;
    drop(bridge(&world).await);
    step(&world, Step::PauseWrites(Unit {})).await;
    let (written, ()) = tokio::join!(world.ask("PUT /v1/kv/a", "new"), async {
        for request in ["GET /v1/kv/a", "PUT /v1/session/renew/s"] {
            assert_eq!(world.ask(request, "").await.text(), "Consul");
        }
        finish(&world).await;
    });
    assert_eq!(written.json(), true);
    assert_eq!(
        world
            .send("PUT /v1/kv/a", b"outdated", FOR_COPY)
            .await
            .status,
        409
    );
    assert_eq!(world.get("/v1/kv/a?raw").await.text(), "new");
}

#[tokio::test]
async fn forwarding_to_consul_does_not_escalate_privileges() {
    let world = World::with_rules(r#"key_prefix "" { policy = "write" }"#).await;
    let mut consul = bridge(&world).await;
    for (path, token) in [
        ("/v1/kv/a", "anonymous"),
        ("/v1/kv/a?token=%20", "anonymous"),
        ("/v1/kv/a?token=t", "t"),
    ] {
        let (_, head) = tokio::join!(world.get(path), async { consul.recv().await.unwrap().head });
        assert_eq!(head.headers["x-consul-token"], token);
    }
    let refused = world.send("PUT /v1/kv/a", b"", FOR_COPY).await;
    assert!(
        refused.text().contains("needs a management token"),
        "{}",
        refused.text()
    );
}
