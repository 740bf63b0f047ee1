//! WAL recovery. Finds the segment files, replays their records and checks that nothing is missing.
//!
//! A torn write caused by a power cut is discarded and logged. Corruption of synced data is reported as an error and
//! never repaired.

use std::collections::VecDeque;
use std::io;
use std::sync::Arc;

use bytes::Bytes;

use super::super::LogState;
use super::super::bounds::LogBounds;
use super::super::disk::{DiskFile, LogDisk};
use super::super::engine::{RecordLocation, RecoveredLog};
use super::super::error::LogError;
use super::format::{
    ALIGN, ChecksumSeed, HEADER_BLOCK, PAGE, RECORD_HEADER, RecordError, RecordHeader, RecordType,
    SegmentHeader, SegmentHeaderError, VERSION, entry_kind, record_size, u32_at,
};

/// Size of a read while scanning, in bytes.
const WINDOW: usize = 1 << 20;

/// A segment in use.
pub(super) struct WalSegment {
    pub(super) header: SegmentHeader,
    pub(super) name: String,
    pub(super) file: Arc<dyn DiskFile>,
    /// Highest index of any entry written to this segment, including entries that were later truncated.
    pub(super) max_index: Option<u64>,
    /// Offset at which the records of this segment end.
    pub(super) end: u64,
}

/// Result of a recovery.
pub(super) struct WalRecovery {
    pub(super) segments: Vec<WalSegment>,
    pub(super) recovered: RecoveredLog,
    /// Files to remove: spare files and already purged segments that precede a gap in the epochs.
    pub(super) leftovers: Vec<String>,
    /// Byte range of a torn write at the end of the last segment, to be zeroed.
    pub(super) torn: Option<(u64, u64)>,
}

/// Returns the file name of the segment with the given epoch.
pub(super) fn segment_name(epoch: u64) -> String {
    format!("segment-{epoch:016x}.wal")
}

/// Returns the name of the spare file with the given number.
pub(super) fn spare_name(number: u64) -> String {
    format!("spare-{number:016x}.wal")
}

fn number_in(name: &str, prefix: &str) -> Option<u64> {
    u64::from_str_radix(name.strip_prefix(prefix)?.strip_suffix(".wal")?, 16).ok()
}

/// Recovers the log state from the files on `disk` without modifying them.
pub(super) fn recover_log(disk: &dyn LogDisk) -> Result<WalRecovery, LogError> {
    let names = disk.list().map_err(|e| io_error(disk, "", "list", e))?;
    let mut epochs: Vec<u64> = names
        .iter()
        .filter_map(|n| number_in(n, "segment-"))
        .collect();
    epochs.sort_unstable();
    let mut leftovers: Vec<String> = names
        .iter()
        .filter(|n| number_in(n, "spare-").is_some())
        .cloned()
        .collect();
    let first_of_run = last_consecutive_run_start(&epochs);
    let run = epochs.split_off(first_of_run);
    let mut segments = Vec::with_capacity(run.len());
    for epoch in run {
        segments.push(open_segment(disk, epoch)?);
    }
    let mut replay = RecordReplay::new(segments.first().map(|s| &s.header));
    let torn = scan_all(disk, &mut segments, &mut replay)?;
    replay.check_complete(disk, &segments)?;
    // Segments before a gap were left by an interrupted cleanup. Their entries are already purged.
    leftovers.extend(epochs.into_iter().map(segment_name));
    Ok(WalRecovery {
        segments,
        recovered: replay.finish(),
        leftovers,
        torn,
    })
}

/// Returns the index in `epochs` at which the last run of consecutive numbers starts.
fn last_consecutive_run_start(epochs: &[u64]) -> usize {
    let broken = (1..epochs.len())
        .rev()
        .find(|i| epochs[*i] != epochs[*i - 1] + 1);
    broken.unwrap_or(0)
}

fn open_segment(disk: &dyn LogDisk, epoch: u64) -> Result<WalSegment, LogError> {
    let name = segment_name(epoch);
    let file = disk
        .open(&name)
        .map_err(|e| io_error(disk, &name, "open", e))?;
    let len = file
        .len()
        .map_err(|e| io_error(disk, &name, "read the length of", e))?;
    let corrupt = |offset, what: String| LogError::Corrupt {
        file: disk.path(&name),
        offset,
        what,
    };
    if len < HEADER_BLOCK {
        return Err(corrupt(len, "the file ends inside its header".to_owned()));
    }
    let mut block = vec![0; HEADER_BLOCK as usize];
    file.read_at(0, &mut block)
        .map_err(|e| io_error(disk, &name, "read", e))?;
    let header = SegmentHeader::decode(&block).map_err(|e| match e {
        SegmentHeaderError::Bad(what) => corrupt(0, what.to_owned()),
        SegmentHeaderError::Version(found) => LogError::Version {
            file: disk.path(&name),
            found,
            supported: VERSION,
        },
    })?;
    if header.epoch != epoch {
        return Err(corrupt(
            16,
            format!(
                "the header has epoch {}, the file name {epoch}",
                header.epoch
            ),
        ));
    }
    if len != header.capacity {
        return Err(corrupt(
            len.min(header.capacity),
            format!("the file has {len} bytes instead of {}", header.capacity),
        ));
    }
    Ok(WalSegment {
        header,
        name,
        file,
        max_index: None,
        end: HEADER_BLOCK,
    })
}

/// Scans all segments in order. Returns the byte range of a torn write at the end, if there is one.
fn scan_all(
    disk: &dyn LogDisk,
    segments: &mut [WalSegment],
    replay: &mut RecordReplay,
) -> Result<Option<(u64, u64)>, LogError> {
    let mut window = ScanWindow::default();
    let count = segments.len();
    for i in 0..count {
        let sealed_at = segments.get(i + 1).map(|next| next.header.prev_end);
        if i > 0 {
            check_link(disk, &segments[i - 1], &segments[i], replay)?;
        }
        let segment = &mut segments[i];
        let mut scan = SegmentScan {
            disk,
            segment,
            window: &mut window,
            replay,
        };
        match sealed_at {
            Some(end) => scan.sealed(end)?,
            None => return scan.tail(),
        }
    }
    Ok(None)
}

fn check_link(
    disk: &dyn LogDisk,
    before: &WalSegment,
    segment: &WalSegment,
    replay: &RecordReplay,
) -> Result<(), LogError> {
    let header = &segment.header;
    let wrong = if header.prev_epoch != before.header.epoch {
        format!(
            "it continues epoch {}, found {}",
            header.prev_epoch, before.header.epoch
        )
    } else if header.salt != before.header.salt {
        "it belongs to another log".to_owned()
    } else if header.last != replay.tail.state.last {
        format!(
            "it continues after {:?}, the segment before ends with {:?}",
            header.last, replay.tail.state.last
        )
    } else {
        return Ok(());
    };
    Err(LogError::Corrupt {
        file: disk.path(&segment.name),
        offset: 0,
        what: wrong,
    })
}

struct SegmentScan<'a> {
    disk: &'a dyn LogDisk,
    segment: &'a mut WalSegment,
    window: &'a mut ScanWindow,
    replay: &'a mut RecordReplay,
}

impl SegmentScan<'_> {
    /// Scans a segment other than the last. Every record up to `end` must be valid.
    fn sealed(&mut self, end: u64) -> Result<(), LogError> {
        if end > self.segment.header.capacity {
            return Err(self.corrupt(
                self.segment.header.capacity,
                "according to the next segment, this one is longer",
            ));
        }
        while self.segment.end < end {
            let at = self.segment.end;
            match self.record(at, end)? {
                Ok(header) => self.take(at, &header)?,
                Err(bad) => return Err(self.corrupt(at, bad.text())),
            }
        }
        Ok(())
    }

    /// Scans the last segment, which ends at the first invalid record.
    fn tail(&mut self) -> Result<Option<(u64, u64)>, LogError> {
        let capacity = self.segment.header.capacity;
        let bad = loop {
            let at = self.segment.end;
            match self.record(at, capacity)? {
                Ok(header) if header.kind == RecordType::Seal => {
                    let next = segment_name(self.segment.header.epoch + 1);
                    let what = format!(
                        "the seal at offset {at} of {} shows that it existed",
                        self.disk.path(&self.segment.name)
                    );
                    return Err(LogError::Missing {
                        file: self.disk.path(&next),
                        what,
                    });
                }
                Ok(header) => self.take(at, &header)?,
                Err(bad) => break bad,
            }
        };
        self.check_after_end(bad)
    }

    /// Searches past the first invalid record for valid records that prove it had been synced, which indicates
    /// corruption. Returns the byte range to zero if the invalid record is a torn write.
    fn check_after_end(&mut self, bad: RecordError) -> Result<Option<(u64, u64)>, LogError> {
        let end = self.segment.end;
        let capacity = self.segment.header.capacity;
        let mut stale_end = end;
        let mut at = end + ALIGN;
        while let Some(candidate) = self.find_tag(at, capacity)? {
            at = candidate + ALIGN;
            let Ok(header) = self.record(candidate, capacity)? else {
                continue;
            };
            if u64::from(header.synced) > end {
                let what = format!(
                    "{}, but the record at offset {candidate} proves that it was durable",
                    bad.text()
                );
                return Err(self.corrupt(end, &what));
            }
            stale_end = candidate + record_size(header.len);
            at = stale_end;
        }
        if stale_end == end && self.is_unwritten(end, capacity)? {
            return Ok(None);
        }
        tracing::warn!(
            file = %self.disk.path(&self.segment.name),
            offset = end,
            last.index = self.replay.tail.state.last.map(|p| p.index),
            "dropped an incomplete write at the end of the raft log; it was never acknowledged"
        );
        let page_end = (end + 1).next_multiple_of(PAGE);
        Ok(Some((end, stale_end.max(page_end).min(capacity))))
    }

    /// Returns `true` if nothing was written at offset `end` in this epoch.
    fn is_unwritten(&mut self, end: u64, capacity: u64) -> Result<bool, LogError> {
        let seed = self.seed();
        let to = (end + RECORD_HEADER as u64)
            .min(capacity)
            .min((end + 1).next_multiple_of(PAGE));
        let bytes = self.window.bytes(self.disk, self.segment, end, to - end)?;
        // In a recycled file, pages that have not been overwritten yet still contain data from an older epoch.
        let other_epoch =
            end.is_multiple_of(PAGE) && bytes.len() >= 4 && u32_at(bytes, 0) != seed.tag();
        Ok(other_epoch || bytes.iter().all(|b| *b == 0))
    }

    /// Returns the first aligned offset at or after `from` that contains the record tag of this epoch.
    fn find_tag(&mut self, from: u64, capacity: u64) -> Result<Option<u64>, LogError> {
        let tag = self.seed().tag().to_le_bytes();
        let mut at = from;
        while at + RECORD_HEADER as u64 <= capacity {
            let len = (capacity - at).min(WINDOW as u64);
            let bytes = self.window.bytes(self.disk, self.segment, at, len)?;
            match memchr::memmem::find(bytes, &tag).map(|offset| offset as u64) {
                Some(offset) if offset.is_multiple_of(ALIGN) => return Ok(Some(at + offset)),
                Some(offset) => at += offset.next_multiple_of(ALIGN),
                None => at += len,
            }
        }
        Ok(None)
    }

    /// Reads and verifies the record at `at`, which must end by `limit`.
    fn record(
        &mut self,
        at: u64,
        limit: u64,
    ) -> Result<Result<RecordHeader, RecordError>, LogError> {
        if at + RECORD_HEADER as u64 > limit {
            return Ok(Err(RecordError::Tag));
        }
        let seed = self.seed();
        let bytes = self
            .window
            .bytes(self.disk, self.segment, at, RECORD_HEADER as u64)?;
        let header = match seed.decode(bytes, limit - at) {
            Ok(header) => header,
            Err(bad) => return Ok(Err(bad)),
        };
        let len = RECORD_HEADER as u64 + u64::from(header.len);
        let bytes = self.window.bytes(self.disk, self.segment, at, len)?;
        Ok(seed.check(at, bytes).map(|()| header))
    }

    /// Applies a valid record.
    fn take(&mut self, at: u64, header: &RecordHeader) -> Result<(), LogError> {
        let body = match header.kind {
            RecordType::Vote => {
                let whole = RECORD_HEADER as u64 + u64::from(header.len);
                let bytes = self.window.bytes(self.disk, self.segment, at, whole)?;
                Bytes::copy_from_slice(&bytes[RECORD_HEADER..])
            }
            _ => Bytes::new(),
        };
        if header.kind == RecordType::Entry {
            let index = header.position.index;
            self.segment.max_index = Some(self.segment.max_index.map_or(index, |m| m.max(index)));
        }
        let unit = u32::try_from(self.segment.header.epoch).unwrap_or(u32::MAX);
        let offset = u32::try_from(at).unwrap_or(u32::MAX);
        let location = RecordLocation {
            unit,
            offset,
            len: header.len,
        };
        self.replay
            .apply(header, body, location)
            .map_err(|what| self.corrupt(at, &what))?;
        self.segment.end = at + record_size(header.len);
        Ok(())
    }

    fn seed(&self) -> ChecksumSeed {
        ChecksumSeed {
            salt: self.segment.header.salt,
            epoch: self.segment.header.epoch,
        }
    }

    fn corrupt(&self, offset: u64, what: &str) -> LogError {
        LogError::Corrupt {
            file: self.disk.path(&self.segment.name),
            offset,
            what: what.to_owned(),
        }
    }
}

/// Read buffer that holds the part of a segment currently being scanned.
#[derive(Default)]
struct ScanWindow {
    epoch: u64,
    start: u64,
    bytes: Vec<u8>,
}

impl ScanWindow {
    /// Returns `len` bytes at `at`, which must be inside the file.
    fn bytes(
        &mut self,
        disk: &dyn LogDisk,
        segment: &WalSegment,
        at: u64,
        len: u64,
    ) -> Result<&[u8], LogError> {
        let buffered = self.start..self.start + self.bytes.len() as u64;
        if self.epoch != segment.header.epoch || at < buffered.start || at + len > buffered.end {
            let size = len.max(WINDOW as u64).min(segment.header.capacity - at);
            self.bytes
                .resize(usize::try_from(size).unwrap_or(usize::MAX), 0);
            self.epoch = segment.header.epoch;
            self.start = at;
            let read = segment.file.read_at(at, &mut self.bytes);
            read.map_err(|e| io_error(disk, &segment.name, "read", e))?;
        }
        let from = usize::try_from(at - self.start).unwrap_or(usize::MAX);
        Ok(&self.bytes[from..from + usize::try_from(len).unwrap_or(usize::MAX)])
    }
}

/// The log as reconstructed from the records.
struct RecordReplay {
    tail: LogBounds,
    /// Locations of the most recent entries. Has fewer elements than `tail` if older segments were removed and the
    /// corresponding purge record has not been replayed yet.
    locations: VecDeque<RecordLocation>,
}

impl RecordReplay {
    fn new(oldest: Option<&SegmentHeader>) -> Self {
        let state = LogState {
            last: oldest.and_then(|h| h.last),
            ..LogState::default()
        };
        Self {
            tail: LogBounds { state, first: 0 },
            locations: VecDeque::new(),
        }
    }

    fn apply(
        &mut self,
        header: &RecordHeader,
        body: Bytes,
        location: RecordLocation,
    ) -> Result<(), String> {
        let position = (header.detail != 0).then_some(header.position);
        match header.kind {
            RecordType::Entry => return self.entry(header, location),
            RecordType::Vote => self.tail.state.vote = Some(body),
            RecordType::Committed => self.tail.state.committed = position,
            RecordType::Truncate => {
                let next = self.tail.next();
                self.tail.truncate(position);
                let dropped =
                    usize::try_from(next.saturating_sub(self.tail.next())).unwrap_or(usize::MAX);
                self.locations
                    .truncate(self.locations.len().saturating_sub(dropped));
                self.trim();
            }
            RecordType::Purge => {
                self.tail.purge(header.position);
                self.trim();
            }
            RecordType::Mark | RecordType::Seal => {}
        }
        Ok(())
    }

    fn entry(&mut self, header: &RecordHeader, location: RecordLocation) -> Result<(), String> {
        let index = header.position.index;
        if entry_kind(header.detail).is_none() {
            return Err(format!(
                "entry {index} has the unknown kind {}",
                header.detail
            ));
        }
        if let Some(last) = self.tail.state.last
            && index != last.index + 1
        {
            return Err(format!("entry {index} follows entry {}", last.index));
        }
        self.tail.append(index, header.position);
        self.locations.push_back(location);
        Ok(())
    }

    fn trim(&mut self) {
        while self.locations.len() as u64 > self.tail.len() {
            self.locations.pop_front();
        }
    }

    /// Checks that the log contains every entry from the purge position through the commit position.
    fn check_complete(&self, disk: &dyn LogDisk, segments: &[WalSegment]) -> Result<(), LogError> {
        let (Some(oldest), Some(newest)) = (segments.first(), segments.last()) else {
            return Ok(());
        };
        let missing = self.tail.len() - self.locations.len() as u64;
        if missing > 0 {
            let from = self.tail.first;
            let to = self.tail.first + missing - 1;
            return Err(LogError::Missing {
                file: disk.path(&segment_name(oldest.header.prev_epoch)),
                what: format!(
                    "entries {from} to {to} are neither in the log nor covered by a purge"
                ),
            });
        }
        match self.tail.state.committed {
            Some(committed) if committed.index >= self.tail.next() => Err(LogError::TailLost {
                file: disk.path(&newest.name),
                offset: newest.end,
                last: self.tail.state.last,
                committed,
            }),
            _ => Ok(()),
        }
    }

    fn finish(self) -> RecoveredLog {
        RecoveredLog {
            tail: self.tail,
            locations: self.locations,
        }
    }
}

fn io_error(
    disk: &dyn LogDisk,
    name: &str,
    operation: &'static str,
    source: io::Error,
) -> LogError {
    LogError::Io {
        file: disk.path(name),
        operation,
        source,
    }
}

/// Parses the number from the name of a spare file.
pub(super) fn spare_number(name: &str) -> Option<u64> {
    number_in(name, "spare-")
}

#[cfg(test)]
mod tests {
    use super::super::super::LogPosition;
    use super::super::super::disk::fault::FaultDisk;
    use super::*;

    const SEED: ChecksumSeed = ChecksumSeed { salt: 0, epoch: 1 };

    fn at(index: u64) -> LogPosition {
        LogPosition {
            term: 1,
            leader: 1,
            index,
        }
    }

    /// Builds a segment from records given as (type, index, `synced` offset).
    fn segment(records: &[(RecordType, u64, u32)]) -> Vec<u8> {
        let capacity = 16_384;
        let header = SegmentHeader {
            epoch: 1,
            salt: 0,
            capacity,
            prev_epoch: 0,
            prev_end: 0,
            last: None,
        };
        let mut bytes = header.encode();
        for (kind, index, synced) in records {
            let header = RecordHeader {
                kind: *kind,
                detail: 1,
                len: 0,
                synced: *synced,
                position: at(*index),
            };
            bytes.extend(SEED.encode(bytes.len() as u64, &header, &[]));
        }
        bytes.resize(16_384, 0);
        bytes
    }

    fn outcome(segment: Vec<u8>) -> String {
        match recover_log(&FaultDisk::of(&[(segment_name(1), segment)].into())) {
            Ok(found) => format!(
                "last {:?}",
                found.recovered.tail.state.last.map(|p| p.index)
            ),
            Err(e) => e.to_string(),
        }
    }

    fn check(records: &[(RecordType, u64, u32)], expected: &str) {
        let found = outcome(segment(records));
        assert!(found.contains(expected), "{records:?}: {found}");
    }

    #[test]
    fn corruption_containing_record_tag_does_not_hide_later_records() {
        let first = HEADER_BLOCK as usize;
        let second = first + record_size(0) as usize;
        for offset in first..=second - 4 {
            let mut bytes = segment(&[
                (RecordType::Entry, 0, 4_096),
                (RecordType::Entry, 1, second as u32),
            ]);
            bytes[first..second].fill(0xff);
            bytes[offset..offset + 4].copy_from_slice(&SEED.tag().to_le_bytes());
            let found = outcome(bytes);
            assert!(found.contains("it was durable"), "{offset}: {found}");
        }
    }

    #[test]
    fn recovery_fails_when_log_ends_before_commit_position() {
        use RecordType::{Committed, Entry, Purge, Truncate};
        let two = [(Entry, 0, 4_096), (Entry, 1, 4_096)];
        check(&two, "last Some(1)");
        check(&[two[0], two[1], (Committed, 1, 4_096)], "last Some(1)");
        check(
            &[two[0], two[1], (Committed, 5, 4_096)],
            "before entry 5 which was recorded as committed",
        );
        check(
            &[two[0], two[1], (Committed, 5, 4_096), (Purge, 7, 4_096)],
            "last Some(7)",
        );
        check(
            &[two[0], two[1], (Committed, 1, 4_096), (Truncate, 0, 4_096)],
            "last Some(0)",
        );
    }

    #[test]
    fn recovery_rejects_non_consecutive_entries() {
        check(
            &[(RecordType::Entry, 3, 4_096), (RecordType::Entry, 5, 4_096)],
            "entry 5 follows entry 3",
        );
        check(
            &[(RecordType::Entry, 3, 4_096), (RecordType::Entry, 4, 4_096)],
            "last Some(4)",
        );
    }

    #[test]
    fn recovery_fails_when_successor_of_sealed_segment_is_missing() {
        check(
            &[(RecordType::Entry, 0, 4_096), (RecordType::Seal, 0, 4_152)],
            "segment-0000000000000002.wal is missing",
        );
    }

    #[test]
    fn finds_start_of_last_consecutive_epoch_run() {
        for (epochs, expected) in [
            (&[][..], 0),
            (&[4], 0),
            (&[1, 2, 3], 0),
            (&[1, 3, 4], 1),
            (&[1, 3, 5], 2),
        ] {
            assert_eq!(last_consecutive_run_start(epochs), expected, "{epochs:?}");
        }
    }
}
