//! Fires and relays user events, and recovers missed events through state exchanges.
//!
//! The number of queued events is bounded. Event bodies are opaque.

use std::time::Duration;

use super::{GossipCore, MembershipPhase};
use crate::error::GossipError;
use crate::events::{EVENTS_RELAYED_MAX, EVENTS_WAITING_MAX, EventId, UserEventState};
use crate::wire::{GossipNotice, lock};

impl GossipCore {
    /// Fires a user event and returns its Lamport time. The event is delivered once on every current member, and
    /// immediately on this node. Members that join later do not receive it.
    ///
    /// Fails with [`GossipError::EventTooLarge`], [`GossipError::EventsWaiting`] or [`GossipError::Stopped`].
    pub fn fire(&mut self, now: Duration, id: EventId, body: Vec<u8>) -> Result<u64, GossipError> {
        self.set_time(now);
        if self.phase == MembershipPhase::Left {
            return Err(GossipError::Stopped);
        }
        let waiting = self.swim.custom_broadcast_backlog();
        if self.swim.num_members() > 0 && waiting >= EVENTS_WAITING_MAX {
            return Err(GossipError::EventsWaiting {
                waiting,
                max: EVENTS_WAITING_MAX,
            });
        }
        let event = lock(&self.shared).events.stamp(id, body)?;
        let time = event.time;
        self.gossip_notice(&GossipNotice::Event(event).encode());
        self.send_extra_gossip_round();
        self.settle();
        Ok(time)
    }

    /// Sends an extra gossip round, so that a single event is not delayed. Extra rounds are rate-limited, so a burst of
    /// events waits for the regular round.
    fn send_extra_gossip_round(&mut self) {
        let pause = self.config.timing.gossip_interval / 4;
        if self
            .extra_round_at
            .is_some_and(|at| self.effects.now < at + pause)
        {
            return;
        }
        self.extra_round_at = Some(self.effects.now);
        if let Err(error) = self.swim.gossip(&mut self.effects) {
            tracing::debug!(%error, "gossip round");
        }
    }

    /// Sets the current time for the core, the codec and the user events.
    pub(super) fn set_time(&mut self, now: Duration) {
        self.effects.now = now;
        let mut shared = lock(&self.shared);
        shared.now = now;
        shared.events.set_time(now);
    }

    /// Returns the highest Lamport time of any received user event.
    #[must_use]
    pub fn event_time(&self) -> u64 {
        lock(&self.shared).events.time()
    }

    /// Returns the number of events dropped because they were older than the deduplication window.
    #[must_use]
    pub fn events_late(&self) -> u64 {
        lock(&self.shared).events.late
    }

    /// Returns the number of notices waiting to be sent, including user events.
    #[must_use]
    pub fn notices_waiting(&self) -> usize {
        self.swim.custom_broadcast_backlog()
    }

    pub(super) fn may_relay(&self) -> bool {
        // Do not queue events while there are no peers, or they would be delivered to members that join later.
        self.swim.num_members() > 0 && self.swim.custom_broadcast_backlog() < EVENTS_RELAYED_MAX
    }

    pub(super) fn merge_events(&mut self, received: UserEventState, pass_on: bool) {
        let missed = lock(&self.shared).events.merge_exchange_state(received);
        for event in missed {
            let notice = GossipNotice::Event(event);
            if pass_on {
                self.gossip_notice(&notice.encode());
            } else {
                lock(&self.shared).receive_without_relay(notice);
            }
            self.settle();
        }
    }
}
