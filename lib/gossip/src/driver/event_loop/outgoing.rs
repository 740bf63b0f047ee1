//! Outgoing TCP requests: state exchanges, fallback probes, clock skew measurements and duplicate ID queries.
//!
//! Each request runs in a separate task, which sends its result to the event loop as a command.

use std::net::SocketAddr;
use std::sync::{Arc, PoisonError};
use std::time::Duration;

use super::{GossipEventLoop, LoopControl, report};
use crate::core::TcpProbe;
use crate::driver::{DriverCommand, clock_skew, duplicate_id, exchange, resolve};
use crate::error::GossipError;
use crate::member::{GossipMember, GossipMemberStatus};

/// Maximum number of addresses tried per seed name.
const SEED_ADDRESSES_MAX: usize = 3;

impl GossipEventLoop {
    pub(super) fn sync(&mut self, peer: SocketAddr) {
        self.start_exchange(peer.to_string());
    }

    /// Spawns a task that exchanges state with an address or host name. The exchange is skipped if
    /// `OUTGOING_EXCHANGES_MAX` exchanges are already running, because the caller retries on a timer.
    pub(super) fn start_exchange(&mut self, name: String) {
        let Ok(permit) = Arc::clone(&self.outgoing_permits).try_acquire_owned() else {
            return;
        };
        let Some(commands) = self.commands.upgrade() else {
            return;
        };
        let published = Arc::clone(&self.published);
        let port = self.port;
        tokio::spawn(async move {
            let _permit = permit;
            let peers = match resolve(&name, port).await {
                Ok(peers) => peers,
                Err(error) => return tracing::debug!(%error, "cannot resolve a gossip seed"),
            };
            let own = published.local.load().socket_address();
            for peer in peers
                .into_iter()
                .filter(|p| *p != own)
                .take(SEED_ADDRESSES_MAX)
            {
                if let Err(error) =
                    exchange::exchange_with(peer, false, &commands, &published).await
                {
                    report(&error, peer, false);
                }
            }
        });
    }

    pub(super) fn probe_over_tcp(&self, probe: TcpProbe) {
        let Some(commands) = self.commands.upgrade() else {
            return;
        };
        let framer = self.published.framer.load_full();
        tokio::spawn(async move {
            // Use the node ID query as the probe, because older versions support it too.
            let process =
                duplicate_id::process_at(probe.address(), &framer, &probe.node_id()).await;
            if process.is_some_and(|process| probe.is_process(process.started)) {
                // The send only fails if the event loop has exited.
                let _ = commands.send(DriverCommand::TcpAck(probe)).await;
            }
        });
    }

    pub(super) fn tcp_ack(&mut self, now: Duration, probe: &TcpProbe) {
        if !self.core.handle_tcp_ack(now, probe) {
            return;
        }
        self.published.metrics.tcp_only_probes.add(1);
        let peer = probe.address();
        if self.datagram_warnings.should_log(now, (peer.ip(), "udp")) {
            tracing::warn!(reason = "gossip.udp_blocked", node.name = probe.node_name(), peer.addr = %peer, "a member responds over TCP, but not over UDP; it stays alive, but receives updates late: allow UDP to the gossip port in both directions");
        }
    }

    /// Spawns a task that measures the clock skew to one other member.
    pub(super) fn measure_clock_skew(&mut self) {
        let own = self.core.local().id;
        let members = self.published.members.load();
        let servers = self.published.servers.load();
        let Some(member) = self.clocks.next(&members, &servers, &own) else {
            return;
        };
        let Some(commands) = self.commands.upgrade() else {
            return;
        };
        let framer = self.published.framer.load_full();
        let clock = Arc::clone(&self.clock);
        tokio::spawn(async move {
            let peer = member.socket_address();
            if let Some(skew) = clock_skew::measure(peer, &framer, clock.as_ref()).await {
                // The send only fails if the event loop has exited.
                let _ = commands.send(DriverCommand::Clock { member, skew }).await;
            }
        });
    }

    pub(super) fn record_clock_skew(&mut self, member: &GossipMember, skew: clock_skew::ClockSkew) {
        // Discard the measurement if the member is no longer alive, because no later event would remove it.
        let current = self.core.member_named(&member.name);
        if !current.is_some_and(|m| m.id == member.id && m.status == GossipMemberStatus::Alive) {
            return;
        }
        self.clocks.record(member.id.clone(), skew);
        let metrics = &self.published.metrics;
        metrics.clock_skew_millis.set(self.clocks.worst_millis());
        let now = self.clock.monotonic();
        if skew.exceeds_threshold()
            && self
                .datagram_warnings
                .should_log(now, (member.address, "clock"))
        {
            let seconds = skew.ahead_millis as f64 / 1_000.0;
            tracing::warn!(reason = "clock.skew", node.name = %member.name, peer.addr = %member.socket_address(), ahead_seconds = seconds, bound = ?clock_skew::SKEW_WARNING_THRESHOLD, "this member's clock differs from ours: certificates and timeouts expire at different times on the two nodes; synchronize both clocks (NTP)");
        }
    }

    /// Queries the process that appears to use this node's ID. A response rules out an earlier, terminated process of
    /// this node.
    pub(super) fn query_duplicate_id(&self, elsewhere: SocketAddr) {
        let Ok(id) = uuid::Uuid::parse_str(&self.core.local().id) else {
            return;
        };
        let Some(commands) = self.commands.upgrade() else {
            return;
        };
        let framer = self.published.framer.load_full();
        tokio::spawn(async move {
            if let Some(process) = duplicate_id::process_at(elsewhere, &framer, &id).await {
                // The send only fails if the event loop has exited.
                let _ = commands.send(DriverCommand::DuplicateId(process)).await;
            }
        });
    }

    /// Decides whether this process must stop because `rival` uses the same node ID. Both processes apply the same
    /// deterministic rule.
    pub(super) fn resolve_duplicate_id(
        &self,
        rival: &duplicate_id::ProcessIdentity,
    ) -> LoopControl {
        let process = &self.published.process;
        if rival.address == process.address || !process.yields_to(rival) {
            return LoopControl::Go;
        }
        let local = self.core.local();
        tracing::error!(reason = "gossip.id_taken", node.id = %local.id, peer.addr = %rival.address, "stopping: this node's data_dir is a copy of a live node's");
        let fatal = GossipError::IdTaken {
            id: local.id,
            elsewhere: rival.address,
            own: process.address,
        };
        *self
            .published
            .fatal_error
            .lock()
            .unwrap_or_else(PoisonError::into_inner) = Some(fatal);
        LoopControl::Stop(None)
    }
}
