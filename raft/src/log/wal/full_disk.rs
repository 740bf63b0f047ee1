//! Retries file operations that fail because the disk is full.
//!
//! Writes and syncs are never retried, because the contents of a file are unknown after either has failed.

use std::io;
use std::time::Duration;

use parking_lot::{Condvar, Mutex};

use super::super::LogEntry;

const RETRY_INTERVAL: Duration = Duration::from_millis(100);
/// Maximum memory for entries that are queued while the writer waits for disk space. A leader keeps appending during
/// the wait, because its followers can still commit entries.
const QUEUED_BYTES_MAX: usize = 64 << 20;
/// Approximate memory overhead of a queued entry, excluding its body.
const ENTRY_OVERHEAD_BYTES: usize = 256;

/// Blocks the writer thread until disk space is available. Waiting is disabled until [`FullDiskWait::enable`] is
/// called.
#[derive(Default)]
pub(super) struct FullDiskWait {
    state: Mutex<FullDiskState>,
    disabled: Condvar,
}

#[derive(Default)]
struct FullDiskState {
    is_enabled: bool,
    /// Memory used by the entries appended since the wait began, or `None` if the writer is not waiting.
    queued_bytes: Option<usize>,
}

impl FullDiskWait {
    pub(super) fn enable(&self) {
        self.state.lock().is_enabled = true;
    }

    /// Disables waiting. An operation that is currently waiting fails with its disk-full error.
    pub(super) fn disable(&self) {
        self.state.lock().is_enabled = false;
        self.disabled.notify_all();
    }

    /// Accounts for the memory of entries that are queued while the writer is waiting.
    pub(super) fn count_queued(&self, entries: &[LogEntry]) {
        if let Some(bytes) = &mut self.state.lock().queued_bytes {
            let sizes = entries.iter().map(|e| e.body.len() + ENTRY_OVERHEAD_BYTES);
            *bytes += sizes.sum::<usize>();
        }
    }

    /// Retries `operation` for as long as it fails because the disk is full. `folder` is only used for logging.
    pub(super) fn retry<T>(
        &self,
        folder: &str,
        mut operation: impl FnMut() -> io::Result<T>,
    ) -> io::Result<T> {
        let outcome = loop {
            match operation() {
                Err(error) if is_disk_full(&error) && self.pause(folder, &error) => {}
                outcome => break outcome,
            }
        };
        if self.state.lock().queued_bytes.take().is_some() && outcome.is_ok() {
            tracing::info!(path = folder, "raft log has disk space again");
        }
        outcome
    }

    /// Sleeps until the next retry. Returns `false` if the operation should not be retried.
    fn pause(&self, folder: &str, error: &io::Error) -> bool {
        let mut state = self.state.lock();
        if !state.is_enabled || state.queued_bytes > Some(QUEUED_BYTES_MAX) {
            return false;
        }
        if state.queued_bytes.is_none() {
            state.queued_bytes = Some(0);
            tracing::error!(path = folder, error = %error, "raft log is waiting for disk space; free some space");
        }
        self.disabled.wait_for(&mut state, RETRY_INTERVAL);
        true
    }
}

/// Returns `true` if `error` indicates a full file system or an exceeded quota.
pub(super) fn is_disk_full(error: &io::Error) -> bool {
    matches!(
        error.kind(),
        io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded
    )
}
