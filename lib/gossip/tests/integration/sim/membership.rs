//! Simulation tests covering joins, failures, packet loss, partitions, keys, and name and ID conflicts.

use std::time::Duration;

use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use weft_gossip::GossipMemberStatus;

use super::world::{World, is_failed, seconds};

const KEY_ONE: &str = "AQEBAQEBAQEBAQEBAQEBAQEBAQEBAQEBAQEBAQEBAQE=";
const KEY_TWO: &str = "AgICAgICAgICAgICAgICAgICAgICAgICAgICAgICAgI=";

#[test]
fn pools_of_3_10_and_100_nodes_converge_with_tags() {
    for count in [3, 10, 100] {
        let mut world = World::seed(count as u64);
        world.servers(count);
        let all: Vec<usize> = (1..=count).collect();
        let took = world.run_until(seconds(15), |w| w.all_see_alive(&all));
        println!(
            "{count} nodes: all see all after {took:?}, biggest datagram {}",
            world.biggest
        );
        world.run(seconds(60));
        assert!(world.all_see_alive(&all));
        assert_eq!(world.count(is_failed), 0);
        assert!(
            world.biggest <= weft_gossip::config::DATAGRAM_MAX_BYTES,
            "{}",
            world.biggest
        );
    }
}

#[test]
fn crash_is_detected_by_all_members_within_time_limit() {
    for (count, limit) in [(3, 6), (5, 7), (50, 12)] {
        for seed in 0..5 {
            let mut world = World::seed(seed);
            world.servers(count);
            world.run(seconds(20));
            world.kill(2);
            let unaware = |w: &World| {
                let lacks = |n: &&usize| w.status(**n, 2) != Some(GossipMemberStatus::Failed);
                w.nodes.keys().filter(lacks).count()
            };
            // In a large pool, gossip may miss one node. That node detects the failure later through a probe or a state
            // exchange.
            let took = world.run_until(seconds(limit), |w| unaware(w) <= count / 50);
            world.run_until(seconds(75), |w| unaware(w) == 0);
            println!("{count} nodes: crash seen by all after {took:?}");
        }
    }
}

#[test]
fn two_percent_packet_loss_causes_no_false_failures() {
    for (count, minutes) in [(5, 20), (30, 4)] {
        let mut world = World::seed(7);
        world.servers(count);
        world.loss = 0.02;
        world.run(seconds(60 * minutes));
        assert_eq!(world.count(is_failed), 0);
        assert!(world.all_see_alive(&(1..=count).collect::<Vec<_>>()));
    }
}

#[test]
fn graceful_leave_marks_member_as_left_not_failed() {
    let mut world = World::seed(3);
    world.servers(5);
    world.run(seconds(5));
    world.act(4, |core, now| core.leave(now));
    world.run_until(seconds(3), |w| w.nodes[&4].left);
    world.kill(4);
    let took = world.run_until(seconds(3), |w| {
        w.nodes
            .keys()
            .all(|n| w.status(*n, 4) == Some(GossipMemberStatus::Left))
    });
    println!("leave seen by all after {took:?}");
    world.run(seconds(120));
    assert_eq!(world.count(is_failed), 0);
    assert!(
        world
            .nodes
            .keys()
            .all(|n| world.status(*n, 4) == Some(GossipMemberStatus::Left)),
        "it stays left"
    );

    let mut again = World::config(4, 4);
    again.incarnation = 2;
    world.start(4, again, None);
    world.join(4, 1).unwrap();
    world.run_until(seconds(5), |w| w.all_see_alive(&[1, 2, 3, 4, 5]));
}

#[test]
fn failed_member_can_be_force_left_and_pruned() {
    let mut world = World::seed(4);
    world.servers(4);
    world.run(seconds(5));
    world.kill(3);
    let force_leave = |world: &mut World, n: usize, name: &str, prune: bool| {
        world.act(n, |core, now| core.force_leave(now, name, prune))
    };
    let alive = force_leave(&mut world, 1, "node-2", false).unwrap_err();
    assert!(alive.to_string().contains("10.0.0.2:8301"), "{alive}");
    world.run_until(seconds(8), |w| {
        w.status(1, 3) == Some(GossipMemberStatus::Failed)
    });
    world.run(seconds(2));
    force_leave(&mut world, 1, "node-3", false).unwrap();
    world.run_until(seconds(2), |w| {
        w.nodes
            .keys()
            .all(|n| w.status(*n, 3) == Some(GossipMemberStatus::Left))
    });
    force_leave(&mut world, 2, "node-3", true).unwrap();
    world.run_until(seconds(2), |w| {
        w.nodes.keys().all(|n| w.status(*n, 3).is_none())
    });
    world.run(seconds(120));
    assert!(
        world.nodes.keys().all(|n| world.status(*n, 3).is_none()),
        "hearsay does not bring it back"
    );
    assert!(force_leave(&mut world, 1, "node-3", true).is_err());
}

#[test]
fn new_address_after_restart_propagates_to_all_members() {
    let mut world = World::seed(5);
    world.servers(5);
    world.run(seconds(10));
    world.kill(2);
    let mut moved = World::config(2, 200);
    moved.incarnation = 9;
    world.start(2, moved, None);
    world.join(2, 1).unwrap();
    let here = |w: &World, n: usize| {
        w.view(n)["node-2"] == ("10.0.0.200:8301".to_owned(), GossipMemberStatus::Alive)
    };
    world.run_until(seconds(5), |w| w.nodes.keys().all(|n| here(w, *n)));
    world.run(seconds(60));
    assert!(world.all_see_alive(&[1, 2, 3, 4, 5]));
    assert_eq!(
        world.count(is_failed),
        0,
        "the move was quicker than the suspicion"
    );
}

#[test]
fn servers_with_new_addresses_rejoin_through_one_valid_seed() {
    let mut world = World::seed(6);
    world.servers(3);
    world.run(seconds(10));
    let known: Vec<_> = world.nodes[&2]
        .core
        .known_addresses()
        .into_iter()
        .map(|(_, a)| a)
        .collect();
    assert_eq!(known.len(), 2);
    for n in 1..=3 {
        world.kill(n);
    }
    for n in 1..=3 {
        let mut config = World::config(n, if n == 3 { 3 } else { 100 + n });
        config.incarnation = 2;
        world.start(n, config, None);
        world.act(n, |core, _| core.add_seeds(known.clone()));
    }
    let took = world.run_until(seconds(60), |w| w.all_see_alive(&[1, 2, 3]));
    println!("reformed after {took:?}");
}

#[test]
fn node_rejoins_after_clock_moves_backwards() {
    let mut world = World::seed(8);
    let mut ahead = World::config(2, 2);
    ahead.incarnation = 1_000_000;
    world.start(1, World::config(1, 1), None);
    world.start(2, ahead, None);
    world.start(3, World::config(3, 3), None);
    world.join(2, 1).unwrap();
    world.join(3, 1).unwrap();
    world.run(seconds(5));
    world.kill(2);
    world.start(2, World::config(2, 20), None);
    world.join(2, 1).unwrap();
    let moved = |w: &World, n: usize| {
        w.view(n)["node-2"] == ("10.0.0.20:8301".to_owned(), GossipMemberStatus::Alive)
    };
    let took = world.run_until(seconds(15), |w| w.nodes.keys().all(|n| moved(w, *n)));
    println!("accepted after {took:?}");
    world.run(seconds(60));
    assert!(world.all_see_alive(&[1, 2, 3]));
}

#[test]
fn pool_reconverges_after_network_partition() {
    for (count, cut) in [(3, 1), (5, 2), (20, 8)] {
        let mut world = World::seed(count as u64);
        world.servers(count);
        world.run(seconds(10));
        for n in 1..=cut {
            world.side.insert(n, 1);
        }
        world.run(seconds(60));
        assert_eq!(world.status(1, count), Some(GossipMemberStatus::Failed));
        assert_eq!(world.status(count, 1), Some(GossipMemberStatus::Failed));
        for n in 1..=cut {
            world.side.insert(n, 0);
        }
        let all: Vec<usize> = (1..=count).collect();
        let took = world.run_until(seconds(90), |w| w.all_see_alive(&all));
        println!("{count} nodes, {cut} cut off: healed after {took:?}");
        let before = world.count(is_failed);
        world.run(seconds(60));
        assert!(world.all_see_alive(&all));
        assert_eq!(world.count(is_failed), before, "no flapping after the heal");
    }
}

#[test]
fn node_with_wrong_key_or_datacenter_cannot_join() {
    let mut world = World::seed(9);
    world.start(1, World::config(1, 1), Some(KEY_ONE));
    world.start(2, World::config(2, 2), Some(KEY_ONE));
    world.start(3, World::config(3, 3), Some(KEY_TWO));
    world.start(4, World::config(4, 4), None);
    world.join(2, 1).unwrap();
    assert_eq!(world.join(3, 1), Err("decrypt".into()));
    assert_eq!(world.join(4, 1), Err("clear".into()));
    let state = world.nodes[&1].core.sync_state(world.now);
    let seed = world.nodes[&1].address;
    let merged = world.act(3, |core, now| core.merge(now, seed, state));
    merged.unwrap();
    world.run(seconds(30));
    assert!(world.undecryptable > 0);
    assert_eq!(world.view(1).len(), 2, "{:?}", world.view(1));

    let mut other = World::config(5, 5);
    other.datacenter = "dc2".into();
    world.start(5, other, Some(KEY_ONE));
    assert_eq!(world.join(5, 1), Err("foreign".into()));
    let state = world.nodes[&5].core.sync_state(world.now);
    let merged = world.act(1, |core, now| core.merge(now, seed, state));
    let error = merged.unwrap_err().to_string();
    assert!(
        error.contains("\"dc2\"") && error.contains("\"dc1\"") && error.contains("node-5"),
        "{error}"
    );
}

#[test]
fn tag_update_reaches_all_members_and_late_joiners() {
    let mut world = World::seed(10);
    world.servers(10);
    world.run(seconds(5));
    let mut tags = World::config(4, 4).tags;
    tags.insert("expect".into(), "3".into());
    let changed = world.act(4, |core, now| core.set_tags(now, tags));
    changed.unwrap();
    let has = |w: &World, n: usize| {
        w.nodes[&n]
            .core
            .members()
            .iter()
            .any(|m| m.name == "node-4" && m.tag("expect") == "3")
    };
    world.run_until(seconds(5), |w| w.nodes.keys().all(|n| has(w, *n)));
    world.run(seconds(60));
    world.start(11, World::config(11, 11), None);
    world.join(11, 7).unwrap();
    assert!(has(&world, 11));
    let all: Vec<usize> = (1..=11).collect();
    world.run_until(seconds(5), |w| w.all_see_alive(&all));
}

#[test]
fn first_node_keeps_name_when_two_live_nodes_conflict() {
    let mut world = World::seed(11);
    world.servers(3);
    let mut twin = World::config(9, 9);
    twin.name = "node-2".into();
    world.start(9, twin, None);
    world.join(9, 1).unwrap();
    // No conflict is reported at first, because the new node might be a replacement for the old node.
    world.run(seconds(5));
    assert_eq!(world.conflicts, 0);
    world.run(seconds(8));
    assert!(world.conflicts > 0);
    assert_eq!(world.view(1)["node-2"].0, "10.0.0.2:8301");
    world.kill(2);
    let taken =
        |w: &World| w.view(1)["node-2"] == ("10.0.0.9:8301".to_owned(), GossipMemberStatus::Alive);
    world.run_until(seconds(10), taken);
}

#[test]
fn only_newer_node_stops_on_name_conflict() {
    let mut world = World::seed(61);
    world.servers(5);
    world.run(seconds(200));
    let mut twin = World::config(9, 9);
    twin.name = "node-2".into();
    world.start(9, twin, None);
    world.join(9, 1).unwrap();
    world.run(seconds(8));
    assert!(world.taken.is_empty(), "the holder may be about to fail");
    let insights = world.nodes[&1].core.member_reports(world.now);
    let of_two = insights.iter().find(|i| i.name == "node-2").unwrap();
    assert_eq!(of_two.rivals, [World::config(9, 9).advertise]);
    world.run(seconds(20));
    let holder = World::config(2, 2).advertise;
    assert_eq!(world.taken, [(9, "node-2".to_owned(), holder)]);

    // If the holder of the name fails during the grace period, the new node takes over the name.
    world.kill(9);
    world.run(seconds(10));
    let mut replacement = World::config(8, 8);
    replacement.name = "node-3".into();
    world.kill(3);
    world.start(8, replacement, None);
    world.join(8, 1).unwrap();
    world.run(seconds(40));
    assert_eq!(world.taken.len(), 1);
    assert_eq!(world.view(1)["node-3"].0, "10.0.0.8:8301");
}

#[test]
fn member_report_includes_accusers_and_last_probe() {
    let mut world = World::seed(62);
    world.servers(6);
    world.run(seconds(30));
    world.kill(4);
    let report_of_node_4 = |w: &World| {
        let insights = w.nodes[&1].core.member_reports(w.now);
        insights.into_iter().find(|i| i.name == "node-4").unwrap()
    };
    world.run_until(seconds(10), |w| {
        report_of_node_4(w).suspected && !report_of_node_4(w).accusers.is_empty()
    });
    let seen = report_of_node_4(&world);
    assert!(seen.accusers[0].0.starts_with("node-"), "{seen:?}");
    assert_eq!(seen.status, GossipMemberStatus::Alive);
    let well = world.nodes[&1].core.member_reports(world.now);
    let well = well.iter().find(|i| i.name == "node-5").unwrap();
    assert!(!well.suspected && well.accusers.is_empty());
    let (ago, took) = well.probed.unwrap();
    assert!(ago < seconds(10) && took.unwrap() < Duration::from_millis(7));
    world.run_until(seconds(10), |w| {
        report_of_node_4(w).status == GossipMemberStatus::Failed
    });
    assert!(report_of_node_4(&world).since < seconds(1));
    world.run(seconds(20));
    assert!(!report_of_node_4(&world).suspected);
    assert!(
        !report_of_node_4(&world).accusers.is_empty(),
        "who found it dead is still told"
    );
}

#[test]
fn member_table_is_limited_by_members_max() {
    let mut world = World::seed(12);
    let mut small = World::config(1, 1);
    small.members_max = 5;
    world.start(1, small, None);
    for n in 2..=12 {
        world.start(n, World::config(n, n), None);
        world.join(n, if n == 2 { 1 } else { 2 }).unwrap();
    }
    world.run(seconds(40));
    assert!(world.view(1).len() <= 6, "{}", world.view(1).len());
    assert!(world.nodes[&1].core.members_refused() > 0);
}

#[test]
fn malformed_packets_do_not_affect_membership() {
    let mut world = World::seed(13);
    world.servers(3);
    world.run(seconds(5));
    let from = world.nodes[&2].address;
    let mut rng = StdRng::seed_from_u64(1);
    for round in 0..20_000u32 {
        let length = rng.random_range(0..200);
        let mut body: Vec<u8> = (0..length).map(|_| rng.random()).collect();
        if let Some(kind) = body.first_mut() {
            *kind = (round % 3) as u8;
        }
        world.act(1, |core, now| core.handle_packet(now, from, &body));
    }
    world.run(seconds(60));
    assert!(world.all_see_alive(&[1, 2, 3]), "{:?}", world.view(1));
}

#[test]
fn duplicate_node_id_is_reported_without_packet_storm() {
    let mut world = World::seed(14);
    world.servers(4);
    world.run(seconds(5));
    let mut copy = World::config(2, 99);
    copy.incarnation = 5;
    world.start(99, copy, None);
    world.join(99, 1).unwrap();
    let before = world.sequence;
    world.run(seconds(60));
    let rate = (world.sequence - before) / 60;
    println!("{} datagrams a second in a pool with a copied id", rate);
    assert!(world.conflicts > 0, "the conflict was not reported");
    assert!(rate < 1_000, "{rate} datagrams a second");
    world.kill(99);
    world.run(seconds(60));
    assert!(
        world.all_see_alive(&[1, 2, 3, 4]),
        "{}",
        world.describe_views()
    );
    assert_eq!(world.view(1)["node-2"].0, "10.0.0.2:8301");
}

#[test]
fn missed_probe_count_resets_on_ack() {
    let mut world = World::seed(63);
    for n in 1..=2 {
        let mut config = World::config(n, n);
        config.timing.suspicion_mult = 100;
        world.start(n, config, None);
    }
    world.join(2, 1).unwrap();
    world.run(seconds(5));
    let missed = |w: &World| {
        let reports = w.nodes[&1].core.member_reports(w.now);
        let other = reports.iter().find(|report| report.name == "node-2");
        other.unwrap().missed_probes
    };
    assert_eq!(missed(&world), 0);
    for (side, expected) in [(1, 1), (1, 2), (0, 0)] {
        world.side.insert(2, side);
        world.run_until(seconds(20), |w| missed(w) == expected);
    }
}
