//! Evicts failed and left members early, so that they do not fill the pool when machines are replaced frequently.
//!
//! Also prevents state exchanges from re-adding evicted members. Servers and active members are never evicted.

use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::time::Duration;

use foca::State;

use super::GossipCore;
use crate::swim_identity::NodeId;

/// Maximum number of members that one sweep removes, because each costs a linear search in foca.
const REMOVALS_MAX: usize = 512;
/// Interval between scans for members that are down in foca but not in the member table. Long enough for stale alive
/// messages about such members to stop circulating.
const UNLISTED_INTERVAL: Duration = Duration::from_mins(1);

#[derive(Debug, Default)]
pub(super) struct DepartedMembers {
    /// True if the last sweep found at least `departed_max` departed members.
    is_at_limit: bool,
    /// Members that were down in foca but not in the member table at the last scan, for example because their name was
    /// reused.
    unlisted: BTreeSet<NodeId>,
    next_search: Duration,
}

impl GossipCore {
    /// Returns `true` if a departed client agent that was learned from another member's state should be added to the
    /// table.
    pub(super) fn has_room_for_departed(&self, down_for: Duration) -> bool {
        self.swim.iter_membership_state().len() < self.eviction_threshold()
            && !self.may_be_removed_early(down_for)
    }

    /// Returns `true` if a member that has been down for `down_for` is eligible for early eviction, so that some nodes
    /// may no longer list it.
    pub(super) fn may_be_removed_early(&self, down_for: Duration) -> bool {
        self.departed.is_at_limit && down_for >= self.config.departed_grace
    }

    /// Returns the table size above which departed members are evicted to leave room for new members.
    fn eviction_threshold(&self) -> usize {
        self.config.members_max - self.config.members_max / 4
    }

    /// Evicts departed members, oldest first, while their number exceeds the limits.
    pub(super) fn remove_excess_departed(&mut self) {
        self.forget_unlisted();
        let now = self.effects.now;
        let held = self.swim.iter_membership_state().len();
        let crowding = held.saturating_sub(self.eviction_threshold());
        self.departed.is_at_limit =
            held.saturating_sub(self.swim.num_members()) >= self.config.departed_max;
        if crowding == 0 && !self.departed.is_at_limit {
            return;
        }
        let departed = self
            .table
            .records()
            .filter(|record| !record.member.status.is_active() && !record.member.is_server());
        let mut departed: Vec<_> = departed
            .map(|record| (Reverse(record.down_for(now)), record.peer.id))
            .collect();
        departed.sort_unstable();
        let old =
            departed.partition_point(|(down_for, _)| down_for.0 >= self.config.departed_grace);
        let excess = departed
            .len()
            .saturating_sub(self.config.departed_max)
            .min(old);
        for (_, id) in departed.iter().take(excess.max(crowding).min(REMOVALS_MAX)) {
            if let Some(peer) = self.table.forget(id, true) {
                self.forget_swim(peer);
            }
        }
    }

    /// Removes members that are down in foca but not in the member table. They never expire, but count towards
    /// `members_max`, so they are evicted first when the table is nearly full.
    fn forget_unlisted(&mut self) {
        let is_crowded = self.swim.iter_membership_state().len() > self.eviction_threshold();
        if self.effects.now < self.departed.next_search && !is_crowded {
            return;
        }
        self.departed.next_search = self.effects.now + UNLISTED_INTERVAL;
        let unlisted = self.swim.iter_membership_state().filter(|member| {
            member.state() == State::Down && self.table.get(&member.id().id).is_none()
        });
        let unlisted: Vec<_> = unlisted.map(|member| member.id().clone()).collect();
        let earlier = std::mem::replace(
            &mut self.departed.unlisted,
            unlisted.iter().map(|peer| peer.id).collect(),
        );
        for peer in unlisted
            .into_iter()
            .filter(|peer| is_crowded || earlier.contains(&peer.id))
            .take(REMOVALS_MAX)
        {
            self.forget_swim(peer);
        }
    }
}
