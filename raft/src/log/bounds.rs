//! The index range of a log, and the rules by which appends, truncations and purges change it.

use super::error::LogError;
use super::{LogEntry, LogPosition, LogState};

/// Log metadata: the index range, the vote and the commit position.
///
/// The frontend, the engine and recovery all update it through the same methods, which keeps them consistent.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct LogBounds {
    pub(super) state: LogState,
    /// Index of the first entry. If the log is empty, the index of the next entry to be appended.
    pub(super) first: u64,
}

impl LogBounds {
    /// Returns the index of the next entry to be appended.
    pub(super) fn next(&self) -> u64 {
        next_index(self.state.last).max(self.first)
    }

    /// Returns the number of entries in the log.
    pub(super) fn len(&self) -> u64 {
        self.next() - self.first
    }

    /// Records that the entries from `first` to `last` were appended.
    pub(super) fn append(&mut self, first: u64, last: LogPosition) {
        if self.len() == 0 {
            self.first = first;
        }
        self.state.last = Some(last);
    }

    /// Removes the entries after `last`.
    pub(super) fn truncate(&mut self, last: Option<LogPosition>) {
        let keep_before = next_index(last);
        if keep_before >= self.next() {
            return;
        }
        if keep_before > self.first {
            self.state.last = last;
        } else {
            self.state.last = self.state.purged;
            self.first = next_index(self.state.purged);
        }
        lower_committed(&mut self.state);
    }

    /// Removes the entries up to and including `up_to`.
    pub(super) fn purge(&mut self, up_to: LogPosition) {
        if self.state.purged.is_some_and(|p| p.index >= up_to.index) {
            return;
        }
        self.state.purged = Some(up_to);
        self.first = self.first.max(up_to.index + 1);
        if self.state.last.is_none_or(|last| last.index <= up_to.index) {
            self.state.last = Some(up_to);
            self.first = up_to.index + 1;
        }
    }
}

/// Returns the index that follows `last`, or 0 for an empty log.
pub(super) fn next_index(last: Option<LogPosition>) -> u64 {
    last.map_or(0, |p| p.index + 1)
}

/// Checks that `entries` continue the log without a gap. The first append to a new log may start at any index.
pub(super) fn check_follows(
    last: Option<LogPosition>,
    entries: &[LogEntry],
) -> Result<(), LogError> {
    let Some(head) = entries.first() else {
        return Ok(());
    };
    let start = last.map_or(head.position.index, |p| p.index + 1);
    for (expected, entry) in (start..).zip(entries) {
        if entry.position.index != expected {
            return Err(LogError::Gap {
                index: entry.position.index,
                expected,
            });
        }
        if entry.body.len() > super::wal::MAX_BODY_BYTES {
            return Err(LogError::TooLarge {
                len: entry.body.len(),
                max: super::wal::MAX_BODY_BYTES,
            });
        }
    }
    Ok(())
}

/// Clamps the commit position to the last entry after a truncation.
///
/// Raft never truncates committed entries, but this keeps the log consistent if another caller does so.
pub(super) fn lower_committed(state: &mut LogState) {
    if let Some(committed) = state.committed
        && committed.index >= next_index(state.last)
    {
        state.committed = state.last;
    }
}
