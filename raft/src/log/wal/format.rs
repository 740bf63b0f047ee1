//! Binary format of a WAL segment, which consists of a header block followed by records. This module only encodes and
//! decodes, and performs no I/O.
//!
//! ```text
//! header block (4096 B)  magic(8) version(4) zero(4) epoch(8) salt(8) capacity(8)
//!                        prev_epoch(8) prev_end(8) has_last(1) zero(7) last(32) crc(4), zeros
//! record (8-aligned)     tag(4) crc(4) len(4) synced(4) type(1) kind(1) zero(6)
//!                        index(8) term(8) leader(16), body(len), zeros to 8
//! ```
//!
//! All numbers are little-endian. The checksum (CRC32C) also covers the salt, the epoch and the record's offset. This
//! rejects stale bytes in a recycled file as well as misdirected writes.
//!
//! `synced` is the offset below which all data was durable when the record was written. An invalid record below the
//! `synced` offset of a later valid record is therefore corruption. Any other invalid record is a torn write caused by
//! a power cut.

use super::super::{EntryKind, LogPosition};

/// Format version in the segment header.
pub(super) const VERSION: u32 = 1;
/// Size of the header block at the start of a segment, in bytes.
pub(super) const HEADER_BLOCK: u64 = 4_096;
/// Size of a record header, in bytes.
pub(super) const RECORD_HEADER: usize = 56;
/// Alignment of records.
pub(super) const ALIGN: u64 = 8;
/// Writes are padded to this alignment, so that the kernel never needs a read-modify-write of a page. Recovery depends
/// on this value, so it is fixed even on machines with larger pages.
pub(super) const PAGE: u64 = 4_096;

const MAGIC: &[u8; 8] = b"weft-wal";
const HEADER_LEN: usize = 100;
const TAG: u32 = 0x57F7_A106;

/// Type of a record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub(super) enum RecordType {
    Entry = 1,
    Vote = 2,
    Committed = 3,
    Truncate = 4,
    Purge = 5,
    /// Empty record that proves that all data below its `synced` offset is durable.
    Mark = 6,
    /// Last record of a segment. Indicates that the next segment exists.
    Seal = 7,
}

impl RecordType {
    fn from_byte(byte: u8) -> Option<Self> {
        Some(match byte {
            1 => Self::Entry,
            2 => Self::Vote,
            3 => Self::Committed,
            4 => Self::Truncate,
            5 => Self::Purge,
            6 => Self::Mark,
            7 => Self::Seal,
            _ => return None,
        })
    }
}

/// Header stored in the first block of a segment.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct SegmentHeader {
    /// Sequence number of the segment, which is part of its file name. A recycled file is assigned a new epoch.
    pub(super) epoch: u64,
    /// Random value that is specific to this log and included in every record checksum.
    pub(super) salt: u64,
    /// Length of the file in bytes.
    pub(super) capacity: u64,
    /// Epoch of the previous segment; 0 for the first.
    pub(super) prev_epoch: u64,
    /// Offset at which the records of the previous segment end.
    pub(super) prev_end: u64,
    /// Last position of the log when this segment was created.
    pub(super) last: Option<LogPosition>,
}

/// Fixed-size header of a record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct RecordHeader {
    pub(super) kind: RecordType,
    /// The [`EntryKind`] in an entry record. In a position record, 0 encodes `None` and 1 encodes `Some`.
    pub(super) detail: u8,
    pub(super) len: u32,
    pub(super) synced: u32,
    pub(super) position: LogPosition,
}

/// Error returned when decoding or verifying a record fails.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum RecordError {
    /// The tag does not match the segment's epoch, so no record starts at this offset.
    Tag,
    /// The record extends beyond the end of the file.
    Length,
    /// The checksum does not match.
    Checksum,
    /// The checksum matches, but the type is unknown.
    Type,
}

impl RecordError {
    pub(super) fn text(self) -> &'static str {
        match self {
            Self::Tag => "no record begins here",
            Self::Length => "the record's length does not fit into the file",
            Self::Checksum => "the record's checksum does not match",
            Self::Type => "the record's type is unknown",
        }
    }
}

/// Salt and epoch that are mixed into each record checksum, so that a record is only valid in its own segment and log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct ChecksumSeed {
    pub(super) salt: u64,
    pub(super) epoch: u64,
}

impl ChecksumSeed {
    /// Returns the four-byte tag at the start of every record of this epoch. The tag is non-zero for any epoch that a
    /// log can reach in practice.
    pub(super) fn tag(self) -> u32 {
        let bytes = self.epoch.to_le_bytes();
        TAG ^ u32::from_le_bytes([bytes[0], bytes[1], bytes[2], bytes[3]]).rotate_left(7)
    }

    fn start(self, offset: u64) -> u32 {
        let mut bytes = [0; 24];
        bytes[..8].copy_from_slice(&self.salt.to_le_bytes());
        bytes[8..16].copy_from_slice(&self.epoch.to_le_bytes());
        bytes[16..].copy_from_slice(&offset.to_le_bytes());
        crc32c::crc32c(&bytes)
    }

    /// Encodes the header of a record at `offset`, including the checksum.
    pub(super) fn encode(
        self,
        offset: u64,
        record: &RecordHeader,
        body: &[u8],
    ) -> [u8; RECORD_HEADER] {
        let mut out = [0; RECORD_HEADER];
        out[..4].copy_from_slice(&self.tag().to_le_bytes());
        out[8..12].copy_from_slice(&record.len.to_le_bytes());
        out[12..16].copy_from_slice(&record.synced.to_le_bytes());
        out[16] = record.kind as u8;
        out[17] = record.detail;
        put_position(&mut out[24..56], record.position);
        let crc = crc32c::crc32c_append(self.start(offset), &out[8..]);
        let crc = crc32c::crc32c_append(crc, body);
        out[4..8].copy_from_slice(&crc.to_le_bytes());
        out
    }

    /// Decodes a record header without verifying the checksum. Call [`ChecksumSeed::check`] once the body has been
    /// read.
    pub(super) fn decode(self, bytes: &[u8], room: u64) -> Result<RecordHeader, RecordError> {
        if u32_at(bytes, 0) != self.tag() {
            return Err(RecordError::Tag);
        }
        let len = u32_at(bytes, 8);
        if record_size(len) > room {
            return Err(RecordError::Length);
        }
        // An unknown type is reported by `check`, after the checksum has matched.
        let kind = RecordType::from_byte(bytes[16]).unwrap_or(RecordType::Mark);
        Ok(RecordHeader {
            kind,
            detail: bytes[17],
            len,
            synced: u32_at(bytes, 12),
            position: get_position(&bytes[24..56]),
        })
    }

    /// Verifies the checksum and type of a complete record, including its body.
    pub(super) fn check(self, offset: u64, record: &[u8]) -> Result<(), RecordError> {
        let crc = crc32c::crc32c_append(self.start(offset), &record[8..]);
        if crc != u32_at(record, 4) {
            return Err(RecordError::Checksum);
        }
        if RecordType::from_byte(record[16]).is_none() || record[18..24] != [0; 6] {
            return Err(RecordError::Type);
        }
        Ok(())
    }
}

/// Returns the on-disk size of a record with a body of `len` bytes.
pub(super) fn record_size(len: u32) -> u64 {
    (RECORD_HEADER as u64 + u64::from(len)).next_multiple_of(ALIGN)
}

/// Decodes the entry kind from a record's `detail` byte.
pub(in crate::log) fn entry_kind(detail: u8) -> Option<EntryKind> {
    Some(match detail {
        1 => EntryKind::Blank,
        2 => EntryKind::Normal,
        3 => EntryKind::Membership,
        _ => return None,
    })
}

impl SegmentHeader {
    pub(super) fn encode(&self) -> Vec<u8> {
        let mut out = vec![0; HEADER_BLOCK as usize];
        out[..8].copy_from_slice(MAGIC);
        out[8..12].copy_from_slice(&VERSION.to_le_bytes());
        for (at, value) in [
            (16, self.epoch),
            (24, self.salt),
            (32, self.capacity),
            (40, self.prev_epoch),
            (48, self.prev_end),
        ] {
            out[at..at + 8].copy_from_slice(&value.to_le_bytes());
        }
        if let Some(last) = self.last {
            out[56] = 1;
            put_position(&mut out[64..96], last);
        }
        let crc = crc32c::crc32c(&out[..HEADER_LEN - 4]);
        out[HEADER_LEN - 4..HEADER_LEN].copy_from_slice(&crc.to_le_bytes());
        out
    }

    /// Decodes a segment header. Fails if the header is corrupt or has an unknown format version.
    pub(super) fn decode(bytes: &[u8]) -> Result<Self, SegmentHeaderError> {
        if bytes.len() < HEADER_LEN {
            return Err(SegmentHeaderError::Bad(
                "the file is too short for a segment header",
            ));
        }
        if &bytes[..8] != MAGIC {
            return Err(SegmentHeaderError::Bad("no segment header"));
        }
        if crc32c::crc32c(&bytes[..HEADER_LEN - 4]) != u32_at(bytes, HEADER_LEN - 4) {
            return Err(SegmentHeaderError::Bad(
                "the segment header's checksum does not match",
            ));
        }
        let version = u32_at(bytes, 8);
        if version != VERSION {
            return Err(SegmentHeaderError::Version(version));
        }
        Ok(Self {
            epoch: u64_at(bytes, 16),
            salt: u64_at(bytes, 24),
            capacity: u64_at(bytes, 32),
            prev_epoch: u64_at(bytes, 40),
            prev_end: u64_at(bytes, 48),
            last: (bytes[56] == 1).then(|| get_position(&bytes[64..96])),
        })
    }
}

/// Error returned when decoding a segment header fails.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum SegmentHeaderError {
    Bad(&'static str),
    Version(u32),
}

fn put_position(out: &mut [u8], position: LogPosition) {
    out[..8].copy_from_slice(&position.index.to_le_bytes());
    out[8..16].copy_from_slice(&position.term.to_le_bytes());
    out[16..32].copy_from_slice(&position.leader.to_le_bytes());
}

fn get_position(bytes: &[u8]) -> LogPosition {
    let mut leader = [0; 16];
    leader.copy_from_slice(&bytes[16..32]);
    LogPosition {
        index: u64_at(bytes, 0),
        term: u64_at(bytes, 8),
        leader: u128::from_le_bytes(leader),
    }
}

pub(super) fn u32_at(bytes: &[u8], at: usize) -> u32 {
    let mut word = [0; 4];
    word.copy_from_slice(&bytes[at..at + 4]);
    u32::from_le_bytes(word)
}

fn u64_at(bytes: &[u8], at: usize) -> u64 {
    let mut word = [0; 8];
    word.copy_from_slice(&bytes[at..at + 8]);
    u64::from_le_bytes(word)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn position() -> LogPosition {
        LogPosition {
            index: 7,
            term: 3,
            leader: u128::MAX - 5,
        }
    }

    #[test]
    fn segment_header_round_trips_and_detects_bit_flips() {
        for last in [None, Some(position())] {
            let header = SegmentHeader {
                epoch: 9,
                salt: 4,
                capacity: 1 << 20,
                prev_epoch: 8,
                prev_end: 5_000,
                last,
            };
            let bytes = header.encode();
            assert_eq!(SegmentHeader::decode(&bytes), Ok(header));
            for bit in 0..HEADER_LEN * 8 {
                let mut damaged = bytes.clone();
                damaged[bit / 8] ^= 1 << (bit % 8);
                assert!(SegmentHeader::decode(&damaged).is_err(), "bit {bit}");
            }
        }
    }

    #[test]
    fn record_is_rejected_with_wrong_epoch_offset_or_salt() {
        let seed = ChecksumSeed { salt: 1, epoch: 2 };
        let body = b"hello";
        let header = RecordHeader {
            kind: RecordType::Entry,
            detail: 2,
            len: 5,
            synced: 4_096,
            position: position(),
        };
        let mut bytes = seed.encode(8_192, &header, body).to_vec();
        bytes.extend_from_slice(body);
        assert_eq!(seed.decode(&bytes, 64), Ok(header));
        assert_eq!(seed.decode(&bytes, 60), Err(RecordError::Length));
        assert_eq!(seed.check(8_192, &bytes), Ok(()));
        assert_eq!(seed.check(8_200, &bytes), Err(RecordError::Checksum));
        let other = ChecksumSeed { epoch: 3, ..seed };
        assert_eq!(other.decode(&bytes, 64), Err(RecordError::Tag));
        assert_eq!(
            ChecksumSeed { salt: 2, ..seed }.check(8_192, &bytes),
            Err(RecordError::Checksum)
        );
        for bit in 0..bytes.len() * 8 {
            let mut damaged = bytes.clone();
            damaged[bit / 8] ^= 1 << (bit % 8);
            let caught = seed.decode(&damaged, 64).is_err() || seed.check(8_192, &damaged).is_err();
            assert!(caught, "bit {bit}");
        }
    }
}
