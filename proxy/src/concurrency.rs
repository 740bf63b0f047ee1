//! Concurrency limits shared by all threads.

use std::sync::Arc;
use std::sync::atomic::AtomicU32;
use std::sync::atomic::Ordering::Relaxed;

/// A limit on concurrent connections or requests, shared by all shards and preserved across configuration changes.
#[derive(Clone, Debug)]
pub struct ConcurrencyLimit {
    pub max: u32,
    /// Permits in use.
    pub open: Arc<AtomicU32>,
}

impl ConcurrencyLimit {
    /// Creates a limit of `max` permits, with no permits in use.
    #[must_use]
    pub fn new(max: u32) -> Self {
        Self {
            max,
            open: Arc::default(),
        }
    }

    /// Acquires a permit, which is released on drop. Returns `None` if the limit has been reached.
    #[must_use]
    pub fn try_acquire(&self) -> Option<ConcurrencyPermit> {
        self.try_acquire_below(self.max)
    }

    /// Like [`ConcurrencyLimit::try_acquire`], with `max` as the limit.
    #[must_use]
    pub fn try_acquire_below(&self, max: u32) -> Option<ConcurrencyPermit> {
        let permit = ConcurrencyPermit(self.open.clone());
        let before = self.open.fetch_add(1, Relaxed);
        (before < max).then_some(permit)
    }

    /// Acquires a permit from this limit and, if given, from `further`. Returns `None` if either limit has been
    /// reached.
    #[must_use]
    pub fn try_acquire_with(
        &self,
        further: Option<&Self>,
    ) -> Option<(ConcurrencyPermit, Option<ConcurrencyPermit>)> {
        let own = self.try_acquire()?;
        let further = match further {
            Some(limit) => Some(limit.try_acquire()?),
            None => None,
        };
        Some((own, further))
    }

    /// Returns the number of permits in use.
    #[must_use]
    pub fn in_use(&self) -> u32 {
        self.open.load(Relaxed)
    }
}

/// A permit of a [`ConcurrencyLimit`].
#[derive(Debug)]
pub struct ConcurrencyPermit(Arc<AtomicU32>);

impl Drop for ConcurrencyPermit {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Relaxed);
    }
}
