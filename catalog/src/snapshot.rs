//! The binary snapshot format: a header followed by frames of records, each frame with a length and a CRC32C checksum.
//!
//! `state.bin` uses this format on disk, on the network and in user archives. This module converts between a state and
//! its records using any reader or writer, and does not open files.

mod record_ref;
mod state_rebuild;
mod state_records;

use std::io::{self, Read, Write};

use bytes::Bytes;
use prost::Message;

use crate::record::{RecordMessage, RestoreError, SnapshotRecord};
use crate::state::CatalogState;
pub(crate) use state_rebuild::rebuild;

/// The first bytes of every snapshot.
pub const MAGIC: [u8; 8] = *b"WEFTSNAP";
/// Version of the header and frame format.
pub const VERSION: u32 = 1;
/// Target frame size in bytes. A new frame is started when the next record would exceed this size.
const FRAME_BYTES: usize = 64 << 10;
/// Maximum frame size. Larger frames are treated as corrupt, since the largest valid record has an 8 MiB value.
pub const FRAME_BYTES_MAX: usize = 16 << 20;

/// Error returned when writing or reading a snapshot fails.
#[derive(Debug, thiserror::Error)]
pub enum SnapshotError {
    /// The reader or writer failed.
    #[error("snapshot IO failed at offset {offset}")]
    Io {
        /// Number of bytes before the failure.
        offset: u64,
        #[source]
        cause: io::Error,
    },
    /// The input does not start with the snapshot magic bytes.
    #[error("not a weft snapshot: it does not begin with WEFTSNAP")]
    Magic,
    /// The snapshot was written by a newer version of weft.
    #[error(
        "snapshot has format {found}, but this version reads format {VERSION}: restore it with a newer weft"
    )]
    Version {
        /// Version in the header.
        found: u32,
    },
    /// A frame is corrupt.
    #[error(
        "frame {frame} at offset {offset} (from record {record} on) is damaged: {what}; take another snapshot"
    )]
    Damaged {
        /// Number of frames that precede the corrupt frame.
        frame: u64,
        /// Byte offset of the frame.
        offset: u64,
        /// Number of records before the frame.
        record: u64,
        what: String,
    },
    /// The frames are intact, but their records do not form a valid state.
    #[error(transparent)]
    Restore(#[from] RestoreError),
}

/// Writes a snapshot and returns its size in bytes.
///
/// Returns [`SnapshotError::Io`] if the writer fails.
pub fn write(state: &CatalogState, to: &mut impl Write) -> Result<u64, SnapshotError> {
    let mut writer = SnapshotFrameWriter {
        to,
        offset: 0,
        buffer: Vec::with_capacity(FRAME_BYTES * 2),
    };
    writer.raw(&MAGIC)?;
    writer.raw(&VERSION.to_le_bytes())?;
    let mut encoded = Vec::new();
    for record in state.record_refs() {
        encoded.clear();
        record.encode(&mut encoded);
        writer.record(&encoded)?;
    }
    writer.flush()?;
    Ok(writer.offset)
}

struct SnapshotFrameWriter<'a, W> {
    to: &'a mut W,
    offset: u64,
    buffer: Vec<u8>,
}

impl<W: Write> SnapshotFrameWriter<'_, W> {
    fn raw(&mut self, bytes: &[u8]) -> Result<(), SnapshotError> {
        self.to
            .write_all(bytes)
            .map_err(|cause| SnapshotError::Io {
                offset: self.offset,
                cause,
            })?;
        self.offset += bytes.len() as u64;
        Ok(())
    }

    fn record(&mut self, encoded: &[u8]) -> Result<(), SnapshotError> {
        if !self.buffer.is_empty() && self.buffer.len() + encoded.len() > FRAME_BYTES {
            self.flush()?;
        }
        prost::encoding::encode_varint(encoded.len() as u64, &mut self.buffer);
        self.buffer.extend_from_slice(encoded);
        Ok(())
    }

    fn flush(&mut self) -> Result<(), SnapshotError> {
        if self.buffer.is_empty() {
            return Ok(());
        }
        let body = std::mem::take(&mut self.buffer);
        let length =
            u32::try_from(body.len()).expect("a frame holds at most one record above 64 KiB");
        self.raw(&length.to_le_bytes())?;
        self.raw(&crc32c::crc32c(&body).to_le_bytes())?;
        self.raw(&body)?;
        self.buffer = body;
        self.buffer.clear();
        Ok(())
    }
}

/// Reads a snapshot into a new state. Other crates use [`Catalog::read_snapshot`](crate::Catalog::read_snapshot).
///
/// On failure, the [`SnapshotError`] identifies the frame, offset and record.
pub(crate) fn read_state(from: &mut impl Read) -> Result<CatalogState, SnapshotError> {
    rebuild(records(from)?)
}

/// Checks that a snapshot of `state` could be restored, and returns [`RestoreError::Inconsistent`] if not.
///
/// Call this for user-supplied snapshots. A snapshot with contradictory records may load successfully, but servers
/// would then fail to restart from the next snapshot that they write.
pub fn check_consistent(state: &CatalogState) -> Result<(), SnapshotError> {
    match rebuild(state.records().map(Ok)) {
        Ok(_) => Ok(()),
        Err(_) => Err(RestoreError::Inconsistent.into()),
    }
}

/// Returns an iterator over a snapshot's records, which holds one frame in memory at a time and stops at the first
/// error.
///
/// Returns a [`SnapshotError`] if the header is invalid.
pub fn records(
    from: &mut impl Read,
) -> Result<impl Iterator<Item = Result<SnapshotRecord, SnapshotError>>, SnapshotError> {
    let mut header = [0_u8; 12];
    from.read_exact(&mut header)
        .map_err(|cause| match cause.kind() {
            io::ErrorKind::UnexpectedEof => SnapshotError::Magic,
            _ => SnapshotError::Io { offset: 0, cause },
        })?;
    let [magic @ .., v0, v1, v2, v3] = header;
    if magic != MAGIC {
        return Err(SnapshotError::Magic);
    }
    let found = u32::from_le_bytes([v0, v1, v2, v3]);
    if found != VERSION {
        return Err(SnapshotError::Version { found });
    }
    let mut reader = SnapshotFrameReader {
        from,
        offset: 12,
        next: 12,
        frame: 0,
        record: 0,
        body: Bytes::new(),
        done: false,
    };
    Ok(std::iter::from_fn(move || reader.next()))
}

struct SnapshotFrameReader<'a, R> {
    from: &'a mut R,
    /// Byte offset of the current frame. `next` is the byte offset of the following frame.
    offset: u64,
    next: u64,
    frame: u64,
    record: u64,
    body: Bytes,
    done: bool,
}

impl<R: Read> SnapshotFrameReader<'_, R> {
    fn next(&mut self) -> Option<Result<SnapshotRecord, SnapshotError>> {
        if self.done {
            return None;
        }
        let record = self.try_next().transpose();
        self.done = !matches!(record, Some(Ok(_)));
        record
    }

    fn try_next(&mut self) -> Result<Option<SnapshotRecord>, SnapshotError> {
        if self.body.is_empty() && !self.next_frame()? {
            return Ok(None);
        }
        // Decode from a slice so that every field is copied. A field that borrowed from the frame, such as a long-lived
        // KV key, would keep the whole frame in memory.
        let mut rest = &self.body[..];
        let frame = RecordMessage::decode_length_delimited(&mut rest)
            .map_err(|cause| self.damaged(cause.to_string()))?;
        self.body = self.body.slice_ref(rest);
        let record = frame
            .record
            .ok_or_else(|| self.damaged("a record this version does not know".to_owned()))?;
        self.record += 1;
        Ok(Some(record))
    }

    fn next_frame(&mut self) -> Result<bool, SnapshotError> {
        self.offset = self.next;
        let mut head = [0_u8; 8];
        match fill(self.from, &mut head).map_err(|cause| SnapshotError::Io {
            offset: self.offset,
            cause,
        })? {
            0 => return Ok(false),
            8 => {}
            _ => return Err(self.damaged("it is truncated".to_owned())),
        }
        let [l0, l1, l2, l3, c0, c1, c2, c3] = head;
        let length = u32::from_le_bytes([l0, l1, l2, l3]) as usize;
        if length == 0 || length > FRAME_BYTES_MAX {
            return Err(self.damaged(format!("its length cannot be {length} bytes")));
        }
        let mut body = vec![0_u8; length];
        let found = fill(self.from, &mut body).map_err(|cause| SnapshotError::Io {
            offset: self.offset + 8,
            cause,
        })?;
        if found != length {
            return Err(self.damaged(format!("it is truncated after {found} of {length} bytes")));
        }
        if crc32c::crc32c(&body) != u32::from_le_bytes([c0, c1, c2, c3]) {
            return Err(self.damaged("its checksum does not match".to_owned()));
        }
        self.frame += 1;
        self.next = self.offset + 8 + length as u64;
        self.body = body.into();
        Ok(true)
    }

    fn damaged(&self, what: String) -> SnapshotError {
        SnapshotError::Damaged {
            frame: self.frame,
            offset: self.offset,
            record: self.record,
            what,
        }
    }
}

/// Reads until the buffer is full or the input reaches EOF. Returns the number of bytes read.
fn fill(from: &mut impl Read, buffer: &mut [u8]) -> io::Result<usize> {
    let mut filled = 0;
    while filled < buffer.len() {
        match from.read(&mut buffer[filled..]) {
            Ok(0) => break,
            Ok(count) => filled += count,
            Err(cause) if cause.kind() == io::ErrorKind::Interrupted => {}
            Err(cause) => return Err(cause),
        }
    }
    Ok(filled)
}
