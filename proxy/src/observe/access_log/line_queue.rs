//! Queue of lines from the shards to the process that writes them. Carries access logs, spans, address and key lookup
//! requests, and failure records.
//!
//! The queue is bounded and never blocks. Lines that do not fit are dropped and counted.

use std::cell::Cell;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};
use tokio::sync::Notify;

use crate::control;

/// Maximum queue size in bytes. A busy proxy logs about this much per second, which accumulates if no agent is
/// connected.
const BYTES_MAX: usize = 4 << 20;
/// Queue size at which request records start being dropped. This reserves the remaining space for access logs while no
/// agent is connected.
const OBSERVED_BYTES_MAX: usize = 1 << 20;
/// Batching delay. Lines that arrive within this time are sent together.
const BATCH_DELAY: Duration = Duration::from_millis(50);
/// Maximum capacity of the thread-local line buffer that is retained for reuse.
const LINE_BYTES_KEPT: usize = 16 << 10;

thread_local! {
    /// Scratch buffer in which a shard formats a line.
    static LINE: Cell<Vec<u8>> = const { Cell::new(Vec::new()) };
}

/// Destination of a line.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum LineDestination {
    /// Standard output of the agent.
    #[default]
    Stdout,
    /// Standard error of the agent.
    Stderr,
    /// Path of a file.
    File(String),
    /// Spans of a service, for a trace collector.
    Traces {
        /// URL of the collector.
        endpoint: String,
        /// Name of the service that the spans belong to.
        service: String,
        export: Arc<control::SpanExport>,
    },
    /// Lookup requests for the agent: unknown virtual addresses that a service has connected to, or unknown server
    /// names that a mesh gateway has received. Gateways also use this destination to report names that are still in
    /// use.
    RequestedAddresses {
        /// Registration ID of the proxy.
        service: String,
    },
    /// Records of failed requests and connections, see [`parse_line`](crate::observe::writer::parse_line).
    Observed,
    /// Names of `jwt-provider` entries that need a key refresh because a token was signed with an unknown key.
    TokenKeys,
}

/// Lines that are sent together.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct LineBatch {
    /// Complete lines, grouped by destination.
    pub parts: Vec<(LineDestination, Vec<u8>)>,
    /// Number of lines.
    pub lines: u64,
    /// Number of dropped lines, not counting request records.
    pub lost: u64,
}

impl LineBatch {
    const fn is_empty(&self) -> bool {
        self.parts.is_empty() && self.lines == 0 && self.lost == 0
    }
}

/// A bounded queue of lines.
#[derive(Debug, Default)]
pub struct LineQueue {
    waiting: Mutex<QueuedLines>,
    has_lines: Notify,
}

#[derive(Debug, Default)]
struct QueuedLines {
    batch: LineBatch,
    bytes: usize,
    /// Initial buffer capacity for the next batch. Slightly larger than recent batches, to avoid reallocation.
    capacity_hint: usize,
}

impl LineQueue {
    /// Appends the line produced by the `write` callback. The callback must not access the queue.
    pub fn push(&self, sink: &LineDestination, write: impl FnOnce(&mut Vec<u8>)) {
        // If the lock is free, format directly into the queue to avoid a copy.
        if let Some(waiting) = self.waiting.try_lock() {
            return self.append(waiting, sink, write);
        }
        // Another shard holds the lock. Format into a scratch buffer in the meantime, which takes about as long as
        // waiting.
        let mut line = LINE.take();
        line.clear();
        write(&mut line);
        self.append(self.waiting.lock(), sink, |lines| {
            lines.extend_from_slice(&line)
        });
        if line.capacity() <= LINE_BYTES_KEPT {
            LINE.set(line);
        }
    }

    fn append(
        &self,
        mut waiting: MutexGuard<'_, QueuedLines>,
        sink: &LineDestination,
        write: impl FnOnce(&mut Vec<u8>),
    ) {
        if *sink == LineDestination::Observed && waiting.bytes >= OBSERVED_BYTES_MAX {
            return;
        }
        let is_first = waiting.batch.is_empty();
        if waiting.bytes >= BYTES_MAX {
            waiting.batch.lost += 1;
        } else {
            let capacity_hint = waiting.capacity_hint;
            let lines = part(&mut waiting.batch.parts, sink, capacity_hint);
            let before = lines.len();
            write(lines);
            prefetch_next_line(lines);
            waiting.bytes += lines.len() - before;
            waiting.batch.lines += 1;
        }
        drop(waiting);
        if is_first {
            self.has_lines.notify_one();
        }
    }

    /// Appends lines that another process has queued.
    pub fn push_batch(&self, batch: LineBatch) {
        let mut waiting = self.waiting.lock();
        let bytes: usize = batch.parts.iter().map(|(_, lines)| lines.len()).sum();
        waiting.batch.lost += batch.lost;
        if waiting.bytes >= BYTES_MAX {
            waiting.batch.lost += batch.lines;
        } else {
            waiting.bytes += bytes;
            waiting.batch.lines += batch.lines;
            let parts = &mut waiting.batch.parts;
            for (sink, lines) in batch.parts {
                match parts.iter().position(|(known, _)| *known == sink) {
                    Some(at) => parts[at].1.extend_from_slice(&lines),
                    None => parts.push((sink, lines)),
                }
            }
        }
        drop(waiting);
        self.has_lines.notify_one();
    }

    /// Waits for a line, then waits briefly for more lines and returns the batch.
    ///
    /// This method is cancel safe: no lines are lost if the future is dropped.
    pub async fn next(&self) -> LineBatch {
        loop {
            let has_lines = self.has_lines.notified();
            if !self.waiting.lock().batch.is_empty() {
                tokio::time::sleep(BATCH_DELAY).await;
                return self.take();
            }
            has_lines.await;
        }
    }

    /// Takes the queued lines without waiting.
    #[must_use]
    pub fn take(&self) -> LineBatch {
        let mut waiting = self.waiting.lock();
        let next = QueuedLines {
            capacity_hint: (waiting.bytes + waiting.bytes / 4)
                .max(waiting.capacity_hint - waiting.capacity_hint / 8),
            ..QueuedLines::default()
        };
        std::mem::replace(&mut *waiting, next).batch
    }
}

/// Prefetches the memory for the next log line into the CPU cache. Without this, unlocking the queue stalls on a series
/// of cache misses.
#[cfg(target_arch = "x86_64")]
fn prefetch_next_line(lines: &mut Vec<u8>) {
    const CACHE_LINE_BYTES: usize = 64;
    const USUAL_LINE_BYTES: usize = 1 << 10;
    let next = lines.spare_capacity_mut().iter().take(USUAL_LINE_BYTES);
    next.step_by(CACHE_LINE_BYTES)
        .for_each(safe_arch::prefetch_t1);
}

#[cfg(not(target_arch = "x86_64"))]
fn prefetch_next_line(_lines: &[u8]) {}

fn part<'a>(
    parts: &'a mut Vec<(LineDestination, Vec<u8>)>,
    sink: &LineDestination,
    capacity_hint: usize,
) -> &'a mut Vec<u8> {
    let at = parts.iter().position(|(known, _)| known == sink);
    let at = at.unwrap_or_else(|| {
        // `capacity_hint` covers all destinations together, so preallocate it only for the first destination in a
        // batch. Rounding up to a power of two lets the allocator reuse the memory of earlier batches.
        let room = if parts.is_empty() { capacity_hint } else { 0 };
        parts.push((sink.clone(), Vec::with_capacity(room.next_power_of_two())));
        parts.len() - 1
    });
    &mut parts[at].1
}

impl From<&LineDestination> for control::DestinationMessage {
    fn from(sink: &LineDestination) -> Self {
        match sink {
            LineDestination::Stdout => Self::default(),
            LineDestination::Stderr => Self {
                stderr: true,
                ..Self::default()
            },
            LineDestination::File(path) => Self {
                file: path.clone(),
                ..Self::default()
            },
            LineDestination::Traces {
                endpoint,
                service,
                export,
            } => Self {
                export: Some((**export).clone()),
                endpoint: endpoint.clone(),
                service: service.clone(),
                ..Self::default()
            },
            LineDestination::RequestedAddresses { service } => Self {
                service: service.clone(),
                wanted: true,
                ..Self::default()
            },
            LineDestination::Observed => Self {
                observed: true,
                wanted: true,
                ..Self::default()
            },
            LineDestination::TokenKeys => Self {
                token_keys: true,
                wanted: true,
                ..Self::default()
            },
        }
    }
}

impl From<LineBatch> for control::AccessLogLines {
    fn from(batch: LineBatch) -> Self {
        let parts = batch.parts.into_iter();
        let parts = parts.map(|(sink, lines)| control::AccessLogPart {
            sink: Some(control::DestinationMessage::from(&sink)),
            lines,
        });
        Self {
            parts: parts.collect(),
            lines: batch.lines,
            lost: batch.lost,
        }
    }
}

impl From<control::AccessLogLines> for LineBatch {
    fn from(message: control::AccessLogLines) -> Self {
        let parts = message.parts.into_iter();
        Self {
            parts: parts
                .map(|part| (destination(part.sink), part.lines))
                .collect(),
            lines: message.lines,
            lost: message.lost,
        }
    }
}

pub(crate) fn destination(message: Option<control::DestinationMessage>) -> LineDestination {
    let message = message.unwrap_or_default();
    if message.observed {
        return LineDestination::Observed;
    }
    if message.token_keys {
        return LineDestination::TokenKeys;
    }
    if message.wanted {
        let service = message.service;
        return LineDestination::RequestedAddresses { service };
    }
    if !message.endpoint.is_empty() {
        return LineDestination::Traces {
            endpoint: message.endpoint,
            export: message.export.unwrap_or_default().into(),
            service: message.service,
        };
    }
    match (message.file, message.stderr) {
        (path, _) if !path.is_empty() => LineDestination::File(path),
        (_, true) => LineDestination::Stderr,
        (_, false) => LineDestination::Stdout,
    }
}
