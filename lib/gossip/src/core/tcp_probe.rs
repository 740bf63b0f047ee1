//! Fallback probes over TCP for members that do not respond over UDP, because many firewalls allow only one of the two
//! protocols.
//!
//! The driver opens the connection. A successful result is passed to foca as an ack.

use std::net::SocketAddr;
use std::time::Duration;

use foca::{Codec, Header, Message};

use super::{GossipAction, GossipCore};
use crate::swim_identity::SwimIdentity;

/// Maximum time, in milliseconds, by which a process's reported start time may be later than its initial incarnation,
/// which is also a timestamp.
const START_MILLIS_MAX: u64 = 1_000;

/// A TCP fallback probe for a member that did not acknowledge a UDP probe in time.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TcpProbe {
    peer: SwimIdentity,
    number: u8,
}

impl TcpProbe {
    /// Returns the gossip address of the probed member.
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

    /// Returns `true` if the process that started at wall-clock time `started_millis` is the probed process. A newer
    /// process on the same node may belong to a different pool.
    pub(crate) const fn is_process(&self, started_millis: u64) -> bool {
        started_millis <= self.peer.incarnation.saturating_add(START_MILLIS_MAX)
    }
}

impl GossipCore {
    /// Requests a TCP probe if the current probe has not been acknowledged yet.
    pub(super) fn probe_over_tcp(&mut self) {
        if let Some((peer, number)) = self.probes.unanswered_probe() {
            let probe = TcpProbe {
                peer: peer.clone(),
                number,
            };
            self.effects
                .actions
                .push_back(GossipAction::ProbeOverTcp(probe));
        }
    }

    /// Handles a successful TCP probe. Returns `true` if the probe was still unacknowledged over UDP.
    pub fn handle_tcp_ack(&mut self, now: Duration, probe: &TcpProbe) -> bool {
        self.set_time(now);
        if self.probes.unanswered_probe() != Some((&probe.peer, probe.number)) {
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
