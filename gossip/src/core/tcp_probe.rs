//! Probes over TCP, for members that do not answer over UDP: many firewalls pass only one of the two.
//!
//! Owns: when such a probe is sent, and passing its result to foca as an ack.
//! Never: opens the connection; the driver does.

use std::net::SocketAddr;
use std::time::Duration;

use foca::{Codec, Header, Message};

use super::{GossipAction, GossipCore};
use crate::swim_identity::SwimIdentity;

/// Longest time between a process's choice of its first incarnation and its start time, in milliseconds.
const START_MILLIS_MAX: u64 = 1_000;

/// A probe that got no ack over UDP in time.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TcpProbe {
    peer: SwimIdentity,
    number: u8,
}

impl TcpProbe {
    /// Gossip address of the probed member.
    #[must_use]
    pub const fn address(&self) -> SocketAddr {
        self.peer.address
    }

    pub(crate) fn node_id(&self) -> uuid::Uuid {
        uuid::Uuid::from_bytes(self.peer.id)
    }

    pub(crate) fn node_name(&self) -> &str {
        &self.peer.name
    }

    /// Whether a process that started at this time of its wall clock is the probed one. A later process of the node may
    /// belong to another pool.
    pub(crate) const fn is_process(&self, started_millis: u64) -> bool {
        started_millis <= self.peer.incarnation.saturating_add(START_MILLIS_MAX)
    }
}

impl GossipCore {
    /// Requests a probe over TCP if the one in progress has no ack yet.
    pub(super) fn probe_over_tcp(&mut self) {
        if let Some((peer, number)) = self.failure_detector.unanswered_probe() {
            let probe = TcpProbe {
                peer: peer.clone(),
                number,
            };
            self.effects
                .actions
                .push_back(GossipAction::ProbeOverTcp(probe));
        }
    }

    /// The member has answered over TCP. Returns whether that was the only answer to the probe.
    pub fn handle_tcp_ack(&mut self, now: Duration, probe: &TcpProbe) -> bool {
        self.set_time(now);
        if self.failure_detector.unanswered_probe() != Some((&probe.peer, probe.number)) {
            return false;
        }
        let member = self
            .swim
            .iter_members()
            .find(|member| *member.id() == probe.peer);
        let Some(src_incarnation) = member.map(foca::Member::incarnation) else {
            return false;
        };
        let header = Header {
            src: probe.peer.clone(),
            src_incarnation,
            dst: self.swim.identity().clone(),
            message: Message::Ack(probe.number),
        };
        let mut packet = Vec::new();
        let is_acked = foca::PostcardCodec
            .encode_header(&header, &mut packet)
            .is_ok()
            && self.swim.handle_data(&packet, &mut self.effects).is_ok();
        self.settle();
        is_acked
    }
}
