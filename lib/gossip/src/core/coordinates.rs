//! Updates network coordinates from probe round-trip times. Has no effect on failure detection.
//!
//! foca does not report probes, so [`crate::wire::WireCodec`] records the pings and acks that pass through it. Each ack
//! is followed by a small datagram with the sender's coordinate. Older versions drop that datagram as malformed.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::Duration;

use rand::Rng;
use serde::{Deserialize, Serialize};
use weft_proto::coordinate::{Coordinate, DIMENSIONS};

use super::{FocaRuntime, GossipCore, KIND_COORDINATE};
use crate::member_table::MemberTable;
use crate::swim_identity::{NodeId, SwimIdentity};
use crate::vivaldi::{CoordinateUpdate, Vivaldi};
use crate::wire::{ObservedProbes, lock};

/// This node's coordinate, the measurement in progress, and the coordinates of other members.
#[derive(Debug)]
pub(super) struct CoordinateTracker {
    own_id: NodeId,
    vivaldi: Vivaldi,
    probe: Option<CoordinateProbe>,
    counts: CoordinateCounts,
    /// Coordinates of other members, as of the last probe of each member. `None` if they are not stored.
    peers: Option<BTreeMap<NodeId, Coordinate>>,
}

/// Message that carries the sender's coordinate. Sent directly and never relayed.
#[derive(Debug, Serialize, Deserialize)]
struct CoordinateMessage {
    id: NodeId,
    numbers: [f64; DIMENSIONS + 3],
}

/// A probe that is still waiting for its ack or for the peer's coordinate.
#[derive(Debug)]
struct CoordinateProbe {
    peer: SwimIdentity,
    number: u8,
    sent: Duration,
    took: Option<Duration>,
    coordinate: Option<Coordinate>,
}

/// Counters of coordinate updates.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct CoordinateCounts {
    /// Number of measurements that updated this node's coordinate.
    pub learned: u64,
    /// Number of measurements rejected because of an invalid round-trip time or coordinate.
    pub refused: u64,
    /// Number of times the coordinate was reset to the origin.
    pub resets: u64,
}

impl CoordinateTracker {
    pub(super) fn new(own_id: NodeId, stores_peers: bool) -> Self {
        Self {
            own_id,
            vivaldi: Vivaldi::default(),
            probe: None,
            counts: CoordinateCounts::default(),
            peers: stores_peers.then(BTreeMap::new),
        }
    }

    fn own(&self) -> Coordinate {
        self.vivaldi.own()
    }

    pub(super) fn peer(&self, id: &NodeId) -> Option<Coordinate> {
        self.peers.as_ref()?.get(id).copied()
    }

    /// Measures the round-trip time of this node's probe, and sends this node's coordinate to each member that was sent
    /// an ack.
    fn observe_probes(&mut self, observed: ObservedProbes, runtime: &mut FocaRuntime) {
        if let Some((peer, number)) = observed.pinged {
            self.probe = Some(CoordinateProbe {
                peer,
                number,
                sent: runtime.now,
                took: None,
                coordinate: None,
            });
        }
        if let Some((id, number)) = observed.acked
            && let Some(probe) = &mut self.probe
            && probe.peer.id == id
            && probe.number == number
            && probe.took.is_none()
        {
            probe.took = Some(runtime.now.saturating_sub(probe.sent));
        }
        for to in observed.acked_pings_from {
            let message = CoordinateMessage {
                id: self.own_id,
                numbers: self.own().numbers(),
            };
            let data = postcard::to_stdvec(&message).expect("plain data always encodes");
            runtime.send(to, KIND_COORDINATE, &data);
        }
    }

    /// Handles a received coordinate. It is ignored unless it comes from the member currently being probed. Returns
    /// `false` if the message is malformed.
    pub(super) fn handle_message(
        &mut self,
        from: SocketAddr,
        data: &[u8],
        table: &MemberTable,
        rng: &mut impl Rng,
    ) -> bool {
        let Ok(message) = postcard::from_bytes::<CoordinateMessage>(data) else {
            return false;
        };
        if let Some(probe) = &mut self.probe
            && probe.peer.id == message.id
            && probe.peer.address == from
        {
            probe.coordinate = Some(Coordinate::from_numbers(message.numbers));
        }
        self.update(table, rng);
        true
    }

    /// Updates this node's coordinate if both the ack and the coordinate of the probed member have arrived.
    fn update(&mut self, table: &MemberTable, rng: &mut impl Rng) {
        let Some(CoordinateProbe {
            peer,
            took: Some(took),
            coordinate: Some(coordinate),
            ..
        }) = &self.probe
        else {
            return;
        };
        let id = peer.id;
        let took = took.as_secs_f64();
        let coordinate = *coordinate;
        self.probe = None;
        match self.vivaldi.learn(id, &coordinate, took, rng) {
            CoordinateUpdate::Moved => self.counts.learned += 1,
            CoordinateUpdate::Refused => {
                self.counts.refused += 1;
                return;
            }
            CoordinateUpdate::Reset => self.counts.resets += 1,
        }
        if let Some(peers) = &mut self.peers {
            peers.retain(|id, _| table.get(id).is_some());
            peers.insert(id, coordinate);
        }
    }
}

impl GossipCore {
    /// Returns this node's network coordinate, or `None` if `disable_coordinates` is set.
    #[must_use]
    pub fn coordinate(&self) -> Option<Coordinate> {
        self.config.coordinates.then(|| self.coordinates.own())
    }

    /// Returns the coordinate update counters.
    #[must_use]
    pub fn coordinate_counts(&self) -> CoordinateCounts {
        self.coordinates.counts
    }

    /// Processes the pings and acks that passed through the codec since the last call.
    pub(super) fn process_probe_traffic(&mut self) {
        let observed = std::mem::take(&mut lock(&self.shared).observed_probes);
        self.track_probes(&observed);
        if self.config.coordinates {
            self.coordinates.observe_probes(observed, &mut self.effects);
            self.coordinates.update(&self.table, &mut self.rng);
        }
    }
}

#[cfg(test)]
mod tests {
    use rand::SeedableRng;
    use rand::rngs::StdRng;

    use super::*;
    use crate::config::GossipCoreConfig;
    use crate::core::GossipAction;
    use crate::core::test_support::{peer, seconds, table_of};

    const RTT: Duration = Duration::from_millis(10);

    /// Returns the coordinate message that node 2 sends after acknowledging a ping from node 1.
    fn message_from_peer() -> Vec<u8> {
        let mut runtime = FocaRuntime::default();
        let observed = ObservedProbes {
            acked_pings_from: vec![peer(1).address],
            ..ObservedProbes::default()
        };
        CoordinateTracker::new(peer(2).id, false).observe_probes(observed, &mut runtime);
        let Some(GossipAction::Send { to, body }) = runtime.actions.pop_front() else {
            panic!("no coordinate was sent");
        };
        assert_eq!((to, body[0]), (peer(1).address, KIND_COORDINATE));
        body[1..].to_vec()
    }

    /// Returns the tracker of node 1 after node 2 has acknowledged a probe within `rtt`.
    fn tracker_after_ack(rtt: Duration, stores_peers: bool) -> CoordinateTracker {
        let mut tracker = CoordinateTracker::new(peer(1).id, stores_peers);
        let mut runtime = FocaRuntime::default();
        let ping = ObservedProbes {
            pinged: Some((peer(2), 7)),
            ..ObservedProbes::default()
        };
        tracker.observe_probes(ping, &mut runtime);
        runtime.now += rtt;
        let ack = ObservedProbes {
            acked: Some((peer(2).id, 7)),
            ..ObservedProbes::default()
        };
        tracker.observe_probes(ack, &mut runtime);
        tracker
    }

    fn receive(tracker: &mut CoordinateTracker, from: u8, data: &[u8]) -> bool {
        let mut rng = StdRng::seed_from_u64(1);
        tracker.handle_message(peer(from).address, data, &table_of(&[2]), &mut rng)
    }

    #[test]
    fn coordinate_is_updated_once_per_probe() {
        let mut tracker = tracker_after_ack(RTT, false);
        for _ in 0..2 {
            assert!(receive(&mut tracker, 2, &message_from_peer()));
        }
        assert_eq!(tracker.counts.learned, 1);
        assert_ne!(tracker.own(), Coordinate::default());
    }

    #[test]
    fn peer_coordinate_is_stored_only_when_enabled() {
        for stores_peers in [false, true] {
            let mut tracker = tracker_after_ack(RTT, stores_peers);
            assert!(receive(&mut tracker, 2, &message_from_peer()));
            assert_eq!(tracker.peer(&peer(2).id).is_some(), stores_peers);
        }
    }

    #[test]
    fn malformed_message_or_wrong_sender_does_not_update_coordinate() {
        let mut tracker = tracker_after_ack(RTT, true);
        assert!(!receive(&mut tracker, 2, &[1, 2, 3]));
        assert!(receive(&mut tracker, 3, &message_from_peer()));
        assert_eq!(tracker.counts, CoordinateCounts::default());
    }

    #[test]
    fn implausible_round_trip_time_is_rejected() {
        let mut tracker = tracker_after_ack(seconds(60), true);
        assert!(receive(&mut tracker, 2, &message_from_peer()));
        assert_eq!((tracker.counts.learned, tracker.counts.refused), (0, 1));
        assert_eq!(tracker.peer(&peer(2).id), None);
    }

    #[test]
    fn probe_traffic_does_not_accumulate_without_coordinates() {
        let address: SocketAddr = "127.0.0.1:8301".parse().unwrap();
        let id = "00000000-0000-0000-0000-000000000001";
        let config = GossipCoreConfig {
            coordinates: false,
            ..GossipCoreConfig::new("n1", id, "dc1", address)
        };
        let mut core = GossipCore::new(config, Duration::ZERO, 7).unwrap();
        lock(&core.shared)
            .observed_probes
            .acked_pings_from
            .push(address);
        core.process_probe_traffic();
        assert!(
            lock(&core.shared)
                .observed_probes
                .acked_pings_from
                .is_empty()
        );
    }
}
