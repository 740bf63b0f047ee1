//! This server's newest state hashes, which the leader compares.
//!
//! Owns: a bounded window of hashes, filled by the apply thread.
//! Never: compares them; `leader::agreement` does.

use std::collections::VecDeque;

use parking_lot::Mutex;
use weft_catalog::{Catalog, HASHES_KEPT_MAX};

/// Catalog index and state hash of the newest commands, in order.
#[derive(Default)]
pub(crate) struct StateHashes {
    newest: Mutex<VecDeque<(u64, u64)>>,
    /// Changes the next written value on this server, so that a test can corrupt a replica.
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

    /// The hash at `index`, if a command was applied there and its hash is still in the window.
    pub(crate) fn at(&self, index: u64) -> Option<u64> {
        let newest = self.newest.lock();
        let at = newest.binary_search_by_key(&index, |(at, _)| *at).ok()?;
        newest.get(at).map(|(_, hash)| *hash)
    }
}
