//! Tests that a user event fired on one server is delivered exactly once to every targeted node.

use serde_json::Value;
use weft_harness::{World, output_text};

/// Returns the events named `name` that server `n` has received.
fn received_events(w: &World, n: usize, name: &str) -> Vec<Value> {
    let path = format!("/v1/event/list?name={name}");
    let listed = w.at(n).get(&path).unwrap().ok().json();
    listed.as_array().unwrap().clone()
}

fn until_received(w: &World, n: usize, name: &str, count: usize) -> Vec<Value> {
    w.until(&format!("s{n} to hear {count} {name}"), || {
        Some(received_events(w, n, name)).filter(|events| events.len() == count)
    })
}

#[test]
fn event_is_delivered_to_all_matching_nodes() {
    let w = World::servers(3).start();
    w.at(2)
        .put(
            "/v1/agent/service/register",
            r#"{"Name":"web","ID":"web-1","Tags":["blue","v2"]}"#,
        )
        .unwrap()
        .ok();

    // Fire an event at all nodes through the CLI. It must wake a blocking query on the event list.
    let before = w.at(3).get("/v1/event/list").unwrap().ok();
    assert_eq!(before.index(), 1);
    let waiting = {
        let at = w.at(3).within(weft_harness::TIME_LIMIT);
        std::thread::spawn(move || at.get("/v1/event/list?index=1&wait=80s").unwrap().ok())
    };
    let fired = w.cli(1, &["event", "-name=deploy", "1.4.2"]);
    assert!(fired.status.success(), "{}", output_text(&fired));
    let id = output_text(&fired);
    let id = id.trim().strip_prefix("Event ID: ").unwrap().to_owned();
    let woken = waiting.join().unwrap();
    assert_eq!(woken.json()[0]["ID"], id.as_str());
    for n in w.names() {
        let events = until_received(&w, n, "deploy", 1);
        assert_eq!(events[0]["ID"], id.as_str());
        assert_eq!(events[0]["Payload"], "MS40LjI=");
        assert!(events[0]["LTime"].as_u64() > Some(0));
    }

    // Fire events filtered by node, by service and by tag.
    let fire = |path: &str| w.at(1).put(path, "x").unwrap().ok();
    fire("/v1/event/fire/by-node?node=^s[13]$");
    fire("/v1/event/fire/by-service?service=^web$");
    fire("/v1/event/fire/by-tag?service=web&tag=^blue$");
    fire("/v1/event/fire/by-other-tag?service=web&tag=green");
    fire("/v1/event/fire/last");
    for n in w.names() {
        until_received(&w, n, "last", 1);
    }
    let identity = |name: &str| -> Vec<usize> {
        let hears = |n: &usize| !received_events(&w, *n, name).is_empty();
        w.names().into_iter().filter(hears).collect()
    };
    w.until("s3 to hear it", || {
        (identity("by-node") == [1, 3]).then_some(())
    });
    w.until("s2 to hear it", || {
        (identity("by-service") == [2]).then_some(())
    });
    w.until("s2 to hear it", || {
        (identity("by-tag") == [2]).then_some(())
    });
    assert!(identity("by-other-tag").is_empty());

    // The event is recorded only once, although every full state sync includes it again.
    assert_eq!(received_events(&w, 2, "deploy").len(), 1);
    let metrics = w
        .at(2)
        .get("/v1/agent/metrics?format=prometheus")
        .unwrap()
        .ok()
        .text();
    assert!(
        metrics.contains("weft_gossip_events_heard_total 6"),
        "{metrics}"
    );
}

#[test]
fn newly_joined_server_does_not_receive_earlier_events() {
    let mut w = World::servers(3).start();
    w.at(1).put("/v1/event/fire/before", "").unwrap().ok();
    for n in w.names() {
        until_received(&w, n, "before", 1);
    }
    w.add(4);
    w.restart(4);
    w.until("s4 in the pool", || {
        let members = w.at(1).get("/v1/agent/members").unwrap().ok().json();
        (members.as_array().unwrap().len() == 4).then_some(())
    });
    w.at(4).put("/v1/event/fire/after", "").unwrap().ok();
    for n in w.names() {
        until_received(&w, n, "after", 1);
    }
    assert!(received_events(&w, 4, "before").is_empty());
}

#[test]
fn oversized_or_invalid_event_is_rejected_with_reason() {
    let w = World::servers(1).start();
    let large = w
        .at(1)
        .put("/v1/event/fire/large", vec![b'x'; 600])
        .unwrap();
    assert_eq!(large.status, 500);
    assert!(
        large.text().contains("at most 512 are allowed"),
        "{}",
        large.text()
    );
    assert_eq!(
        large.header("x-weft-reason").unwrap(),
        "gossip.event_too_large"
    );
    assert!(received_events(&w, 1, "large").is_empty());
    for (arguments, word) in [
        (&["event"][..], "name must be specified"),
        (
            &["event", "-name=x", "-tag=y"][..],
            "without service filter",
        ),
        (&["event", "-name=x", "-node=["][..], "Invalid node filter"),
    ] {
        let refused = w.cli(1, arguments);
        assert!(!refused.status.success());
        assert!(
            output_text(&refused).contains(word),
            "{}",
            output_text(&refused)
        );
    }
}
