//! Lifeguard extensions to failure detection: suspicion confirmations, nacks for indirect probes, and the local health
//! score.
//!
//! This module connects foca to [`super::probe_tracker`] and [`super::suspicion_table`], which hold the state. The
//! suspicion table decides when foca's suspicion timers fire. foca then declares the suspect down if it has not refuted
//! the suspicion.
//!
//! See Dadgar et al., "Lifeguard: local health awareness for more accurate failure detection" (2018).

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use foca::Timer;
use weft_proto::duration_histogram::DurationHistogram;

use super::probe_tracker::{IndirectProbe, ProbeNack};
use super::suspicion_table::SuspectIncarnations;
use super::{CoreTimer, GossipCore, KIND_NACK, KIND_NOTICE, MembershipPhase};
use crate::swim_identity::{NodeId, SwimIdentity};
use crate::wire::{Accusation, GossipNotice, ObservedProbes, lock};

/// Current sizes of the core's collections, all of which are bounded.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct GossipCoreLoad {
    /// Members in the table.
    pub members: usize,
    pub timers: usize,
    /// Actions that the driver has not taken yet.
    pub actions: usize,
    /// SWIM updates waiting to be gossiped.
    pub updates: usize,
    /// Notices waiting to be gossiped.
    pub notices: usize,
    pub suspicions: usize,
    /// Number of suspicion reports stored for deduplication.
    pub accusations: usize,
    /// Indirect probes in progress on behalf of other members.
    pub indirect_probes: usize,
}

/// Counters of status changes of other members, as seen by this node.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct SwimCounts {
    /// Number of times a member joined or came up with a new incarnation.
    pub alive: u64,
    /// Number of times a member became a suspect.
    pub suspect: u64,
    /// Number of times a member was declared dead.
    pub dead: u64,
    /// Number of times a member rejoined within a minute of failing.
    pub flaps: u64,
    /// Number of probes started while the probe interval was increased by a degraded local health score.
    pub slow_probes: u64,
}

impl GossipCore {
    /// Returns the counters of member status changes and slow probes.
    #[must_use]
    pub fn swim_counts(&self) -> SwimCounts {
        SwimCounts {
            flaps: self.table.flaps,
            suspect: self.suspicions.total(),
            slow_probes: self.probes.slow_probes(),
            ..self.counts
        }
    }

    /// Returns the histogram of probe durations. A probe lasts until its ack arrives or, without an ack, until the next
    /// probe starts.
    #[must_use]
    pub fn probe_durations(&self) -> Arc<DurationHistogram> {
        self.probes.durations()
    }

    /// Returns the current sizes of the core's collections.
    #[must_use]
    pub fn load(&self) -> GossipCoreLoad {
        GossipCoreLoad {
            members: self.table.len(),
            timers: self.effects.timers.len(),
            actions: self.effects.actions.len(),
            updates: self.swim.updates_backlog(),
            notices: self.swim.custom_broadcast_backlog(),
            suspicions: self.suspicions.len(),
            accusations: lock(&self.shared).accused.len(),
            indirect_probes: self.probes.indirect_probe_count(),
        }
    }

    /// Returns the local health score (Lifeguard). 0 is healthy, and each point adds one probe interval to the time
    /// between probes.
    #[must_use]
    pub fn health_score(&self) -> u8 {
        self.probes.health_score()
    }

    /// Returns how often timers fired late because this node was suspended or starved of CPU.
    #[must_use]
    pub fn late_turns(&self) -> u64 {
        self.probes.late_wakeups()
    }

    /// Returns the number of members currently suspected.
    #[must_use]
    pub fn suspects(&self) -> usize {
        self.suspicions.len()
    }

    /// Updates the probe state from the messages observed by the codec. Covers this node's probes and indirect probes
    /// on behalf of other members.
    pub(super) fn track_probes(&mut self, observed: &ObservedProbes) {
        let now = self.effects.now;
        if let Some(sender) = &observed.sender {
            self.send_newer_incarnation(sender);
        }
        self.probes.update_probe(now, observed);
        if let Some((peer, number)) = &observed.pinged {
            self.probes.start_probe(now, peer, *number);
            self.effects.probe_interval_factor = self.probes.interval_factor();
            self.notify_suspect(peer);
        }
        for (target, requester, number) in &observed.indirect_probes {
            let probe = IndirectProbe {
                target: target.id,
                requester: *requester,
                number: *number,
            };
            if self.probes.start_indirect_probe(probe) {
                // Use a shorter timeout, so that the nack arrives before the requester's probe ends.
                let time_limit = self.config.timing.probe_timeout.mul_f64(0.75);
                self.effects
                    .after(time_limit, CoreTimer::NackDeadline(probe));
            }
        }
        for target in &observed.indirect_acks {
            self.probes.record_indirect_ack(target);
        }
    }

    /// Sends a nack to the requester of an indirect probe that got no ack.
    pub(super) fn on_nack_deadline(&mut self, probe: IndirectProbe) {
        if let Some(nack) = self.probes.expire_indirect_probe(&probe) {
            let data = postcard::to_stdvec(&nack).expect("plain data always encodes");
            self.effects.send(probe.requester, KIND_NACK, &data);
        }
    }

    /// Handles a nack, which reports that the sender cannot reach the target of the current probe either.
    pub(super) fn handle_nack(&mut self, from: SocketAddr, data: &[u8]) -> bool {
        let Ok(nack) = postcard::from_bytes::<ProbeNack>(data) else {
            return false;
        };
        let active = |id: &NodeId| {
            self.table
                .get(id)
                .is_some_and(|r| r.member.status.is_active())
        };
        let witness = self
            .table
            .id_at(from)
            .filter(|id| *id != nack.target && active(id));
        if let Some(witness) = witness {
            self.probes.record_nack(witness, &nack);
        }
        true
    }

    /// Starts a suspicion for each failed probe: sets the timer, gossips the accusation and notifies the
    /// suspect.
    pub(super) fn start_suspicions(&mut self) {
        for timer in std::mem::take(&mut self.effects.suspected) {
            let Timer::ChangeSuspectToDown {
                member_id,
                incarnation,
                ..
            } = &timer
            else {
                continue;
            };
            let suspect = member_id.clone();
            let accusation = Accusation {
                id: suspect.id,
                incarnation: suspect.incarnation,
                swim_incarnation: *incarnation,
                by: self.swim.identity().id,
            };
            let nacks = self.probes.nack_count(&suspect.id);
            let pool_size = self.swim.num_members() + 1;
            let timer = CoreTimer::Swim(timer);
            if self
                .suspicions
                .start(&accusation, nacks, timer, pool_size, &mut self.effects)
            {
                self.gossip_notice(&GossipNotice::Accuse(accusation).encode());
                self.notify_suspect(&suspect);
            }
        }
    }

    /// Handles a suspicion report about another member or about this node.
    pub(super) fn handle_accusation(&mut self, accusation: Accusation) {
        let own = self.swim.identity().clone();
        if accusation.id == own.id {
            if accusation.incarnation == own.incarnation && self.phase == MembershipPhase::Running {
                // Pass the suspicion to foca, which refutes it with a higher incarnation if it has not done so already.
                self.apply(
                    foca::Member::new(own, accusation.swim_incarnation, foca::State::Suspect),
                    true,
                );
            }
            return;
        }
        let current = self.table.get(&accusation.id).is_some_and(|r| {
            r.member.status.is_active() && r.peer.incarnation == accusation.incarnation
        });
        if current {
            let pool_size = self.swim.num_members() + 1;
            self.suspicions
                .confirm(&accusation, pool_size, &mut self.effects);
        }
    }

    /// Notifies `peer` directly if it is suspected, so that it can refute the suspicion as early as possible.
    fn notify_suspect(&mut self, peer: &SwimIdentity) {
        if let Some(accusation) = self.suspicions.accusation_of(peer) {
            let notice = GossipNotice::Accuse(accusation);
            self.effects
                .send(peer.address, KIND_NOTICE, &notice.encode());
        }
    }

    /// Removes suspicions that were refuted or confirmed, and the probe results of removed members.
    pub(super) fn prune_suspicions(&mut self) {
        self.probes.prune(&self.table);
        let suspects = self
            .swim
            .iter_members()
            .filter(|member| member.state() == foca::State::Suspect)
            .map(|member| {
                let incarnations = SuspectIncarnations {
                    node: member.id().incarnation,
                    swim: member.incarnation(),
                };
                (member.id().id, incarnations)
            });
        self.suspicions
            .prune(suspects, &self.table, &mut self.effects);
    }

    /// Handles timers that fired late because this node was suspended or starved of CPU. Postpones the failure
    /// detection timers and raises the local health score.
    pub(super) fn on_late_timers(&mut self, late: Duration) {
        self.probes.record_late_wakeup();
        self.effects.probe_interval_factor = self.probes.interval_factor();
        tracing::debug!(
            late_ms = late.as_millis(),
            health = self.probes.health_score(),
            "gossip timers late"
        );
        let moved = self.effects.postpone(late);
        self.suspicions.postpone(late, &moved);
    }
}
