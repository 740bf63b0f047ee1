//! The member table, which is this node's view of the pool.
//!
//! It holds one record per node ID, the current owner of each name, and tombstones of removed members. The core applies
//! foca's notifications to the table, and every change emits an event.

use std::collections::{BTreeMap, VecDeque};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use crate::member::{GossipMember, GossipMemberStatus, MemberEvent, MemberTags};
use crate::swim_identity::{NodeId, SwimIdentity};

/// Maximum number of tombstones for removed members. The oldest tombstone is dropped first.
const PRUNED_MAX: usize = 4_096;
/// A member that rejoins within this time after failing counts as flapping, as in Serf.
const FLAP_WITHIN: Duration = Duration::from_secs(60);
/// Delay before a name conflict between two live nodes is reported. If one node has replaced the other, the old node's
/// failure is detected within this time.
const REPLACED_WITHIN: Duration = Duration::from_secs(8);

#[derive(Debug)]
pub(crate) struct MemberRecord {
    pub(crate) peer: SwimIdentity,
    pub(crate) member: Arc<GossipMember>,
    /// (incarnation, version) of the stored tags, or `None` if no tags have been received.
    pub(crate) tags_rank: Option<(u64, u64)>,
    /// Time of the last status change.
    pub(crate) since: Duration,
    /// How long the member had already been down at `since`. Non-zero if it went down before the local clock started.
    down_before: Duration,
}

impl MemberRecord {
    /// Returns the time since the member failed or left.
    pub(crate) fn down_for(&self, now: Duration) -> Duration {
        now.saturating_sub(self.since)
            .saturating_add(self.down_before)
    }

    /// Returns the version of the tags, or 0 if no tags are known for the current incarnation.
    pub(crate) fn tags_version(&self) -> u64 {
        self.tags_rank
            .filter(|(n, _)| *n == self.peer.incarnation)
            .map_or(0, |(_, version)| version)
    }
}

/// A live node that is hidden because another live node already has its name.
#[derive(Debug)]
struct NameRival {
    peer: SwimIdentity,
    since: Duration,
    reported: bool,
}

#[derive(Debug, Default)]
pub(crate) struct MemberTable {
    records: BTreeMap<NodeId, MemberRecord>,
    names: BTreeMap<String, NodeId>,
    rivals: BTreeMap<NodeId, NameRival>,
    /// Last known state of removed members. An entry is dropped when the member rejoins.
    pruned: VecDeque<(NodeId, Arc<GossipMember>)>,
    pub(crate) events: VecDeque<MemberEvent>,
    /// Name conflicts waiting to be reported, as (name, address of the holder, address of the conflicting node).
    pub(crate) conflicts: VecDeque<(String, SocketAddr, SocketAddr)>,
    pub(crate) changed: bool,
    /// Number of times a member rejoined within [`FLAP_WITHIN`] of failing.
    pub(crate) flaps: u64,
}

impl MemberTable {
    pub(crate) fn get(&self, id: &NodeId) -> Option<&MemberRecord> {
        self.records.get(id)
    }

    pub(crate) fn by_name(&self, name: &str) -> Option<&MemberRecord> {
        self.records.get(self.names.get(name)?)
    }

    /// Returns the live nodes that are hidden by a name conflict, each with the address of the node that holds the
    /// name.
    pub(crate) fn rivals(&self) -> impl Iterator<Item = (SwimIdentity, SocketAddr)> {
        self.rivals
            .values()
            .filter_map(|rival| Some((rival.peer.clone(), self.conflicting_holder(rival)?)))
    }

    /// Returns the addresses of live nodes that are hidden because another node holds `name`.
    pub(crate) fn rivals_of(&self, name: &str, now: Duration) -> Vec<SocketAddr> {
        let rivals = self.rivals.values();
        rivals
            .filter(|rival| rival.peer.name == name && now >= rival.since + REPLACED_WITHIN)
            .filter(|rival| self.conflicting_holder(rival).is_some())
            .map(|rival| rival.peer.address)
            .collect()
    }

    /// Returns the address of the node that holds the name of `rival`. Returns `None` if both nodes have the same
    /// address, which indicates a replacement rather than a conflict.
    fn conflicting_holder(&self, rival: &NameRival) -> Option<SocketAddr> {
        let holder = self.by_name(&rival.peer.name)?.peer.address;
        (holder != rival.peer.address).then_some(holder)
    }

    /// Queues one report for each name conflict that has lasted for at least `REPLACED_WITHIN`.
    pub(crate) fn report_conflicts(&mut self, now: Duration) {
        let lasting = self
            .rivals
            .values()
            .filter(|rival| !rival.reported && now >= rival.since + REPLACED_WITHIN);
        let found: Vec<_> = lasting
            .filter_map(|rival| Some((rival.peer.clone(), self.conflicting_holder(rival)?)))
            .collect();
        for (peer, holder) in found {
            if let Some(rival) = self.rivals.get_mut(&peer.id) {
                rival.reported = true;
            }
            self.conflicts.push_back((peer.name, holder, peer.address));
        }
    }

    /// Returns the ID of the active member at `address`.
    pub(crate) fn id_at(&self, address: SocketAddr) -> Option<NodeId> {
        self.records
            .values()
            .find(|r| r.peer.address == address && r.member.status.is_active())
            .map(|r| r.peer.id)
    }

    pub(crate) fn records(&self) -> impl Iterator<Item = &MemberRecord> {
        self.records.values()
    }

    pub(crate) fn len(&self) -> usize {
        self.records.len()
    }

    pub(crate) fn snapshot(&self) -> Vec<Arc<GossipMember>> {
        self.names
            .values()
            .filter_map(|id| self.records.get(id))
            .map(|r| Arc::clone(&r.member))
            .collect()
    }

    /// Returns the last known state of members that were pruned or have expired. A member remains in this list until it
    /// rejoins.
    pub(crate) fn removed(&self) -> Vec<Arc<GossipMember>> {
        let removed = self.pruned.iter();
        removed.map(|(_, member)| Arc::clone(member)).collect()
    }

    /// Records that foca considers `peer` active.
    pub(crate) fn mark_up(&mut self, now: Duration, peer: &SwimIdentity) {
        let removed = self.pruned.len();
        self.pruned.retain(|(id, _)| *id != peer.id);
        self.changed |= self.pruned.len() < removed;
        if !self.claim_name(now, peer) {
            return;
        }
        let known = self.records.get(&peer.id);
        let was_active = known.is_some_and(|r| r.member.status.is_active());
        let is_same_incarnation = known.is_some_and(|r| r.peer == *peer);
        if was_active && is_same_incarnation {
            return;
        }
        let flaps = known.is_some_and(|r| {
            r.member.status == GossipMemberStatus::Failed && now < r.since + FLAP_WITHIN
        });
        self.flaps += u64::from(flaps);
        let (tags, tags_rank) = known
            .map(|r| (r.member.tags.clone(), r.tags_rank))
            .unwrap_or_default();
        let member = Arc::new(member_of(peer, tags, GossipMemberStatus::Alive));
        self.events.push_back(if was_active {
            MemberEvent::Updated(Arc::clone(&member))
        } else {
            MemberEvent::Joined(Arc::clone(&member))
        });
        let since = if was_active {
            known.map_or(now, |r| r.since)
        } else {
            now
        };
        self.put(MemberRecord {
            peer: peer.clone(),
            member,
            tags_rank,
            since,
            down_before: Duration::ZERO,
        });
    }

    /// Records that foca declared `peer` down.
    pub(crate) fn mark_down(&mut self, now: Duration, peer: &SwimIdentity) {
        if self.rivals.remove(&peer.id).is_some() {
            return;
        }
        let Some(record) = self.records.get(&peer.id) else {
            return;
        };
        if !record.member.status.is_active() || record.peer.incarnation > peer.incarnation {
            return;
        }
        let left = record.member.status == GossipMemberStatus::Leaving;
        self.set_status(
            now,
            &peer.id,
            if left {
                GossipMemberStatus::Left
            } else {
                GossipMemberStatus::Failed
            },
        );
        self.promote_rival(now, &peer.name);
    }

    /// Adds a member that was already `Left` or `Failed` when this node learned of it.
    pub(crate) fn insert_down(
        &mut self,
        now: Duration,
        down_for: Duration,
        peer: &SwimIdentity,
        status: GossipMemberStatus,
    ) {
        if self.records.contains_key(&peer.id) || self.names.contains_key(&peer.name) {
            return;
        }
        let member = Arc::new(member_of(peer, MemberTags::new(), status));
        self.put(MemberRecord {
            peer: peer.clone(),
            member,
            tags_rank: None,
            since: now.saturating_sub(down_for),
            down_before: down_for.saturating_sub(now),
        });
    }

    /// Records that this incarnation of the member is leaving, or was force-left by an operator.
    pub(crate) fn leave(&mut self, now: Duration, id: &NodeId, incarnation: u64, forced: bool) {
        let Some(record) = self.records.get(id) else {
            return;
        };
        if record.peer.incarnation > incarnation {
            return;
        }
        match record.member.status {
            GossipMemberStatus::Alive if !forced => {
                self.set_status(now, id, GossipMemberStatus::Leaving)
            }
            GossipMemberStatus::Failed => self.set_status(now, id, GossipMemberStatus::Left),
            _ => {}
        }
    }

    /// Changes the status from `Failed` to `Left` after another member reports that this incarnation left.
    pub(crate) fn mark_left(&mut self, now: Duration, id: &NodeId, incarnation: u64) {
        self.leave(now, id, incarnation, true);
    }

    pub(crate) fn set_tags(&mut self, id: &NodeId, rank: (u64, u64), tags: MemberTags) {
        let Some(record) = self.records.get_mut(id) else {
            return;
        };
        if record.tags_rank.is_some_and(|known| known >= rank) {
            return;
        }
        record.tags_rank = Some(rank);
        if record.member.tags == tags {
            return;
        }
        record.member = Arc::new(GossipMember {
            tags,
            ..GossipMember::clone(&record.member)
        });
        let event = MemberEvent::Updated(Arc::clone(&record.member));
        self.events.push_back(event);
        self.changed = true;
    }

    /// Removes an inactive member. If `prune` is set, keeps a tombstone so that stale state from other members cannot
    /// re-add it.
    pub(crate) fn forget(&mut self, id: &NodeId, prune: bool) -> Option<SwimIdentity> {
        let record = self.records.get(id)?;
        if record.member.status.is_active() {
            return None;
        }
        let record = self.records.remove(id)?;
        if self.names.get(&record.peer.name) == Some(id) {
            self.names.remove(&record.peer.name);
        }
        if prune {
            if self.pruned.len() >= PRUNED_MAX {
                self.pruned.pop_front();
            }
            self.pruned.push_back((*id, Arc::clone(&record.member)));
        }
        self.events.push_back(MemberEvent::Reaped(record.member));
        self.changed = true;
        Some(record.peer)
    }

    pub(crate) fn is_pruned(&self, peer: &SwimIdentity) -> bool {
        self.pruned
            .iter()
            .any(|(id, member)| *id == peer.id && peer.incarnation <= member.incarnation)
    }

    /// Returns the failed and left members that have exceeded their retention time.
    pub(crate) fn expired(
        &self,
        now: Duration,
        failed_for: Duration,
        left_for: Duration,
    ) -> Vec<NodeId> {
        let over = |r: &&MemberRecord| match r.member.status {
            GossipMemberStatus::Failed => r.down_for(now) >= failed_for,
            GossipMemberStatus::Left => r.down_for(now) >= left_for,
            _ => false,
        };
        self.records
            .values()
            .filter(over)
            .map(|r| r.peer.id)
            .collect()
    }

    fn set_status(&mut self, now: Duration, id: &NodeId, status: GossipMemberStatus) {
        let Some(record) = self.records.get_mut(id) else {
            return;
        };
        record.member = Arc::new(GossipMember {
            status,
            ..GossipMember::clone(&record.member)
        });
        record.since = now;
        record.down_before = Duration::ZERO;
        let member = Arc::clone(&record.member);
        self.events.push_back(match status {
            GossipMemberStatus::Alive => MemberEvent::Joined(member),
            GossipMemberStatus::Leaving => MemberEvent::Updated(member),
            GossipMemberStatus::Left => MemberEvent::Left(member),
            GossipMemberStatus::Failed => MemberEvent::Failed(member),
        });
        self.changed = true;
    }

    /// Tries to assign `peer` its name and returns `true` on success. An active holder keeps the name, while a failed
    /// or left holder is removed.
    fn claim_name(&mut self, now: Duration, peer: &SwimIdentity) -> bool {
        let Some(holder) = self.names.get(&peer.name).copied() else {
            return true;
        };
        if holder == peer.id {
            return true;
        }
        if self.records[&holder].member.status.is_active() {
            let known = self.rivals.get(&peer.id);
            let rival = NameRival {
                peer: peer.clone(),
                since: known.map_or(now, |rival| rival.since),
                reported: known.is_some_and(|rival| rival.reported),
            };
            self.rivals.insert(peer.id, rival);
            return false;
        }
        self.forget(&holder, false);
        true
    }

    fn promote_rival(&mut self, now: Duration, name: &str) {
        let mut rivals = self.rivals.values();
        let Some(peer) = rivals.find(|rival| rival.peer.name == name) else {
            return;
        };
        let peer = peer.peer.clone();
        self.rivals.remove(&peer.id);
        self.mark_up(now, &peer);
    }

    fn put(&mut self, record: MemberRecord) {
        if let Some(old) = self.records.get(&record.peer.id)
            && old.peer.name != record.peer.name
        {
            self.names.remove(&old.peer.name);
        }
        self.names.insert(record.peer.name.clone(), record.peer.id);
        self.records.insert(record.peer.id, record);
        self.changed = true;
    }
}

pub(crate) fn member_of(
    peer: &SwimIdentity,
    tags: MemberTags,
    status: GossipMemberStatus,
) -> GossipMember {
    GossipMember {
        name: peer.name.clone(),
        id: uuid::Uuid::from_bytes(peer.id).to_string(),
        address: peer.address.ip(),
        port: peer.address.port(),
        tags,
        status,
        incarnation: peer.incarnation,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW: Duration = Duration::from_secs(1);

    fn peer(n: u8, name: &str, incarnation: u64) -> SwimIdentity {
        SwimIdentity {
            id: [n; 16],
            incarnation,
            address: ([127, 0, 0, n], 8301).into(),
            name: name.into(),
        }
    }

    fn reported_changes(table: &mut MemberTable) -> Vec<String> {
        let name = |event: &MemberEvent| match event {
            MemberEvent::Joined(m) => format!("joined {}", m.name),
            MemberEvent::Updated(m) => format!("updated {}", m.name),
            MemberEvent::Failed(m) => format!("failed {}", m.name),
            MemberEvent::Left(m) => format!("left {}", m.name),
            MemberEvent::Reaped(m) => format!("reaped {}", m.name),
            MemberEvent::Resync(all) => format!("resync {}", all.len()),
        };
        table.events.drain(..).map(|e| name(&e)).collect()
    }

    #[test]
    fn duplicate_name_passes_to_second_node_when_holder_fails() {
        let mut table = MemberTable::default();
        table.mark_up(NOW, &peer(1, "a", 1));
        table.mark_up(NOW, &peer(2, "a", 1));
        assert_eq!(reported_changes(&mut table), ["joined a"]);
        assert_eq!(table.snapshot()[0].address.to_string(), "127.0.0.1");
        table.mark_down(NOW, &peer(1, "a", 1));
        assert_eq!(
            reported_changes(&mut table),
            ["failed a", "reaped a", "joined a"]
        );
        assert_eq!(table.snapshot()[0].address.to_string(), "127.0.0.2");
    }

    #[test]
    fn name_conflict_is_reported_for_two_live_nodes_but_not_for_replacement() {
        let later = NOW + REPLACED_WITHIN;
        // Case 1: the old node is already down when the new node joins.
        let mut table = MemberTable::default();
        table.mark_up(NOW, &peer(1, "a", 1));
        table.mark_down(NOW, &peer(1, "a", 1));
        table.mark_up(NOW, &peer(2, "a", 1));
        table.report_conflicts(later);
        assert!(table.conflicts.is_empty());
        // Case 2: the old node's failure is detected shortly after the new node joins.
        table.mark_up(NOW, &peer(3, "a", 1));
        table.report_conflicts(NOW + Duration::from_secs(5));
        table.mark_down(NOW, &peer(2, "a", 1));
        table.report_conflicts(later);
        assert!(table.conflicts.is_empty());
        // Case 3: the new node has the same address as the old node.
        let successor = SwimIdentity {
            id: [4; 16],
            ..peer(3, "a", 1)
        };
        table.mark_up(NOW, &successor);
        table.report_conflicts(later);
        assert!(table.conflicts.is_empty() && table.rivals().next().is_none());
        table.mark_down(NOW, &peer(3, "a", 1));
        // Case 4: both nodes are alive, which is a real conflict.
        table.mark_up(NOW, &peer(5, "a", 1));
        assert!(table.rivals_of("a", NOW).is_empty());
        for _ in 0..3 {
            table.report_conflicts(later);
        }
        assert_eq!(table.conflicts.len(), 1, "reported once");
        assert_eq!(table.rivals_of("a", later).len(), 1);
    }

    #[test]
    fn rejoin_within_one_minute_of_failure_counts_as_flap() {
        let mut table = MemberTable::default();
        table.mark_up(NOW, &peer(1, "a", 1));
        table.mark_down(NOW, &peer(1, "a", 1));
        table.mark_up(NOW + FLAP_WITHIN / 2, &peer(1, "a", 2));
        assert_eq!(table.flaps, 1);
        table.mark_down(NOW + FLAP_WITHIN, &peer(1, "a", 2));
        table.mark_up(NOW + FLAP_WITHIN * 2, &peer(1, "a", 3));
        assert_eq!(table.flaps, 1);
    }

    #[test]
    fn member_is_left_regardless_of_order_of_leave_and_down() {
        let mut table = MemberTable::default();
        table.mark_up(NOW, &peer(1, "a", 1));
        table.leave(NOW, &[1; 16], 1, false);
        table.mark_down(NOW, &peer(1, "a", 1));
        table.mark_up(NOW, &peer(2, "b", 1));
        table.mark_down(NOW, &peer(2, "b", 1));
        table.leave(NOW, &[2; 16], 1, false);
        assert_eq!(
            reported_changes(&mut table),
            [
                "joined a",
                "updated a",
                "left a",
                "joined b",
                "failed b",
                "left b"
            ]
        );
    }

    #[test]
    fn stale_leave_and_down_do_not_affect_newer_incarnation() {
        let mut table = MemberTable::default();
        table.mark_up(NOW, &peer(1, "a", 2));
        table.leave(NOW, &[1; 16], 1, false);
        table.mark_down(NOW, &peer(1, "a", 1));
        assert_eq!(reported_changes(&mut table), ["joined a"]);
    }

    #[test]
    fn member_remains_pruned_until_seen_alive() {
        let mut table = MemberTable::default();
        table.mark_up(NOW, &peer(1, "a", 1));
        assert!(
            table.forget(&[1; 16], true).is_none(),
            "alive members are not forgotten"
        );
        table.mark_down(NOW, &peer(1, "a", 1));
        assert!(table.forget(&[1; 16], true).is_some());
        assert!(table.is_pruned(&peer(1, "a", 1)) && !table.is_pruned(&peer(1, "a", 2)));
        assert_eq!(table.removed()[0].status, GossipMemberStatus::Failed);
        table.mark_up(NOW, &peer(1, "a", 1));
        assert!(!table.is_pruned(&peer(1, "a", 1)) && table.removed().is_empty());
    }

    #[test]
    fn failed_and_left_members_have_separate_expiry_times() {
        let mut table = MemberTable::default();
        table.mark_up(NOW, &peer(1, "a", 1));
        table.mark_up(NOW, &peer(2, "b", 1));
        table.leave(NOW, &[2; 16], 1, false);
        table.mark_down(NOW, &peer(1, "a", 1));
        table.mark_down(NOW, &peer(2, "b", 1));
        let failed_for = Duration::from_secs(10);
        let left_for = Duration::from_secs(5);
        assert!(
            table
                .expired(NOW + Duration::from_secs(4), failed_for, left_for)
                .is_empty()
        );
        assert_eq!(
            table.expired(NOW + Duration::from_secs(5), failed_for, left_for),
            [[2; 16]]
        );
        assert_eq!(
            table
                .expired(NOW + Duration::from_secs(10), failed_for, left_for)
                .len(),
            2
        );
    }
}
