//! Implements openraft's log storage traits on top of a [`LogStore`].
//!
//! Log and vote writes reach the store in the order in which openraft issues them. A write is reported as durable when
//! the store reports it as durable.

use std::fmt::Debug;
use std::io;
use std::ops::{Bound, RangeBounds};
use std::sync::Arc;

use futures::stream::{self, Stream};
use openraft::storage::{IOFlushed, LogState, RaftLogReader, RaftLogStorage};
use tokio::sync::oneshot;
use weft_proto::clock::Clock;

use crate::election_backoff::ElectionBackoff;
use crate::log::{LogEntry, LogError, LogStore};
use crate::metrics::RaftMetrics;
use crate::types::{
    LogId, RaftEntry, RaftVote, Types, decode_vote, encode_vote, from_log_entry, from_position,
    position, to_log_entry,
};

/// Maximum total size of the entry bodies fetched by one log read, in bytes.
const PIECE_BYTES: usize = 4 * 1024 * 1024;

#[derive(Clone)]
pub(crate) struct LogAdapter {
    store: Arc<dyn LogStore>,
    /// Maximum size of the bodies in one append request, in bytes; openraft itself only limits the number of entries.
    read_max_bytes: usize,
    metrics: Arc<RaftMetrics>,
    clock: Arc<dyn Clock>,
    elections: Arc<ElectionBackoff>,
}

impl LogAdapter {
    pub(crate) fn new(
        store: Arc<dyn LogStore>,
        read_max_bytes: usize,
        metrics: Arc<RaftMetrics>,
        clock: Arc<dyn Clock>,
        elections: Arc<ElectionBackoff>,
    ) -> Self {
        Self {
            elections,
            store,
            read_max_bytes,
            metrics,
            clock,
        }
    }

    fn entries(&self, range: impl RangeBounds<u64>) -> LogEntryReader {
        let next = match range.start_bound() {
            Bound::Included(start) => *start,
            Bound::Excluded(start) => start + 1,
            Bound::Unbounded => 0,
        };
        let end = match range.end_bound() {
            Bound::Included(end) => end + 1,
            Bound::Excluded(end) => *end,
            Bound::Unbounded => u64::MAX,
        };
        let past_last = self.store.state().last.map_or(0, |last| last.index + 1);
        LogEntryReader {
            store: self.store.clone(),
            next,
            end: end.min(past_last),
            read: Vec::new().into_iter(),
        }
    }

    /// Returns `from`, or the first index still in the log if `from` has been purged.
    fn first_kept(&self, from: u64) -> io::Result<u64> {
        let Err(cause) = self.store.read(from, from.saturating_add(1), 1) else {
            return Ok(from);
        };
        match cause.get_ref().and_then(|inner| inner.downcast_ref()) {
            Some(LogError::Purged { first, .. }) => Ok(*first),
            _ => Err(cause),
        }
    }
}

/// Iterator that reads a range of entries in chunks, to bound memory usage.
struct LogEntryReader {
    store: Arc<dyn LogStore>,
    next: u64,
    end: u64,
    read: std::vec::IntoIter<LogEntry>,
}

impl Iterator for LogEntryReader {
    type Item = io::Result<RaftEntry>;

    fn next(&mut self) -> Option<Self::Item> {
        if self.read.as_slice().is_empty() {
            if self.next >= self.end {
                return None;
            }
            match self.store.read(self.next, self.end, PIECE_BYTES) {
                Ok(entries) => self.read = entries.into_iter(),
                Err(cause) => {
                    self.next = self.end;
                    return Some(Err(cause));
                }
            }
        }
        let entry = self.read.next()?;
        self.next = entry.position.index + 1;
        Some(from_log_entry(entry))
    }
}

impl RaftLogReader<Types> for LogAdapter {
    async fn try_get_log_entries<RB: RangeBounds<u64> + Clone + Debug + Send>(
        &mut self,
        range: RB,
    ) -> io::Result<Vec<RaftEntry>> {
        // openraft expects purged entries at the start of the range to be skipped rather than reported as an error.
        let mut entries = self.entries(range);
        entries.next = entries.next.max(self.first_kept(entries.next)?);
        entries.collect()
    }

    // This stream feeds the state machine, so unlike `try_get_log_entries` it fails on purged entries instead of
    // skipping them.
    async fn entries_stream<RB>(
        &mut self,
        range: RB,
    ) -> impl Stream<Item = io::Result<RaftEntry>> + Send
    where
        RB: RangeBounds<u64> + Clone + Debug + Send,
    {
        stream::iter(self.entries(range))
    }

    async fn read_vote(&mut self) -> io::Result<Option<RaftVote>> {
        self.store
            .state()
            .vote
            .as_ref()
            .map(decode_vote)
            .transpose()
    }

    async fn limited_get_log_entries(
        &mut self,
        start: u64,
        end: u64,
    ) -> io::Result<Vec<RaftEntry>> {
        self.store
            .read(start, end, self.read_max_bytes)?
            .into_iter()
            .map(from_log_entry)
            .collect()
    }
}

impl RaftLogStorage<Types> for LogAdapter {
    type LogReader = Self;

    async fn get_log_state(&mut self) -> io::Result<LogState<Types>> {
        let state = self.store.state();
        Ok(LogState {
            last_purged_log_id: state.purged.map(from_position),
            last_log_id: state.last.or(state.purged).map(from_position),
        })
    }

    async fn get_log_reader(&mut self) -> Self {
        self.clone()
    }

    async fn save_vote(&mut self, vote: &RaftVote) -> io::Result<()> {
        let begun = self.clock.monotonic();
        let (done, flushed) = oneshot::channel();
        // The send only fails if openraft is shutting down and no longer needs the result.
        self.store.save_vote(
            encode_vote(vote),
            Box::new(move |result| drop(done.send(result))),
        )?;
        let saved = flushed.await;
        self.elections
            .record_vote(vote.committed, self.clock.monotonic().saturating_sub(begun));
        saved.map_err(|_| io::Error::other("the log store dropped a vote without an answer"))?
    }

    async fn save_committed(&mut self, committed: Option<LogId>) -> io::Result<()> {
        self.store.save_committed(committed.as_ref().map(position))
    }

    async fn read_committed(&mut self) -> io::Result<Option<LogId>> {
        Ok(self.store.state().committed.map(from_position))
    }

    async fn append<I>(&mut self, entries: I, callback: IOFlushed<Types>) -> io::Result<()>
    where
        I: IntoIterator<Item = RaftEntry> + Send,
        I::IntoIter: Send,
    {
        let entries = entries
            .into_iter()
            .map(|entry| to_log_entry(&entry))
            .collect();
        let writes = self.metrics.log_writes();
        let clock = Arc::clone(&self.clock);
        let begun = clock.monotonic();
        self.store.append(
            entries,
            Box::new(move |result| {
                let took = clock.monotonic().saturating_sub(begun);
                writes.observe(took.as_secs_f64());
                callback.io_completed(result);
            }),
        )
    }

    async fn truncate_after(&mut self, last: Option<LogId>) -> io::Result<()> {
        self.store
            .truncate_after(last.as_ref().map(position), report("truncate"))
    }

    async fn purge(&mut self, up_to: LogId) -> io::Result<()> {
        self.store.purge(position(&up_to), report("purge"))
    }
}

/// Returns a flush callback that only logs errors. Truncations and purges need not be awaited, because the store
/// preserves the call order and rejects all writes after a failure.
fn report(what: &'static str) -> crate::log::FlushCallback {
    Box::new(move |result| {
        if let Err(cause) = result {
            tracing::error!(raft.log.operation = what, error = %cause, "the log store failed");
        }
    })
}
