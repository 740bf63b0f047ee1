//! Forced recovery after quorum loss, used by `weft recover`.
//!
//! Raises indexes and epochs above any value that the lost servers may have returned. Recovery is not a log command: it
//! runs on a stopped server, and the other servers receive the result as a snapshot.

use crate::apply::Catalog;
use crate::state::TableIndexes;

/// Amount that a recovery adds to every index. It exceeds the number of entries that a server can have missed (ten
/// writers at maximum speed for an hour). Clients that store indexes as floating-point numbers remain exact for eight
/// million recoveries.
pub const RECOVERY_INDEX_STEP: u64 = 1 << 30;

/// Amount that a recovery adds to the restore epoch, because the lost servers may have applied restores that this
/// server never received.
const RECOVERY_EPOCH_STEP: u64 = 1 << 16;

impl Catalog {
    /// Starts a new log history from this state. Indexes jump above any index returned before, resume tokens become
    /// invalid, and the recovery counter is incremented to distinguish the old log from the new log.
    pub fn recover(&mut self) {
        let state = &mut self.state;
        let scalars = &mut state.scalars;
        let index = scalars.index.saturating_add(RECOVERY_INDEX_STEP);
        scalars.index = index;
        scalars.base = scalars.base.saturating_add(RECOVERY_INDEX_STEP);
        scalars.restore_epoch = scalars.restore_epoch.saturating_add(RECOVERY_EPOCH_STEP);
        scalars.recoveries += 1;
        scalars.floor = index;
        scalars.reaped = index;
        scalars.tables = TableIndexes::all_at(index);
        state.raise_acl_indexes(index);
        state.raise_peering_indexes(index);
        state.restart_key_ttls();
        state.staging = None;
        state.key_tombstones.clear();
        state.tree_tombstones.clear();
        state.removed_nodes.clear();
        state.removed_services.clear();
        self.hashes.clear();
        self.touched.touch_everything();
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use weft_proto::v1::{self, stamped::Command};

    use super::*;
    use crate::snapshot;

    fn put(catalog: &mut Catalog, key: &str) {
        let entry = v1::KvEntry {
            key: Bytes::copy_from_slice(key.as_bytes()),
            value: Bytes::from_static(b"v"),
            ..v1::KvEntry::default()
        };
        let command = v1::KvCommand {
            entry: Some(entry),
            verb: v1::KvVerb::Set.into(),
            ..v1::KvCommand::default()
        };
        catalog.apply_accepted(Command::Kv(command));
    }

    #[test]
    fn recovery_raises_indexes_and_preserves_rows() {
        let mut catalog = Catalog::new();
        put(&mut catalog, "a");
        let before = catalog.state().clone();
        catalog.recover();
        let after = catalog.state().clone();
        assert_eq!(after.counts(), before.counts());
        assert!(after.index().get() >= before.index().get() + RECOVERY_INDEX_STEP);
        assert!(after.restore_epoch() > before.restore_epoch() + 1);
        assert_eq!((before.recoveries(), after.recoveries()), (0, 1));
        put(&mut catalog, "b");
        assert_eq!(catalog.state().index().get(), after.index().get() + 1);
    }

    #[test]
    fn recovered_state_round_trips_through_snapshot() {
        let mut catalog = Catalog::new();
        put(&mut catalog, "a");
        catalog.recover();
        let mut bytes = Vec::new();
        snapshot::write(catalog.state(), &mut bytes).unwrap();
        let again = Catalog::read_snapshot(&mut bytes.as_slice()).unwrap();
        assert_eq!(again.state().recoveries(), 1);
        assert_eq!(again.state().hash(), catalog.state().hash());
        assert_eq!(again.state().index(), catalog.state().index());
    }
}
