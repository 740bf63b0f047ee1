//! Waiting for room on a full disk.
//!
//! Owns: the retries of an operation that failed for lack of space, and the conditions under which they end.
//! Never: retries a write or a sync, after whose failure the content of a file is unknown.

use std::io;
use std::time::Duration;

use parking_lot::{Condvar, Mutex};

use super::super::LogEntry;

const RETRY_INTERVAL: Duration = Duration::from_millis(100);
/// Memory for the entries that are appended during one wait. A leader goes on appending while its followers commit.
const QUEUED_BYTES_MAX: usize = 64 << 20;
/// Memory that a queued entry takes beside its body, roughly.
const ENTRY_OVERHEAD_BYTES: usize = 256;

/// Lets the writer thread wait for room. It does not wait until [`FullDiskWait::enable`] was called.
#[derive(Default)]
pub(super) struct FullDiskWait {
    state: Mutex<FullDiskState>,
    disabled: Condvar,
}

#[derive(Default)]
struct FullDiskState {
    is_enabled: bool,
    /// Memory of the entries that were appended since the wait began. `None` if the writer is not waiting.
    queued_bytes: Option<usize>,
}

impl FullDiskWait {
    pub(super) fn enable(&self) {
        self.state.lock().is_enabled = true;
    }

    /// Ends the current wait with its error, and prevents later ones.
    pub(super) fn disable(&self) {
        self.state.lock().is_enabled = false;
        self.disabled.notify_all();
    }

    /// Counts entries that stay in memory until the writer continues.
    pub(super) fn count_queued(&self, entries: &[LogEntry]) {
        if let Some(bytes) = &mut self.state.lock().queued_bytes {
            let sizes = entries.iter().map(|e| e.body.len() + ENTRY_OVERHEAD_BYTES);
            *bytes += sizes.sum::<usize>();
        }
    }

    /// Calls `operation` again as long as it fails for lack of space. `folder` is for the log events.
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

    /// Waits until the next attempt is due. Returns false if there shall be none.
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

/// Whether the file system or the user's quota has no room.
pub(super) fn is_disk_full(error: &io::Error) -> bool {
    matches!(
        error.kind(),
        io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded
    )
}
