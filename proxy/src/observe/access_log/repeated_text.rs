//! Texts that access log lines have in common, so that they are formatted only once.
//!
//! Owns: which lines have them in common: those of successful requests between two services with the same status.
//! Never: formats a value, or keeps anything that a client chooses.

use std::sync::OnceLock;

use super::AccessRecord;
use crate::observe::telemetry::ServicePair;

/// Maximum number of outcomes whose texts are kept. Lines of others are formatted as a whole.
const OUTCOMES_MAX: usize = 16;
/// Size of the pieces in which a kept text is copied.
const BLOCK_BYTES: usize = 64;

/// A text in blocks of a fixed size, which are copied without a call. A line has more than a dozen short texts.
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

/// The kept texts of a format. All shards read them without a lock.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct RepeatedTexts([OnceLock<OutcomeTexts>; OUTCOMES_MAX]);

/// The texts of one outcome.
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
    /// The texts for `record`, in the order in which `make` has made them; empty: it has none. `is_request`: not a
    /// connection.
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
