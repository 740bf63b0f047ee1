//! Lifeguard extensions to failure detection: suspicion confirmations, nacks for indirect probes, and the local health
//! score.
//!
//! foca passes its suspicion timers to this module, which decides when they fire. foca then declares the suspect down
//! if it has not refuted the suspicion.
//!
//! See Dadgar et al., "Lifeguard: local health awareness for more accurate failure detection" (2018).

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use foca::Timer;
use serde::{Deserialize, Serialize};
use weft_proto::duration_histogram::DurationHistogram;

use super::{CoreTimer, GossipCore, KIND_NACK, KIND_NOTICE, MembershipPhase};
use crate::config::{ACCUSERS_MAX, CONFIRMATIONS};
use crate::member::GossipMemberStatus;
use crate::swim_identity::{NodeId, SwimIdentity};
use crate::wire::{Accusation, GossipNotice, ObservedProbes, lock};

/// Maximum local health score; probe intervals are multiplied by score + 1.
const HEALTH_MAX: u8 = 8;
/// Maximum number of indirect probes in progress on behalf of other members.
const INDIRECT_PROBES_MAX: usize = 256;

/// State of one suspicion.
#[derive(Debug)]
pub(super) struct MemberSuspicion {
    /// The suspect's (node incarnation, SWIM incarnation).
    incarnations: (u64, u16),
    /// Members that have reported the suspect, and the arrival time of each report.
    pub(super) accusers: BTreeMap<NodeId, Duration>,
    /// Number of members that sent a nack for this node's failed probe, confirming that they cannot reach the suspect
    /// either.
    witnesses: usize,
    /// Start time and timer queue key of the local suspicion timer.
    timer: Option<(Duration, (Duration, u64))>,
}

impl MemberSuspicion {
    /// Returns the time at which this node declares the suspect failed, or `None` if the timer is not running.
    pub(super) fn due(&self) -> Option<Duration> {
        self.timer.map(|(_, (at, _))| at)
    }
}

/// The probe in progress.
#[derive(Debug)]
struct ProbeRound {
    peer: SwimIdentity,
    number: u8,
    sent: Duration,
    acked: Option<Duration>,
    intermediaries: usize,
    nacks: BTreeSet<NodeId>,
}

/// Result of the last probe of a member.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct ProbeResult {
    pub(super) at: Duration,
    /// Round-trip time; `None` if neither a direct nor an indirect ack arrived in time.
    pub(super) took: Option<Duration>,
    /// Number of consecutive probes without an ack, including this probe.
    pub(super) missed: u16,
}

/// State of the failure detector: suspicions, probes and local health. See the module documentation.
#[derive(Debug, Default)]
pub(super) struct FailureDetector {
    pub(super) suspicions: BTreeMap<NodeId, MemberSuspicion>,
    /// For each failed member, its node incarnation and the members that had reported it as suspect, with the time of
    /// each report.
    pub(super) confirmed: BTreeMap<NodeId, (u64, BTreeMap<NodeId, Duration>)>,
    pub(super) probed: BTreeMap<NodeId, ProbeResult>,
    round: Option<ProbeRound>,
    indirect_probes: BTreeSet<(NodeId, SocketAddr, u8)>,
    health: u8,
    late_wakeups: u64,
}

impl FailureDetector {
    /// Returns `true` if a member is suspected or has missed a direct probe, or if the local health score is degraded.
    pub(super) fn suspects_failure(&self) -> bool {
        let is_overdue = |round: &ProbeRound| round.acked.is_none() && round.intermediaries > 0;
        self.health > 0
            || !self.suspicions.is_empty()
            || self.round.as_ref().is_some_and(is_overdue)
    }

    /// Returns the target and sequence number of the current probe, if it has not been acknowledged yet.
    pub(super) fn unanswered_probe(&self) -> Option<(&SwimIdentity, u8)> {
        let round = self.round.as_ref().filter(|round| round.acked.is_none())?;
        Some((&round.peer, round.number))
    }
}

/// Negative acknowledgement from an intermediary that could not reach the probe target either. Sent directly and never
/// relayed.
#[derive(Debug, Serialize, Deserialize)]
struct ProbeNack {
    target: NodeId,
    number: u8,
}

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
            ..self.counts
        }
    }

    /// Returns the histogram of probe durations. A probe lasts until its ack arrives or, without an ack, until the next
    /// probe starts.
    #[must_use]
    pub fn probe_durations(&self) -> Arc<DurationHistogram> {
        Arc::clone(&self.probe_durations)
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
            suspicions: self.failure_detector.suspicions.len(),
            accusations: lock(&self.shared).accused.len(),
            indirect_probes: self.failure_detector.indirect_probes.len(),
        }
    }

    /// Returns the local health score (Lifeguard). 0 is healthy, and each point adds one probe interval to the time
    /// between probes.
    #[must_use]
    pub fn health_score(&self) -> u8 {
        self.failure_detector.health
    }

    /// Returns how often timers fired late because this node was suspended or starved of CPU.
    #[must_use]
    pub fn late_turns(&self) -> u64 {
        self.failure_detector.late_wakeups
    }

    /// Returns the number of members currently suspected.
    #[must_use]
    pub fn suspects(&self) -> usize {
        self.failure_detector.suspicions.len()
    }

    /// Updates the probe state from the messages observed by the codec. Covers this node's probes and indirect probes
    /// on behalf of other members.
    pub(super) fn track_probes(&mut self, passed: &ObservedProbes) {
        let now = self.effects.now;
        if let Some(sender) = &passed.sender {
            self.send_newer_incarnation(sender);
        }
        if let Some(round) = &mut self.failure_detector.round {
            let direct = passed
                .acked
                .is_some_and(|(id, number)| id == round.peer.id && number == round.number);
            if (direct || passed.forwarded_acks.contains(&round.number)) && round.acked.is_none() {
                round.acked = Some(now.saturating_sub(round.sent));
            }
            round.intermediaries += passed.indirect_requests;
        }
        if let Some((peer, number)) = &passed.pinged {
            self.end_probe();
            self.counts.slow_probes += u64::from(self.effects.probe_interval_factor > 1);
            self.failure_detector.round = Some(ProbeRound {
                peer: peer.clone(),
                number: *number,
                sent: now,
                acked: None,
                intermediaries: 0,
                nacks: BTreeSet::new(),
            });
            self.notify_suspect(&peer.clone());
        }
        for (target, origin, number) in &passed.indirect_probes {
            if self.failure_detector.indirect_probes.len() < INDIRECT_PROBES_MAX {
                let indirect_probe = (target.id, *origin, *number);
                self.failure_detector.indirect_probes.insert(indirect_probe);
                // Use a shorter timeout, so that the nack arrives before the requester's probe ends.
                let time_limit = self.config.timing.probe_timeout.mul_f64(0.75);
                self.effects
                    .after(time_limit, CoreTimer::NackDeadline(indirect_probe));
            }
        }
        for id in &passed.indirect_acks {
            self.failure_detector
                .indirect_probes
                .retain(|(target, _, _)| target != id);
        }
    }

    /// Ends the probe in progress and updates the local health score.
    fn end_probe(&mut self) {
        let Some(round) = self.failure_detector.round.take() else {
            return;
        };
        let without_answer = self.effects.now.saturating_sub(round.sent);
        self.probe_durations
            .observe(round.acked.unwrap_or(without_answer));
        let before = self.failure_detector.probed.get(&round.peer.id);
        let seen = ProbeResult {
            at: round.sent,
            took: round.acked,
            missed: match round.acked {
                Some(_) => 0,
                None => before.map_or(1, |before| before.missed.saturating_add(1)),
            },
        };
        self.failure_detector.probed.insert(round.peer.id, seen);
        if round.acked.is_some() {
            self.adjust_health(-1);
        } else if round.intermediaries > round.nacks.len() {
            // Missing nacks indicate that the intermediaries are unreachable too, so the problem may be local.
            self.adjust_health((round.intermediaries - round.nacks.len()) as i16);
        }
    }

    fn adjust_health(&mut self, change: i16) {
        let health =
            (i16::from(self.failure_detector.health) + change).clamp(0, i16::from(HEALTH_MAX));
        self.failure_detector.health = health as u8;
        self.effects.probe_interval_factor = u32::from(self.failure_detector.health) + 1;
    }

    /// Sends a nack to the requester of an indirect probe that got no ack.
    pub(super) fn on_nack_deadline(&mut self, indirect_probe: (NodeId, SocketAddr, u8)) {
        if self
            .failure_detector
            .indirect_probes
            .remove(&indirect_probe)
        {
            let (target, origin, number) = indirect_probe;
            let data = postcard::to_stdvec(&ProbeNack { target, number });
            let data = data.expect("plain data always encodes");
            self.effects.send(origin, KIND_NACK, &data);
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
        if let Some(witness) = witness
            && let Some(round) = &mut self.failure_detector.round
            && (round.peer.id, round.number) == (nack.target, nack.number)
            && round.nacks.len() < round.intermediaries
        {
            round.nacks.insert(witness);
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
            let incarnations = (member_id.incarnation, *incarnation);
            let nacks = self.failure_detector.round.as_ref();
            let nacks = nacks
                .filter(|r| r.peer.id == suspect.id)
                .map_or(0, |r| r.nacks.len());
            let now = self.effects.now;
            let own = self.swim.identity().id;
            let suspicion = self.suspicion_of(suspect.id, incarnations);
            if suspicion.incarnations != incarnations {
                continue; // the suspicion has already been refuted
            }
            suspicion.accusers.insert(own, now);
            suspicion.witnesses = suspicion.witnesses.max(nacks);
            let since = match suspicion.timer.take() {
                Some((since, key)) => {
                    self.effects.timers.remove(&key);
                    since
                }
                None => now,
            };
            let due = self.deadline(&suspect.id, since);
            let key = self.effects.at(due, CoreTimer::Swim(timer));
            self.suspicion_of(suspect.id, incarnations).timer = Some((since, key));
            self.gossip_notice(
                &GossipNotice::Accuse(self.accusation(&suspect, incarnations)).encode(),
            );
            self.notify_suspect(&suspect);
        }
    }

    fn accusation(&self, suspect: &SwimIdentity, incarnations: (u64, u16)) -> Accusation {
        Accusation {
            id: suspect.id,
            incarnation: incarnations.0,
            swim_incarnation: incarnations.1,
            by: self.swim.identity().id,
        }
    }

    /// Returns the suspicion state for a member, creating it if needed. A newer incarnation resets the state.
    fn suspicion_of(&mut self, id: NodeId, incarnations: (u64, u16)) -> &mut MemberSuspicion {
        let fresh = || MemberSuspicion {
            incarnations,
            accusers: BTreeMap::new(),
            witnesses: 0,
            timer: None,
        };
        let known = self.failure_detector.suspicions.get(&id);
        if known.is_none_or(|known| known.incarnations < incarnations) {
            self.counts.suspect += 1;
        }
        let suspicion = self
            .failure_detector
            .suspicions
            .entry(id)
            .or_insert_with(fresh);
        if suspicion.incarnations < incarnations {
            // foca ignores the old timer because the incarnation differs.
            *suspicion = fresh();
        }
        suspicion
    }

    /// Returns the deadline for the suspect to refute. Each confirmation from another member moves the deadline
    /// earlier.
    fn deadline(&self, id: &NodeId, since: Duration) -> Duration {
        let agreeing = self.failure_detector.suspicions.get(id).map_or(0, |s| {
            let own = self.swim.identity().id;
            s.witnesses + s.accusers.keys().filter(|by| **by != own).count()
        });
        let members = self.swim.num_members() + 1;
        let time_limit = self.config.timing.suspicion_after(members, agreeing);
        // If the local health score is degraded, extend the timeout unless enough other members have confirmed the
        // suspicion.
        if agreeing < CONFIRMATIONS {
            since + time_limit * self.effects.probe_interval_factor
        } else {
            since + time_limit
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
        let incarnations = (accusation.incarnation, accusation.swim_incarnation);
        let current = self.table.get(&accusation.id).is_some_and(|r| {
            r.member.status.is_active() && r.peer.incarnation == accusation.incarnation
        });
        if !current {
            return;
        }
        let now = self.effects.now;
        let suspicion = self.suspicion_of(accusation.id, incarnations);
        if suspicion.incarnations != incarnations || suspicion.accusers.len() >= ACCUSERS_MAX {
            return;
        }
        suspicion.accusers.insert(accusation.by, now);
        let Some((since, key)) = suspicion.timer.take() else {
            return;
        };
        let Some(due) = self.effects.timers.remove(&key) else {
            return;
        };
        let at = self.deadline(&accusation.id, since).max(now);
        let key = self.effects.at(at, due);
        self.suspicion_of(accusation.id, incarnations).timer = Some((since, key));
    }

    /// Notifies `peer` directly if it is suspected, so that it can refute the suspicion as early as possible.
    fn notify_suspect(&mut self, peer: &SwimIdentity) {
        let Some(suspicion) = self.failure_detector.suspicions.get(&peer.id) else {
            return;
        };
        if suspicion.incarnations.0 == peer.incarnation {
            let notice = GossipNotice::Accuse(self.accusation(peer, suspicion.incarnations));
            self.effects
                .send(peer.address, KIND_NOTICE, &notice.encode());
        }
    }

    /// Clears the suspicion timers after foca has restarted its timers, which invalidates them.
    pub(super) fn clear_suspicion_timers(&mut self) {
        let suspicions = self.failure_detector.suspicions.values_mut();
        suspicions.for_each(|suspicion| suspicion.timer = None);
    }

    /// Removes suspicions that were refuted or confirmed, and the probe results of removed members.
    pub(super) fn prune_suspicions(&mut self) {
        let table = &self.table;
        let swim = &self.swim;
        self.failure_detector
            .probed
            .retain(|id, _| table.get(id).is_some());
        let has_failed = |id: &NodeId, incarnation: u64| {
            table.get(id).is_some_and(|r| {
                r.member.status == GossipMemberStatus::Failed && r.peer.incarnation == incarnation
            })
        };
        self.failure_detector
            .confirmed
            .retain(|id, (incarnation, _)| has_failed(id, *incarnation));
        if self.failure_detector.suspicions.is_empty() {
            return;
        }
        let suspects: BTreeMap<NodeId, (u64, u16)> = swim
            .iter_members()
            .filter(|m| m.state() == foca::State::Suspect)
            .map(|m| (m.id().id, (m.id().incarnation, m.incarnation())))
            .collect();
        let mut stale = Vec::new();
        let confirmed = &mut self.failure_detector.confirmed;
        self.failure_detector.suspicions.retain(|id, suspicion| {
            let stands = suspects.get(id) == Some(&suspicion.incarnations);
            if !stands {
                stale.extend(suspicion.timer.map(|(_, key)| key));
                if has_failed(id, suspicion.incarnations.0) {
                    let accusers = std::mem::take(&mut suspicion.accusers);
                    confirmed.insert(*id, (suspicion.incarnations.0, accusers));
                }
            }
            stands
        });
        for key in stale {
            self.effects.timers.remove(&key);
        }
    }

    /// Handles timers that fired late because this node was suspended or starved of CPU. Postpones the failure
    /// detection timers and raises the local health score.
    pub(super) fn on_late_timers(&mut self, late: Duration) {
        self.failure_detector.late_wakeups += 1;
        self.adjust_health(1);
        tracing::debug!(
            late_ms = late.as_millis(),
            health = self.failure_detector.health,
            "gossip timers late"
        );
        let moved = self.effects.postpone(late);
        for suspicion in self.failure_detector.suspicions.values_mut() {
            if let Some((since, key)) = &mut suspicion.timer
                && let Some(new) = moved.get(key)
            {
                *since += late;
                *key = *new;
            }
        }
    }
}
