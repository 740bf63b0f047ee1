//! The default log store, a write-ahead log of checksummed records in segment files.
//!
//! Entries, votes, commit positions, truncations and purges share one sequence of segments, so recovery replays them in
//! their original order. A single thread writes all calls that arrive during one sync together in the next batch (group
//! commit), so the cost per call drops as load increases.
//!
//! Records are encoded in `format`, written in `engine` and validated in `recover`.

mod engine;
mod format;
mod full_disk;
mod reader;
mod recover;
mod spare_files;

use std::io::{self, IoSlice};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use weft_proto::clock::{Clock, SystemClock};

use self::engine::{PendingRecords, WalEngine};
pub(super) use self::format::entry_kind;
use self::full_disk::FullDiskWait;
use self::reader::{OpenSegments, SegmentReader};
use self::spare_files::SpareFilePool;
use super::batching::{LogFrontend, LogStoreLimits};
use super::disk::{DiskSpace, FileDisk, LogDisk};
use super::error::LogError;
use super::stats::{LogStats, StatsReading};
use super::{FlushCallback, LogEntry, LogPosition, LogState, LogStore, LogUsage};

/// Maximum size of an entry's body, in bytes.
pub const MAX_BODY_BYTES: usize = 256 << 20;
/// Minimum size of a segment, in bytes. Segments this small are only useful in tests.
pub const SEGMENT_BYTES_MIN: u64 = 8_192;
/// Maximum size of a segment, in bytes. Offsets must fit in 32 bits even if an oversized record makes a segment exceed
/// this size.
pub const SEGMENT_BYTES_MAX: u64 = 1 << 30;

/// Options of a [`WriteAheadLog`].
#[derive(Clone)]
pub struct WalOptions {
    /// Size of a segment file in bytes. Default 64 MiB, between [`SEGMENT_BYTES_MIN`] and [`SEGMENT_BYTES_MAX`].
    pub segment_bytes: u64,
    /// Size of the cache of the newest entry bodies, in bytes. Default 16 MiB; allocated as needed.
    pub cache_bytes: usize,
    /// Idle time after which an end-of-log marker is written. Default 500 ms.
    pub idle_after: Duration,
    /// Random checksum salt for a new log. An existing log keeps its stored salt. The salt prevents entry bodies from
    /// being crafted to look like valid records. Default 0.
    pub salt: u64,
    /// Clock used to measure sync durations.
    pub clock: Arc<dyn Clock>,
}

impl Default for WalOptions {
    fn default() -> Self {
        Self {
            segment_bytes: 64 << 20,
            cache_bytes: 16 << 20,
            idle_after: Duration::from_millis(500),
            salt: 0,
            clock: Arc::new(SystemClock::new()),
        }
    }
}

/// The write-ahead log. Dropping it closes it cleanly.
///
/// If the disk is too full for the next segment, writes block until space is available. To callers this looks like a
/// slow sync.
pub struct WriteAheadLog {
    front: LogFrontend,
    disk: Arc<dyn LogDisk>,
    stats: Arc<LogStats>,
    full_disk: Arc<FullDiskWait>,
}

impl WriteAheadLog {
    /// Opens the log in `dir`, creating it if necessary. A torn write left by a power cut is discarded and logged.
    ///
    /// On failure, returns a [`LogError`]. If [`LogError::must_rejoin`] is true, this server must not vote with this
    /// log.
    pub fn open_dir(dir: &Path, options: WalOptions) -> Result<Self, LogError> {
        let disk = FileDisk::new(dir).map_err(|source| LogError::Io {
            file: dir.display().to_string(),
            operation: "create",
            source,
        })?;
        Self::open(Arc::new(disk), options)
    }

    /// Opens the log on `disk`; see [`WriteAheadLog::open_dir`].
    pub fn open(disk: Arc<dyn LogDisk>, options: WalOptions) -> Result<Self, LogError> {
        Self::open_with(disk, options, true)
    }

    /// Like [`WriteAheadLog::open`], but spawns no threads, for use in simulations. The caller persists changes with
    /// [`WriteAheadLog::write_queued`].
    pub fn open_without_threads(
        disk: Arc<dyn LogDisk>,
        options: WalOptions,
    ) -> Result<Self, LogError> {
        Self::open_with(disk, options, false)
    }

    fn open_with(
        disk: Arc<dyn LogDisk>,
        options: WalOptions,
        has_threads: bool,
    ) -> Result<Self, LogError> {
        let lock = disk.lock().map_err(|e| open_error(&*disk, "lock", e))?;
        let found = recover::recover_log(&*disk)?;
        let disk_bytes_end = found.segments.last().map(|s| s.end);
        let torn = found.torn;
        let next_number = clean_up_after_recovery(&*disk, &found)
            .map_err(|e| open_error(&*disk, "clean up", e))?;
        let salt = found
            .segments
            .first()
            .map_or(options.salt, |s| s.header.salt);
        let files = Arc::new(OpenSegments::default());
        for segment in &found.segments {
            files.insert(segment.header.epoch, Arc::clone(&segment.file));
        }
        let stats = Arc::new(LogStats::default());
        let full_disk = Arc::new(FullDiskWait::default());
        let mut engine = WalEngine {
            disk: Arc::clone(&disk),
            clock: options.clock,
            stats: Arc::clone(&stats),
            files: Arc::clone(&files),
            spares: SpareFilePool::new(Arc::clone(&disk), next_number, has_threads),
            full_disk: Arc::clone(&full_disk),
            segment_bytes: options
                .segment_bytes
                .clamp(SEGMENT_BYTES_MIN, SEGMENT_BYTES_MAX),
            salt,
            segments: found.segments.into(),
            tail: found.recovered.tail.clone(),
            synced: disk_bytes_end.unwrap_or(0),
            prepare_again_at: 0,
            pending: PendingRecords::default(),
            needs_end_mark: torn.is_some(),
            may_have_unused_segments: true,
            _lock: lock,
        };
        engine.begin().map_err(|e| open_error(&*disk, "begin", e))?;
        let reader = SegmentReader {
            disk: Arc::clone(&disk),
            files,
            salt,
        };
        let limits = LogStoreLimits {
            cache_bytes: options.cache_bytes,
            idle_after: options.idle_after,
        };
        let engine = Box::new(engine);
        let reader = Box::new(reader);
        let recovered = found.recovered;
        let counters = Arc::clone(&stats);
        let front = if has_threads {
            full_disk.enable();
            LogFrontend::start("raft-log", engine, reader, recovered, limits, counters)
                .map_err(|e| open_error(&*disk, "start the writer of", e))?
        } else {
            LogFrontend::without_thread(engine, reader, recovered, limits, counters)
        };
        Ok(Self {
            front,
            disk,
            stats,
            full_disk,
        })
    }

    /// Persists the next batch of queued changes and runs their callbacks. Returns `true` if there was a batch to
    /// write.
    ///
    /// If the queue is empty, writes the end-of-log marker, like an idle writer thread. Does nothing if the log has a
    /// writer thread.
    pub fn write_queued(&self) -> bool {
        self.front.write_queued()
    }

    /// Returns the current statistics.
    #[must_use]
    pub fn stats(&self) -> StatsReading {
        self.stats.reading()
    }

    /// Returns the total and available space of the file system that contains the log.
    pub fn space(&self) -> io::Result<DiskSpace> {
        self.disk.space()
    }
}

impl Drop for WriteAheadLog {
    fn drop(&mut self) {
        // Closing joins the writer thread, so that thread must not remain blocked on a full disk.
        self.stop_waiting();
    }
}

/// Makes the recovered state durable by zeroing any torn write, removing leftover files and syncing the last segment.
/// Returns the highest spare file number found.
///
/// The sync is needed because after a process crash, the end of the log may exist only in the page cache.
fn clean_up_after_recovery(disk: &dyn LogDisk, found: &recover::WalRecovery) -> io::Result<u64> {
    if let Some(segment) = found.segments.last() {
        if let Some((from, to)) = found.torn {
            let zeros = vec![0; usize::try_from(to - from).map_err(io::Error::other)?];
            segment.file.write_at(from, &mut [IoSlice::new(&zeros)])?;
        }
        segment.file.sync_data()?;
    }
    for name in &found.leftovers {
        disk.remove(name)?;
    }
    if !found.segments.is_empty() || !found.leftovers.is_empty() {
        disk.sync_dir()?;
    }
    let spares = found
        .leftovers
        .iter()
        .filter_map(|name| recover::spare_number(name));
    Ok(spares.max().unwrap_or(0))
}

fn open_error(disk: &dyn LogDisk, operation: &'static str, source: io::Error) -> LogError {
    match source.downcast::<LogError>() {
        Ok(log) => log,
        Err(source) => LogError::Io {
            file: disk.path("."),
            operation,
            source,
        },
    }
}

impl LogStore for WriteAheadLog {
    fn state(&self) -> LogState {
        self.front.state()
    }

    fn append(&self, entries: Vec<LogEntry>, flushed: FlushCallback) -> io::Result<()> {
        self.full_disk.count_queued(&entries);
        self.front.append(entries, flushed)
    }

    fn truncate_after(&self, last: Option<LogPosition>, flushed: FlushCallback) -> io::Result<()> {
        self.front.truncate_after(last, flushed)
    }

    fn purge(&self, up_to: LogPosition, flushed: FlushCallback) -> io::Result<()> {
        self.front.purge(up_to, flushed)
    }

    fn save_vote(&self, vote: Bytes, flushed: FlushCallback) -> io::Result<()> {
        self.front.save_vote(vote, flushed)
    }

    fn save_committed(&self, committed: Option<LogPosition>) -> io::Result<()> {
        self.front.save_committed(committed)
    }

    fn read(&self, start: u64, end: u64, max_bytes: usize) -> io::Result<Vec<LogEntry>> {
        self.front.read(start, end, max_bytes)
    }

    fn usage(&self) -> LogUsage {
        self.front.usage()
    }

    fn stop_waiting(&self) {
        self.full_disk.disable();
    }
}
