//! Periodic tasks: state exchanges, reconnects, and removal of expired members.

use std::collections::BTreeSet;
use std::net::SocketAddr;

use foca::{State, Timer};
use rand::seq::IteratorRandom;

use super::{
    CoreTimer, GossipAction, GossipCore, MembershipPhase, SWEEP_INTERVAL, TAG_REQUESTS_MAX,
};
use crate::member::GossipMemberStatus;
use crate::swim_identity::{NodeId, SwimIdentity};
use crate::wire::lock;

impl GossipCore {
    pub(super) fn on_sync_timer(&mut self) {
        let every = self.config.timing.sync_every(self.swim.num_members() + 1);
        self.after_jittered(every, CoreTimer::Sync);
        let peer = self
            .swim
            .iter_members()
            .map(|m| m.id().address)
            .choose(&mut self.rng);
        if let Some(peer) = peer
            && self.phase == MembershipPhase::Running
        {
            self.effects.actions.push_back(GossipAction::Sync { peer });
        }
    }

    /// Attempts state exchanges with a failed member and with inactive seeds. Both sides of a network partition do
    /// this, so the partition heals.
    pub(super) fn on_reconnect_timer(&mut self) {
        self.after_jittered(self.config.timing.reconnect_interval, CoreTimer::Reconnect);
        if self.phase != MembershipPhase::Running {
            return;
        }
        let lost = self
            .table
            .records()
            .filter(|r| r.member.status == GossipMemberStatus::Failed)
            .map(|r| r.peer.address);
        let lost = lost.choose(&mut self.rng);
        let active: BTreeSet<SocketAddr> =
            self.swim.iter_members().map(|m| m.id().address).collect();
        let seeds = self.seeds.iter().copied().filter(|a| !active.contains(a));
        let tries = if active.is_empty() { 3 } else { 1 };
        let mut peers: BTreeSet<SocketAddr> =
            seeds.sample(&mut self.rng, tries).into_iter().collect();
        peers.extend(lost);
        self.effects
            .actions
            .extend(peers.into_iter().map(|peer| GossipAction::Sync { peer }));
    }

    pub(super) fn on_sweep_timer(&mut self) {
        self.effects.after(SWEEP_INTERVAL, CoreTimer::Sweep);
        let over = self.table.expired(
            self.effects.now,
            self.config.reconnect_timeout,
            self.config.tombstone_timeout,
        );
        for id in over {
            if let Some(peer) = self.table.forget(&id, true) {
                self.forget_swim(peer);
            }
        }
        self.remove_excess_departed();
        let untagged = self.table.records().filter(|r| {
            r.member.status.is_active() && r.tags_rank.is_none_or(|(n, _)| n < r.peer.incarnation)
        });
        let untagged: Vec<SwimIdentity> = untagged
            .map(|r| r.peer.clone())
            .sample(&mut self.rng, TAG_REQUESTS_MAX);
        self.request_tags(untagged);
        self.prune_suspicions();
        self.review_cluster();
        self.table.report_conflicts(self.effects.now);
        self.notify_name_rivals();
        self.prune_shared();
    }

    /// Requests tags from new members if those tags have not arrived yet.
    pub(super) fn on_tags_timer(&mut self) {
        let table = &self.table;
        let waiting = std::mem::take(&mut self.untagged);
        let waiting = waiting.iter().filter_map(|id| table.get(id));
        let waiting: Vec<SwimIdentity> = waiting
            .filter(|r| r.member.status.is_active())
            .map(|r| r.peer.clone())
            .sample(&mut self.rng, TAG_REQUESTS_MAX);
        self.request_tags(waiting);
    }

    fn request_tags(&mut self, peers: Vec<SwimIdentity>) {
        let own = self.swim.identity().id;
        for peer in peers.into_iter().filter(|p| p.id != own) {
            self.want_tags(&peer);
        }
    }

    /// Removes IDs of forgotten members from the codec state, so that they no longer count towards the member limit.
    pub(super) fn prune_shared(&mut self) {
        let count = self.swim.iter_membership_state().len();
        {
            let mut shared = lock(&self.shared);
            shared.forget_accusations();
            if shared.known.len() <= count && shared.newest.len() <= 2 * (count + 1) {
                return;
            }
        }
        let stored: BTreeSet<NodeId> = self
            .swim
            .iter_membership_state()
            .map(|m| m.id().id)
            .collect();
        let own = self.swim.identity().id;
        let mut shared = lock(&self.shared);
        if shared.known.len() > stored.len() {
            shared.known.retain(|id| stored.contains(id));
        }
        if shared.newest.len() > 2 * (stored.len() + 1) {
            shared
                .newest
                .retain(|(_, id), _| *id == own || stored.contains(id));
        }
    }

    pub(super) fn forget_swim(&mut self, peer: SwimIdentity) {
        let member = self
            .swim
            .iter_membership_state()
            .find(|m| m.id().id == peer.id && m.state() == State::Down);
        let Some(id) = member.map(|m| m.id().clone()) else {
            return;
        };
        if let Err(error) = self
            .swim
            .handle_timer(Timer::RemoveDown(id), &mut self.effects)
        {
            tracing::debug!(%error, "forgetting a member");
        }
    }
}
