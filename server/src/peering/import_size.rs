//! The limit on the total size of what is imported from one peer.
//!
//! It is checked before the proposal and not in the state machine, so that old logs keep their results. That is safe because
//! the messages of a peer are written one after the other. The size is measured in the state: services share nodes, and
//! checks get a copy of tags, so the sizes of the messages do not add up to it.
//!
//! Owns: when the size is measured, and when refused services may fit. Never: writes.

use weft_catalog::peering::imported_bytes;
use weft_catalog::{CatalogState, PEER_SERVICES_MAX, peer_instances_max};

/// Size at which an import is full: 200,000 instances of 670 bytes.
pub(super) const IMPORTED_BYTES_MAX: usize = 128 << 20;
/// A measurement visits every row, so it is repeated only after messages of this fraction of the limit.
const MEASUREMENTS_PER_LIMIT: usize = 128;

/// The size of the import from one peer, during one round.
#[derive(Debug)]
pub(super) struct ImportSizeLimit {
    bytes_max: usize,
    /// Bytes that were admitted since the import was last found to have room; `None`: it must be measured.
    unmeasured_bytes: Option<usize>,
    /// It stays full until the next round.
    is_full: bool,
    /// Most rows that the import had when a change was refused near a limit on their number.
    rows_at_refusal: Option<usize>,
}

impl ImportSizeLimit {
    pub(super) const fn new(bytes_max: usize) -> Self {
        Self {
            bytes_max,
            unmeasured_bytes: None,
            is_full: false,
            rows_at_refusal: None,
        }
    }

    /// Begins a round, in which the peer sends the refused services again.
    pub(super) const fn reset(&mut self) {
        *self = Self::new(self.bytes_max);
    }

    /// Whether the import has room for a command of this size.
    pub(super) fn admit(&mut self, state: &CatalogState, peer: &str, bytes: usize) -> bool {
        if self.is_full {
            return false;
        }
        let interval_bytes = self.bytes_max / MEASUREMENTS_PER_LIMIT;
        let recent = self.unmeasured_bytes.filter(|sum| *sum < interval_bytes);
        let before = recent.or_else(|| self.has_room(state, peer).then_some(0));
        self.unmeasured_bytes = before.map(|before| before + bytes);
        self.is_full = before.is_none();
        !self.is_full
    }

    /// Records that a change was refused. Far from the limits it was invalid, and a new round would not help.
    pub(super) fn note_refusal(&mut self, state: &CatalogState, peer: &str) {
        let counts = state.imported(peer).counts();
        if counts.instances > peer_instances_max(state) / 2
            || counts.config_entries > PEER_SERVICES_MAX / 2
        {
            self.rows_at_refusal = self.rows_at_refusal.max(Some(rows(state, peer)));
        }
    }

    /// Whether services were refused that may fit now.
    pub(super) fn has_room_again(&self, state: &CatalogState, peer: &str) -> bool {
        let has_shrunk = self
            .rows_at_refusal
            .is_some_and(|before| rows(state, peer) < before);
        (self.is_full || has_shrunk) && self.has_room(state, peer)
    }

    fn has_room(&self, state: &CatalogState, peer: &str) -> bool {
        imported_bytes(state, peer) < self.bytes_max
    }
}

fn rows(state: &CatalogState, peer: &str) -> usize {
    let counts = state.imported(peer).counts();
    counts.instances + counts.config_entries
}
