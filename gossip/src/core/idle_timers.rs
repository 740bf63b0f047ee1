//! Keeps timers from waking an idle member: that of gossip without news, and that of a probe that has its ack.
//!
//! Never: changes when a message is sent.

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

    /// Starts the gossip timer again if it is needed, at the time at which it would have fired anyway.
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

    /// Called after an ack. foca expects this timer in every probe, although it then sends nothing.
    pub(super) fn skip_indirect_probe(&mut self) {
        let mut timers = self.effects.timers.iter();
        let key = timers
            .find(|(_, timer)| matches!(timer, CoreTimer::Swim(Timer::SendIndirectProbe { .. })))
            .map(|(key, _)| *key);
        if let Some(CoreTimer::Swim(timer)) = key.and_then(|key| self.effects.timers.remove(&key)) {
            self.on_swim_timer(timer);
        }
    }

    /// While another member is in doubt, a late gossip timer is how this one notices its own pauses.
    fn is_quiet(&self) -> bool {
        self.swim.updates_backlog() == 0
            && self.swim.custom_broadcast_backlog() == 0
            && !self.failure_detector.has_doubts()
    }
}
