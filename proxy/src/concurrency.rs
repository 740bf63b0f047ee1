//! A limit for things that are open at once, shared by all threads.

use std::sync::Arc;
use std::sync::atomic::AtomicU32;
use std::sync::atomic::Ordering::Relaxed;

/// A limit of concurrent connections or requests, shared by all shards and kept when the configuration changes.
#[derive(Clone, Debug)]
pub struct ConcurrencyLimit {
    pub max: u32,
    /// Permits in use.
    pub open: Arc<AtomicU32>,
}

impl ConcurrencyLimit {
    /// An empty concurrency limit of `max`.
    #[must_use]
    pub fn new(max: u32) -> Self {
        Self {
            max,
            open: Arc::default(),
        }
    }

    /// Takes a permit, which is released when dropped; `None`: the limit is reached.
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

    /// Takes a permit of this limit, and one of `further` if there is one; `None`: one of the limits is reached.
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

    /// Number of permits in use.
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
