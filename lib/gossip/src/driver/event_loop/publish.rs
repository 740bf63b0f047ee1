//! Publishes the core's members, user events and metrics to the [`Gossip`](crate::Gossip) handles.

use std::sync::{Arc, PoisonError};

use super::GossipEventLoop;
use crate::events::UserEvent;
use crate::member::{GossipMemberStatus, MemberEvent, servers_among};

impl GossipEventLoop {
    pub(super) fn publish_user_event(&self, event: UserEvent) {
        self.published.metrics.events_received.add(1);
        if let Some(sender) = self
            .published
            .user_events
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
            .as_ref()
        {
            // Having no subscriber is not an error.
            let _ = sender.send(event);
        }
    }

    pub(super) fn publish_metrics(&self) {
        let refused = self.core.members_refused();
        let metrics = &self.published.metrics;
        metrics.members_refused.set(refused);
        metrics.events_late.set(self.core.events_late());
        metrics.event_time.set(self.core.event_time());
        metrics
            .notices_waiting
            .set(self.core.notices_waiting() as u64);
        let counts = self.core.coordinate_counts();
        if counts.learned + counts.resets
            != metrics.coordinate_updates.get() + metrics.coordinate_resets.get()
        {
            let coordinate = self.core.coordinate().map(Arc::new);
            self.published.coordinate.store(coordinate);
        }
        metrics.coordinate_updates.set(counts.learned);
        metrics.coordinate_refused.set(counts.refused);
        metrics.coordinate_resets.set(counts.resets);
        metrics.health_score.set(self.core.health_score().into());
        metrics.late_turns.set(self.core.late_turns());
        let swim = self.core.swim_counts();
        metrics.found_alive.set(swim.alive);
        metrics.found_suspect.set(swim.suspect);
        metrics.found_dead.set(swim.dead);
        metrics.flaps.set(swim.flaps);
        metrics.slow_probes.set(swim.slow_probes);
        metrics.suspects.set(self.core.suspects() as u64);
    }

    /// Publishes the current member list. `events` contains the membership events since the last call.
    pub(super) fn publish_members(&self, events: &[MemberEvent]) {
        let members = self.core.members();
        let servers = self.published.servers.load_full();
        let mut changed = events.iter().flat_map(MemberEvent::members);
        if changed.any(|m| m.is_server() || servers.iter().any(|server| server.id == m.id)) {
            self.published
                .servers
                .store(Arc::new(servers_among(&members)));
        }
        let count = |status| members.iter().filter(|m| m.status == status).count() as u64;
        let metrics = &self.published.metrics;
        metrics.members_alive.set(count(GossipMemberStatus::Alive));
        metrics
            .members_leaving
            .set(count(GossipMemberStatus::Leaving));
        metrics.members_left.set(count(GossipMemberStatus::Left));
        metrics
            .members_failed
            .set(count(GossipMemberStatus::Failed));
        self.published.local.store(Arc::new(self.core.local()));
        self.published.members.store(Arc::new(members));
        let removed = self.core.removed_members();
        self.published.removed.store(Arc::new(removed));
    }
}
