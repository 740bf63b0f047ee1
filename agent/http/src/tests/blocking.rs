//! Blocking queries.

use std::sync::atomic::Ordering;
use std::time::Duration;

use tokio::io::AsyncWriteExt as _;
use weft_proto::v1;

use super::world::World;

/// Waits until `condition` returns `true`, and panics on timeout.
pub(super) async fn until(what: &str, condition: impl Fn() -> bool) {
    for _ in 0..2_000 {
        if condition() {
            return;
        }
        tokio::time::sleep(Duration::from_millis(1)).await;
    }
    panic!("{what} did not happen");
}

#[tokio::test]
async fn blocking_query_wakes_only_on_write_to_watched_key() {
    let world = World::start().await;
    world.ask("PUT /v1/kv/a", "1").await;
    let index = world.get("/v1/kv/a").await.index();
    let path = format!("/v1/kv/a?index={index}&wait=60s");
    let (answer, ()) = tokio::join!(world.get(&path), async {
        until("the watch", || world.backend.watches() == 1).await;
        // Check the wakeup counter, because a spuriously woken query would go back to waiting unnoticed.
        let before = world.backend.wakes();
        world.ask("PUT /v1/kv/b", "x").await;
        assert_eq!(
            world.backend.wakes(),
            before,
            "a write to another key woke the query"
        );
        world.ask("PUT /v1/kv/a", "2").await;
        assert_eq!(world.backend.wakes(), before + 1);
    });
    assert!(answer.index() > index);
    assert_eq!(answer.json()[0]["Value"], "Mg==");
    assert_eq!(world.backend.watches(), 0);
    world.stop().await;
}

#[tokio::test]
async fn blocking_query_returns_same_index_on_timeout() {
    let world = World::start().await;
    world.ask("PUT /v1/kv/b", "0").await;
    world.ask("PUT /v1/kv/a", "1").await;
    let index = world.get("/v1/kv/a").await.index();
    let answer = world
        .get(&format!("/v1/kv/a?index={index}&wait=20ms"))
        .await;
    assert_eq!(
        (answer.status, answer.index(), &answer.json()[0]["Value"]),
        (200, index, &"MQ==".into())
    );
    let ahead = world.get("/v1/kv/a?index=999&wait=20ms").await;
    assert_eq!((ahead.status, ahead.index()), (200, index));
    let older = world
        .get(&format!("/v1/kv/?recurse&index={}&wait=60s", index - 1))
        .await;
    assert_eq!(older.status, 200);
    world.stop().await;
}

#[tokio::test]
async fn health_query_wakes_when_watched_service_is_added_or_removed() {
    let world = World::start().await;
    let index = world.get("/v1/health/service/web").await.index();
    let path = format!("/v1/health/service/web?index={index}&wait=60s");
    let (answer, ()) = tokio::join!(world.get(&path), async {
        until("the watch", || world.backend.watches() == 1).await;
        let other = r#"{"Node":"n2","Address":"10.0.0.2","Service":{"Service":"db"}}"#;
        world.ask("PUT /v1/catalog/register", other).await;
        tokio::time::sleep(Duration::from_millis(20)).await;
        assert_eq!(world.backend.watches(), 1, "another service woke the query");
        let body = r#"{"Node":"n2","Address":"10.0.0.2","Service":{"Service":"web"}}"#;
        world.ask("PUT /v1/catalog/register", body).await;
    });
    assert_eq!(answer.json()[0]["Service"]["Service"], "web");
    let path = format!("/v1/health/service/web?index={}&wait=60s", answer.index());
    let (gone, ()) = tokio::join!(world.get(&path), async {
        until("the watch", || world.backend.watches() == 1).await;
        world
            .ask(
                "PUT /v1/catalog/deregister",
                r#"{"Node":"n2","ServiceID":"web"}"#,
            )
            .await;
    });
    assert_eq!(gone.text(), "[]");
    assert!(gone.index() > answer.index());
    world.stop().await;
}

#[tokio::test]
async fn query_filtered_by_node_meta_wakes_when_meta_changes() {
    let world = World::start().await;
    let node = |rack: &str, check: &str| {
        format!(r#"{{"Node":"n2","Address":"10.0.0.2","NodeMeta":{{"rack":"{rack}"}}{check}}}"#)
    };
    let check = r#","Check":{"CheckID":"c","Name":"c","Status":"passing"}"#;
    world
        .ask("PUT /v1/catalog/register", &node("r1", check))
        .await;
    let path = "/v1/health/state/any?node-meta=rack:r2";
    let before = world.get(path).await;
    assert_eq!(before.text(), "[]");
    let waiting = format!("{path}&index={}&wait=60s", before.index());
    let (answer, ()) = tokio::join!(world.get(&waiting), async {
        until("the watch", || world.backend.watches() == 1).await;
        world.ask("PUT /v1/catalog/register", &node("r2", "")).await;
    });
    assert_eq!(answer.json()[0]["CheckID"], "c");
    assert!(answer.index() > before.index());
    // A metadata change does not advance the index of a query that does not filter by metadata.
    let all = world.get("/v1/health/state/any").await.index();
    assert!(all < answer.index());
    world.stop().await;
}

#[tokio::test]
async fn blocking_list_keeps_waiting_when_unrelated_rows_change() {
    let world = World::start().await;
    for node in ["n1", "n2"] {
        world
            .ask(
                "PUT /v1/catalog/register",
                &format!(r#"{{"Node":"{node}","Address":"10.0.0.1"}}"#),
            )
            .await;
    }
    let create = |node: &str| format!(r#"{{"Node":"{node}","NodeChecks":[]}}"#);
    world.ask("PUT /v1/session/create", &create("n2")).await;
    let index = world.get("/v1/session/node/n1").await.index();
    let path = format!("/v1/session/node/n1?index={index}&wait=60s");
    let (answer, ()) = tokio::join!(world.get(&path), async {
        until("the watch", || world.backend.watches() == 1).await;
        world.ask("PUT /v1/session/create", &create("n2")).await;
        until("the watch anew", || world.backend.watches() == 1).await;
        world.ask("PUT /v1/session/create", &create("n1")).await;
    });
    assert_eq!(answer.json().as_array().unwrap().len(), 1);
    world.stop().await;
}

#[tokio::test]
async fn watch_is_released_when_client_disconnects() {
    let world = World::start().await;
    let index = world.get("/v1/kv/a").await.index();
    let request =
        format!("GET /v1/kv/a?index={index}&wait=600s HTTP/1.1\r\nHost: localhost\r\n\r\n");
    let mut stream = tokio::net::TcpStream::connect(world.address).await.unwrap();
    stream.write_all(request.as_bytes()).await.unwrap();
    until("the watch", || world.backend.watches() == 1).await;
    drop(stream);
    until("the end of the watch", || world.backend.watches() == 0).await;
    world.stop().await;
}

#[tokio::test]
async fn blocking_queries_are_limited_and_return_on_shutdown() {
    let world = World::with(|config| config.limits.max_blocking_queries = 1).await;
    let address = world.address;
    let index = world.get("/v1/kv/a").await.index();
    let path = format!("/v1/kv/a?index={index}&wait=600s");
    let request = format!("GET {path}");
    let first = tokio::spawn(async move {
        let stream = tokio::net::TcpStream::connect(address).await.unwrap();
        super::world::exchange(stream, &request, b"", "").await
    });
    until("the watch", || world.backend.watches() == 1).await;
    let second = world.get(&path).await;
    assert_eq!((second.status, second.header("Retry-After")), (429, "1"));
    assert!(second.text().contains("limits.http_max_blocking_queries"));
    world.stop().await;
    assert_eq!(first.await.unwrap().status, 404);
}

#[tokio::test]
async fn single_write_wakes_all_blocking_queries() {
    let world = World::start().await;
    let register = |port: u16| {
        format!(
            r#"{{"Node":"n2","Address":"10.0.0.2","Service":{{"Service":"web","Port":{port}}}}}"#
        )
    };
    world.ask("PUT /v1/catalog/register", &register(1)).await;
    let index = world.get("/v1/health/service/web").await.index();
    let path = format!("/v1/health/service/web?index={index}&wait=60s");
    let waiters: Vec<_> = (0..50).map(|_| world.get(&path)).collect();
    let (answers, ()) = tokio::join!(futures::future::join_all(waiters), async {
        until("fifty watches", || world.backend.watches() == 50).await;
        world.ask("PUT /v1/catalog/register", &register(2)).await;
    });
    for answer in &answers {
        assert_eq!(answer.json()[0]["Service"]["Port"], 2);
    }
    world.stop().await;
}

#[tokio::test]
async fn lease_read_is_retried_when_lease_is_lost_during_read() {
    let world = World::start().await;
    world.ask("PUT /v1/kv/a", "1").await;
    let backend = &world.backend;
    let confirmed = || backend.barriers.load(Ordering::Relaxed);
    backend.lease_term.store(7, Ordering::Relaxed);
    let before = confirmed();
    assert_eq!(world.get("/v1/kv/a").await.json()[0]["Value"], "MQ==");
    assert_eq!(confirmed(), before, "the lease was enough");
    world.get("/v1/kv/a?consistent").await;
    assert_eq!(confirmed(), before + 1);

    let entry = v1::KvEntry {
        key: "a".into(),
        value: "2".into(),
        ..Default::default()
    };
    let command = v1::KvCommand {
        verb: v1::KvVerb::Set.into(),
        entry: Some(entry),
        ..v1::KvCommand::default()
    };
    *backend.overtaking.lock() = Some(v1::stamped::Command::Kv(command));
    assert_eq!(world.get("/v1/kv/a").await.json()[0]["Value"], "Mg==");
    assert_eq!(confirmed(), before + 2);
    world.stop().await;
}

#[tokio::test]
async fn blocking_query_does_not_miss_concurrent_writes() {
    let world = World::start().await;
    world.ask("PUT /v1/kv/n", "0").await;
    let backend = world.backend.clone();
    let writer = tokio::task::spawn_blocking(move || {
        for round in 1..=300_u32 {
            let entry = v1::KvEntry {
                key: "n".into(),
                value: round.to_string().into(),
                ..Default::default()
            };
            let command = v1::KvCommand {
                verb: v1::KvVerb::Set.into(),
                entry: Some(entry),
                ..v1::KvCommand::default()
            };
            backend.apply(v1::stamped::Command::Kv(command));
        }
    });
    let mut index = 1;
    loop {
        let answer = world.get(&format!("/v1/kv/n?index={index}&wait=5s")).await;
        assert!(
            answer.index() > index,
            "an answer came without news: a wake-up was lost"
        );
        index = answer.index();
        if answer.json()[0]["Value"] == "MzAw" {
            break;
        }
    }
    writer.await.unwrap();
    world.stop().await;
}
