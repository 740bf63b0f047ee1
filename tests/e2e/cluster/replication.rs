//! Tests forming a three-server cluster and sending requests to any of its servers.

use weft_harness::World;

#[test]
fn three_servers_form_cluster_and_agree_on_leader() {
    let w = World::servers(3).start();
    let leader = w.leader();
    for n in w.names() {
        let printed = w.at(n).get("/v1/status/leader").unwrap().ok().json();
        assert_eq!(
            printed,
            format!("{}:8300", w.address(leader)),
            "s{n} names the leader"
        );
        assert_eq!(
            w.at(n)
                .get("/v1/status/peers")
                .unwrap()
                .ok()
                .json()
                .as_array()
                .unwrap()
                .len(),
            3
        );
    }
    let servers = w.raft_servers(leader);
    assert_eq!(
        servers
            .iter()
            .filter(|server| server["Voter"] == true)
            .count(),
        3,
        "{servers:?}"
    );
    assert_eq!(
        servers
            .iter()
            .filter(|server| server["Leader"] == true)
            .count(),
        1,
        "{servers:?}"
    );
}

#[test]
fn lease_reads_are_served_locally_but_not_by_deposed_leader() {
    let w = World::servers(3)
        .with("-hcl=performance { lease_reads = true }")
        .start();
    let old = w.leader();
    let by_lease = || {
        let metrics = w.at(old).get("/v1/agent/metrics?format=prometheus").ok()?;
        let text = metrics.text();
        let answered = "weft_server_lease_reads_total{outcome=\"answered\"}";
        text.contains(answered).then_some(())
    };
    w.at(old).kv_put("color", "red");
    w.until("a read by lease", || {
        assert_eq!(w.at(old).kv_get("color", "").as_deref(), Some("red"));
        by_lease()
    });

    w.pause(old);
    let others = w.names().into_iter().filter(|n| *n != old);
    let other = others.max().unwrap();
    w.until("a write without the old leader", || {
        let written = w.at(other).put("/v1/kv/color", "blue").ok()?;
        (written.status == 200).then_some(())
    });
    w.resume(old);
    assert_eq!(w.at(old).kv_get("color", "").as_deref(), Some("blue"));
}

#[test]
fn writes_through_any_server_are_immediately_visible() {
    let w = World::servers(3).start();
    for round in 0..20 {
        for n in w.names() {
            let key = format!("from/s{n}");
            let value = format!("round {round}");
            w.at(n).kv_put(&key, &value);
            for reader in w.names() {
                for mode in ["", "consistent"] {
                    assert_eq!(
                        w.at(reader).kv_get(&key, mode).as_deref(),
                        Some(value.as_str()),
                        "s{reader} reads {mode:?} what s{n} acknowledged"
                    );
                }
            }
            // A server applies a write before acknowledging it, so even a stale read on that server returns the new
            // value.
            assert_eq!(
                w.at(n).kv_get(&key, "stale").as_deref(),
                Some(value.as_str()),
                "s{n} sees its own write"
            );
        }
    }
}

#[test]
fn stale_reads_report_last_leader_contact() {
    let w = World::servers(3).start();
    w.at(w.leader()).kv_put("color", "red");
    let follower = w.follower();
    w.until("the follower to have it", || {
        (w.at(follower).kv_get("color", "stale").as_deref() == Some("red")).then_some(())
    });
    let reply = w.at(follower).get("/v1/kv/color?stale").unwrap().ok();
    assert_eq!(reply.header("x-consul-knownleader").unwrap(), "true");
    assert!(
        reply
            .header("x-consul-lastcontact")
            .unwrap()
            .parse::<u64>()
            .is_ok()
    );
    let reply = w.at(w.leader()).get("/v1/kv/color").unwrap().ok();
    assert_eq!(
        (
            reply.header("x-consul-knownleader").unwrap(),
            reply.header("x-consul-lastcontact").unwrap()
        ),
        ("true", "0")
    );
}

#[test]
fn server_without_quorum_serves_only_stale_reads() {
    let mut w = World::servers(3).start();
    w.at(1).kv_put("color", "red");
    for n in w.names() {
        w.until("everybody to have it", || {
            (w.at(n).kv_get("color", "stale").as_deref() == Some("red")).then_some(())
        });
    }
    w.kill(2);
    w.kill(3);
    assert_eq!(w.at(1).kv_get("color", "stale").as_deref(), Some("red"));
    let refused = w.at(1).get("/v1/kv/color").unwrap();
    assert_eq!(
        (refused.status, refused.text().as_str()),
        (500, "No cluster leader")
    );
    let refused = w.at(1).put("/v1/kv/color", "blue").unwrap();
    assert_eq!(refused.status, 500, "{}", refused.text());
    w.launch(2);
    w.settle();
    // The failed write may or may not have been applied, but both servers must agree on the value.
    let value = w.at(1).kv_get("color", "").unwrap();
    assert!(value == "red" || value == "blue", "{value}");
    assert_eq!(w.at(2).kv_get("color", ""), Some(value));
}

#[test]
fn wiped_bootstrap_server_rejoins_existing_cluster() {
    let mut w = World::servers(1).start();
    w.at(1).kv_put("color", "red");
    // Add two more servers. They must join instead of forming their own cluster, although they are also configured to
    // bootstrap.
    w.add(2);
    w.restart(2);
    w.add(3);
    w.restart(3);
    assert_eq!(w.at(3).kv_get("color", "").as_deref(), Some("red"));
    w.until("three voters", || {
        let reply = w.at(2).get("/v1/operator/raft/configuration").ok()?;
        let servers = reply.json()["Servers"].as_array()?.clone();
        let voters = servers.iter().filter(|server| server["Voter"] == true);
        (voters.count() == 3).then_some(())
    });
    w.kill(1);
    let empty = w.path("empty");
    w.keep_data_in(1, &empty);
    w.restart(1);
    assert_eq!(w.at(1).kv_get("color", "").as_deref(), Some("red"));
}

#[test]
fn server_does_not_bootstrap_while_join_address_is_unreachable() {
    let mut w = World::servers(1);
    w.add(2);
    w.launch(1);
    w.until("the reason", || {
        // Also wait for startup to finish, because `formation.unsure` is logged before the API is listening.
        let log = w.log(1);
        (log.contains("formation.unsure") && log.contains("the agent is up")).then_some(())
    });
    assert_eq!(w.at(1).get("/v1/kv/color").unwrap().status, 500);
    w.launch(2);
    w.settle();
    w.at(1).kv_put("color", "red");
    assert_eq!(w.at(2).kv_get("color", "").as_deref(), Some("red"));
}

#[test]
fn discovery_max_stale_and_disable_kv_key_validation_take_effect() {
    let w = World::servers(1)
        .with("-hcl=discovery_max_stale = \"10s\"")
        .with("-hcl=disable_kv_key_validation = true")
        .start();
    let mode = |path: &str| {
        let reply = w.at(1).get(path).unwrap();
        reply
            .header("x-consul-effective-consistency")
            .unwrap()
            .to_owned()
    };
    assert_eq!(mode("/v1/health/service/web"), "stale");
    assert_eq!(mode("/v1/health/service/web?consistent"), "consistent");
    assert_eq!(mode("/v1/kv/?keys"), "leader");
    w.at(1).kv_put("a/../b", "x");
    assert_eq!(w.at(1).kv_get("a/../b", "").as_deref(), Some("x"));
}
