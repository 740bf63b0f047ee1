//! Disk space reserve. When free space drops below 5 % (capped at 4 GiB), writes are rejected while reads continue.
//!
//! The log also handles ENOSPC itself, as a fallback.

use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use weft_base::platform;

/// Share of the file system kept free for the log, in percent.
const RESERVE_PERCENT: u64 = 5;
/// Maximum reserve: four times what the log keeps after a snapshot. A large disk with this much free space is not full.
const RESERVE_MAX_BYTES: u64 = 4 << 30;

/// Watches the free space of the data directory.
pub(crate) struct DiskReserve {
    data_dir: Option<PathBuf>,
    low: AtomicBool,
    available_bytes: AtomicU64,
    total_bytes: AtomicU64,
}

impl DiskReserve {
    /// Creates the monitor. Free space is not checked if `data_dir` is `None`, as with `-dev`.
    pub(crate) fn new(data_dir: Option<PathBuf>) -> Self {
        let reserve = Self {
            data_dir,
            low: AtomicBool::new(false),
            available_bytes: AtomicU64::new(u64::MAX),
            total_bytes: AtomicU64::new(u64::MAX),
        };
        reserve.refresh();
        reserve
    }

    /// Measures the free space. Cheap (one statvfs); called every second.
    pub(crate) fn refresh(&self) {
        let Some(dir) = &self.data_dir else { return };
        match platform::file_system_space(dir) {
            Ok(space) => self.note(space.available_bytes, space.total_bytes),
            Err(cause) => {
                tracing::warn!(data_dir = %dir.display(), error = %cause, "cannot read free space")
            }
        }
    }

    fn note(&self, available: u64, total: u64) {
        self.available_bytes.store(available, Ordering::Relaxed);
        self.total_bytes.store(total, Ordering::Relaxed);
        let low = is_low(available, total);
        // Release ordering publishes the sizes stored above, which `check` reads for its error message.
        if self.low.swap(low, Ordering::Release) != low {
            if low {
                tracing::error!(
                    disk.available_bytes = available,
                    disk.total_bytes = total,
                    "disk reserve reached, refusing writes"
                );
            } else {
                tracing::info!(
                    disk.available_bytes = available,
                    "disk has free space again, accepting writes"
                );
            }
        }
    }

    /// Returns the free space in bytes.
    pub(crate) fn available_bytes(&self) -> u64 {
        self.available_bytes.load(Ordering::Relaxed)
    }

    /// Returns the size of the reserve in bytes. Writes are rejected when less space is free.
    pub(crate) fn reserve_bytes(&self) -> u64 {
        match self.data_dir {
            Some(_) => reserve_of(self.total_bytes.load(Ordering::Relaxed)),
            None => 0,
        }
    }

    /// Returns a user-facing error message if writes must be rejected.
    pub(crate) fn check(&self) -> Result<(), String> {
        if !self.low.load(Ordering::Acquire) {
            return Ok(());
        }
        let dir = self
            .data_dir
            .as_deref()
            .map(|d| d.display().to_string())
            .unwrap_or_default();
        let total = self.total_bytes.load(Ordering::Relaxed);
        Err(format!(
            "disk nearly full: {} MiB of {} MiB free under {dir}, below the reserve of {} MiB; nothing was written, reads still work; writes resume automatically once you free space or grow the disk",
            self.available_bytes.load(Ordering::Relaxed) >> 20,
            total >> 20,
            reserve_of(total) >> 20,
        ))
    }
}

/// Returns the reserve, in bytes, for a file system of `total` bytes.
fn reserve_of(total: u64) -> u64 {
    (total / 100 * RESERVE_PERCENT).min(RESERVE_MAX_BYTES)
}

fn is_low(available: u64, total: u64) -> bool {
    available < reserve_of(total)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reserve_is_five_percent_capped_at_four_gib() {
        let gib = 1 << 30;
        for (available, total, low) in [
            (500, 10_000, false),
            (499, 10_000, true),
            (0, 0, false),
            (u64::MAX, u64::MAX, false),
            (4 * gib, 80 * gib, false),
            (3 * gib, 80 * gib, true),
            (5 * gib, 8_000 * gib, false),
            (4 * gib - 1, 8_000 * gib, true),
        ] {
            assert_eq!(is_low(available, total), low, "{available} of {total}");
        }
    }

    #[test]
    fn writes_are_rejected_until_free_space_recovers() {
        let reserve = DiskReserve::new(None);
        reserve.note(1 << 20, 100 << 20);
        assert!(
            reserve
                .check()
                .unwrap_err()
                .contains("1 MiB of 100 MiB free")
        );
        reserve.note(50 << 20, 100 << 20);
        assert!(reserve.check().is_ok());
    }
}
