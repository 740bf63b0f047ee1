//! A single cached view, and the state of the connection to the servers.
//!
//! Tracks each view's content, age and last use. Eviction is decided by the parent module.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicI64, Ordering};

use arc_swap::ArcSwapOption;
use parking_lot::Mutex;
use tokio::sync::Notify;
use weft_catalog::CatalogState;
use weft_catalog::view::ViewTopic;

use super::ViewUnavailable;

/// Sentinel timestamp for "never", earlier than any real clock value.
const NEVER: i64 = i64::MIN;
/// Approximate memory overhead of a view, excluding its rows, in bytes.
const VIEW_BYTES: usize = 4 << 10;

/// A view with its metadata. Times are monotonic milliseconds.
pub(super) struct CachedView {
    pub(super) id: u64,
    pub(super) topic: ViewTopic,
    /// The view's content. `None` until the first complete copy has arrived.
    state: ArcSwapOption<CatalogState>,
    /// True while the current subscription stream keeps the view up to date.
    live: AtomicBool,
    /// Time at which the view was last in sync with the servers. While the view is live, the time of the last server
    /// contact is used instead.
    as_of: AtomicI64,
    last_used: AtomicI64,
    refused: Mutex<Option<ViewUnavailable>>,
    /// Notified when the view becomes available or a server rejects it.
    notify: Notify,
}

impl CachedView {
    pub(super) fn unknown(id: u64, topic: ViewTopic, now: i64) -> Self {
        Self {
            id,
            topic,
            state: ArcSwapOption::empty(),
            live: AtomicBool::new(false),
            as_of: AtomicI64::new(NEVER),
            last_used: AtomicI64::new(now),
            refused: Mutex::default(),
            notify: Notify::new(),
        }
    }

    /// Creates a view from content that was loaded from disk.
    pub(super) fn from_disk(
        id: u64,
        topic: ViewTopic,
        state: CatalogState,
        as_of: i64,
        now: i64,
    ) -> Self {
        let view = Self::unknown(id, topic, now);
        view.as_of.store(as_of, Ordering::Relaxed);
        view.state.store(Some(Arc::new(state)));
        view
    }

    pub(super) fn state(&self) -> Option<Arc<CatalogState>> {
        self.state.load_full()
    }

    /// Replaces the content with the state received from the current stream.
    pub(super) fn replace_content(&self, state: Arc<CatalogState>) {
        // Set `live` before storing the content. Otherwise a concurrent reader could see the initial content with an
        // infinite age.
        self.live.store(true, Ordering::SeqCst);
        self.state.store(Some(state));
        self.mark_live();
    }

    /// Marks the view as live, which means that the current stream keeps it up to date.
    pub(super) fn mark_live(&self) {
        *self.refused.lock() = None;
        self.live.store(true, Ordering::SeqCst);
        self.notify.notify_waiters();
    }

    /// Marks the view as stale. `contact` is the time at which it was last in sync with the servers.
    pub(super) fn mark_stale(&self, contact: i64) {
        if self.is_live() {
            self.as_of.store(contact, Ordering::SeqCst);
            self.live.store(false, Ordering::SeqCst);
        }
    }

    pub(super) fn refuse(&self, refused: ViewUnavailable, contact: i64) {
        self.mark_stale(contact);
        *self.refused.lock() = Some(refused);
        // Discard the cached content. The servers are reachable and authoritative, and their data may have changed.
        self.state.store(None);
        self.notify.notify_waiters();
    }

    pub(super) fn refusal(&self) -> Option<ViewUnavailable> {
        self.refused.lock().clone()
    }

    pub(super) fn is_live(&self) -> bool {
        self.live.load(Ordering::SeqCst)
    }

    /// Returns the milliseconds since the view was last in sync with the servers.
    pub(super) fn age(&self, now: i64, contact: &ServerContact) -> i64 {
        let as_of = self.as_of(contact);
        now.saturating_sub(as_of).max(0)
    }

    pub(super) fn as_of(&self, contact: &ServerContact) -> i64 {
        if self.is_live() {
            contact.last_contact()
        } else {
            self.as_of.load(Ordering::SeqCst)
        }
    }

    /// Waits until the view is available or a server rejects it. Returns the error if the view was rejected.
    pub(super) async fn wait_available(&self) -> Option<ViewUnavailable> {
        loop {
            let mut notified = std::pin::pin!(self.notify.notified());
            // Register before checking, so that no notification is missed.
            notified.as_mut().enable();
            if self.state.load().is_some() {
                return None;
            }
            let refused = self.refused.lock().clone();
            if refused.is_some() {
                return refused;
            }
            notified.await;
        }
    }

    pub(super) fn used(&self, now: i64) {
        self.last_used.store(now, Ordering::Relaxed);
    }

    pub(super) fn last_used(&self) -> i64 {
        self.last_used.load(Ordering::Relaxed)
    }

    pub(super) fn bytes(&self) -> usize {
        VIEW_BYTES
            + self
                .state
                .load()
                .as_ref()
                .map_or(0, |state| state.view_bytes())
    }

    pub(super) fn has_rows(&self) -> bool {
        let state = self.state.load();
        state
            .as_ref()
            .is_some_and(|state| !state.has_no_view_rows())
    }
}

/// State of the connection to the servers, shared by all views.
pub(super) struct ServerContact {
    open: AtomicBool,
    leader: AtomicBool,
    /// Time at which the connected server was last known to be in contact with the leader.
    last_contact: AtomicI64,
    /// Time at which the agent lost contact with all servers, or [`NEVER`] while connected.
    disconnected_since: AtomicI64,
    /// The cluster ID, restore epoch and index that the views are synced to.
    frontier: Mutex<(String, u64, u64)>,
}

impl Default for ServerContact {
    fn default() -> Self {
        Self {
            open: AtomicBool::new(false),
            leader: AtomicBool::new(false),
            last_contact: AtomicI64::new(NEVER),
            disconnected_since: AtomicI64::new(NEVER),
            frontier: Mutex::default(),
        }
    }
}

impl ServerContact {
    pub(super) fn set_cluster(&self, cluster_id: String) {
        self.frontier.lock().0 = cluster_id;
    }

    pub(super) fn frontier(&self) -> (String, u64, u64) {
        self.frontier.lock().clone()
    }

    pub(super) fn complete_index(&self) -> u64 {
        self.frontier.lock().2
    }

    /// Records that a server has accepted the subscription stream. Returns `true` if the server's state was replaced,
    /// because it belongs to a different cluster or was restored from a snapshot.
    pub(super) fn opened(&self, cluster_id: &str, restore_epoch: u64, now: i64) -> bool {
        let mut frontier = self.frontier.lock();
        let other = frontier.0 != cluster_id || frontier.1 != restore_epoch;
        if other {
            *frontier = (cluster_id.to_owned(), restore_epoch, 0);
        }
        if self.last_contact() == NEVER {
            self.last_contact.store(now, Ordering::SeqCst);
        }
        self.open.store(true, Ordering::SeqCst);
        self.disconnected_since.store(NEVER, Ordering::SeqCst);
        other
    }

    pub(super) fn closed(&self) {
        self.open.store(false, Ordering::SeqCst);
        self.leader.store(false, Ordering::SeqCst);
    }

    /// Records that no server is reachable. Returns `true` only on the first call of an outage.
    pub(super) fn mark_disconnected(&self, since: i64) -> bool {
        let known = self.disconnected_since.compare_exchange(
            NEVER,
            since,
            Ordering::SeqCst,
            Ordering::SeqCst,
        );
        known.is_ok()
    }

    pub(super) fn disconnected_since(&self) -> Option<i64> {
        Some(self.disconnected_since.load(Ordering::SeqCst)).filter(|since| *since != NEVER)
    }

    /// Records that all views contain every change up to `index` and were in sync with the leader at `last_contact`.
    pub(super) fn complete(&self, index: u64, last_contact: i64, leader: bool) {
        let mut frontier = self.frontier.lock();
        frontier.2 = frontier.2.max(index);
        self.last_contact.fetch_max(last_contact, Ordering::SeqCst);
        self.leader.store(leader, Ordering::SeqCst);
    }

    pub(super) fn last_contact(&self) -> i64 {
        self.last_contact.load(Ordering::SeqCst)
    }

    pub(super) fn is_open(&self) -> bool {
        self.open.load(Ordering::SeqCst)
    }

    /// Returns `true` if a server has accepted a subscription stream since this agent started.
    pub(super) fn was_ever_open(&self) -> bool {
        self.last_contact() != NEVER
    }

    pub(super) fn has_leader(&self) -> bool {
        self.leader.load(Ordering::SeqCst)
    }
}
