//! Limits the total size of the data imported from one peer, and detects when rejected services may fit again.
//!
//! The limit is checked before proposing instead of in the state machine, so that old logs replay with the same
//! results. This is safe because a peer's messages are written sequentially.
//!
//! The size is measured in the state. Summing message sizes would be inaccurate, because services share nodes and
//! checks copy tags.

use weft_catalog::peering::imported_bytes;
use weft_catalog::{CatalogState, PEER_SERVICES_MAX, peer_instances_max};

/// Maximum total size of the import from one peer. Enough for 200,000 instances of 670 bytes.
pub(super) const IMPORTED_BYTES_MAX: usize = 128 << 20;
/// Measuring iterates over every row, so the size is remeasured only after `1 / MEASUREMENTS_PER_LIMIT` of the limit
/// has been received.
const MEASUREMENTS_PER_LIMIT: usize = 128;

/// Tracks the size of the import from one peer during one sync round.
#[derive(Debug)]
pub(super) struct ImportSizeLimit {
    bytes_max: usize,
    /// Bytes admitted since the last measurement, or `None` if a measurement is needed.
    unmeasured_bytes: Option<usize>,
    /// True if the import is full. Reset when the next round starts.
    is_full: bool,
    /// Highest row count at which a change was rejected close to a row limit.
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

    /// Resets the tracker for a new round, in which the peer resends the rejected services.
    pub(super) const fn reset(&mut self) {
        *self = Self::new(self.bytes_max);
    }

    /// Returns `true` if the import has room for a command of this size.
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

    /// Records a rejected change. Rejections far below the row limits are ignored, because the change was invalid and a
    /// new round would not help.
    pub(super) fn note_refusal(&mut self, state: &CatalogState, peer: &str) {
        let counts = state.imported(peer).counts();
        if counts.instances > peer_instances_max(state) / 2
            || counts.config_entries > PEER_SERVICES_MAX / 2
        {
            self.rows_at_refusal = self.rows_at_refusal.max(Some(rows(state, peer)));
        }
    }

    /// Returns `true` if previously rejected services may fit now.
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
