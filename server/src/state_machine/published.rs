//! The published state that all readers use.
//!
//! An `Arc<CatalogState>` is replaced after each applied batch. The hub then wakes blocking queries and other watchers,
//! always after the new state has been stored.

use std::sync::Arc;

use arc_swap::ArcSwap;
use weft_catalog::{CatalogState, TouchedTopics, WatchHub};

/// The latest applied state, and the hub that notifies watchers of changes.
pub struct PublishedState {
    state: ArcSwap<CatalogState>,
    hub: WatchHub,
}

impl PublishedState {
    /// Creates a published state from `state`, with no watchers.
    #[must_use]
    pub fn new(state: Arc<CatalogState>) -> Self {
        let hub = WatchHub::new();
        hub.mark_notified(state.index().get());
        Self {
            state: ArcSwap::new(state),
            hub,
        }
    }

    /// Returns the latest state. Runs in O(1) and never blocks.
    #[must_use]
    pub fn load(&self) -> Arc<CatalogState> {
        self.state.load_full()
    }

    /// Returns the hub that notifies readers of changes.
    #[must_use]
    pub fn hub(&self) -> &WatchHub {
        &self.hub
    }

    /// Returns the index up to which all watchers have been notified.
    #[must_use]
    pub fn notified_index(&self) -> u64 {
        self.hub.notified_index()
    }

    /// Publishes `state`, then wakes the watchers of the `touched` topics. Because the state is stored first, a reader
    /// that registers a watch, reads and then sleeps cannot miss a change.
    pub fn store(&self, state: Arc<CatalogState>, touched: &TouchedTopics) {
        let index = state.index().get();
        let old = self.state.swap(state);
        self.hub.publish(touched);
        self.hub.mark_notified(index);
        drop_previous_state(old);
    }
}

/// Drops the previous state. This is cheap on the apply path.
fn drop_previous_state(old: Arc<CatalogState>) {
    // Successive states share nearly all tree nodes, so usually only a few are freed. Only a restore replaces the whole
    // state, and `CatalogStateMachine::restore` drops the old state on another thread.
    drop(old);
}
