//! The format of a history segment, which is a sequence of records.
//!
//! A record has a header of 16 bytes, followed by a compressed [`v1::TrafficStep`]. The header contains the CRC-32C of
//! the rest of the record, the length of the compressed step, and the step's number, all in little-endian order.

use prost::Message as _;
use weft_proto::v1;

use super::step_sum::shrink_until;
use crate::observe::compression::{compress, decompress};

const HEADER_BYTES: usize = 16;
/// Compressed size allowed for each row of a step, which keeps the writes for 100 service pairs below 1 KiB/s.
const BYTES_PER_ROW: usize = 45;
const STEP_BYTES_MIN: usize = 8 << 10;
const STEP_BYTES_MAX: usize = 48 << 10;

/// One record of a segment.
pub(super) struct StoredStep<'a> {
    pub(super) number: u64,
    compressed: &'a [u8],
}

impl StoredStep<'_> {
    pub(super) fn decode(&self) -> Option<v1::TrafficStep> {
        let step = v1::TrafficStep::decode(decompress(self.compressed)?.as_slice()).ok()?;
        Some(v1::TrafficStep {
            number: self.number,
            ..step
        })
    }
}

/// Encodes `step` as a record. Details are dropped if the step is too large.
pub(super) fn encode(mut step: v1::TrafficStep) -> Vec<u8> {
    let number = std::mem::take(&mut step.number);
    let bytes_max = (step.calls.len() * BYTES_PER_ROW).clamp(STEP_BYTES_MIN, STEP_BYTES_MAX);
    let mut compressed = Vec::new();
    shrink_until(&mut step, |step| {
        compressed = compress(&step.encode_to_vec());
        compressed.len() <= bytes_max
    });
    let length = u32::try_from(compressed.len()).unwrap_or(u32::MAX);
    let checked = [
        &length.to_le_bytes()[..],
        &number.to_le_bytes(),
        &compressed,
    ]
    .concat();
    [&crc32c::crc32c(&checked).to_le_bytes()[..], &checked].concat()
}

/// Returns the intact records at the start of `segment`, and their total length.
pub(super) fn parse(segment: &[u8]) -> (Vec<StoredStep<'_>>, usize) {
    let mut records = Vec::new();
    let mut length = 0;
    while let Some(record) = first_record(&segment[length..]) {
        length += HEADER_BYTES + record.compressed.len();
        records.push(record);
    }
    (records, length)
}

fn first_record(bytes: &[u8]) -> Option<StoredStep<'_>> {
    let (checksum, checked) = bytes.split_first_chunk()?;
    let (length, rest) = checked.split_first_chunk()?;
    let (number, rest) = rest.split_first_chunk()?;
    let compressed = rest.get(..u32::from_le_bytes(*length) as usize)?;
    let checked = &checked[..checked.len() - rest.len() + compressed.len()];
    (crc32c::crc32c(checked) == u32::from_le_bytes(*checksum)).then(|| StoredStep {
        number: u64::from_le_bytes(*number),
        compressed,
    })
}
