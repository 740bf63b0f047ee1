//! A bounded window of this server's most recent state hashes.
//!
//! The apply thread records the hashes, and `leader::agreement` compares them across servers.

use std::collections::VecDeque;

use parking_lot::Mutex;
use weft_catalog::{Catalog, HASHES_KEPT_MAX};

/// Catalog index and state hash of the newest commands, in order.
#[derive(Default)]
pub(crate) struct StateHashes {
    newest: Mutex<VecDeque<(u64, u64)>>,
    /// Set by tests to corrupt the next value written on this replica.
    #[cfg(test)]
    pub(crate) tamper: std::sync::atomic::AtomicBool,
}

impl StateHashes {
    /// Adds the hashes of the commands that `catalog` has applied since the last call.
    pub(crate) fn record(&self, catalog: &Catalog) {
        let mut newest = self.newest.lock();
        let last = newest.back().map_or(0, |(index, _)| *index);
        newest.extend(catalog.hashes_after(last));
        let excess = newest.len().saturating_sub(HASHES_KEPT_MAX);
        newest.drain(..excess);
    }

    /// Clears the window after a restore: earlier hashes do not describe the new state.
    pub(crate) fn clear(&self) {
        self.newest.lock().clear();
    }

    /// Returns the state hash at `index`, or `None` if no command was applied at that index or the hash has left the
    /// window.
    pub(crate) fn at(&self, index: u64) -> Option<u64> {
        let newest = self.newest.lock();
        let at = newest.binary_search_by_key(&index, |(at, _)| *at).ok()?;
        newest.get(at).map(|(_, hash)| *hash)
    }
}
