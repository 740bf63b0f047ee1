//! Updates network coordinates from probe round-trip times. Has no effect on failure detection.
//!
//! foca does not report probes, so [`crate::wire::WireCodec`] records the pings and acks that pass through it. Each ack
//! is followed by a small datagram with the sender's coordinate. Older versions drop that datagram as malformed.

use std::net::SocketAddr;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use weft_proto::coordinate::{Coordinate, DIMENSIONS};

use super::{GossipCore, KIND_COORDINATE};
use crate::swim_identity::{NodeId, SwimIdentity};
use crate::vivaldi::CoordinateUpdate;
use crate::wire::{ObservedProbes, lock};

/// Message that carries the sender's coordinate. Sent directly and never relayed.
#[derive(Debug, Serialize, Deserialize)]
struct CoordinateMessage {
    id: NodeId,
    numbers: [f64; DIMENSIONS + 3],
}

/// A probe that is still waiting for its ack or for the peer's coordinate.
#[derive(Debug)]
pub(super) struct CoordinateProbe {
    peer: SwimIdentity,
    number: u8,
    sent: Duration,
    took: Option<Duration>,
    place: Option<Coordinate>,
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

impl GossipCore {
    /// Returns this node's network coordinate, or `None` if `disable_coordinates` is set.
    #[must_use]
    pub fn coordinate(&self) -> Option<Coordinate> {
        self.config.coordinates.then(|| self.vivaldi.own())
    }

    /// Returns the coordinate update counters.
    #[must_use]
    pub fn coordinate_counts(&self) -> CoordinateCounts {
        self.coordinate_counts
    }

    /// Processes the pings and acks that passed through the codec since the last call.
    pub(super) fn process_probe_traffic(&mut self) {
        let passed = std::mem::take(&mut lock(&self.shared).observed_probes);
        self.track_probes(&passed);
        if self.config.coordinates {
            self.measure(passed);
        }
    }

    fn measure(&mut self, passed: ObservedProbes) {
        if let Some((peer, number)) = passed.pinged {
            self.probe = Some(CoordinateProbe {
                peer,
                number,
                sent: self.effects.now,
                took: None,
                place: None,
            });
        }
        if let Some((id, number)) = passed.acked
            && let Some(probe) = &mut self.probe
            && probe.peer.id == id
            && probe.number == number
            && probe.took.is_none()
        {
            probe.took = Some(self.effects.now.saturating_sub(probe.sent));
        }
        for to in passed.acked_pings_from {
            let place = CoordinateMessage {
                id: self.swim.identity().id,
                numbers: self.vivaldi.own().numbers(),
            };
            let data = postcard::to_stdvec(&place).expect("plain data always encodes");
            self.effects.send(to, KIND_COORDINATE, &data);
        }
        self.learn();
    }

    /// Handles a received coordinate. It is ignored unless it comes from the member currently being probed.
    pub(super) fn handle_coordinate(&mut self, from: SocketAddr, data: &[u8]) -> bool {
        let Ok(place) = postcard::from_bytes::<CoordinateMessage>(data) else {
            return false;
        };
        if let Some(probe) = &mut self.probe
            && probe.peer.id == place.id
            && probe.peer.address == from
        {
            probe.place = Some(Coordinate::from_numbers(place.numbers));
        }
        self.learn();
        true
    }

    fn learn(&mut self) {
        let Some(CoordinateProbe {
            peer,
            took: Some(took),
            place: Some(place),
            ..
        }) = &self.probe
        else {
            return;
        };
        let id = peer.id;
        let took = took.as_secs_f64();
        let place = *place;
        self.probe = None;
        let counts = &mut self.coordinate_counts;
        match self.vivaldi.learn(id, &place, took, &mut self.rng) {
            CoordinateUpdate::Moved => counts.learned += 1,
            CoordinateUpdate::Refused => {
                counts.refused += 1;
                return;
            }
            CoordinateUpdate::Reset => counts.resets += 1,
        }
        if self.config.peer_coordinates {
            let table = &self.table;
            self.peer_coordinates
                .retain(|id, _| table.get(id).is_some());
            self.peer_coordinates.insert(id, place);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::GossipCoreConfig;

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
