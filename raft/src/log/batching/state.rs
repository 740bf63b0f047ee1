//! The in-memory state that the frontend shares with the writer: entry locations, the entry cache and the write queue.

use std::collections::VecDeque;

use parking_lot::{Condvar, Mutex};

use super::LogStoreLimits;
use crate::log::bounds::{LogBounds, next_index};
use crate::log::engine::{BATCH_BYTES_MAX, LogChange, QueuedChange, RecordLocation};
use crate::log::error::LogError;
use crate::log::{LogEntry, LogPosition};

/// Capacity, in entries, above which a mostly empty cache is shrunk.
pub(super) const CACHE_SHRINK_SLOTS: usize = 1_024;

pub(super) struct FrontendShared {
    pub(super) inner: Mutex<FrontendState>,
    pub(super) wake: Condvar,
    pub(super) limits: LogStoreLimits,
}

#[derive(Default)]
pub(super) struct FrontendState {
    pub(super) tail: LogBounds,
    pub(super) locations: VecDeque<RecordLocation>,
    pub(super) body_bytes: u64,
    pub(super) cache: VecDeque<LogEntry>,
    pub(super) cache_bytes: usize,
    pub(super) queue: VecDeque<QueuedChange>,
    pub(super) committed_changed: bool,
    /// Appends that have not been assigned an on-disk location yet, in queue order.
    pub(super) unplaced: VecDeque<UnlocatedAppend>,
    pub(super) waiting: bool,
    pub(super) closing: bool,
    pub(super) poisoned: Option<String>,
}

/// A queued append. `alive` is the number of its entries that have not been truncated since it was queued.
pub(super) struct UnlocatedAppend {
    pub(super) first: u64,
    pub(super) count: u64,
    pub(super) alive: u64,
}

pub(super) enum WriterWork {
    Batch(Vec<QueuedChange>, Option<Option<LogPosition>>),
    Idle,
    Close(Option<Option<LogPosition>>),
}

impl FrontendState {
    pub(super) fn remember(&mut self, entry: &LogEntry) {
        let len = u32::try_from(entry.body.len()).expect("checked against MAX_BODY_BYTES");
        self.locations.push_back(RecordLocation {
            len,
            ..RecordLocation::default()
        });
        self.body_bytes += u64::from(len);
        self.cache_bytes += entry.body.len();
        self.cache.push_back(entry.clone());
    }

    pub(super) fn truncate(&mut self, last: Option<LogPosition>) {
        self.tail.truncate(last);
        while self.locations.len() as u64 > self.tail.len() {
            let location = self.locations.pop_back().unwrap_or_default();
            self.body_bytes -= u64::from(location.len);
            if let Some(entry) = self.cache.pop_back() {
                self.cache_bytes -= entry.body.len();
            }
        }
        let keep_before = next_index(last);
        for append in &mut self.unplaced {
            append.alive = append.alive.min(keep_before.saturating_sub(append.first));
        }
    }

    pub(super) fn purge(&mut self, up_to: LogPosition) {
        self.tail.purge(up_to);
        while self.locations.len() as u64 > self.tail.len() {
            let location = self.locations.pop_front().unwrap_or_default();
            self.body_bytes -= u64::from(location.len);
            if self.cache.len() > self.locations.len()
                && let Some(entry) = self.cache.pop_front()
            {
                self.cache_bytes -= entry.body.len();
            }
        }
    }

    /// Splits a range, limited to `max_bytes`, into entries to fetch and entries from the cache.
    #[expect(
        clippy::type_complexity,
        reason = "used once, and the caller names the parts"
    )]
    pub(super) fn select(
        &self,
        start: u64,
        end: u64,
        max_bytes: usize,
    ) -> Result<(Vec<LogEntry>, Vec<RecordLocation>, Vec<LogEntry>), LogError> {
        if start < self.tail.first {
            return Err(LogError::Purged {
                index: start,
                first: self.tail.first,
            });
        }
        let from = usize::try_from(start - self.tail.first)
            .unwrap_or(usize::MAX)
            .min(self.locations.len());
        let to = usize::try_from(end.min(self.tail.next()).max(start) - self.tail.first)
            .unwrap_or(usize::MAX)
            .max(from);
        let to = to.min(self.locations.len());
        let mut bytes = 0_usize;
        let fits = self.locations.range(from..to).take_while(|location| {
            let first = bytes == 0;
            bytes = bytes.saturating_add(location.len as usize);
            let keep = first || bytes <= max_bytes;
            bytes = bytes.max(1);
            keep
        });
        let to = from + fits.count();
        let cached_from = self.locations.len() - self.cache.len();
        let middle = cached_from.clamp(from, to);
        let stored = self.locations.range(from..middle).copied().collect();
        let cached = if middle < to {
            self.cache
                .range(middle - cached_from..to - cached_from)
                .cloned()
                .collect()
        } else {
            Vec::new()
        };
        Ok((Vec::with_capacity(to - from), stored, cached))
    }

    /// Records the on-disk locations of newly written entries. Skips entries that were truncated or purged during the
    /// write.
    pub(super) fn store_locations(
        &mut self,
        queued: &[QueuedChange],
        locations: &[RecordLocation],
    ) {
        let mut locations = locations.iter();
        for one in queued {
            let LogChange::Append(entries) = &one.op else {
                continue;
            };
            if entries.is_empty() {
                continue;
            }
            let Some(append) = self.unplaced.pop_front() else {
                return;
            };
            debug_assert_eq!(append.count, entries.len() as u64);
            for (number, location) in (0..append.count).zip(locations.by_ref()) {
                let index = append.first + number;
                if number < append.alive && index >= self.tail.first {
                    let slot = usize::try_from(index - self.tail.first).unwrap_or(usize::MAX);
                    if let Some(slot) = self.locations.get_mut(slot) {
                        *slot = *location;
                    }
                }
            }
        }
    }

    pub(super) fn evict(&mut self, limit_bytes: usize) {
        while self.cache_bytes > limit_bytes
            && let oldest = self.locations.len() - self.cache.len()
            && self.locations.get(oldest).is_some_and(|p| p.unit != 0)
            && let Some(entry) = self.cache.pop_front()
        {
            self.cache_bytes -= entry.body.len();
        }
        if self.cache.capacity() > CACHE_SHRINK_SLOTS
            && self.cache.len() * 4 < self.cache.capacity()
        {
            self.cache.shrink_to(self.cache.len() * 2);
        }
    }

    pub(super) fn take_batch(&mut self) -> WriterWork {
        let mut bytes = 0_usize;
        let mut count = 0;
        for one in &self.queue {
            bytes += match &one.op {
                LogChange::Append(entries) => entries.iter().map(|e| e.body.len()).sum(),
                LogChange::Vote(vote) => vote.len(),
                LogChange::Truncate(_) | LogChange::Purge(_) => 0,
            };
            if count > 0 && bytes > BATCH_BYTES_MAX {
                break;
            }
            count += 1;
        }
        let batch = if count == self.queue.len() {
            std::mem::take(&mut self.queue).into()
        } else {
            self.queue.drain(..count).collect()
        };
        WriterWork::Batch(batch, self.take_committed())
    }

    /// Returns the commit position to write, if it changed and the log contains that entry. This guarantees that a
    /// persisted commit position beyond the end of the log always indicates data loss.
    pub(super) fn take_committed(&mut self) -> Option<Option<LogPosition>> {
        // Wait until the queue is empty. `tail` includes queued changes, so the commit position could otherwise reach
        // the disk before its entry.
        if !self.queue.is_empty() {
            return None;
        }
        let covered = self
            .tail
            .state
            .committed
            .is_none_or(|c| c.index < next_index(self.tail.state.last));
        (self.committed_changed && covered).then(|| {
            self.committed_changed = false;
            self.tail.state.committed
        })
    }
}
