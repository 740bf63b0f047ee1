//! Tests for two clusters with the same datacenter name, and for replacing a cluster's servers.

use std::time::Duration;

use weft_gossip::core::GossipAction;

use super::world::World;

/// Starts node `n` at the address of `host`. Starts a server in `cluster`, or a client agent if `cluster` is `None`.
fn start(w: &mut World, n: usize, host: usize, cluster: Option<&str>) {
    let mut config = World::config(n, host);
    if cluster.is_none() {
        config.tags.insert("role".into(), "node".into());
    }
    w.start(n, config, None);
    if let Some(cluster) = cluster.filter(|cluster| !cluster.is_empty()) {
        w.act(n, |core, now| core.set_cluster(now, cluster, ""));
    }
}

fn cluster_of(w: &World, n: usize) -> String {
    w.nodes[&n].core.local().cluster().to_owned()
}

/// Builds two clusters: `a` with server 1 and client agents 11 and 12, and `b` with server 2.
fn two_clusters() -> World {
    let mut w = World::seed(1);
    for (n, cluster) in [(1, Some("a")), (2, Some("b")), (11, None), (12, None)] {
        start(&mut w, n, n, cluster);
    }
    for client in [11, 12] {
        w.join(client, 1).unwrap();
    }
    w.run(Duration::from_secs(5));
    w
}

fn lose_server(w: &mut World) {
    w.kill(1);
    w.run(Duration::from_secs(60));
}

/// Joins `from` to `to` the way `retry_join` and `weft join` do, which allows switching clusters.
fn join_explicitly(w: &mut World, from: usize, to: usize) {
    let peer = w.nodes[&to].address;
    w.act(from, |core, _| core.accept_cluster_of(Some(peer)));
    let _ = w.join(from, to);
    w.act(from, |core, _| core.accept_cluster_of(None));
    w.run(Duration::from_secs(90));
}

#[test]
fn join_between_different_clusters_is_rejected() {
    let mut w = two_clusters();
    for (from, to) in [(11, 2), (2, 11), (1, 2)] {
        let refused = w.join(from, to).unwrap_err();
        assert!(refused.contains("clusters cannot be merged"), "{refused}");
    }
    join_explicitly(&mut w, 11, 2);
    assert_eq!((cluster_of(&w, 11), w.view(2).len()), ("a".to_owned(), 1));
}

#[test]
fn moving_one_agent_during_outage_does_not_move_other_agents() {
    let mut w = two_clusters();
    lose_server(&mut w);
    join_explicitly(&mut w, 11, 2);
    assert_eq!([11, 12].map(|n| cluster_of(&w, n)), ["b", "a"]);
}

#[test]
fn agents_switch_to_replacement_cluster() {
    // The replacement server either reuses the old address, bootstraps within the agents' pool, or is restored from the
    // old cluster's snapshot.
    for (host, cluster, replaces) in [(1, "new", ""), (3, "", ""), (3, "new", "a")] {
        let mut w = two_clusters();
        lose_server(&mut w);
        start(&mut w, 3, host, Some(cluster));
        if !replaces.is_empty() {
            w.act(3, |core, now| core.set_cluster(now, cluster, replaces));
        }
        // The server may reject this first exchange, because the agent still has the old cluster ID.
        let _ = w.join(3, 11);
        w.run(Duration::from_secs(3));
        w.act(3, |core, now| core.set_cluster(now, "new", ""));
        w.run_until(Duration::from_secs(10), |w| {
            [11, 12].iter().all(|n| cluster_of(w, *n) == "new")
        });
    }
}

#[test]
fn member_reachable_only_over_tcp_is_not_suspected() {
    for answers in [true, false] {
        let mut w = World::seed(1);
        w.servers(2);
        w.run(Duration::from_secs(5));
        let core = &mut w.nodes.get_mut(&1).unwrap().core;
        let end = w.now + Duration::from_secs(30);
        let mut probes = 0;
        while let Some(now) = core.next_timer().filter(|now| *now < end) {
            core.handle_timers(now);
            while let Some(action) = core.poll() {
                if let GossipAction::ProbeOverTcp(probe) = action
                    && answers
                {
                    probes += u32::from(core.handle_tcp_ack(now, &probe));
                }
            }
        }
        assert_eq!(
            (core.swim_counts().suspect == 0, probes > 20),
            (answers, answers)
        );
    }
}
