//! Tracks the newest leaf certificate that this leader signed for each service on each node.
//!
//! `weft ca status` lists these certificates, so that operators notice a node that has stopped renewing before its
//! certificates expire. The table does not affect signing. It is reset on a leader change and is complete again after
//! half a certificate TTL.

use std::collections::BTreeMap;

use parking_lot::Mutex;
use weft_proto::ids::UnixMillis;
use weft_proto::v1::{CaIssuedLeaf, CaIssuedLeaves};

/// Maximum number of leaf certificates in the table. Additional services are not tracked.
const ISSUED_MAX: usize = 262_144;
/// Maximum number of leaf certificates in a report.
const REPORTED_MAX: usize = 1_000;
/// Time for which expired leaf certificates remain listed, so that operators notice them.
const SHOWN_EXPIRED_SECONDS: i64 = 86_400;
/// Interval between full table scans that remove expired certificates.
const PRUNE_SECONDS: u64 = 60;

#[derive(Default)]
pub(super) struct IssuedLeaves(Mutex<IssuedLeafTable>);

#[derive(Default)]
struct IssuedLeafTable {
    since: i64,
    pruned_at: i64,
    leaves: BTreeMap<(String, String), CaIssuedLeaf>,
}

impl IssuedLeaves {
    /// Starts an empty table; called when this server becomes leader.
    pub(super) fn begin(&self, now: UnixMillis) {
        *self.0.lock() = IssuedLeafTable {
            since: seconds(now),
            ..IssuedLeafTable::default()
        };
    }

    pub(super) fn record(&self, leaf: CaIssuedLeaf, now: UnixMillis) {
        let mut table = self.0.lock();
        let now = seconds(now);
        if now.abs_diff(table.pruned_at) >= PRUNE_SECONDS {
            table.pruned_at = now;
            table
                .leaves
                .retain(|_, leaf| leaf.not_after > now - SHOWN_EXPIRED_SECONDS);
        }
        let key = (leaf.node.clone(), leaf.service.clone());
        if table.leaves.len() < ISSUED_MAX || table.leaves.contains_key(&key) {
            table.leaves.insert(key, leaf);
        }
    }

    /// Returns up to [`REPORTED_MAX`] leaf certificates, earliest expiry first. Filters by `node` unless it is empty.
    pub(super) fn report(&self, node: &str) -> CaIssuedLeaves {
        let table = self.0.lock();
        let mut leaves: Vec<_> = table.leaves.values().collect();
        leaves.retain(|leaf| node.is_empty() || leaf.node.eq_ignore_ascii_case(node));
        leaves.sort_by_key(|leaf| leaf.not_after);
        CaIssuedLeaves {
            leaves: leaves.into_iter().take(REPORTED_MAX).cloned().collect(),
            since: table.since,
            provider: None,
        }
    }
}

fn seconds(at: UnixMillis) -> i64 {
    i64::try_from(at.get() / 1_000).unwrap_or(i64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn report_lists_earliest_expiring_leaf_first_in_large_fleet() {
        let issued = IssuedLeaves::default();
        let leaf = |not_after: i64| CaIssuedLeaf {
            node: format!("n{not_after}"),
            not_after,
            ..CaIssuedLeaf::default()
        };
        for not_after in (1..=50_000).rev() {
            issued.record(leaf(not_after), UnixMillis(0));
        }
        assert_eq!(issued.report("").leaves[0], leaf(1));
        assert_eq!(issued.report("N50000").leaves, [leaf(50_000)]);
        issued.record(leaf(300_000), UnixMillis(200_000_000));
        assert_eq!(issued.report("").leaves, [leaf(300_000)]);
    }
}
