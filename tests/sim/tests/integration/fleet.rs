//! Tests that machine churn does not leak state.

use std::time::Duration;

use weft_gossip::GossipCoreConfig;
use weft_sim::fleet::SimulatedFleet;
use weft_sim::{SimulatedAgent, World, agent};

#[test]
fn state_size_stays_bounded_under_repeated_fleet_replacement() {
    let mut fleet = SimulatedFleet::start(1, weft_harness::times(8, 30)).unwrap();
    let sizes: Vec<_> = (0..30).map(|_| fleet.replace().unwrap()).collect();
    let third = sizes[2];
    let last = sizes[29];
    println!("after 3: {third:?}\nafter 30: {last:?}");
    assert!(
        last.snapshot_bytes <= third.snapshot_bytes && last.members <= third.members,
        "{sizes:#?}"
    );
    assert_eq!(fleet.return_first_machine().unwrap(), ["web"]);
}

/// Starts an agent that joins through agent 0, then runs the simulation for five seconds.
fn join(world: &mut World<SimulatedAgent>, adjust: impl Fn(&mut GossipCoreConfig)) -> usize {
    let number = world.hosts.len() as u64;
    let mut config = agent::config(number);
    adjust(&mut config);
    let host = world.add(
        agent::address(number),
        SimulatedAgent::start(config, world.now(), number),
    );
    if host > 0 {
        world.act(host, |member, now, out| {
            member.join(now, agent::address(0), out)
        });
    }
    world.run(Duration::from_secs(5));
    host
}

#[test]
fn failed_members_do_not_block_new_members_from_joining() {
    for reuses_name in [false, true] {
        let mut world = World::seed(2);
        join(&mut world, |config| config.members_max = 12);
        join(&mut world, |_| {});
        for round in 0..25 {
            let host = join(&mut world, |config| {
                if reuses_name {
                    config.name = "ip-10-0-0-7".to_owned();
                }
            });
            assert_eq!(
                world.act(0, |first, _, _| first.core.peers_active()),
                2,
                "round {round}, {reuses_name}"
            );
            world.crash(host);
            world.run(Duration::from_secs(30));
        }
    }
}

#[test]
fn new_agent_does_not_reset_reap_timeout_of_failed_member() {
    let mut world = World::seed(3);
    let [first, _, failed] = [(); 3].map(|()| join(&mut world, |_| {}));
    world.crash(failed);
    world.run(Duration::from_secs(30));
    world.advance_clock(first, Duration::from_hours(71));
    let new = join(&mut world, |_| {});
    let is_listed = |world: &mut World<SimulatedAgent>| {
        world.act(new, |new, _, _| new.member(failed as u64).is_some())
    };
    assert!(is_listed(&mut world));
    world.advance_clock(new, Duration::from_hours(2));
    world.run(Duration::from_secs(5));
    assert!(!is_listed(&mut world));
}
