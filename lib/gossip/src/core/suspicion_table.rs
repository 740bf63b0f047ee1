//! Tracks the suspected members and schedules their suspicion timers.
//!
//! Each confirmation from another member shortens the time in which a suspect can refute the suspicion (Lifeguard).

use std::collections::BTreeMap;
use std::time::Duration;

use super::runtime::{CoreTimer, FocaRuntime, TimerKey};
use crate::config::{ACCUSERS_MAX, CONFIRMATIONS, LanTiming};
use crate::member::GossipMemberStatus;
use crate::member_table::MemberTable;
use crate::swim_identity::{NodeId, SwimIdentity};
use crate::wire::Accusation;

/// The members that have reported a suspect, and the arrival time of each report.
pub(super) type AccuserTimes = BTreeMap<NodeId, Duration>;

/// The current suspicions, and the accusers of failed members.
#[derive(Debug)]
pub(super) struct SuspicionTable {
    own: NodeId,
    timing: LanTiming,
    suspicions: BTreeMap<NodeId, MemberSuspicion>,
    /// For each failed member, its node incarnation and the members that had reported it as suspect.
    confirmed: BTreeMap<NodeId, (u64, AccuserTimes)>,
    /// Number of times a member became a suspect.
    total: u64,
}

/// The incarnations to which a suspicion applies. Ordered by node incarnation first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct SuspectIncarnations {
    pub(super) node: u64,
    pub(super) swim: u16,
}

/// State of one suspicion.
#[derive(Debug)]
struct MemberSuspicion {
    incarnations: SuspectIncarnations,
    accusers: AccuserTimes,
    /// Number of members that sent a nack for this node's failed probe, confirming that they cannot reach the suspect
    /// either.
    witnesses: usize,
    /// Start time and timer queue key of the local suspicion timer.
    timer: Option<(Duration, TimerKey)>,
}

impl SuspicionTable {
    pub(super) fn new(own: NodeId, timing: LanTiming) -> Self {
        Self {
            own,
            timing,
            suspicions: BTreeMap::new(),
            confirmed: BTreeMap::new(),
            total: 0,
        }
    }

    pub(super) fn len(&self) -> usize {
        self.suspicions.len()
    }

    pub(super) fn is_empty(&self) -> bool {
        self.suspicions.is_empty()
    }

    /// Returns the number of times a member became a suspect.
    pub(super) fn total(&self) -> u64 {
        self.total
    }

    /// Returns the time at which this node declares the suspect failed, or `None` if no timer is running.
    pub(super) fn deadline(&self, id: &NodeId) -> Option<Duration> {
        let (_, (at, _)) = self.suspicions.get(id)?.timer?;
        Some(at)
    }

    /// Returns the members that suspect `id`, or that suspected it before it failed.
    pub(super) fn accusers(&self, id: &NodeId) -> Option<&AccuserTimes> {
        let current = self.suspicions.get(id).map(|s| &s.accusers);
        current.or_else(|| self.confirmed.get(id).map(|(_, accusers)| accusers))
    }

    /// Builds this node's accusation of `peer`. Returns `None` if that incarnation of the member is not suspected.
    pub(super) fn accusation_of(&self, peer: &SwimIdentity) -> Option<Accusation> {
        let incarnations = self.suspicions.get(&peer.id)?.incarnations;
        (incarnations.node == peer.incarnation).then_some(Accusation {
            id: peer.id,
            incarnation: incarnations.node,
            swim_incarnation: incarnations.swim,
            by: self.own,
        })
    }

    /// Records this node's own accusation after a failed probe with `nacks` nacks, and schedules `timer` for the end of
    /// the suspicion. Returns `false` if the suspicion has already been refuted.
    pub(super) fn start(
        &mut self,
        accusation: &Accusation,
        nacks: usize,
        timer: CoreTimer,
        pool_size: usize,
        runtime: &mut FocaRuntime,
    ) -> bool {
        let now = runtime.now;
        let Some(suspicion) = self.suspicion_for(accusation) else {
            return false;
        };
        suspicion.accusers.insert(accusation.by, now);
        suspicion.witnesses = suspicion.witnesses.max(nacks);
        let since = match suspicion.timer.take() {
            Some((since, key)) => {
                runtime.timers.remove(&key);
                since
            }
            None => now,
        };
        let timeout = self.timeout(&accusation.id, pool_size, runtime.probe_interval_factor);
        let key = runtime.at(since + timeout, timer);
        self.set_timer(&accusation.id, since, key);
        true
    }

    /// Records another member's accusation. If the local suspicion timer is running, moves its deadline earlier.
    pub(super) fn confirm(
        &mut self,
        accusation: &Accusation,
        pool_size: usize,
        runtime: &mut FocaRuntime,
    ) {
        let now = runtime.now;
        let Some(suspicion) = self.suspicion_for(accusation) else {
            return;
        };
        if suspicion.accusers.len() >= ACCUSERS_MAX {
            return;
        }
        suspicion.accusers.insert(accusation.by, now);
        let Some((since, key)) = suspicion.timer.take() else {
            return;
        };
        let Some(timer) = runtime.timers.remove(&key) else {
            return;
        };
        let timeout = self.timeout(&accusation.id, pool_size, runtime.probe_interval_factor);
        let key = runtime.at((since + timeout).max(now), timer);
        self.set_timer(&accusation.id, since, key);
    }

    /// Clears the suspicion timers after foca has restarted its timers, which invalidates them.
    pub(super) fn clear_timers(&mut self) {
        for suspicion in self.suspicions.values_mut() {
            suspicion.timer = None;
        }
    }

    /// Updates the suspicions after their timers were postponed by `late`. `moved` maps the old timer keys to the new
    /// keys.
    pub(super) fn postpone(&mut self, late: Duration, moved: &BTreeMap<TimerKey, TimerKey>) {
        for suspicion in self.suspicions.values_mut() {
            if let Some((since, key)) = &mut suspicion.timer
                && let Some(new) = moved.get(key)
            {
                *since += late;
                *key = *new;
            }
        }
    }

    /// Removes suspicions that were refuted or confirmed, and cancels their timers. `suspects` contains the members
    /// that foca still suspects.
    pub(super) fn prune(
        &mut self,
        suspects: impl IntoIterator<Item = (NodeId, SuspectIncarnations)>,
        table: &MemberTable,
        runtime: &mut FocaRuntime,
    ) {
        let has_failed = |id: &NodeId, incarnation: u64| {
            table.get(id).is_some_and(|r| {
                r.member.status == GossipMemberStatus::Failed && r.peer.incarnation == incarnation
            })
        };
        self.confirmed
            .retain(|id, (incarnation, _)| has_failed(id, *incarnation));
        if self.suspicions.is_empty() {
            return;
        }
        let suspects: BTreeMap<_, _> = suspects.into_iter().collect();
        self.suspicions.retain(|id, suspicion| {
            if suspects.get(id) == Some(&suspicion.incarnations) {
                return true;
            }
            if let Some((_, key)) = suspicion.timer {
                runtime.timers.remove(&key);
            }
            if has_failed(id, suspicion.incarnations.node) {
                let accusers = std::mem::take(&mut suspicion.accusers);
                self.confirmed
                    .insert(*id, (suspicion.incarnations.node, accusers));
            }
            false
        });
    }

    /// Returns the suspicion that `accusation` refers to, creating it if needed. A newer incarnation resets the
    /// suspicion. Returns `None` if the accusation refers to an older incarnation.
    fn suspicion_for(&mut self, accusation: &Accusation) -> Option<&mut MemberSuspicion> {
        let incarnations = SuspectIncarnations {
            node: accusation.incarnation,
            swim: accusation.swim_incarnation,
        };
        let known = self.suspicions.get(&accusation.id);
        if known.is_none_or(|known| known.incarnations < incarnations) {
            self.total += 1;
            // foca ignores the timer of a replaced suspicion, because the incarnation differs.
            let suspicion = MemberSuspicion {
                incarnations,
                accusers: BTreeMap::new(),
                witnesses: 0,
                timer: None,
            };
            self.suspicions.insert(accusation.id, suspicion);
        }
        self.suspicions
            .get_mut(&accusation.id)
            .filter(|suspicion| suspicion.incarnations == incarnations)
    }

    /// Returns the time that the suspect has to refute the suspicion.
    fn timeout(&self, id: &NodeId, pool_size: usize, probe_interval_factor: u32) -> Duration {
        let confirmations = self.suspicions.get(id).map_or(0, |s| {
            s.witnesses + s.accusers.keys().filter(|by| **by != self.own).count()
        });
        let timeout = self.timing.suspicion_after(pool_size, confirmations);
        // If the local health score is degraded, extend the timeout unless enough other members have confirmed the
        // suspicion.
        if confirmations < CONFIRMATIONS {
            timeout * probe_interval_factor
        } else {
            timeout
        }
    }

    fn set_timer(&mut self, id: &NodeId, since: Duration, key: TimerKey) {
        if let Some(suspicion) = self.suspicions.get_mut(id) {
            suspicion.timer = Some((since, key));
        }
    }
}

#[cfg(test)]
mod tests {
    use foca::Timer;

    use super::*;
    use crate::core::test_support::{peer, seconds, table_of};

    const OWN: u8 = 9;
    const SUSPECT: NodeId = [1; 16];
    const POOL_SIZE: usize = 10;
    const START: Duration = seconds(100);

    fn accusation(by: u8, swim_incarnation: u16) -> Accusation {
        Accusation {
            id: SUSPECT,
            incarnation: 1,
            swim_incarnation,
            by: peer(by).id,
        }
    }

    fn timer() -> CoreTimer {
        CoreTimer::Swim(Timer::ChangeSuspectToDown {
            member_id: peer(1),
            incarnation: 0,
            token: 0,
        })
    }

    fn timeout(confirmations: usize) -> Duration {
        LanTiming::default().suspicion_after(POOL_SIZE, confirmations)
    }

    /// Returns a table in which this node has suspected node 1 since `START`.
    fn started(probe_interval_factor: u32) -> (SuspicionTable, FocaRuntime) {
        let mut suspicions = SuspicionTable::new(peer(OWN).id, LanTiming::default());
        let mut runtime = FocaRuntime::new(START, 0.5);
        runtime.probe_interval_factor = probe_interval_factor;
        assert!(suspicions.start(&accusation(OWN, 0), 0, timer(), POOL_SIZE, &mut runtime));
        (suspicions, runtime)
    }

    #[test]
    fn each_distinct_accuser_moves_deadline_earlier() {
        let (mut suspicions, mut runtime) = started(1);
        assert_eq!(suspicions.deadline(&SUSPECT), Some(START + timeout(0)));
        for by in [2, 2, 3] {
            suspicions.confirm(&accusation(by, 0), POOL_SIZE, &mut runtime);
        }
        assert_eq!(suspicions.deadline(&SUSPECT), Some(START + timeout(2)));
        assert_eq!((suspicions.total(), runtime.timers.len()), (1, 1));
    }

    #[test]
    fn degraded_health_extends_timeout_until_fully_confirmed() {
        let (mut suspicions, mut runtime) = started(3);
        assert_eq!(suspicions.deadline(&SUSPECT), Some(START + timeout(0) * 3));
        for by in 2..=8 {
            suspicions.confirm(&accusation(by, 0), POOL_SIZE, &mut runtime);
        }
        assert_eq!(
            suspicions.deadline(&SUSPECT),
            Some(START + timeout(CONFIRMATIONS))
        );
        assert_eq!(suspicions.accusers(&SUSPECT).unwrap().len(), ACCUSERS_MAX);
    }

    #[test]
    fn newer_incarnation_resets_suspicion_and_older_is_ignored() {
        let (mut suspicions, mut runtime) = started(1);
        suspicions.confirm(&accusation(2, 1), POOL_SIZE, &mut runtime);
        assert!(!suspicions.start(&accusation(OWN, 0), 0, timer(), POOL_SIZE, &mut runtime));
        assert_eq!(
            (suspicions.total(), suspicions.deadline(&SUSPECT)),
            (2, None)
        );
        assert_eq!(suspicions.accusation_of(&peer(1)), Some(accusation(OWN, 1)));
    }

    #[test]
    fn postponed_suspicion_remains_postponed_after_confirmation() {
        let (mut suspicions, mut runtime) = started(1);
        let late = seconds(5);
        suspicions.postpone(late, &runtime.postpone(late));
        suspicions.confirm(&accusation(2, 0), POOL_SIZE, &mut runtime);
        assert_eq!(
            suspicions.deadline(&SUSPECT),
            Some(START + late + timeout(1))
        );
    }

    #[test]
    fn prune_cancels_timer_only_after_refutation() {
        let (mut suspicions, mut runtime) = started(1);
        let table = table_of(&[1]);
        let incarnations = SuspectIncarnations { node: 1, swim: 0 };
        suspicions.prune([(SUSPECT, incarnations)], &table, &mut runtime);
        assert_eq!((suspicions.len(), runtime.timers.len()), (1, 1));
        suspicions.prune([], &table, &mut runtime);
        assert!(suspicions.is_empty() && runtime.timers.is_empty());
        assert_eq!(suspicions.accusers(&SUSPECT), None);
    }

    #[test]
    fn accusers_of_failed_member_are_retained_until_rejoin() {
        let (mut suspicions, mut runtime) = started(1);
        let mut table = table_of(&[1]);
        table.mark_down(START, &peer(1));
        suspicions.prune([], &table, &mut runtime);
        assert!(suspicions.is_empty() && suspicions.accusers(&SUSPECT).is_some());
        table.mark_up(START, &peer(1));
        suspicions.prune([], &table, &mut runtime);
        assert_eq!(suspicions.accusers(&SUSPECT), None);
    }
}
