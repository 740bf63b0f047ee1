//! The write-ahead log of a simulated server.
//!
//! Simulates the latency until a write is durable. The log format is implemented by [`WriteAheadLog`].

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use tokio::sync::Notify;
use tokio::time::{sleep, timeout};
use weft_proto::clock::Clock;
use weft_raft::log::disk::fault::FaultDisk;
use weft_raft::log::{
    FlushCallback, LogEntry, LogError, LogPosition, LogState, LogStore, LogUsage, WalOptions,
    WriteAheadLog,
};

/// Small, so that short runs have several segments.
const SEGMENT_BYTES: u64 = 32 * 1024;
/// Matches the default of [`WalOptions::idle_after`].
const IDLE_AFTER: Duration = Duration::from_millis(500);
/// Minimum and maximum duration of a sync in microseconds.
const SYNC_MICROS: (u64, u64) = (300, 5_000);

/// A write-ahead log on a simulated disk. [`Self::write_back`] replaces the log's writer thread.
pub(super) struct SimulatedLog {
    wal: WriteAheadLog,
    queued: Notify,
}

impl SimulatedLog {
    pub(super) fn open(disk: FaultDisk, clock: Arc<dyn Clock>) -> Result<Self, LogError> {
        let options = WalOptions {
            segment_bytes: SEGMENT_BYTES,
            clock,
            ..WalOptions::default()
        };
        Ok(Self {
            wal: WriteAheadLog::open_without_threads(Arc::new(disk), options)?,
            queued: Notify::new(),
        })
    }

    /// Makes queued changes durable for as long as the server runs. `seed` determines how long each sync takes.
    pub(super) async fn write_back(self: Arc<Self>, seed: u64, delay_millis: Arc<AtomicU64>) {
        let mut rng = StdRng::seed_from_u64(seed);
        loop {
            self.queued.notified().await;
            loop {
                let micros = rng.random_range(SYNC_MICROS.0..SYNC_MICROS.1);
                sleep(Duration::from_micros(
                    micros + 1_000 * delay_millis.load(Ordering::Relaxed),
                ))
                .await;
                self.wal.write_queued();
                if timeout(IDLE_AFTER, self.queued.notified()).await.is_err() {
                    break;
                }
            }
            // The log is idle. Calling `write_queued` with an empty queue marks the end of the log.
            self.wal.write_queued();
        }
    }
}

impl LogStore for SimulatedLog {
    fn state(&self) -> LogState {
        self.wal.state()
    }

    fn append(&self, entries: Vec<LogEntry>, flushed: FlushCallback) -> io::Result<()> {
        self.queued.notify_one();
        self.wal.append(entries, flushed)
    }

    fn truncate_after(&self, last: Option<LogPosition>, flushed: FlushCallback) -> io::Result<()> {
        self.queued.notify_one();
        self.wal.truncate_after(last, flushed)
    }

    fn purge(&self, up_to: LogPosition, flushed: FlushCallback) -> io::Result<()> {
        self.queued.notify_one();
        self.wal.purge(up_to, flushed)
    }

    fn save_vote(&self, vote: Bytes, flushed: FlushCallback) -> io::Result<()> {
        self.queued.notify_one();
        self.wal.save_vote(vote, flushed)
    }

    fn save_committed(&self, committed: Option<LogPosition>) -> io::Result<()> {
        self.wal.save_committed(committed)
    }

    fn read(&self, start: u64, end: u64, max_bytes: usize) -> io::Result<Vec<LogEntry>> {
        self.wal.read(start, end, max_bytes)
    }

    fn usage(&self) -> LogUsage {
        self.wal.usage()
    }
}
