//! Blocking queries whose index is not of this cluster, or is of a moment that a server has yet to reach.

use std::time::Duration;

use weft_harness::{Api, World};

/// A wait that no test sits through.
const LONG: &str = "wait=9m";

/// Index and body of a read.
fn read(at: &Api, path: &str) -> (u64, String) {
    let reply = at.within(Duration::from_secs(60)).get(path).unwrap().ok();
    let index = reply.header("x-consul-index").unwrap().parse().unwrap();
    (index, reply.text())
}

#[test]
fn an_index_from_elsewhere_begins_with_what_is_there() {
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
            // With that index the next one waits.
            let (next, _) = read(&at, &format!("{path}&index={index}&wait=100ms"));
            assert!(next >= index, "{n} {path}");
        }
    }
}

#[test]
fn a_server_that_is_behind_a_true_index_catches_up_first() {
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
        // Nothing older is answered, though it is all that the server had when it was asked.
        assert_eq!(read(&w.at(behind), &path), (index, last));
    }
}
