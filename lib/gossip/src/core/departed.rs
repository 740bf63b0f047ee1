//! Evicts failed and left members early, so that they do not fill the pool when machines are replaced frequently.
//!
//! Also prevents state exchanges from re-adding evicted members. Servers and active members are never evicted.

use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::time::Duration;

use foca::State;

use super::GossipCore;
use crate::config::GossipCoreConfig;
use crate::member_table::MemberTable;
use crate::swim_identity::{NodeId, SwimIdentity};

/// Maximum number of members that one sweep removes, because each costs a linear search in foca.
const REMOVALS_MAX: usize = 512;
/// Interval between scans for members that are down in foca but not in the member table. Long enough for stale alive
/// messages about such members to stop circulating.
const UNLISTED_INTERVAL: Duration = Duration::from_mins(1);

/// Selects the departed members to evict.
#[derive(Debug)]
pub(super) struct DepartedMembers {
    departed_max: usize,
    departed_grace: Duration,
    /// Table size above which departed members are evicted to leave room for new members.
    eviction_threshold: usize,
    /// True if the last sweep found at least `departed_max` departed members.
    is_at_limit: bool,
    /// Members that were down in foca but not in the member table at the last scan, for example because their name was
    /// reused.
    unlisted: BTreeSet<NodeId>,
    next_search: Duration,
}

impl DepartedMembers {
    pub(super) fn new(config: &GossipCoreConfig) -> Self {
        Self {
            departed_max: config.departed_max,
            departed_grace: config.departed_grace,
            eviction_threshold: config.members_max - config.members_max / 4,
            is_at_limit: false,
            unlisted: BTreeSet::new(),
            next_search: Duration::ZERO,
        }
    }

    /// Returns `true` if a departed client agent from another member's state should be added to the table. `stored` is
    /// the number of members that foca stores.
    pub(super) fn has_room(&self, stored: usize, down_for: Duration) -> bool {
        stored < self.eviction_threshold && !self.may_be_removed_early(down_for)
    }

    /// Returns `true` if a member that has been down for `down_for` is eligible for early eviction, so that some nodes
    /// may no longer list it.
    pub(super) fn may_be_removed_early(&self, down_for: Duration) -> bool {
        self.is_at_limit && down_for >= self.departed_grace
    }

    /// Selects the departed members that exceed the limits, oldest first. `stored` is the number of members
    /// in foca, and `active` is the number of active members.
    fn select_excess(
        &mut self,
        now: Duration,
        stored: usize,
        active: usize,
        table: &MemberTable,
    ) -> Vec<NodeId> {
        let crowding = stored.saturating_sub(self.eviction_threshold);
        self.is_at_limit = stored.saturating_sub(active) >= self.departed_max;
        if crowding == 0 && !self.is_at_limit {
            return Vec::new();
        }
        let mut departed: Vec<_> = table
            .records()
            .filter(|record| !record.member.status.is_active() && !record.member.is_server())
            .map(|record| (Reverse(record.down_for(now)), record.peer.id))
            .collect();
        departed.sort_unstable();
        let old = departed.partition_point(|(down_for, _)| down_for.0 >= self.departed_grace);
        let excess = departed.len().saturating_sub(self.departed_max).min(old);
        departed.truncate(excess.max(crowding).min(REMOVALS_MAX));
        departed.into_iter().map(|(_, id)| id).collect()
    }

    /// Selects members to evict from `unlisted`, the members that are down in foca but not in the member table. They
    /// never expire, but count towards `members_max`, so they are evicted first when the table is nearly full.
    fn select_unlisted(
        &mut self,
        now: Duration,
        stored: usize,
        unlisted: impl IntoIterator<Item = SwimIdentity>,
    ) -> Vec<SwimIdentity> {
        let is_crowded = stored > self.eviction_threshold;
        if now < self.next_search && !is_crowded {
            return Vec::new();
        }
        self.next_search = now + UNLISTED_INTERVAL;
        let unlisted: Vec<_> = unlisted.into_iter().collect();
        let earlier = std::mem::replace(
            &mut self.unlisted,
            unlisted.iter().map(|peer| peer.id).collect(),
        );
        unlisted
            .into_iter()
            .filter(|peer| is_crowded || earlier.contains(&peer.id))
            .take(REMOVALS_MAX)
            .collect()
    }
}

impl GossipCore {
    /// Evicts the members that [`DepartedMembers`] selects.
    pub(super) fn remove_excess_departed(&mut self) {
        let now = self.effects.now;
        let stored = self.swim.iter_membership_state().len();
        let unlisted = self
            .swim
            .iter_membership_state()
            .filter(|m| m.state() == State::Down && self.table.get(&m.id().id).is_none())
            .map(|m| m.id().clone());
        for peer in self.departed.select_unlisted(now, stored, unlisted) {
            self.forget_swim(peer);
        }
        // Count again, because evicting the unlisted members may have made enough room.
        let stored = self.swim.iter_membership_state().len();
        let active = self.swim.num_members();
        for id in self
            .departed
            .select_excess(now, stored, active, &self.table)
        {
            if let Some(peer) = self.table.forget(&id, true) {
                self.forget_swim(peer);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::core::test_support::{peer, seconds, server_tags, table_of};

    const GRACE: Duration = seconds(60);

    /// Returns limits that allow 2 departed members, with an eviction threshold of 6 members.
    fn departed_members() -> DepartedMembers {
        DepartedMembers::new(&GossipCoreConfig {
            members_max: 8,
            departed_max: 2,
            departed_grace: GRACE,
            ..GossipCoreConfig::new("node-9", "", "dc1", peer(9).address)
        })
    }

    /// Returns a table in which the nodes failed in the given order, one per second.
    fn table_of_failed(nodes: &[u8]) -> MemberTable {
        let mut table = table_of(nodes);
        for (second, n) in (0..).zip(nodes) {
            table.mark_down(seconds(second), &peer(*n));
        }
        table
    }

    #[test]
    fn oldest_members_over_limit_are_evicted_after_grace_period() {
        let mut departed = departed_members();
        let table = table_of_failed(&[4, 3, 2, 1]);
        assert!(departed.select_excess(seconds(10), 4, 0, &table).is_empty());
        assert_eq!(
            departed.select_excess(GRACE * 2, 4, 0, &table),
            [peer(4).id, peer(3).id]
        );
    }

    #[test]
    fn crowded_table_evicts_clients_within_grace_period_but_not_servers() {
        let mut table = table_of_failed(&[1, 2]);
        table.set_tags(&peer(1).id, (1, 1), server_tags("a"));
        assert_eq!(
            departed_members().select_excess(seconds(10), 8, 6, &table),
            [peer(2).id]
        );
    }

    #[test]
    fn old_departed_member_is_not_added_at_limit() {
        let mut departed = departed_members();
        assert!(departed.has_room(5, GRACE));
        assert!(!departed.has_room(6, Duration::ZERO));
        departed.select_excess(seconds(10), 2, 0, &table_of_failed(&[1, 2]));
        assert!(departed.has_room(2, GRACE / 2));
        assert!(!departed.has_room(2, GRACE));
    }

    #[test]
    fn unlisted_member_is_evicted_on_second_scan_or_when_crowded() {
        let mut departed = departed_members();
        assert_eq!(departed.select_unlisted(seconds(0), 3, [peer(1)]), []);
        assert_eq!(departed.select_unlisted(seconds(2), 3, [peer(1)]), []);
        let now = UNLISTED_INTERVAL;
        assert_eq!(
            departed.select_unlisted(now, 3, [peer(1), peer(2)]),
            [peer(1)]
        );
        assert_eq!(departed.select_unlisted(now, 7, [peer(3)]), [peer(3)]);
    }
}
