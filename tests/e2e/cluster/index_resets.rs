//! Tests blocking queries with an index from another cluster, or with an index that a lagging server has not reached
//! yet.

use std::time::Duration;

use weft_harness::{Api, World};

/// A wait time longer than any test timeout.
const LONG: &str = "wait=9m";

/// Sends a GET request and returns the response's index and body.
fn read(at: &Api, path: &str) -> (u64, String) {
    let reply = at.within(Duration::from_secs(60)).get(path).unwrap().ok();
    let index = reply.header("x-consul-index").unwrap().parse().unwrap();
    (index, reply.text())
}

#[test]
fn blocking_query_with_foreign_index_returns_immediately() {
    let w = World::servers(3).clients(1).start();
    w.at(1).kv_put("color", "red");
    let service = r#"{"Name": "web", "Port": 80}"#;
    let registered = w.at(11).put("/v1/agent/service/register", service);
    registered.unwrap().ok();
    let there = |n: usize, path: &str| {
        w.until("the service to be there", || {
            let reply = w.at(n).get(path).ok()?;
            (reply.status == 200 && reply.text().contains("\"web\"")).then_some(())
        });
    };
    for n in [1, 2, 3, 11] {
        let at = w.at(n);
        let (index, _) = read(&at, "/v1/kv/color?raw");
        for mode in ["", "&consistent", "&stale"] {
            let path = format!("/v1/kv/color?raw&index=900000&{LONG}{mode}");
            assert_eq!(read(&at, &path), (index, "red".into()), "{n}{mode}");
        }
        for path in ["/v1/health/service/web?x", "/v1/health/service/web?cached"] {
            there(n, path);
            let (index, body) = read(&at, &format!("{path}&index=900000&{LONG}"));
            assert!(index < 900_000 && body.contains("\"web\""), "{n} {path}");
            // A query with the returned index blocks normally.
            let (next, _) = read(&at, &format!("{path}&index={index}&wait=100ms"));
            assert!(next >= index, "{n} {path}");
        }
    }
}

#[test]
fn lagging_server_catches_up_to_requested_index_before_responding() {
    let w = World::servers(3).start();
    let behind = w.follower();
    let ahead = w.leader();
    w.at(ahead).kv_put("color", "red");
    for round in 0..5 {
        w.pause(behind);
        for n in 0..20 {
            w.at(ahead).kv_put("color", format!("{round}/{n}"));
        }
        let (index, last) = read(&w.at(ahead), "/v1/kv/color?raw");
        w.resume(behind);
        let path = format!("/v1/kv/color?raw&stale&index={index}&wait=1s");
        // The server must not return the older data that it had when the request arrived.
        assert_eq!(read(&w.at(behind), &path), (index, last));
    }
}
