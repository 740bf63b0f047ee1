//! Tests that user events reach every member exactly once, even with packet loss and partitions.

use std::time::Duration;

use super::world::{World, is_failed, seconds};

#[test]
fn event_is_delivered_once_to_every_member_despite_packet_loss() {
    for (seed, count) in [(40, 3), (41, 30), (42, 100)] {
        let mut world = World::seed(seed);
        world.loss = 0.05;
        world.servers(count);
        let all: Vec<usize> = (1..=count).collect();
        world.run_until(seconds(120), |w| w.all_see_alive(&all));
        let first = world.fire(1, "first").unwrap();
        let took = world.run_until(seconds(120), |w| {
            all.iter().all(|n| w.received_events(*n) == ["first"])
        });
        let second = world.fire(count, "second").unwrap();
        assert!(
            second > first,
            "a member that received the first event fires with a higher time"
        );
        world.run_until(seconds(120), |w| {
            all.iter()
                .all(|n| w.received_events(*n) == ["first", "second"])
        });
        world.run(seconds(90));
        for n in &all {
            assert_eq!(world.received_events(*n), ["first", "second"], "node {n}");
        }
        println!("{count} nodes: all heard after {took:?}");
        assert!(world.biggest <= 1_400);
    }
}

#[test]
fn late_joiner_receives_only_later_events() {
    let mut world = World::seed(43);
    world.servers(3);
    world.run_until(seconds(15), |w| w.all_see_alive(&[1, 2, 3]));
    world.fire(2, "before").unwrap();
    world.run(seconds(2));
    world.start(4, World::config(4, 4), None);
    world.fire(4, "alone").unwrap();
    assert_eq!(
        world.received_events(4),
        ["alone"],
        "also without other members"
    );
    world.join(4, 1).unwrap();
    world.run_until(seconds(15), |w| w.all_see_alive(&[1, 2, 3, 4]));
    world.fire(3, "after").unwrap();
    world.run(seconds(90));
    assert_eq!(world.received_events(4), ["alone", "after"]);
    assert!(world.received_events(1).ends_with(&["after".to_owned()]));
}

#[test]
fn earlier_event_is_not_delivered_when_gossip_precedes_join_reply() {
    let mut world = World::seed(46);
    world.servers(2);
    world.run_until(seconds(15), |w| w.all_see_alive(&[1, 2]));
    world.fire(1, "before").unwrap();
    world.run(Duration::from_millis(10));
    world.start(3, World::config(3, 3), None);
    let request = world.act(3, |core, now| core.sync_state(now));
    let from = world.nodes[&3].address;
    // Simulate a lost join reply while the earlier event is still being retransmitted.
    let merged = world.act(1, |core, now| core.merge(now, from, request));
    merged.unwrap();
    world.run(seconds(2));
    assert!(world.status(3, 1).is_some(), "gossip has reached it");
    world.fire(2, "after").unwrap();
    world.run(seconds(90));
    assert_eq!(world.received_events(3), ["after"]);
}

#[test]
fn partitioned_member_receives_missed_events_after_heal() {
    let mut world = World::seed(44);
    world.servers(5);
    let all = [1, 2, 3, 4, 5];
    world.run_until(seconds(15), |w| w.all_see_alive(&all));
    world.run(seconds(60));
    world.side.insert(5, 1);
    world.run(seconds(1));
    for n in 0..20 {
        world.fire(1, &format!("missed-{n:02}")).unwrap();
    }
    world.run(seconds(60));
    assert!(world.received_events(5).is_empty());
    world.side.insert(5, 0);
    world.run_until(seconds(120), |w| w.received_events(5).len() == 20);
    assert_eq!(world.received_events(5), world.received_events(2));
}

#[test]
fn event_flood_is_rejected_at_source_and_accepted_events_are_delivered() {
    let mut world = World::seed(45);
    world.servers(3);
    world.run_until(seconds(15), |w| w.all_see_alive(&[1, 2, 3]));
    world.run(seconds(30));
    let mut taken = Vec::new();
    let refusal = loop {
        let text = format!("{:0>400}", taken.len());
        match world.fire(1, &text) {
            Ok(_) => taken.push(text),
            Err(error) => break error,
        }
        assert!(taken.len() < 2_000, "never refused");
    };
    assert_eq!(refusal.reason(), "gossip.events_waiting");
    assert!(refusal.to_string().contains("limit 256"), "{refusal}");
    world.run_until(seconds(120), |w| {
        [2, 3]
            .iter()
            .all(|n| w.received_events(*n).len() == taken.len())
    });
    assert!(world.received_events(2) == taken && world.received_events(3) == taken);
    world.run(seconds(90));
    assert!(world.fire(1, "room again").is_ok());
    assert_eq!(world.count(is_failed), 0);
}
