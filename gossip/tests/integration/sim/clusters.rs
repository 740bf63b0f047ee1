//! Two clusters with one datacenter name, and servers that are rebuilt.

use std::time::Duration;

use weft_gossip::core::GossipAction;

use super::world::World;

/// Starts node `n` at the address of `host`. `cluster`: of a server; `None` starts a client agent.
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

/// Server 1 of `a` with the client agents 11 and 12, and server 2 of `b`.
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

/// As `retry_join` and `weft join` do it.
fn join_as_named(w: &mut World, from: usize, to: usize) {
    let peer = w.nodes[&to].address;
    w.act(from, |core, _| core.accept_cluster_of(Some(peer)));
    let _ = w.join(from, to);
    w.act(from, |core, _| core.accept_cluster_of(None));
    w.run(Duration::from_secs(90));
}

#[test]
fn members_of_two_clusters_refuse_each_other() {
    let mut w = two_clusters();
    for (from, to) in [(11, 2), (2, 11), (1, 2)] {
        let refused = w.join(from, to).unwrap_err();
        assert!(refused.contains("clusters cannot be merged"), "{refused}");
    }
    join_as_named(&mut w, 11, 2);
    assert_eq!((cluster_of(&w, 11), w.view(2).len()), ("a".to_owned(), 1));
}

#[test]
fn an_agent_that_is_moved_during_an_outage_takes_no_other_along() {
    let mut w = two_clusters();
    lose_server(&mut w);
    join_as_named(&mut w, 11, 2);
    assert_eq!([11, 12].map(|n| cluster_of(&w, n)), ["b", "a"]);
}

#[test]
fn agents_follow_the_successors_of_their_servers() {
    // At the old address; formed in their pool; restored from their snapshot.
    for (host, cluster, replaces) in [(1, "new", ""), (3, "", ""), (3, "new", "a")] {
        let mut w = two_clusters();
        lose_server(&mut w);
        start(&mut w, 3, host, Some(cluster));
        if !replaces.is_empty() {
            w.act(3, |core, now| core.set_cluster(now, cluster, replaces));
        }
        // The server may refuse this first state, which still has the old id.
        let _ = w.join(3, 11);
        w.run(Duration::from_secs(3));
        w.act(3, |core, now| core.set_cluster(now, "new", ""));
        w.run_until(Duration::from_secs(10), |w| {
            [11, 12].iter().all(|n| cluster_of(w, *n) == "new")
        });
    }
}

#[test]
fn a_member_that_answers_only_over_tcp_is_no_suspect() {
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
