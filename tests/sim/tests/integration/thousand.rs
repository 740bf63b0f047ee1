//! Checks the documented performance targets with a thousand simulated agents and a fixed seed. The pools are smaller
//! unless `WEFT_LONG=1` is set.

use std::collections::BTreeSet;
use std::time::Duration;

use weft_sim::scenario;

const SEED: u64 = 0x5eed;

const fn seconds(n: u64) -> Duration {
    Duration::from_secs(n)
}

#[test]
fn large_pool_detects_joins_and_failures_without_false_positives() {
    let agents = u64::from(weft_harness::times(150, 1_000));
    println!("replay: seed {SEED:#x}");
    let mut world = scenario::pool(SEED, agents, |_| {});
    assert_eq!(
        scenario::reported_failures(&world, &BTreeSet::new()),
        BTreeSet::new()
    );

    let traffic = scenario::measure_traffic(&mut world, seconds(20));
    println!("idle: {traffic:?}");
    assert!(traffic.sent + traffic.received <= 3_000.0, "{traffic:?}");
    assert!(world.largest_datagram <= 1_353);

    world.network.loss = 0.02;
    let joined = scenario::join(&mut world, |_| {}).unwrap();
    println!("join seen by all and seeing all: {joined:?}");
    assert!(joined <= seconds(3));

    let mut last: Vec<Duration> = Vec::new();
    for _ in 0..3 {
        let victim = scenario::random_agent(&mut world);
        let times = scenario::fail(&mut world, victim).unwrap();
        assert_eq!(times.len(), world.running().count(), "everybody says so");
        last.extend(times.last());
        scenario::clear_events(&mut world);
    }
    last.sort();
    println!("failure known to all: {last:?}");
    assert!(last[0] <= seconds(5) && last[2] <= seconds(10));

    world.run(seconds(20));
    assert_eq!(
        scenario::reported_failures(&world, &BTreeSet::new()),
        BTreeSet::new(),
        "nobody who is alive"
    );
}

#[test]
fn joins_and_failures_are_detected_in_time_with_100_members() {
    println!("replay: seed {SEED:#x}");
    let mut world = scenario::pool(SEED, 100, |_| {});
    for _ in 0..weft_harness::times(10, 40) {
        let joined = scenario::join(&mut world, |_| {}).unwrap();
        assert!(joined <= seconds(3), "{joined:?}");
        let victim = scenario::random_agent(&mut world);
        let times = scenario::fail(&mut world, victim).unwrap();
        let last = times.last().copied().unwrap_or_default();
        assert!(last <= seconds(10), "{last:?}");
        scenario::clear_events(&mut world);
        world.run(seconds(5));
    }
}

#[test]
fn slow_members_cause_no_false_failures() {
    println!("replay: seed {SEED:#x}");
    let mut world = scenario::pool(SEED, weft_harness::times(100, 300).into(), |_| {});
    world.network.loss = 0.02;
    let gray = scenario::measure_unhealthy(&mut world, seconds(240));
    println!("{gray:?}");
    assert!(gray.ill_failed > 0, "the ill ones are ill enough to matter");
    assert_eq!(
        gray.healthy_failed, 0,
        "of {:.0} node-hours",
        gray.node_hours
    );
}
