//! Keeps failed and left members from filling the pool when machines are replaced often.
//!
//! Owns: which of them are removed before their timeout, and that other members do not bring them back.
//! Never: removes a server or an active member.

use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::time::Duration;

use foca::State;

use super::GossipCore;
use crate::swim_identity::NodeId;

/// Maximum number of members that one sweep removes, because each costs a linear search in foca.
const REMOVALS_MAX: usize = 512;
/// Pause between two searches for unlisted members. Messages that report one as alive have died out after this time.
const UNLISTED_INTERVAL: Duration = Duration::from_mins(1);

#[derive(Debug, Default)]
pub(super) struct DepartedMembers {
    /// Whether the last sweep has left `departed_max` of them.
    is_at_limit: bool,
    /// Members that were down in foca and not in the table at the last search, such as those whose name was reused.
    unlisted: BTreeSet<NodeId>,
    next_search: Duration,
}

impl GossipCore {
    /// Whether a departed client agent that is known only from another member's state is added to the table.
    pub(super) fn has_room_for_departed(&self, down_for: Duration) -> bool {
        self.swim.iter_membership_state().len() < self.crowded_above()
            && !self.may_be_removed_early(down_for)
    }

    /// Whether a member that departed this long ago may be gone from some lists, and not from others.
    pub(super) fn may_be_removed_early(&self, down_for: Duration) -> bool {
        self.departed.is_at_limit && down_for >= self.config.departed_grace
    }

    /// The rest of the table is kept free for new members.
    fn crowded_above(&self) -> usize {
        self.config.members_max - self.config.members_max / 4
    }

    /// Removes the members that departed first, while there are too many.
    pub(super) fn remove_excess_departed(&mut self) {
        self.forget_unlisted();
        let now = self.effects.now;
        let held = self.swim.iter_membership_state().len();
        let crowding = held.saturating_sub(self.crowded_above());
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

    /// No timeout of the table applies to these, but they count towards `members_max`. If room is short, they go first.
    fn forget_unlisted(&mut self) {
        let is_crowded = self.swim.iter_membership_state().len() > self.crowded_above();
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
