//! The core's timer queue and pending actions, which also serve as foca's `Runtime`.

use std::collections::{BTreeMap, VecDeque};
use std::net::SocketAddr;
use std::time::Duration;

use foca::{Notification, OwnedNotification, Runtime, Timer, TimerToken};

use super::probe_tracker::IndirectProbe;
use super::{GossipAction, KIND_SWIM};
use crate::swim_identity::SwimIdentity;

/// A timer's deadline and sequence number, which identify the timer in the queue.
pub(super) type TimerKey = (Duration, u64);

#[derive(Debug)]
pub(super) enum CoreTimer {
    Swim(Timer<SwimIdentity>),
    Sync,
    Reconnect,
    Sweep,
    LeaveStep,
    /// Request tags that have not arrived.
    Tags,
    /// Deadline for an indirect probe requested by another member, after which a nack is sent.
    NackDeadline(IndirectProbe),
}

/// Implementation of foca's `Runtime` that records its effects for later processing.
#[derive(Default)]
pub(super) struct FocaRuntime {
    pub(super) now: Duration,
    pub(super) actions: VecDeque<GossipAction>,
    pub(super) timers: BTreeMap<TimerKey, CoreTimer>,
    sequence: u64,
    pub(super) notes: Vec<OwnedNotification<SwimIdentity>>,
    /// Suspicion timers requested by foca. `GossipCore::start_suspicions` schedules them.
    pub(super) suspected: Vec<Timer<SwimIdentity>>,
    /// Multiplier for probe intervals and timeouts. Equals the local health score plus 1 (Lifeguard).
    pub(super) probe_interval_factor: u32,
    /// foca's timer token for the current probe cycle. `first_probe` is the delay before the first probe of a cycle, as
    /// a fraction of the probe interval.
    probe_token: Option<TimerToken>,
    first_probe: f64,
    /// foca's gossip timer and the time at which it last fired. Only set while the timer is paused because there is
    /// nothing to send.
    pub(super) paused_gossip: Option<(Duration, Timer<SwimIdentity>)>,
}

impl FocaRuntime {
    pub(super) fn new(now: Duration, first_probe: f64) -> Self {
        Self {
            now,
            probe_interval_factor: 1,
            first_probe,
            ..Self::default()
        }
    }

    pub(super) fn after(&mut self, delay: Duration, due: CoreTimer) {
        self.at(self.now + delay, due);
    }

    pub(super) fn at(&mut self, at: Duration, due: CoreTimer) -> TimerKey {
        self.sequence += 1;
        self.timers.insert((at, self.sequence), due);
        (at, self.sequence)
    }

    pub(super) fn send(&mut self, to: SocketAddr, kind: u8, data: &[u8]) {
        let mut body = Vec::with_capacity(data.len() + 1);
        body.push(kind);
        body.extend_from_slice(data);
        self.actions.push_back(GossipAction::Send { to, body });
    }

    /// Removes foca timers that have a token other than `token`, because foca would ignore them.
    fn drop_stale(&mut self, token: TimerToken) {
        self.timers.retain(|_, due| match due {
            CoreTimer::Swim(
                Timer::ProbeRandomMember(of)
                | Timer::SendIndirectProbe { token: of, .. }
                | Timer::ChangeSuspectToDown { token: of, .. }
                | Timer::PeriodicAnnounce(of)
                | Timer::PeriodicAnnounceDown(of)
                | Timer::PeriodicGossip(of),
            ) => *of == token,
            _ => true,
        });
    }

    /// Postpones all failure detection timers by `late`. Returns a map from the old to the new timer keys.
    pub(super) fn postpone(&mut self, late: Duration) -> BTreeMap<TimerKey, TimerKey> {
        let ours = |due: &CoreTimer| match due {
            CoreTimer::Swim(timer) => matches!(
                timer,
                Timer::ProbeRandomMember(_)
                    | Timer::SendIndirectProbe { .. }
                    | Timer::ChangeSuspectToDown { .. }
            ),
            CoreTimer::NackDeadline(_) => true,
            _ => false,
        };
        let keys: Vec<TimerKey> = self
            .timers
            .iter()
            .filter(|(_, due)| ours(due))
            .map(|(key, _)| *key)
            .collect();
        let mut moved = BTreeMap::new();
        for key in keys {
            if let Some(due) = self.timers.remove(&key) {
                // The sequence number keeps timers with the same deadline in order.
                let new = (key.0 + late, key.1);
                self.timers.insert(new, due);
                moved.insert(key, new);
            }
        }
        moved
    }
}

impl Runtime<SwimIdentity> for FocaRuntime {
    fn notify(&mut self, notification: Notification<'_, SwimIdentity>) {
        self.notes.push(notification.to_owned());
    }

    fn send_to(&mut self, to: SwimIdentity, data: &[u8]) {
        self.send(to.address, KIND_SWIM, data);
    }

    fn submit_after(&mut self, event: Timer<SwimIdentity>, after: Duration) {
        match event {
            Timer::ChangeSuspectToDown { .. } => self.suspected.push(event),
            // Randomize the first delay, so that nodes that start together do not probe in lockstep.
            Timer::ProbeRandomMember(token) if self.probe_token.replace(token) != Some(token) => {
                self.drop_stale(token);
                self.after(after.mul_f64(self.first_probe), CoreTimer::Swim(event));
            }
            Timer::ProbeRandomMember(_) | Timer::SendIndirectProbe { .. } => {
                self.after(after * self.probe_interval_factor, CoreTimer::Swim(event));
            }
            Timer::PeriodicGossip(_) => {
                self.paused_gossip = None;
                self.after(after, CoreTimer::Swim(event));
            }
            _ => self.after(after, CoreTimer::Swim(event)),
        }
    }
}
