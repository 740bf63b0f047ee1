//! The audit log's writer thread.
//!
//! Encodes events, batches them into large writes, calls `fdatasync` periodically, and retries failed writes. The
//! writer never drops events. Only the queue drops them, when it is full.

use std::io::{self, ErrorKind};
use std::sync::Arc;
use std::time::Duration;

use super::channel::AuditChannel;
use super::destination::AuditDestination;
use super::file::AuditResumePoint;
use super::line::{AuditLineEncoder, ChainPosition};
use super::queue::{BATCH_EVENTS_MAX, QueuedAuditEvent};

/// How long to accumulate events before writing them as one batch.
const BATCH_DELAY: Duration = Duration::from_millis(10);
/// Maximum delay between writing an event and syncing it to disk.
const SYNC_INTERVAL: Duration = Duration::from_secs(1);
/// Interval between retries while the log is unwritable.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);
/// Maximum buffer capacity retained between writes.
const BUFFER_BYTES_KEPT: usize = 1 << 20;

/// Writes queued events to the destination.
pub(crate) struct AuditWriter {
    channel: Arc<AuditChannel>,
    destination: Box<dyn AuditDestination>,
    encoder: AuditLineEncoder,
    /// Where a previous process stopped writing. Cleared once the `resumed` line has been encoded.
    resume: Option<AuditResumePoint>,
    /// Scratch buffer that is reused across batches to avoid allocations.
    batch: Vec<QueuedAuditEvent>,
    /// Encoded lines. The first `written` bytes have already been written to the destination.
    lines: Vec<u8>,
    written: usize,
    /// Time of the oldest write that has not been synced yet.
    unsynced_since: Option<Duration>,
}

impl AuditWriter {
    pub(crate) fn new(
        channel: Arc<AuditChannel>,
        destination: Box<dyn AuditDestination>,
        resume: Option<AuditResumePoint>,
    ) -> Self {
        let position = resume.map_or(ChainPosition::START, |resume| resume.position);
        Self {
            encoder: AuditLineEncoder::new(position, channel.node.clone()),
            channel,
            destination,
            resume,
            batch: Vec::new(),
            lines: Vec::new(),
            written: 0,
            unsynced_since: None,
        }
    }

    /// Runs the writer loop until the queue is closed.
    pub(crate) fn run(mut self) {
        loop {
            let pause = if self.write_queued() {
                self.channel.queue.wait_for_event(self.time_until_sync());
                BATCH_DELAY
            } else {
                RETRY_INTERVAL
            };
            if self.channel.queue.wait_closed(pause) {
                break;
            }
        }
        if self.write_queued() {
            let synced = self.destination.sync();
            self.report(&synced);
        }
        let channel = self.channel.clone();
        // Close the file before signalling completion, so that the next process or test can lock it.
        drop(self);
        channel.queue.finish();
    }

    /// Writes the queued events and any data left over from a failed write. Returns `true` on success.
    pub(crate) fn write_queued(&mut self) -> bool {
        let written = self.try_write_queued();
        self.report(&written);
        if written.is_ok() && self.channel.queue.end_backlog() {
            let dropped = self.channel.metrics.dropped.get();
            self.channel.health.report_backlog_end(dropped);
        }
        written.is_ok()
    }

    fn report(&self, result: &io::Result<()>) {
        let channel = &self.channel;
        let now = channel.clock.monotonic();
        channel
            .health
            .update(result, now, channel.metrics.dropped.get());
    }

    /// Writes the queued events. On error, no events are lost: they remain in the queue or in `lines`.
    fn try_write_queued(&mut self) -> io::Result<()> {
        self.flush()?;
        let mut has_more = !self.channel.queue.is_empty();
        while has_more {
            let is_new_file = self.destination.prepare(self.channel.clock.wall())?;
            has_more = self.encode_batch(is_new_file);
            self.flush()?;
            self.sync_if_due()?;
        }
        self.sync_if_due()
    }

    /// Encodes the next batch of events. Returns `true` if the batch was full, in which case the caller should continue
    /// immediately instead of waiting for more events.
    fn encode_batch(&mut self, is_new_file: bool) -> bool {
        let missing_after = self.channel.queue.take(&mut self.batch);
        let is_full = self.batch.len() >= BATCH_EVENTS_MAX;
        let now = self.channel.clock.monotonic();
        self.encoder.update_time(self.channel.clock.as_ref());
        let begin = self.batch.first().map_or(now, |first| first.at);
        if is_new_file {
            self.encoder.opened(&mut self.lines, begin);
        }
        if let Some(resume) = self.resume.take() {
            self.encoder
                .resumed(&mut self.lines, begin, resume.incomplete_bytes);
        }
        for queued in self.batch.drain(..) {
            if queued.missing_before > 0 {
                self.encoder
                    .missing(&mut self.lines, queued.at, queued.missing_before);
            }
            self.encoder
                .event(&mut self.lines, queued.at, &queued.event);
            self.channel.metrics.count_event(&queued.event);
        }
        if missing_after > 0 {
            self.encoder.missing(&mut self.lines, now, missing_after);
        }
        is_full
    }

    /// Writes the unwritten part of `lines` to the destination.
    fn flush(&mut self) -> io::Result<()> {
        while self.written < self.lines.len() {
            match self.destination.write(&self.lines[self.written..]) {
                Ok(0) => return Err(ErrorKind::WriteZero.into()),
                Ok(written) => {
                    self.written += written;
                    self.channel.metrics.bytes.inc_by(written as u64);
                    let clock = &self.channel.clock;
                    self.unsynced_since.get_or_insert_with(|| clock.monotonic());
                }
                Err(error) if error.kind() == ErrorKind::Interrupted => {}
                Err(error) => return Err(error),
            }
        }
        self.lines.clear();
        self.lines.shrink_to(BUFFER_BYTES_KEPT);
        self.written = 0;
        Ok(())
    }

    fn sync_if_due(&mut self) -> io::Result<()> {
        if self.time_until_sync() == Some(Duration::ZERO) {
            self.destination.sync()?;
            self.unsynced_since = None;
        }
        Ok(())
    }

    /// Returns the time until the next sync is due, or `None` if all written data has been synced.
    fn time_until_sync(&self) -> Option<Duration> {
        let waited = self
            .channel
            .clock
            .monotonic()
            .saturating_sub(self.unsynced_since?);
        Some(SYNC_INTERVAL.saturating_sub(waited))
    }
}
