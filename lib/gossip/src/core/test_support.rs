//! Helpers for the unit tests of the core's parts.

use std::time::Duration;

use crate::member::MemberTags;
use crate::member_table::MemberTable;
use crate::swim_identity::SwimIdentity;

pub(super) const fn seconds(n: u64) -> Duration {
    Duration::from_secs(n)
}

/// Returns the first incarnation of node number `n`.
pub(super) fn peer(n: u8) -> SwimIdentity {
    SwimIdentity {
        id: [n; 16],
        incarnation: 1,
        address: ([127, 0, 0, n], 8301).into(),
        name: format!("node-{n}"),
    }
}

/// Returns a table in which the nodes with these numbers are alive.
pub(super) fn table_of(nodes: &[u8]) -> MemberTable {
    let mut table = MemberTable::default();
    for n in nodes {
        table.mark_up(Duration::ZERO, &peer(*n));
    }
    table
}

/// Returns the tags of a server of `cluster`.
pub(super) fn server_tags(cluster: &str) -> MemberTags {
    MemberTags::from([
        ("role".into(), "consul".into()),
        ("cluster".into(), cluster.into()),
    ])
}
