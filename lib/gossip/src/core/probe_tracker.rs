//! Tracks this node's probes and the indirect probes that it sends for other members, and derives the local health
//! score (Lifeguard) from the results.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use weft_proto::duration_histogram::DurationHistogram;

use crate::member_table::MemberTable;
use crate::swim_identity::{NodeId, SwimIdentity};
use crate::wire::ObservedProbes;

/// Maximum local health score; probe intervals are multiplied by score + 1.
const HEALTH_MAX: u8 = 8;
/// Maximum number of indirect probes in progress on behalf of other members.
const INDIRECT_PROBES_MAX: usize = 256;

/// Probes in progress, the last probe result of each member, and the local health score.
#[derive(Debug, Default)]
pub(super) struct ProbeTracker {
    round: Option<ProbeRound>,
    results: BTreeMap<NodeId, ProbeResult>,
    indirect_probes: BTreeSet<IndirectProbe>,
    health: u8,
    durations: Arc<DurationHistogram>,
    slow_probes: u64,
    late_wakeups: u64,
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

/// A probe that this node sends on behalf of another member.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct IndirectProbe {
    pub(super) target: NodeId,
    pub(super) requester: SocketAddr,
    /// Sequence number of the requester's probe.
    pub(super) number: u8,
}

/// Negative acknowledgement from an intermediary that could not reach the probe target either. Sent directly and never
/// relayed.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct ProbeNack {
    pub(super) target: NodeId,
    pub(super) number: u8,
}

impl ProbeTracker {
    pub(super) fn health_score(&self) -> u8 {
        self.health
    }

    /// Returns the multiplier for probe intervals and timeouts.
    pub(super) fn interval_factor(&self) -> u32 {
        u32::from(self.health) + 1
    }

    pub(super) fn durations(&self) -> Arc<DurationHistogram> {
        Arc::clone(&self.durations)
    }

    /// Returns the number of probes that were started while the local health score was degraded.
    pub(super) fn slow_probes(&self) -> u64 {
        self.slow_probes
    }

    pub(super) fn late_wakeups(&self) -> u64 {
        self.late_wakeups
    }

    pub(super) fn indirect_probe_count(&self) -> usize {
        self.indirect_probes.len()
    }

    pub(super) fn last_result(&self, id: &NodeId) -> Option<&ProbeResult> {
        self.results.get(id)
    }

    /// Returns `true` if a member has missed a direct probe, or if the local health score is degraded.
    pub(super) fn suspects_failure(&self) -> bool {
        let is_overdue = |round: &ProbeRound| round.acked.is_none() && round.intermediaries > 0;
        self.health > 0 || self.round.as_ref().is_some_and(is_overdue)
    }

    /// Returns the target and sequence number of the current probe, if it has not been acknowledged yet.
    pub(super) fn unanswered_probe(&self) -> Option<(&SwimIdentity, u8)> {
        let round = self.round.as_ref().filter(|round| round.acked.is_none())?;
        Some((&round.peer, round.number))
    }

    /// Returns the number of nacks for the current probe, or 0 if `target` is not being probed.
    pub(super) fn nack_count(&self, target: &NodeId) -> usize {
        self.round
            .as_ref()
            .filter(|round| round.peer.id == *target)
            .map_or(0, |round| round.nacks.len())
    }

    /// Ends the probe in progress, which updates the local health score, and starts a probe of `peer`.
    pub(super) fn start_probe(&mut self, now: Duration, peer: &SwimIdentity, number: u8) {
        self.end_probe(now);
        self.slow_probes += u64::from(self.health > 0);
        self.round = Some(ProbeRound {
            peer: peer.clone(),
            number,
            sent: now,
            acked: None,
            intermediaries: 0,
            nacks: BTreeSet::new(),
        });
    }

    /// Updates the probe in progress with the observed acks and indirect probe requests.
    pub(super) fn update_probe(&mut self, now: Duration, observed: &ObservedProbes) {
        let Some(round) = &mut self.round else {
            return;
        };
        let direct = observed.acked == Some((round.peer.id, round.number));
        if (direct || observed.forwarded_acks.contains(&round.number)) && round.acked.is_none() {
            round.acked = Some(now.saturating_sub(round.sent));
        }
        round.intermediaries += observed.indirect_requests;
    }

    /// Records a nack from `witness` if it refers to the probe in progress. A probe accepts at most as many nacks as it
    /// has intermediaries.
    pub(super) fn record_nack(&mut self, witness: NodeId, nack: &ProbeNack) {
        if let Some(round) = &mut self.round
            && (round.peer.id, round.number) == (nack.target, nack.number)
            && round.nacks.len() < round.intermediaries
        {
            round.nacks.insert(witness);
        }
    }

    /// Starts tracking an indirect probe. Returns `false` if too many indirect probes are in progress.
    pub(super) fn start_indirect_probe(&mut self, probe: IndirectProbe) -> bool {
        if self.indirect_probes.len() >= INDIRECT_PROBES_MAX {
            return false;
        }
        self.indirect_probes.insert(probe);
        true
    }

    /// Completes all indirect probes of `target`.
    pub(super) fn record_indirect_ack(&mut self, target: &NodeId) {
        self.indirect_probes.retain(|probe| probe.target != *target);
    }

    /// Ends an indirect probe at its deadline. Returns the nack for the requester, or `None` if the target responded.
    pub(super) fn expire_indirect_probe(&mut self, probe: &IndirectProbe) -> Option<ProbeNack> {
        self.indirect_probes.remove(probe).then_some(ProbeNack {
            target: probe.target,
            number: probe.number,
        })
    }

    /// Records that timers fired late, which raises the local health score.
    pub(super) fn record_late_wakeup(&mut self) {
        self.late_wakeups += 1;
        self.adjust_health(1);
    }

    /// Removes the probe results of members that are no longer in `table`.
    pub(super) fn prune(&mut self, table: &MemberTable) {
        self.results.retain(|id, _| table.get(id).is_some());
    }

    fn end_probe(&mut self, now: Duration) {
        let Some(round) = self.round.take() else {
            return;
        };
        let elapsed = now.saturating_sub(round.sent);
        self.durations.observe(round.acked.unwrap_or(elapsed));
        let before = self.results.get(&round.peer.id);
        let result = ProbeResult {
            at: round.sent,
            took: round.acked,
            missed: match round.acked {
                Some(_) => 0,
                None => before.map_or(1, |before| before.missed.saturating_add(1)),
            },
        };
        self.results.insert(round.peer.id, result);
        if round.acked.is_some() {
            self.adjust_health(-1);
        } else if round.intermediaries > round.nacks.len() {
            // Missing nacks indicate that the intermediaries are unreachable too, so the problem may be local.
            self.adjust_health((round.intermediaries - round.nacks.len()) as i16);
        }
    }

    fn adjust_health(&mut self, change: i16) {
        let health = (i16::from(self.health) + change).clamp(0, i16::from(HEALTH_MAX));
        self.health = health as u8;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::core::test_support::{peer, seconds, table_of};

    fn ack(n: u8, number: u8) -> ObservedProbes {
        ObservedProbes {
            acked: Some((peer(n).id, number)),
            ..ObservedProbes::default()
        }
    }

    /// Returns a tracker in which probe 7 of node 1 has timed out and was passed to three intermediaries.
    fn tracker_with_overdue_probe() -> ProbeTracker {
        let mut tracker = ProbeTracker::default();
        tracker.start_probe(seconds(0), &peer(1), 7);
        let observed = ObservedProbes {
            indirect_requests: 3,
            ..ObservedProbes::default()
        };
        tracker.update_probe(seconds(1), &observed);
        tracker
    }

    fn nack(number: u8) -> ProbeNack {
        ProbeNack {
            target: peer(1).id,
            number,
        }
    }

    fn indirect_probe(n: u8, number: u8) -> IndirectProbe {
        IndirectProbe {
            target: peer(n).id,
            requester: peer(9).address,
            number,
        }
    }

    #[test]
    fn ack_must_match_target_and_sequence_number() {
        let mut tracker = ProbeTracker::default();
        tracker.start_probe(seconds(10), &peer(1), 7);
        tracker.update_probe(seconds(11), &ack(1, 6));
        tracker.update_probe(seconds(11), &ack(2, 7));
        assert_eq!(tracker.unanswered_probe(), Some((&peer(1), 7)));

        tracker.update_probe(seconds(12), &ack(1, 7));
        assert_eq!(tracker.unanswered_probe(), None);
        tracker.start_probe(seconds(13), &peer(2), 8);
        let result = tracker.last_result(&peer(1).id).unwrap();
        assert_eq!((result.took, result.missed), (Some(seconds(2)), 0));
    }

    #[test]
    fn each_missing_nack_raises_health_score() {
        let mut tracker = tracker_with_overdue_probe();
        assert!(tracker.suspects_failure());
        tracker.record_nack(peer(2).id, &nack(7));
        tracker.record_nack(peer(2).id, &nack(7));
        tracker.record_nack(peer(3).id, &nack(6));
        tracker.start_probe(seconds(2), &peer(2), 8);
        assert_eq!((tracker.health_score(), tracker.interval_factor()), (2, 3));
        assert_eq!(tracker.slow_probes(), 1);
    }

    #[test]
    fn health_score_is_unchanged_when_all_intermediaries_send_nacks() {
        let mut tracker = tracker_with_overdue_probe();
        for n in 2..=6 {
            tracker.record_nack(peer(n).id, &nack(7));
        }
        assert_eq!(tracker.nack_count(&peer(1).id), 3);
        tracker.start_probe(seconds(2), &peer(2), 8);
        assert_eq!(tracker.health_score(), 0);
    }

    #[test]
    fn health_score_is_capped_and_decreases_after_ack() {
        let mut tracker = ProbeTracker::default();
        for _ in 0..20 {
            tracker.record_late_wakeup();
        }
        assert_eq!(tracker.health_score(), HEALTH_MAX);
        tracker.start_probe(seconds(0), &peer(1), 7);
        tracker.update_probe(seconds(1), &ack(1, 7));
        tracker.start_probe(seconds(2), &peer(1), 8);
        assert_eq!(tracker.health_score(), HEALTH_MAX - 1);
    }

    #[test]
    fn missed_probes_are_counted_until_member_is_removed() {
        let mut tracker = ProbeTracker::default();
        for number in 0..3 {
            tracker.start_probe(seconds(number.into()), &peer(1), number);
        }
        tracker.prune(&table_of(&[1]));
        assert_eq!(tracker.last_result(&peer(1).id).unwrap().missed, 2);
        tracker.prune(&table_of(&[]));
        assert_eq!(tracker.last_result(&peer(1).id), None);
    }

    #[test]
    fn only_unacknowledged_indirect_probe_produces_nack() {
        let mut tracker = ProbeTracker::default();
        assert!(tracker.start_indirect_probe(indirect_probe(1, 7)));
        assert!(tracker.start_indirect_probe(indirect_probe(2, 8)));
        tracker.record_indirect_ack(&peer(1).id);
        assert!(
            tracker
                .expire_indirect_probe(&indirect_probe(1, 7))
                .is_none()
        );
        let nack = tracker
            .expire_indirect_probe(&indirect_probe(2, 8))
            .unwrap();
        assert_eq!((nack.target, nack.number), (peer(2).id, 8));
    }

    #[test]
    fn indirect_probe_is_rejected_at_limit() {
        let mut tracker = ProbeTracker::default();
        for number in 0..=u8::MAX {
            assert!(tracker.start_indirect_probe(indirect_probe(1, number)));
        }
        assert_eq!(tracker.indirect_probe_count(), INDIRECT_PROBES_MAX);
        assert!(!tracker.start_indirect_probe(indirect_probe(2, 0)));
    }
}
