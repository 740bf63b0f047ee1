//! The published state that all readers use: one `Arc<CatalogState>`, replaced per applied batch, and the hub that
//! wakes blocking queries and other watchers.
//!
//! Owns: the order "store, then notify".
//! Never: changes a state.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use arc_swap::ArcSwap;
use weft_catalog::{CatalogState, TouchedTopics, WatchHub};

/// The newest applied state, and the watchers of later ones.
pub struct PublishedState {
    state: ArcSwap<CatalogState>,
    hub: WatchHub,
    notified_index: AtomicU64,
}

impl PublishedState {
    /// Starts with `state` and without watchers.
    #[must_use]
    pub fn new(state: Arc<CatalogState>) -> Self {
        Self {
            notified_index: AtomicU64::new(state.index().get()),
            state: ArcSwap::new(state),
            hub: WatchHub::new(),
        }
    }

    /// The newest state. O(1), never blocks.
    #[must_use]
    pub fn load(&self) -> Arc<CatalogState> {
        self.state.load_full()
    }

    /// The hub that notifies readers of changes.
    #[must_use]
    pub fn hub(&self) -> &WatchHub {
        &self.hub
    }

    /// Index up to which all watchers have been notified.
    #[must_use]
    pub fn notified_index(&self) -> u64 {
        self.notified_index.load(Ordering::SeqCst)
    }

    /// Publishes `state`, then wakes the watchers of what changed. Because the state is readable before the watchers
    /// wake, a reader that registers, reads and then sleeps misses no change.
    pub fn store(&self, state: Arc<CatalogState>, touched: &TouchedTopics) {
        let index = state.index().get();
        let old = self.state.swap(state);
        self.hub.publish(touched);
        self.notified_index.fetch_max(index, Ordering::SeqCst);
        drop_previous_state(old);
    }
}

/// Drops the previous state. This is cheap on the apply path.
fn drop_previous_state(old: Arc<CatalogState>) {
    // Successive states share nearly all of their nodes, so usually only a few are freed. Only a restore replaces the
    // whole state, and `CatalogStateMachine::restore` drops that one on another thread.
    drop(old);
}
