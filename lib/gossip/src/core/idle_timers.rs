//! Avoids unnecessary timer wakeups on an idle member, without changing when messages are sent.
//!
//! The gossip timer is paused while there is nothing to send, and the indirect probe timer is removed once the probe is
//! acknowledged.

use foca::Timer;

use super::{CoreTimer, GossipCore};
use crate::swim_identity::SwimIdentity;

impl GossipCore {
    pub(super) fn on_swim_timer(&mut self, timer: Timer<SwimIdentity>) {
        match timer {
            Timer::PeriodicGossip(_) if self.is_quiet() && self.effects.paused_gossip.is_none() => {
                self.effects.paused_gossip = Some((self.effects.now, timer));
                return;
            }
            Timer::SendIndirectProbe { .. } => self.probe_over_tcp(),
            _ => {}
        }
        if let Err(error) = self.swim.handle_timer(timer, &mut self.effects) {
            tracing::debug!(%error, "gossip timer");
        }
    }

    /// Resumes the paused gossip timer if it is needed again, keeping its original schedule.
    pub(super) fn resume_gossip(&mut self) {
        if !self.is_quiet()
            && let Some((since, timer)) = self.effects.paused_gossip.take()
        {
            let interval = self.config.timing.gossip_interval;
            let passed = self
                .effects
                .now
                .saturating_sub(since)
                .div_duration_f64(interval)
                .fract();
            self.effects
                .after(interval.mul_f64(1.0 - passed), CoreTimer::Swim(timer));
        }
    }

    /// Fires the indirect probe timer early after an ack, to avoid a later wakeup. foca requires the timer to fire for
    /// every probe, but sends nothing if the probe was acknowledged.
    pub(super) fn skip_indirect_probe(&mut self) {
        let mut timers = self.effects.timers.iter();
        let key = timers
            .find(|(_, timer)| matches!(timer, CoreTimer::Swim(Timer::SendIndirectProbe { .. })))
            .map(|(key, _)| *key);
        if let Some(CoreTimer::Swim(timer)) = key.and_then(|key| self.effects.timers.remove(&key)) {
            self.on_swim_timer(timer);
        }
    }

    /// Returns `true` if the gossip timer can be paused. The timer keeps running while a failure is suspected, because
    /// this node uses late timers to detect that it was stalled itself.
    fn is_quiet(&self) -> bool {
        self.swim.updates_backlog() == 0
            && self.swim.custom_broadcast_backlog() == 0
            && self.suspicions.is_empty()
            && !self.probes.suspects_failure()
    }
}
