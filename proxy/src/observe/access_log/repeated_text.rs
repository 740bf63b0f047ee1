//! Caches the parts of access log lines that repeat, so that they are formatted only once.
//!
//! Successful requests with the same source, destination and status share a cache entry. Client-controlled values are
//! never cached.

use std::sync::OnceLock;

use super::AccessRecord;
use crate::observe::telemetry::ServicePair;

/// Maximum number of cached outcomes. Lines for any other outcome are formatted in full.
const OUTCOMES_MAX: usize = 16;
/// Size of the blocks in which cached text is copied.
const BLOCK_BYTES: usize = 64;

/// A string stored in fixed-size blocks, which can be copied inline without calling `memcpy`. This matters because a
/// line contains more than a dozen short strings.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct TextBlocks {
    first: [u8; BLOCK_BYTES],
    more: Vec<[u8; BLOCK_BYTES]>,
    length: usize,
}

impl TextBlocks {
    pub(super) fn new(text: &[u8]) -> Self {
        let mut blocks = text.chunks(BLOCK_BYTES).map(|piece| {
            let mut block = [0; BLOCK_BYTES];
            block[..piece.len()].copy_from_slice(piece);
            block
        });
        Self {
            first: blocks.next().unwrap_or([0; BLOCK_BYTES]),
            more: blocks.collect(),
            length: text.len(),
        }
    }

    pub(super) fn write_to(&self, line: &mut Vec<u8>) {
        let end = line.len() + self.length;
        line.extend_from_slice(&self.first);
        for block in &self.more {
            line.extend_from_slice(block);
        }
        line.truncate(end);
    }
}

/// Cached text fragments of a format. Shards read the cache without locking.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct RepeatedTexts([OnceLock<OutcomeTexts>; OUTCOMES_MAX]);

/// Cached text fragments for one combination of service pair, protocol, status and attempt count.
#[derive(Debug, PartialEq, Eq)]
struct OutcomeTexts {
    pair: ServicePair,
    protocol: &'static str,
    status: u16,
    tries: u32,
    is_request: bool,
    texts: Vec<TextBlocks>,
}

impl RepeatedTexts {
    /// Returns the cached fragments for `record`, calling `make` to build them on first use. Returns an empty slice for
    /// failures or if the cache is full. `is_request` is false for TCP connections.
    pub(super) fn get(
        &self,
        record: &AccessRecord<'_>,
        is_request: bool,
        make: impl Fn() -> Vec<TextBlocks>,
    ) -> &[TextBlocks] {
        if !record.reason.is_empty() || !record.detail.is_empty() {
            return &[];
        }
        let mut known = self.0.iter().map(|place| {
            place.get_or_init(|| OutcomeTexts {
                pair: record.pair.clone(),
                protocol: record.protocol,
                status: record.status,
                tries: record.tries,
                is_request,
                texts: make(),
            })
        });
        let known = known.find(|known| known.are_of(record, is_request));
        known.map_or(&[], |known| &known.texts[..])
    }
}

impl OutcomeTexts {
    fn are_of(&self, record: &AccessRecord<'_>, is_request: bool) -> bool {
        self.status == record.status
            && self.tries == record.tries
            && self.is_request == is_request
            && self.protocol == record.protocol
            && self.pair == *record.pair
    }
}
