//! The limit on the total size of what is imported from one peer.
//!
//! It is checked before the proposal and not in the state machine, so that old logs keep their results. That is safe because
//! the messages of a peer are written one after the other. The size is measured in the state: services share nodes, and
//! checks get a copy of tags, so the sizes of the messages do not add up to it.
//!
//! Owns: when the size is measured, and what a full import still accepts. Never: writes.

use prost::Message as _;
use weft_catalog::CatalogState;
use weft_catalog::peering::{adds_to_import, imported_bytes};
use weft_proto::v1;

/// Size at which an import is full: 2.6 KiB for each of the 50,000 instances that it may have.
pub(super) const IMPORTED_BYTES_MAX: usize = 128 << 20;
/// A measurement visits every row, so it is repeated only after messages of this fraction of the limit.
const MEASUREMENTS_PER_LIMIT: usize = 128;

/// The size of the import from one peer, during one round.
#[derive(Debug)]
pub(super) struct ImportSizeLimit {
    bytes_max: usize,
    /// Bytes that were admitted since the import was last found to have room; `None`: it must be measured.
    unmeasured_bytes: Option<usize>,
    has_refused: bool,
}

impl ImportSizeLimit {
    pub(super) const fn new(bytes_max: usize) -> Self {
        Self {
            bytes_max,
            unmeasured_bytes: None,
            has_refused: false,
        }
    }

    /// Begins a round, in which the peer sends the refused services again.
    pub(super) const fn reset(&mut self) {
        *self = Self::new(self.bytes_max);
    }

    /// Removes the services for which the import has no room, and returns their names. A full import still follows
    /// changes of health and removals, so that callers avoid instances that have failed.
    pub(super) fn admit(
        &mut self,
        state: &CatalogState,
        peer: &str,
        services: &mut Vec<v1::PeerService>,
    ) -> Vec<String> {
        let interval_bytes = self.bytes_max / MEASUREMENTS_PER_LIMIT;
        let recent = self.unmeasured_bytes.filter(|sum| *sum < interval_bytes);
        let before = recent.or_else(|| self.has_room(state, peer).then_some(0));
        let bytes: usize = services.iter().map(v1::PeerService::encoded_len).sum();
        self.unmeasured_bytes = before.map(|before| before + bytes);
        if before.is_some() {
            return Vec::new();
        }
        let refused = services.extract_if(.., |service| adds_to_import(state, peer, service));
        let names: Vec<String> = refused.map(|service| service.name).collect();
        self.has_refused |= !names.is_empty();
        names
    }

    /// Whether services were refused that may fit now.
    pub(super) fn has_room_again(&self, state: &CatalogState, peer: &str) -> bool {
        self.has_refused && self.has_room(state, peer)
    }

    fn has_room(&self, state: &CatalogState, peer: &str) -> bool {
        imported_bytes(state, peer) < self.bytes_max
    }
}
