//! The newest leaf certificate of each service on each node that this leader signed.
//!
//! Owns: the leaf certificates that `weft ca status` lists, so that a node that stopped renewing is noticed before its
//! certificates expire.
//! Never: affects signing. The table is lost with the leadership, and complete again after half a certificate's TTL.

use std::collections::BTreeMap;

use parking_lot::Mutex;
use weft_proto::ids::UnixMillis;
use weft_proto::v1::{CaIssuedLeaf, CaIssuedLeaves};

/// Maximum number of leaf certificates in the table; further services are left out.
const ISSUED_MAX: usize = 16_384;
/// Maximum number of leaf certificates in a report.
const REPORTED_MAX: usize = 1_000;
/// Expired leaf certificates stay visible for a day, so that operators notice them.
const SHOWN_EXPIRED_SECONDS: i64 = 86_400;

#[derive(Default)]
pub(super) struct IssuedLeaves(Mutex<IssuedLeafTable>);

#[derive(Default)]
struct IssuedLeafTable {
    since: i64,
    leaves: BTreeMap<(String, String), CaIssuedLeaf>,
}

impl IssuedLeaves {
    /// Starts an empty table; called when this server becomes leader.
    pub(super) fn begin(&self, now: UnixMillis) {
        *self.0.lock() = IssuedLeafTable {
            since: seconds(now),
            leaves: BTreeMap::new(),
        };
    }

    pub(super) fn record(&self, leaf: CaIssuedLeaf, now: UnixMillis) {
        let leaves = &mut self.0.lock().leaves;
        let key = (leaf.node.clone(), leaf.service.clone());
        if leaves.len() >= ISSUED_MAX && !leaves.contains_key(&key) {
            let oldest = seconds(now) - SHOWN_EXPIRED_SECONDS;
            leaves.retain(|_, leaf| leaf.not_after > oldest);
            if leaves.len() >= ISSUED_MAX {
                return;
            }
        }
        leaves.insert(key, leaf);
    }

    /// The [`REPORTED_MAX`] leaf certificates that expire first, in that order.
    pub(super) fn report(&self) -> CaIssuedLeaves {
        let table = self.0.lock();
        let mut leaves: Vec<_> = table.leaves.values().cloned().collect();
        leaves.sort_by_key(|leaf| leaf.not_after);
        leaves.truncate(REPORTED_MAX);
        CaIssuedLeaves {
            leaves,
            since: table.since,
            provider: None,
        }
    }
}

fn seconds(at: UnixMillis) -> i64 {
    i64::try_from(at.get() / 1_000).unwrap_or(i64::MAX)
}
