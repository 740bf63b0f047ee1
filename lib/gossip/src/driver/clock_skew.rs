//! Measures the wall clock skew between this node and other members.
//!
//! A warning is only logged for skew that the network round-trip time cannot explain. Clocks are never adjusted.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use weft_base::saturating_millis;
use weft_proto::clock::Clock;

use super::duplicate_id;
use crate::hash::fnv1a;
use crate::keyring::FrameCipher;
use crate::member::{GossipMember, GossipMemberStatus};

/// Clock skew above which a warning is logged. With larger skew, nodes disagree about when certificates, locks and
/// sessions expire.
pub(super) const SKEW_WARNING_THRESHOLD: Duration = Duration::from_secs(2);

/// Measured clock difference to one member.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct ClockSkew {
    /// The member's clock minus the local clock, in milliseconds.
    pub(super) ahead_millis: i64,
    /// Maximum error of the measurement: half the round-trip time.
    pub(super) error_margin: Duration,
}

impl ClockSkew {
    /// Computes the skew from the peer's timestamp `theirs`, which was read between the local timestamps `before` and
    /// `after`. All values are in milliseconds.
    fn between(before: u64, theirs: u64, after: u64) -> Self {
        let round_trip = after.saturating_sub(before);
        let signed = |n: u64| i64::try_from(n).unwrap_or(i64::MAX);
        Self {
            ahead_millis: signed(theirs)
                .saturating_sub(signed(before.saturating_add(round_trip / 2))),
            error_margin: Duration::from_millis(round_trip.div_ceil(2)),
        }
    }

    /// Returns `true` if the skew exceeds [`SKEW_WARNING_THRESHOLD`] even after subtracting the measurement error.
    pub(super) fn exceeds_threshold(&self) -> bool {
        self.lower_bound() > SKEW_WARNING_THRESHOLD
    }

    fn lower_bound(&self) -> Duration {
        Duration::from_millis(self.ahead_millis.unsigned_abs()).saturating_sub(self.error_margin)
    }
}

/// Measures the clock difference to the member at `peer`.
pub(super) async fn measure(
    peer: SocketAddr,
    framer: &FrameCipher,
    clock: &dyn Clock,
) -> Option<ClockSkew> {
    let begun = clock.monotonic();
    let before = clock.wall().get();
    let theirs = duplicate_id::clock_at(peer, framer).await?;
    // Measure the round trip with the monotonic clock, because the wall clock may be adjusted during the query.
    let took = clock.monotonic().saturating_sub(begun);
    let took = saturating_millis(took);
    Some(ClockSkew::between(
        before,
        theirs,
        before.saturating_add(took),
    ))
}

/// The latest measurement of each member, by node id.
#[derive(Debug, Default)]
pub(super) struct ClockSkewTable {
    by_id: BTreeMap<String, ClockSkew>,
    turn: usize,
}

impl ClockSkewTable {
    /// Returns the next member to query. Alternates between servers and all members, so that servers are measured early
    /// and every member eventually.
    pub(super) fn next(
        &mut self,
        members: &[Arc<GossipMember>],
        servers: &[Arc<GossipMember>],
        own: &str,
    ) -> Option<Arc<GossipMember>> {
        self.turn += 1;
        // Start at a node-specific offset, so that nodes that start together do not all query the same member.
        let position = usize::from(fnv1a(own.as_bytes()) as u16) + self.turn / 2;
        let choose = |list: &[Arc<GossipMember>]| {
            let is_other =
                |m: &&Arc<GossipMember>| m.status == GossipMemberStatus::Alive && m.id != own;
            let others: Vec<_> = list.iter().filter(is_other).collect();
            Some(Arc::clone(others[position.checked_rem(others.len())?]))
        };
        if self.turn.is_multiple_of(2) {
            return choose(members);
        }
        choose(servers).or_else(|| choose(members))
    }

    /// Drops the measurement for `member` if it is no longer alive.
    pub(super) fn member_changed(&mut self, member: &GossipMember) {
        if member.status != GossipMemberStatus::Alive {
            self.by_id.remove(&member.id);
        }
    }

    pub(super) fn record(&mut self, id: String, skew: ClockSkew) {
        self.by_id.insert(id, skew);
    }

    pub(super) fn skew_of(&self, id: &str) -> Option<ClockSkew> {
        self.by_id.get(id).copied()
    }

    /// Returns the largest measured skew in milliseconds, after subtracting the measurement error.
    pub(super) fn worst_millis(&self) -> u64 {
        let worst = self.by_id.values().map(ClockSkew::lower_bound).max();
        saturating_millis(worst.unwrap_or_default())
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    fn member(number: u8, status: GossipMemberStatus) -> Arc<GossipMember> {
        Arc::new(GossipMember {
            name: format!("n{number}"),
            id: number.to_string(),
            address: [127, 0, 0, number].into(),
            port: 8301,
            tags: BTreeMap::new(),
            status,
            incarnation: 1,
        })
    }

    fn pool() -> Vec<Arc<GossipMember>> {
        (0..100)
            .map(|n| member(n, GossipMemberStatus::Alive))
            .collect()
    }

    #[test]
    fn skew_queries_alternate_between_servers_and_all_live_members() {
        let mut members = pool();
        let mut table = ClockSkewTable::default();
        members[9] = member(9, GossipMemberStatus::Failed);
        let mut servers = BTreeSet::new();
        let mut others = BTreeSet::new();
        for _ in 0..98 {
            for queried in [&mut servers, &mut others] {
                queried.insert(table.next(&members, &members[..3], "7").unwrap().id.clone());
            }
        }
        assert_eq!(Vec::from_iter(servers), ["0", "1", "2"]);
        assert_eq!(others.len(), 98);
        assert!(!others.contains("7") && !others.contains("9"));
        assert_eq!(table.next(&members[7..8], &[], "7"), None);
    }

    #[test]
    fn nodes_starting_together_query_different_members() {
        let members = pool();
        let first = |own: &Arc<GossipMember>| {
            let queried = ClockSkewTable::default().next(&members, &[], &own.id);
            queried.unwrap().id.clone()
        };
        assert!(members.iter().map(first).collect::<BTreeSet<_>>().len() > 40);
    }

    #[test]
    fn skew_measurement_is_dropped_when_member_fails() {
        let mut table = ClockSkewTable::default();
        table.record("1".into(), ClockSkew::between(0, 5_000, 0));
        table.member_changed(&member(1, GossipMemberStatus::Alive));
        assert_eq!(table.worst_millis(), 5_000);
        table.member_changed(&member(1, GossipMemberStatus::Failed));
        assert_eq!(table.worst_millis(), 0);
    }

    #[test]
    fn skew_within_round_trip_error_is_ignored() {
        let same = ClockSkew::between(10_000, 10_040, 10_100);
        assert_eq!((same.ahead_millis, same.exceeds_threshold()), (-10, false));
        assert!(!ClockSkew::between(10_000, 15_000, 20_000).exceeds_threshold());
        assert!(!ClockSkew::between(10_000, 18_900, 20_000).exceeds_threshold());
        assert!(ClockSkew::between(10_000, 12_101, 10_100).exceeds_threshold());
        assert!(ClockSkew::between(10_000, 7_900, 10_050).exceeds_threshold());
        assert!(ClockSkew::between(10_000, 0, 10_000).ahead_millis < 0);
    }
}
