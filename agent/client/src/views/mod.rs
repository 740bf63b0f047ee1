//! Cached views of the catalog on client agents, kept up to date by a stream from a server. Views serve DNS queries and
//! cached reads, even when no server is reachable.
//!
//! A view is created on first read, is stored on disk, and is removed when it has been idle for too long. Until its
//! first complete content arrives, the view is unknown and reads fail. An unknown view is never reported as "does not
//! exist" (ADR 16).
//!
//! The server streams each change, and sends a bookmark every second to confirm that the views are complete up to an
//! index. If no bookmark arrives for a few seconds, the agent tries other servers. If no server responds, known views
//! keep their last content and their age increases. Bookmarks also carry the server's demand for observations (ADR 33).
//!
//! This module tracks the set of views and their ages, and evicts views at the limits. It does not interpret their
//! content, which is read with the same code as on a server.

mod cached_view;
mod catalog_view;
mod disk;
mod metrics;
mod migration;
mod received_demand;
mod session;
#[cfg(test)]
mod tests;
mod view_file;
mod view_status;

use std::cmp::Reverse;
use std::collections::HashMap;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use async_trait::async_trait;
use futures::future::BoxFuture;
use futures::stream::BoxStream;
use parking_lot::{Mutex, RwLock};
use prometheus_client::registry::Registry;
use tokio::sync::{Notify, mpsc, oneshot};
use tokio_util::sync::CancellationToken;
use weft_catalog::view::ViewTopic;
use weft_catalog::{CatalogState, WatchHub};
use weft_cluster::ObservationDemands;
use weft_proto::clock::Clock;
use weft_proto::v1;

use self::cached_view::{CachedView, ServerContact};
use self::disk::ViewStore;
use self::metrics::ViewMetrics;
pub use self::migration::{
    intentions_before_namespaces, is_migration_placeholder, migrate_stored_views,
};
use self::received_demand::ReceivedDemand;
pub use self::received_demand::ServingStream;
pub use self::view_status::{ViewFreshness, ViewStatus};

/// Name of the views' directory in the agent's data directory.
pub const VIEWS_DIRECTORY: &str = "views";
/// Views read within this period count as equally recent when the memory limit is exceeded, so the largest is evicted
/// first.
const RECENT_USE: Duration = Duration::from_hours(1);

/// Settings of the views.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ViewsConfig {
    pub node_name: String,
    pub datacenter: String,
    /// ID of this agent's cluster at startup, or empty if unknown. Stored views from a different cluster are removed.
    pub cluster_id: String,
    /// Directory in which views are persisted across restarts, or `None` to keep them in memory only.
    pub dir: Option<PathBuf>,
    /// Maximum number of views (`views.max`).
    pub max: usize,
    /// Approximate maximum size of all views in bytes (`views.max_bytes`).
    pub max_bytes: usize,
    /// A view that was not read for this long is removed (`views.idle_ttl`).
    pub idle_ttl: Duration,
    /// Like `idle_ttl`, but for empty views, such as the view of a nonexistent service (`views.missing_idle_ttl`).
    pub missing_idle_ttl: Duration,
    /// Maximum time that the first read of a view waits for the servers (`views.first_wait`).
    pub first_wait: Duration,
    /// Seed of the random number generator for jitter.
    pub seed: u64,
    /// Message that is logged if the token may not read a view. If `None`, the message refers to the agent token.
    pub denial_message: Option<&'static str>,
}

impl Default for ViewsConfig {
    fn default() -> Self {
        Self {
            node_name: String::new(),
            datacenter: String::new(),
            cluster_id: String::new(),
            dir: None,
            max: 4_096,
            max_bytes: 256 << 20,
            idle_ttl: Duration::from_hours(72),
            missing_idle_ttl: Duration::from_mins(10),
            first_wait: Duration::from_secs(3),
            denial_message: None,
            seed: 0,
        }
    }
}

/// The stream of messages from a server on a subscription.
pub type SubscriptionReplies = BoxStream<'static, Result<v1::SubscribeReply, String>>;

/// Opens subscription streams to the servers.
#[async_trait]
pub trait SubscriptionStreams: Send + Sync + 'static {
    /// Opens a stream to a server.
    ///
    /// # Errors
    ///
    /// Returns an error message if no server is reachable.
    async fn subscribe(
        &self,
        requests: mpsc::Receiver<v1::SubscribeRequest>,
    ) -> Result<SubscriptionReplies, String>;

    /// Switches to another server. Called when the current server has lost its leader or stopped responding.
    fn switch_server(&self);

    /// Returns the secret of the agent token, which determines the views that the agent may subscribe to. Empty if
    /// there is no token.
    fn agent_token(&self) -> Arc<str>;

    /// Returns the secrets of the additional tokens that this agent reads on behalf of, in a stable order. The agent
    /// receives every view that any of these tokens allows, and filters the content for each reader.
    fn further_tokens(&self) -> Vec<Arc<str>> {
        Vec::new()
    }

    /// Called when the servers' state has been replaced, by a snapshot restore or by a new cluster.
    fn state_replaced(&self) {}
}

/// A point-in-time snapshot of a view.
#[derive(Clone, Debug)]
pub struct ViewSnapshot {
    pub state: Arc<CatalogState>,
    /// Time since the view was last in sync with the servers.
    pub age: Duration,
    /// True if the view is being kept up to date by a server that has a leader.
    pub connected: bool,
}

/// The reason that a view has no content. This does not imply that the requested resource does not exist.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ViewUnavailable {
    /// No server has responded yet, or the wait timed out.
    #[error("no server has answered for this name yet (views.unknown)")]
    NotYet,
    /// A server rejected the subscription to the view.
    #[error("{message} ({reason})")]
    Refused {
        /// Stable reason id.
        reason: String,
        /// Explanation for the user.
        message: String,
    },
}

/// The cached views of this agent. Cheap to clone.
#[derive(Clone)]
pub struct CatalogViews {
    inner: Arc<CatalogViewsInner>,
}

struct CatalogViewsInner {
    config: ViewsConfig,
    clock: Arc<dyn Clock>,
    table: RwLock<HashMap<ViewTopic, Arc<CachedView>>>,
    hub: WatchHub,
    contact: ServerContact,
    demand: ReceivedDemand,
    metrics: ViewMetrics,
    disk: Option<ViewStore>,
    ids: AtomicU64,
    last_change_age: Mutex<Option<Duration>>,
    /// Pending work for the subscription session.
    work: Mutex<ViewSessionTasks>,
    changed: Notify,
}

#[derive(Default)]
struct ViewSessionTasks {
    join: Vec<Arc<CachedView>>,
    leave: Vec<u64>,
    syncs: Vec<oneshot::Sender<Result<(), String>>>,
}

impl CatalogViews {
    /// Returns `true` if there are cached views from a cluster other than `cluster_id`. Returns `false` if either
    /// cluster ID is empty (unknown).
    #[must_use]
    pub fn are_foreign_to(&self, cluster_id: &str) -> bool {
        let own = self.inner.contact.frontier().0;
        !self.inner.table.read().is_empty()
            && !own.is_empty()
            && !cluster_id.is_empty()
            && own != cluster_id
    }

    /// Loads stored views from disk. No server is contacted before [`CatalogViews::run`].
    #[must_use]
    pub fn open(config: ViewsConfig, clock: Arc<dyn Clock>) -> Self {
        let disk = config.dir.clone().map(ViewStore::new);
        let inner = Arc::new(CatalogViewsInner {
            contact: ServerContact::default(),
            demand: ReceivedDemand::default(),
            clock,
            table: RwLock::default(),
            hub: WatchHub::new(),
            metrics: ViewMetrics::default(),
            disk,
            ids: AtomicU64::new(0),
            last_change_age: Mutex::default(),
            work: Mutex::default(),
            changed: Notify::new(),
            config,
        });
        let views = Self { inner };
        views.load();
        views
    }

    /// Registers the metrics. Call it once.
    pub fn register_metrics(&self, registry: &mut Registry) {
        self.inner.metrics.register(registry);
        metrics::collect(registry, self.clone());
    }

    /// Keeps the views up to date until `stop` is cancelled, then flushes them to disk.
    pub fn run(
        self,
        streams: Arc<dyn SubscriptionStreams>,
        stop: CancellationToken,
    ) -> BoxFuture<'static, ()> {
        Box::pin(async move {
            let keeping = disk::write_changes(self.inner.clone(), stop.clone());
            tokio::join!(session::run(self.inner.clone(), streams, stop), keeping);
        })
    }

    /// Returns the current content of a view, or `None` if it is not available yet. The first call for a topic creates
    /// the view. Never blocks.
    #[must_use]
    pub fn look(&self, topic: &ViewTopic) -> Option<ViewSnapshot> {
        let now = self.inner.now();
        let known = self.inner.table.read().get(topic).cloned();
        let view = known.unwrap_or_else(|| self.inner.get_or_create(topic, now));
        view.used(now);
        self.inner.seen(&view, now)
    }

    /// Returns the reason that the servers rejected a view, if they did. A rejected view has no content, because the
    /// content would no longer be updated.
    #[must_use]
    pub fn refusal(&self, topic: &ViewTopic) -> Option<ViewUnavailable> {
        self.inner.table.read().get(topic)?.refusal()
    }

    /// Like [`CatalogViews::look`], but waits up to `limit` for the first content.
    pub async fn wait(
        &self,
        topic: &ViewTopic,
        limit: Duration,
    ) -> Result<ViewSnapshot, ViewUnavailable> {
        if let Some(seen) = self.look(topic) {
            return Ok(seen);
        }
        let view = self.inner.get_or_create(topic, self.inner.now());
        let outcome = tokio::time::timeout(limit, view.wait_available()).await;
        if let Some(seen) = self.inner.seen(&view, self.inner.now()) {
            return Ok(seen);
        }
        match outcome {
            Ok(Some(refused)) => Err(refused),
            _ => Err(ViewUnavailable::NotYet),
        }
    }

    /// Waits until all views contain every change made before this call.
    ///
    /// # Errors
    ///
    /// Returns an error message if a server cannot confirm this within `limit`.
    pub async fn sync(&self, limit: Duration) -> Result<(), String> {
        let (done, synced) = oneshot::channel();
        {
            let mut work = self.inner.work.lock();
            if !self.inner.contact.is_open() {
                return Err("no server serves this agent's views at the moment".to_owned());
            }
            work.syncs.push(done);
        }
        self.inner.changed.notify_one();
        match tokio::time::timeout(limit, synced).await {
            Ok(Ok(synced)) => synced,
            Ok(Err(_)) => Err("the server that served this agent's views is gone".to_owned()),
            Err(_) => Err(format!("no server responded within {limit:?}")),
        }
    }

    /// Returns the catalog index up to which all loaded views are complete. The index lags by about a second unless
    /// [`CatalogViews::sync`] is called first.
    #[must_use]
    pub fn complete_index(&self) -> u64 {
        self.inner.contact.complete_index()
    }

    /// Returns the propagation delay of the last change, measured between the server's clock and the local clock.
    /// Returns `None` if the last update was a full copy of a view.
    #[must_use]
    pub fn last_change_age(&self) -> Option<Duration> {
        *self.inner.last_change_age.lock()
    }

    /// Subscribes to the observation demands of the connected server. While a receiver exists, the agent stays
    /// connected to a server even if there are no views.
    #[must_use]
    pub fn demands(&self) -> ObservationDemands {
        let demands = self.inner.demand.subscribe();
        self.inner.changed.notify_one();
        demands
    }

    /// Returns the stream on which the last observation demand arrived.
    #[must_use]
    pub fn serving_stream(&self) -> ServingStream {
        self.inner.demand.stream()
    }

    /// Returns the hub that notifies waiting readers of changes to any view.
    #[must_use]
    pub fn hub(&self) -> &WatchHub {
        &self.inner.hub
    }

    /// Returns the maximum time that the first read of a view waits for the servers.
    #[must_use]
    pub fn first_wait(&self) -> Duration {
        self.inner.config.first_wait
    }

    /// Returns the number of views.
    #[must_use]
    pub fn len(&self) -> usize {
        self.inner.table.read().len()
    }

    /// Returns `true` if there are no views.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    fn load(&self) {
        let Some(disk) = &self.inner.disk else { return };
        let now = self.inner.now();
        let kept = disk.load(&self.inner.config, self.inner.clock.wall(), now);
        self.inner.contact.set_cluster(kept.cluster_id);
        let mut table = self.inner.table.write();
        for (topic, state, as_of) in kept.views {
            let view = CachedView::from_disk(self.inner.id(), topic.clone(), state, as_of, now);
            table.insert(topic, Arc::new(view));
        }
        if !table.is_empty() {
            tracing::info!(views = table.len(), "loaded catalog views from disk");
        }
    }
}

impl CatalogViewsInner {
    /// Returns the current monotonic time in milliseconds.
    fn now(&self) -> i64 {
        i64::try_from(self.clock.monotonic().as_millis()).unwrap_or(i64::MAX)
    }

    fn id(&self) -> u64 {
        self.ids.fetch_add(1, Ordering::Relaxed) + 1
    }

    fn seen(&self, view: &CachedView, now: i64) -> Option<ViewSnapshot> {
        let state = view.state()?;
        let age = view.age(now, &self.contact);
        self.metrics.looks.inc();
        Some(ViewSnapshot {
            state,
            age: Duration::from_millis(u64::try_from(age).unwrap_or(0)),
            connected: view.is_live() && self.contact.has_leader(),
        })
    }

    /// Returns the view for `topic`, creating it if necessary.
    fn get_or_create(&self, topic: &ViewTopic, now: i64) -> Arc<CachedView> {
        let mut table = self.table.write();
        if let Some(view) = table.get(topic) {
            return view.clone();
        }
        let view = Arc::new(CachedView::unknown(self.id(), topic.clone(), now));
        let mut work = self.work.lock();
        while table.len() >= self.config.max {
            self.evict(&mut table, &mut work, "full", |view| {
                (view.has_rows(), view.last_used())
            });
        }
        table.insert(topic.clone(), view.clone());
        work.join.push(view.clone());
        drop((table, work));
        self.changed.notify_one();
        view
    }

    /// Evicts the view with the lowest `usefulness`.
    fn evict<K: Ord>(
        &self,
        table: &mut HashMap<ViewTopic, Arc<CachedView>>,
        work: &mut ViewSessionTasks,
        reason: &'static str,
        usefulness: impl Fn(&CachedView) -> K,
    ) {
        let least = table.values().min_by_key(|view| usefulness(view)).cloned();
        if let Some(view) = least {
            table.remove(&view.topic);
            self.record_removal(&view, work, reason);
        }
    }

    fn record_removal(&self, view: &CachedView, work: &mut ViewSessionTasks, reason: &'static str) {
        work.leave.push(view.id);
        self.metrics.ended(reason);
        if let Some(disk) = &self.disk {
            disk.forget(&view.topic);
        }
    }

    /// Removes idle views, then evicts further views until the total size is within the limit.
    fn remove_unused(&self, now: i64) {
        let millis = |time: Duration| i64::try_from(time.as_millis()).unwrap_or(i64::MAX);
        let some = millis(self.config.idle_ttl);
        let none = millis(self.config.missing_idle_ttl);
        let mut table = self.table.write();
        let mut work = self.work.lock();
        table.retain(|_, view| {
            let ttl = if view.has_rows() { some } else { none };
            let keep = now.saturating_sub(view.last_used()) < ttl;
            if !keep {
                self.record_removal(view, &mut work, "idle");
            }
            keep
        });
        let mut bytes: usize = table.values().map(|view| view.bytes()).sum();
        while bytes > self.config.max_bytes && !table.is_empty() {
            // Weight idle time by size, so that one large view does not evict many small views that would free almost
            // no memory.
            self.evict(&mut table, &mut work, "bytes", |view| {
                let idle = now.saturating_sub(view.last_used()).max(millis(RECENT_USE));
                Reverse(u128::from(idle.unsigned_abs()) * view.bytes() as u128)
            });
            bytes = table.values().map(|view| view.bytes()).sum();
        }
        if !work.leave.is_empty() {
            self.changed.notify_one();
        }
    }

    /// Returns `true` if a subscription stream is needed, because there are views or subscribers to observation
    /// demands.
    fn needs_server(&self) -> bool {
        self.demand.has_subscribers() || !self.table.read().is_empty()
    }

    fn all(&self) -> Vec<Arc<CachedView>> {
        self.table.read().values().cloned().collect()
    }
}
