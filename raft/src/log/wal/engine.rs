//! Write path of the WAL. Appends records to the active segment with one sync per batch, and rotates and recycles
//! segments.
//!
//! A failed write is never retried. The caller poisons the store instead.

use std::collections::VecDeque;
use std::io::{self, IoSlice};
use std::sync::Arc;

use bytes::Bytes;
use weft_proto::clock::Clock;

use super::super::bounds::{LogBounds, next_index};
use super::super::disk::{DiskFile, DiskLock, LogDisk};
use super::super::engine::{BATCH_BYTES_MAX, LogChange, LogEngine, RecordLocation, WriteBatch};
use super::super::stats::LogStats;
use super::super::{LogEntry, LogPosition};
use super::format::{
    ChecksumSeed, HEADER_BLOCK, PAGE, RECORD_HEADER, RecordHeader, RecordType, SegmentHeader,
    record_size,
};
use super::full_disk::{FullDiskWait, is_disk_full};
use super::reader::OpenSegments;
use super::recover::{WalSegment, segment_name, spare_name};
use super::spare_files::{SpareFile, SpareFilePool};

/// Bodies of at least this size are written without copying them into the buffer.
const COPY_BYTES_MAX: usize = 8 << 10;
/// The buffer is freed after a batch if it has grown beyond this size.
const BUFFER_KEEP_BYTES: usize = 256 << 10;
/// Space reserved at the end of every segment for its seal record.
const SEAL_BYTES: u64 = RECORD_HEADER as u64;
/// Maximum number of attempts per segment to preallocate a spare file. Attempts can fail while the disk is temporarily
/// full.
const PREPARATIONS_MAX: u64 = 16;

static ZEROS: [u8; 8] = [0; 8];

/// `LogEngine` implementation for the WAL. Runs on the writer thread.
pub(super) struct WalEngine {
    pub(super) disk: Arc<dyn LogDisk>,
    pub(super) clock: Arc<dyn Clock>,
    pub(super) stats: Arc<LogStats>,
    pub(super) files: Arc<OpenSegments>,
    pub(super) spares: SpareFilePool,
    pub(super) full_disk: Arc<FullDiskWait>,
    pub(super) segment_bytes: u64,
    pub(super) salt: u64,
    /// Segments in use, oldest first. The last segment is the active segment.
    pub(super) segments: VecDeque<WalSegment>,
    /// Log bounds according to the records written to disk.
    pub(super) tail: LogBounds,
    /// Offset below which the active segment is durable.
    pub(super) synced: u64,
    /// Offset in the active segment at which to retry preallocating a spare file.
    pub(super) prepare_again_at: u64,
    pub(super) pending: PendingRecords,
    /// True if records were written since the last `Mark` record.
    pub(super) needs_end_mark: bool,
    /// True if a purge may have left segments that can be removed.
    pub(super) may_have_unused_segments: bool,
    pub(super) _lock: Box<dyn DiskLock>,
}

/// Records collected for the next write.
#[derive(Default)]
pub(super) struct PendingRecords {
    bytes: u64,
    buffer: Vec<u8>,
    /// Large bodies that are not copied into `buffer`, each with the offset in `buffer` at which it belongs.
    bodies: Vec<(usize, Bytes)>,
}

impl WalEngine {
    /// Creates the first segment if the log is new. An existing log continues in its last segment.
    pub(super) fn begin(&mut self) -> io::Result<()> {
        if self.segments.is_empty() {
            self.open_segment(0)?;
        }
        self.count_disk_bytes();
        Ok(())
    }

    fn active(&self) -> &WalSegment {
        self.segments
            .back()
            .expect("begin() opened one and the active segment is never dropped")
    }

    fn put_entry(
        &mut self,
        entry: &LogEntry,
        locations: &mut Vec<RecordLocation>,
    ) -> io::Result<()> {
        let len = u32::try_from(entry.body.len()).map_err(io::Error::other)?;
        let at = self.put(
            RecordType::Entry,
            entry.kind as u8,
            entry.position,
            &entry.body,
        )?;
        let segment = self.segments.back_mut().expect("put() wrote to it");
        let index = entry.position.index;
        segment.max_index = Some(segment.max_index.map_or(index, |m| m.max(index)));
        let unit = u32::try_from(segment.header.epoch).map_err(io::Error::other)?;
        locations.push(RecordLocation {
            unit,
            offset: u32::try_from(at).map_err(io::Error::other)?,
            len,
        });
        self.tail.append(index, entry.position);
        Ok(())
    }

    fn put_position(&mut self, kind: RecordType, position: Option<LogPosition>) -> io::Result<()> {
        let zero = LogPosition {
            term: 0,
            leader: 0,
            index: 0,
        };
        self.put(
            kind,
            u8::from(position.is_some()),
            position.unwrap_or(zero),
            &Bytes::new(),
        )?;
        Ok(())
    }

    fn put_vote(&mut self, vote: &Bytes) -> io::Result<()> {
        let zero = LogPosition {
            term: 0,
            leader: 0,
            index: 0,
        };
        self.put(RecordType::Vote, 0, zero, vote)?;
        self.tail.state.vote = Some(vote.clone());
        Ok(())
    }

    /// Adds a record to the next write and returns its offset. Writes pending records or starts a new segment first if
    /// necessary.
    fn put(
        &mut self,
        kind: RecordType,
        detail: u8,
        position: LogPosition,
        body: &Bytes,
    ) -> io::Result<u64> {
        let len = u32::try_from(body.len()).map_err(io::Error::other)?;
        let size = record_size(len);
        if self.pending.bytes > 0 && self.pending.bytes + size > BATCH_BYTES_MAX as u64 * 2 {
            self.flush()?;
        }
        if self.active().end + self.pending.bytes + size + SEAL_BYTES
            > self.active().header.capacity
        {
            self.flush()?;
            self.rotate(size)?;
        }
        let at = self.active().end + self.pending.bytes;
        let synced = u32::try_from(self.synced).map_err(io::Error::other)?;
        let header = RecordHeader {
            kind,
            detail,
            len,
            synced,
            position,
        };
        self.pending
            .push(self.seed().encode(at, &header, body), body, size);
        Ok(at)
    }

    fn seed(&self) -> ChecksumSeed {
        ChecksumSeed {
            salt: self.salt,
            epoch: self.active().header.epoch,
        }
    }

    /// Writes the pending records without syncing them.
    fn write(&mut self) -> io::Result<()> {
        if self.pending.bytes == 0 {
            return Ok(());
        }
        let bytes = self.pending.bytes;
        let segment = self.segments.back_mut().expect("begin() opened one");
        let end = segment.end + bytes;
        let padded = end.next_multiple_of(PAGE).min(segment.header.capacity);
        let wrote = self
            .pending
            .write(&*segment.file, segment.end, padded - end)?;
        segment.end = end;
        self.stats.record_write(wrote);
        Ok(())
    }

    /// Writes the pending records and syncs them.
    fn flush(&mut self) -> io::Result<()> {
        self.write()?;
        let end = self.active().end;
        if self.synced < end {
            self.sync(Arc::clone(&self.active().file).as_ref())?;
            self.synced = end;
        }
        Ok(())
    }

    fn sync(&self, file: &dyn DiskFile) -> io::Result<()> {
        let began = self.clock.monotonic();
        let outcome = file.sync_data();
        self.stats
            .synced(self.clock.monotonic().saturating_sub(began));
        outcome
    }

    fn sync_dir(&self) -> io::Result<()> {
        let began = self.clock.monotonic();
        let outcome = self.disk.sync_dir();
        self.stats
            .synced(self.clock.monotonic().saturating_sub(began));
        outcome
    }

    /// Starts a new segment and seals the previous segment, which must already be fully synced.
    fn rotate(&mut self, size: u64) -> io::Result<()> {
        self.open_segment(size)?;
        // The seal record asserts that the next segment exists, so it is only written after that segment is durable.
        let old = &self.segments[self.segments.len() - 2];
        let file = Arc::clone(&old.file);
        let at = old.end;
        let zero = LogPosition {
            term: 0,
            leader: 0,
            index: 0,
        };
        let synced = u32::try_from(at).map_err(io::Error::other)?;
        let header = RecordHeader {
            kind: RecordType::Seal,
            detail: 0,
            len: 0,
            synced,
            position: zero,
        };
        let seal = ChecksumSeed {
            salt: self.salt,
            epoch: old.header.epoch,
        }
        .encode(at, &header, &[]);
        file.write_at(at, &mut [IoSlice::new(&seal)])?;
        self.sync(file.as_ref())?;
        self.count_disk_bytes();
        Ok(())
    }

    /// Creates a new active segment. The file is initialized under a temporary name with the current vote, purge
    /// position and commit position, and then renamed.
    fn open_segment(&mut self, size: u64) -> io::Result<()> {
        let vote = self.tail.state.vote.clone();
        let vote_len = vote.as_ref().map_or(0, Bytes::len) as u64;
        let needed = HEADER_BLOCK
            + 4 * RECORD_HEADER as u64
            + vote_len.next_multiple_of(8)
            + size
            + SEAL_BYTES;
        let wanted = self.segment_bytes.max(needed);
        let folder = self.disk.path("");
        let SpareFile {
            name: temp_name,
            file,
            capacity,
        } = self.full_disk.retry(&folder, || self.spares.take(wanted))?;
        let (prev_epoch, prev_end) = self
            .segments
            .back()
            .map_or((0, 0), |s| (s.header.epoch, s.end));
        let epoch = prev_epoch + 1;
        let header = SegmentHeader {
            epoch,
            salt: self.salt,
            capacity,
            prev_epoch,
            prev_end,
            last: self.tail.state.last,
        };
        file.write_at(0, &mut [IoSlice::new(&header.encode())])?;
        let name = segment_name(epoch);
        let file_again = Arc::clone(&file);
        self.segments.push_back(WalSegment {
            header,
            name: name.clone(),
            file,
            max_index: None,
            end: HEADER_BLOCK,
        });
        self.synced = HEADER_BLOCK;
        self.prepare_again_at = 0;
        self.write_metadata_records(vote)?;
        self.write()?;
        self.sync(file_again.as_ref())?;
        self.synced = self.active().end;
        // On XFS, a rename can fail with ENOSPC.
        self.full_disk
            .retry(&folder, || self.disk.rename(&temp_name, &name))?;
        self.sync_dir()?;
        self.files.insert(epoch, file_again);
        Ok(())
    }

    fn write_metadata_records(&mut self, vote: Option<Bytes>) -> io::Result<()> {
        if let Some(purged) = self.tail.state.purged {
            self.put_position(RecordType::Purge, Some(purged))?;
        }
        if let Some(vote) = vote {
            self.put_vote(&vote)?;
        }
        if let Some(committed) = self.tail.state.committed {
            self.put_position(RecordType::Committed, Some(committed))?;
        }
        Ok(())
    }

    /// Removes or recycles the oldest segment if all its entries are purged. Returns `true` if a segment was dropped.
    fn drop_oldest(&mut self) -> io::Result<bool> {
        let purged_next = next_index(self.tail.state.purged);
        let useless = self.segments.len() > 1
            && self
                .segments
                .front()
                .is_some_and(|s| s.max_index.is_none_or(|max| max < purged_next));
        if !useless {
            return Ok(false);
        }
        let Some(segment) = self.segments.pop_front() else {
            return Ok(false);
        };
        self.files.remove(segment.header.epoch);
        if !self.recycle(&segment)? {
            self.disk.remove(&segment.name)?;
        }
        Ok(true)
    }

    /// Recycles an unused segment as the spare file, unless a spare file already exists. Returns `true` if the segment
    /// was recycled.
    fn recycle(&mut self, segment: &WalSegment) -> io::Result<bool> {
        if segment.header.capacity != self.segment_bytes || !self.spares.wants_more() {
            return Ok(false);
        }
        let name = spare_name(self.spares.next_number());
        match self.disk.rename(&segment.name, &name) {
            Err(error) if is_disk_full(&error) => return Ok(false),
            renamed => renamed?,
        }
        self.sync_dir()?;
        self.spares.add(SpareFile {
            name,
            file: Arc::clone(&segment.file),
            capacity: segment.header.capacity,
        });
        Ok(true)
    }

    fn count_disk_bytes(&self) {
        self.stats
            .set_disk_bytes(self.segments.iter().map(|s| s.header.capacity).sum());
    }
}

impl LogEngine for WalEngine {
    fn commit(&mut self, batch: WriteBatch<'_>) -> io::Result<()> {
        for queued in batch.queued {
            match &queued.op {
                LogChange::Append(entries) => {
                    for entry in entries {
                        self.put_entry(entry, batch.locations)?;
                    }
                }
                LogChange::Truncate(last) => {
                    self.put_position(RecordType::Truncate, *last)?;
                    self.tail.truncate(*last);
                }
                LogChange::Purge(up_to) => {
                    self.put_position(RecordType::Purge, Some(*up_to))?;
                    self.tail.purge(*up_to);
                    self.may_have_unused_segments = true;
                }
                LogChange::Vote(vote) => self.put_vote(vote)?,
            }
        }
        if let Some(committed) = batch.committed {
            self.put_position(RecordType::Committed, committed)?;
            self.tail.state.committed = committed;
        }
        self.flush()?;
        self.needs_end_mark = true;
        let end = self.active().end;
        let capacity = self.active().header.capacity;
        if end > capacity / 2 && end >= self.prepare_again_at {
            self.prepare_again_at = end + capacity / 2 / PREPARATIONS_MAX;
            self.spares.prepare(self.segment_bytes);
        }
        Ok(())
    }

    fn free_unused_space(&mut self) -> io::Result<()> {
        if !std::mem::take(&mut self.may_have_unused_segments) {
            return Ok(());
        }
        let mut dropped = false;
        while self.drop_oldest()? {
            dropped = true;
        }
        if dropped {
            self.sync_dir()?;
            self.count_disk_bytes();
        }
        Ok(())
    }

    /// Writes a `Mark` record after the last batch, so that recovery can distinguish corruption of that batch from a
    /// torn write. The record is not synced, because it contains no data.
    fn idle(&mut self) -> io::Result<()> {
        if !std::mem::take(&mut self.needs_end_mark)
            || self.active().end + 2 * SEAL_BYTES > self.active().header.capacity
        {
            return Ok(());
        }
        self.put_position(RecordType::Mark, None)?;
        self.write()
    }

    fn close(&mut self) -> io::Result<()> {
        self.idle()?;
        self.flush()
    }
}

impl PendingRecords {
    fn push(&mut self, header: [u8; RECORD_HEADER], body: &Bytes, size: u64) {
        self.buffer.extend_from_slice(&header);
        if body.len() < COPY_BYTES_MAX {
            self.buffer.extend_from_slice(body);
        } else {
            self.bodies.push((self.buffer.len(), body.clone()));
        }
        let padding = size - (RECORD_HEADER + body.len()) as u64;
        self.buffer
            .extend_from_slice(&ZEROS[..usize::try_from(padding).unwrap_or(0)]);
        self.bytes += size;
    }

    /// Writes the pending records at `offset`, followed by `padding` zeros, and clears them. Returns the number of
    /// bytes written.
    fn write(&mut self, file: &dyn DiskFile, offset: u64, padding: u64) -> io::Result<u64> {
        let padding_len = usize::try_from(padding).map_err(io::Error::other)?;
        self.buffer.resize(self.buffer.len() + padding_len, 0);
        if self.bodies.is_empty() {
            file.write_at(offset, &mut [IoSlice::new(&self.buffer)])?;
        } else {
            let mut slices = Vec::with_capacity(self.bodies.len() * 2 + 1);
            let mut from = 0;
            for (to, body) in &self.bodies {
                slices.push(IoSlice::new(&self.buffer[from..*to]));
                slices.push(IoSlice::new(body));
                from = *to;
            }
            slices.push(IoSlice::new(&self.buffer[from..]));
            file.write_at(offset, &mut slices)?;
        }
        let wrote = self.bytes + padding;
        self.bytes = 0;
        self.bodies.clear();
        self.buffer.clear();
        if self.buffer.capacity() > BUFFER_KEEP_BYTES {
            self.buffer = Vec::new();
        }
        Ok(wrote)
    }
}
