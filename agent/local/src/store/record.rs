//! Binary format of the registration log: its layout, version and record checksums. This module performs no I/O and
//! does not interpret the saved objects.
//!
//! ```text
//! header (64 B)       magic(8) version(4) crc(4) salt(16), zeros
//! record (8-aligned)  tag(4) crc(4) synced(8) id_len(4) body_len(4) kind(1) verb(1) zeros(6)
//!                     id, body, zeros to 8
//! ```
//!
//! All numbers are little-endian. The checksum (CRC32C) also covers the salt and the record's offset, so that
//! user-supplied data cannot be mistaken for a record.
//!
//! `synced` is the offset up to which the log was durable when the record was written. An invalid record below the
//! `synced` offset of a valid record indicates corruption. Any other invalid record is a torn write caused by a power
//! failure.

use super::saved_object::SavedObjectKind;

/// Format version in the header.
pub(super) const VERSION: u32 = 1;
/// Size of the header in bytes, which is also the offset of the first record.
pub(super) const FILE_HEADER_BYTES: u64 = 64;
/// Maximum size of an object's JSON text.
pub(super) const BODY_MAX_BYTES: usize = 4 * 1024 * 1024;

const MAGIC: &[u8; 8] = b"weft-reg";
const TAG: [u8; 4] = 0x57F7_4E65_u32.to_le_bytes();
const RECORD_HEADER_BYTES: usize = 32;
const ALIGN: usize = 8;

/// The operation of a record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum RecordOperation {
    Put,
    Remove,
    /// A marker that changes no object and only records the `synced` offset.
    Mark,
}

/// A log record. Its strings borrow from the file contents.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct RegistrationRecord<'a> {
    pub(super) kind: SavedObjectKind,
    pub(super) verb: RecordOperation,
    pub(super) synced: u64,
    pub(super) id: &'a str,
    pub(super) body: &'a str,
}

/// Error returned when a file does not have a valid registration log header.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum LogHeaderError {
    Damaged,
    Version(u32),
}

/// Random per-file value that is included in every record checksum.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct ChecksumSalt(pub(super) [u8; 16]);

impl ChecksumSalt {
    /// Encodes the file header.
    pub(super) fn header(self) -> [u8; FILE_HEADER_BYTES as usize] {
        let mut out = [0; FILE_HEADER_BYTES as usize];
        out[..8].copy_from_slice(MAGIC);
        out[8..12].copy_from_slice(&VERSION.to_le_bytes());
        out[16..32].copy_from_slice(&self.0);
        let crc = header_crc(&out);
        out[12..16].copy_from_slice(&crc.to_le_bytes());
        out
    }

    /// Decodes the file header.
    pub(super) fn read(file: &[u8]) -> Result<Self, LogHeaderError> {
        let header = file
            .get(..FILE_HEADER_BYTES as usize)
            .ok_or(LogHeaderError::Damaged)?;
        if &header[..8] != MAGIC || header_crc(header) != u32_at(header, 12) {
            return Err(LogHeaderError::Damaged);
        }
        match u32_at(header, 8) {
            VERSION => {
                let mut salt = [0; 16];
                salt.copy_from_slice(&header[16..32]);
                Ok(Self(salt))
            }
            other => Err(LogHeaderError::Version(other)),
        }
    }

    /// Appends `record` to `out`, encoded for the file offset `offset`.
    pub(super) fn encode(self, offset: u64, record: &RegistrationRecord<'_>, out: &mut Vec<u8>) {
        let start = out.len();
        out.extend_from_slice(&TAG);
        out.extend_from_slice(&[0; 4]);
        out.extend_from_slice(&record.synced.to_le_bytes());
        for text in [record.id, record.body] {
            let len = u32::try_from(text.len()).expect("callers bound ids and bodies");
            out.extend_from_slice(&len.to_le_bytes());
        }
        out.extend_from_slice(&[
            kind_byte(record.kind),
            verb_byte(record.verb),
            0,
            0,
            0,
            0,
            0,
            0,
        ]);
        out.extend_from_slice(record.id.as_bytes());
        out.extend_from_slice(record.body.as_bytes());
        out.resize(start + size(record.id.len(), record.body.len()), 0);
        let crc = self.crc(offset, &out[start..]);
        out[start + 4..start + 8].copy_from_slice(&crc.to_le_bytes());
    }

    /// Decodes the record at `offset` in `file` and returns it with its size. Returns `None` if there is no valid
    /// record at that offset.
    pub(super) fn decode(
        self,
        file: &[u8],
        offset: usize,
    ) -> Option<(RegistrationRecord<'_>, usize)> {
        self.decode_at(file, offset, offset as u64)
    }

    /// Decodes a single record that was read from the file at `offset`.
    pub(super) fn decode_one(self, bytes: &[u8], offset: u64) -> Option<RegistrationRecord<'_>> {
        let (record, len) = self.decode_at(bytes, 0, offset)?;
        (len == bytes.len()).then_some(record)
    }

    fn decode_at(
        self,
        bytes: &[u8],
        at: usize,
        offset: u64,
    ) -> Option<(RegistrationRecord<'_>, usize)> {
        let bytes = bytes.get(at..)?;
        if bytes.get(..4)? != TAG || bytes.len() < RECORD_HEADER_BYTES {
            return None;
        }
        let id_len = len_at(bytes, 16)?;
        let body_len = len_at(bytes, 20)?;
        let size = size(id_len, body_len);
        let bytes = bytes.get(..size)?;
        if self.crc(offset, bytes) != u32_at(bytes, 4) {
            return None;
        }
        let text = |from: usize, len: usize| std::str::from_utf8(&bytes[from..from + len]).ok();
        let record = RegistrationRecord {
            kind: kind(bytes[24])?,
            verb: verb(bytes[25])?,
            synced: u64::from_le_bytes(bytes[8..16].try_into().ok()?),
            id: text(RECORD_HEADER_BYTES, id_len)?,
            body: text(RECORD_HEADER_BYTES + id_len, body_len)?,
        };
        Some((record, size))
    }

    fn crc(self, offset: u64, record: &[u8]) -> u32 {
        let crc = crc32c::crc32c(&self.0);
        let crc = crc32c::crc32c_append(crc, &offset.to_le_bytes());
        crc32c::crc32c_append(crc, &record[8..])
    }
}

/// Returns the size of an encoded record in bytes.
pub(super) fn size(id_len: usize, body_len: usize) -> usize {
    (RECORD_HEADER_BYTES + id_len + body_len).next_multiple_of(ALIGN)
}

/// Returns the next aligned offset at which a record may begin.
pub(super) fn next_aligned_offset(offset: usize) -> usize {
    (offset + 1).next_multiple_of(ALIGN)
}

fn header_crc(header: &[u8]) -> u32 {
    let crc = crc32c::crc32c(&header[..12]);
    crc32c::crc32c_append(crc, &header[16..])
}

fn u32_at(bytes: &[u8], at: usize) -> u32 {
    let mut word = [0; 4];
    word.copy_from_slice(&bytes[at..at + 4]);
    u32::from_le_bytes(word)
}

/// Reads a length field. Returns `None` if the length exceeds the maximum.
fn len_at(bytes: &[u8], at: usize) -> Option<usize> {
    let len = usize::try_from(u32_at(bytes, at)).ok()?;
    (len <= BODY_MAX_BYTES).then_some(len)
}

fn kind_byte(kind: SavedObjectKind) -> u8 {
    match kind {
        SavedObjectKind::Service => 1,
        SavedObjectKind::Check => 2,
        SavedObjectKind::State => 3,
        SavedObjectKind::SidecarPort => 4,
    }
}

fn kind(byte: u8) -> Option<SavedObjectKind> {
    let kinds = [
        SavedObjectKind::Service,
        SavedObjectKind::Check,
        SavedObjectKind::State,
        SavedObjectKind::SidecarPort,
    ];
    kinds.into_iter().find(|kind| kind_byte(*kind) == byte)
}

fn verb_byte(verb: RecordOperation) -> u8 {
    match verb {
        RecordOperation::Put => 1,
        RecordOperation::Remove => 2,
        RecordOperation::Mark => 3,
    }
}

fn verb(byte: u8) -> Option<RecordOperation> {
    [
        RecordOperation::Put,
        RecordOperation::Remove,
        RecordOperation::Mark,
    ]
    .into_iter()
    .find(|verb| verb_byte(*verb) == byte)
}

#[cfg(test)]
mod tests {
    use super::*;

    const SALT: ChecksumSalt = ChecksumSalt([7; 16]);

    #[test]
    fn header_round_trips_and_detects_bit_flips() {
        let header = SALT.header();
        assert_eq!(ChecksumSalt::read(&header), Ok(SALT));
        for bit in 0..header.len() * 8 {
            let mut damaged = header;
            damaged[bit / 8] ^= 1 << (bit % 8);
            assert_eq!(
                ChecksumSalt::read(&damaged),
                Err(LogHeaderError::Damaged),
                "bit {bit}"
            );
        }
        assert_eq!(
            ChecksumSalt::read(&header[..63]),
            Err(LogHeaderError::Damaged)
        );
    }

    #[test]
    fn record_is_rejected_with_wrong_salt_offset_or_corruption() {
        let record = RegistrationRecord {
            kind: SavedObjectKind::Check,
            verb: RecordOperation::Put,
            synced: 96,
            id: "web",
            body: "{}",
        };
        let mut bytes = vec![0; 64];
        SALT.encode(64, &record, &mut bytes);
        assert_eq!(bytes.len(), 64 + size(3, 2));
        assert_eq!(SALT.decode(&bytes, 64), Some((record, size(3, 2))));
        assert_eq!(SALT.decode(&bytes, 0), None);
        assert_eq!(SALT.decode(&bytes[8..], 56), None, "moved");
        assert_eq!(
            ChecksumSalt([8; 16]).decode(&bytes, 64),
            None,
            "another file's"
        );
        for truncate_at in 64..bytes.len() {
            assert_eq!(
                SALT.decode(&bytes[..truncate_at], 64),
                None,
                "cut at {truncate_at}"
            );
        }
        for bit in 64 * 8..bytes.len() * 8 {
            let mut damaged = bytes.clone();
            damaged[bit / 8] ^= 1 << (bit % 8);
            assert_eq!(SALT.decode(&damaged, 64), None, "bit {bit}");
        }
    }
}
