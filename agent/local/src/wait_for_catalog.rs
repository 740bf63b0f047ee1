//! Lets registration requests wait briefly for their change to reach the catalog.
//!
//! A registration never depends on the servers. If they are slow or unreachable, requests do not wait.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use tokio::sync::oneshot;

/// Maximum time to wait for the catalog. If the last write took longer than this, requests do not wait at all.
const CATALOG_WAIT_MAX: Duration = Duration::from_millis(10);

/// Requests waiting for an entry to be synced. Dropping this value wakes them.
#[derive(Debug, Default)]
pub(super) struct CatalogWaiters(Vec<oneshot::Sender<()>>);

impl CatalogWaiters {
    /// Wakes all waiting requests. Called when the entry is in sync or its write has failed.
    pub(super) fn wake_all(&mut self) {
        self.0 = Vec::new();
    }

    /// Adds a request that waits for the entry.
    pub(super) fn add(&mut self) -> CatalogWait {
        let (waiter, shown) = oneshot::channel();
        self.0.push(waiter);
        CatalogWait(Some(shown))
    }
}

/// Handle for waiting until an entry is synced to the catalog. If it contains `None`, there is nothing to wait for.
pub(super) struct CatalogWait(Option<oneshot::Receiver<()>>);

impl CatalogWait {
    /// Returns a handle that completes immediately.
    pub(super) fn none() -> Self {
        Self(None)
    }

    /// Waits up to 10 ms for the entry to be synced. There is no result, because anti-entropy writes the entry
    /// regardless.
    pub(super) async fn wait_briefly(self) {
        if let Some(shown) = self.0 {
            drop(tokio::time::timeout(CATALOG_WAIT_MAX, shown).await);
        }
    }
}

/// Tracks whether the last catalog write was fast enough for requests to wait for the next write.
#[derive(Debug, Default)]
pub(super) struct CatalogWriteSpeed(AtomicBool);

impl CatalogWriteSpeed {
    /// Records the duration of a write. `took` is `None` if the write failed.
    pub(super) fn record_write(&self, took: Option<Duration>) {
        let quick = took.is_some_and(|took| took <= CATALOG_WAIT_MAX);
        self.0.store(quick, Ordering::Relaxed);
    }

    pub(super) fn is_quick(&self) -> bool {
        self.0.load(Ordering::Relaxed)
    }
}
