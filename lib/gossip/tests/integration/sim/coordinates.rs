//! Tests of network coordinates in a pool with known round-trip times.

use std::net::SocketAddr;

use weft_gossip::GossipCoreConfig;

use super::world::{World, is_failed, seconds};

#[test]
fn member_coordinates_approximate_simulated_rtt() {
    let mut world = World::seed(50);
    world.servers(8);
    world.start(
        9,
        GossipCoreConfig {
            coordinates: false,
            ..World::config(9, 9)
        },
        None,
    );
    world.join(9, 1).unwrap();
    world.run(seconds(600));
    assert!(world.nodes[&9].core.coordinate().is_none());
    // The one-way latency is 0.2 to 3 ms, so the median round-trip time is 3.2 ms.
    let place = |n: usize| world.nodes[&n].core.coordinate().unwrap();
    for a in 1..=8 {
        assert!(place(a).error < 0.8, "{:?}", place(a));
        assert!(world.nodes[&a].core.coordinate_counts().learned > 100);
        for b in 1..a {
            let rtt = place(a).distance(&place(b));
            assert!((0.001..0.010).contains(&rtt), "{a} to {b}: {rtt}");
        }
    }
    assert_eq!(world.count(is_failed), 0);
}

#[test]
fn unsolicited_coordinate_is_ignored() {
    let mut world = World::seed(51);
    world.servers(2);
    let far = weft_proto::coordinate::Coordinate {
        vector: [1.0; 8],
        ..Default::default()
    };
    let mut body = vec![2];
    body.extend([9; 16]);
    body.extend(far.numbers().iter().flat_map(|x| x.to_le_bytes()));
    let now = world.now;
    let from = SocketAddr::from(([10, 0, 0, 99], 8301));
    let core = &mut world.nodes.get_mut(&1).unwrap().core;
    let before = core.coordinate();
    assert!(core.handle_packet(now, from, &body), "it is understood");
    body.pop();
    assert!(!core.handle_packet(now, from, &body), "cut short");
    assert_eq!(core.coordinate(), before);
}
