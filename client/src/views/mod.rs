//! Cached views of the catalog on client agents, kept current by a stream from a server. They answer DNS queries and
//! cached reads, even when no server can be reached.
//!
//! A view is created by its first read, exists for as long as it is read now and then, and is stored on disk. Until its
//! first complete content has arrived it is unknown, and a read fails: it never returns "does not exist" (ADR 16).
//!
//! The server sends each change, and every second a bookmark: the views contain everything up to that index. After some
//! seconds without one, the agent tries other servers. If none responds, known views keep their last content, and only
//! their age rises. Bookmarks also have the server's demand for observations (ADR 33).
//!
//! Owns: which views exist, their age, and which one is removed when there are too many.
//! Never: interprets their content; the reads are the same as on a server.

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
/// Among the views that were read within this time, only the size decides which one is removed for lack of memory.
const RECENT_USE: Duration = Duration::from_hours(1);

/// Settings of the views.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ViewsConfig {
    pub node_name: String,
    pub datacenter: String,
    /// Id of this agent's cluster at its start; empty: not known. Stored views of another one are removed.
    pub cluster_id: String,
    /// Directory that keeps views over a restart; `None` to keep them in memory only.
    pub dir: Option<PathBuf>,
    /// Maximum number of views (`views.max`).
    pub max: usize,
    /// Approximate maximum size of all views in bytes (`views.max_bytes`).
    pub max_bytes: usize,
    /// A view that was not read for this long is removed (`views.idle_ttl`).
    pub idle_ttl: Duration,
    /// Like `idle_ttl`, for views of things that do not exist (`views.missing_idle_ttl`).
    pub missing_idle_ttl: Duration,
    /// Longest time that the first read of a view waits for the servers (`views.first_wait`).
    pub first_wait: Duration,
    /// Seed of the random number generator for jitter.
    pub seed: u64,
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
            seed: 0,
        }
    }
}

/// Messages from a server, until the stream ends.
pub type SubscriptionReplies = BoxStream<'static, Result<v1::SubscribeReply, String>>;

/// Opens subscription streams to the servers.
#[async_trait]
pub trait SubscriptionStreams: Send + Sync + 'static {
    /// Opens a stream to a server.
    ///
    /// # Errors
    /// Why no server could be reached.
    async fn subscribe(
        &self,
        requests: mpsc::Receiver<v1::SubscribeRequest>,
    ) -> Result<SubscriptionReplies, String>;

    /// Switches to another server; called when this one lost its leader or stopped responding.
    fn switch_server(&self);

    /// Secret of the agent's token, which decides on the views that the agent may have; empty: none.
    fn agent_token(&self) -> Arc<str>;

    /// Secrets of the other tokens in whose name this agent reads, in a stable order. It gets the views that any of them
    /// allows, and decides for each reader what that one sees.
    fn further_tokens(&self) -> Vec<Arc<str>> {
        Vec::new()
    }

    /// Called when the servers have another state than before: a restored one, or that of a new cluster.
    fn state_replaced(&self) {}
}

/// Content of a view at one moment.
#[derive(Clone, Debug)]
pub struct ViewSnapshot {
    pub state: Arc<CatalogState>,
    /// Time since it last matched the servers' state.
    pub age: Duration,
    /// Whether a server that knows the leader currently keeps it up to date.
    pub connected: bool,
}

/// Why a view has no content. This does not mean that the requested thing does not exist.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ViewUnavailable {
    /// No server has answered yet, or not in time.
    #[error("no server has answered for this name yet (views.unknown)")]
    NotYet,
    /// A server refused to serve the view.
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
    /// Tasks for the session with the server.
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
    /// Whether there are views, and they are from another cluster than this one. An empty id is not known.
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

    /// Keeps the views up to date until `stop`, then stores them on disk before it returns.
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

    /// Current content of a view; `None` if unknown. The first call for a topic creates the view. Never blocks.
    #[must_use]
    pub fn look(&self, topic: &ViewTopic) -> Option<ViewSnapshot> {
        let now = self.inner.now();
        let known = self.inner.table.read().get(topic).cloned();
        let view = known.unwrap_or_else(|| self.inner.get_or_create(topic, now));
        view.used(now);
        self.inner.seen(&view, now)
    }

    /// Why the servers refuse a view, if they do. It has no content then: what it had is no longer kept up to date.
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
    /// Why that is not certain.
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

    /// All views contain every change up to this catalog index, except those whose content has not arrived yet.
    /// [`CatalogViews::sync`] brings it up to date; without that, it is about a second old.
    #[must_use]
    pub fn complete_index(&self) -> u64 {
        self.inner.contact.complete_index()
    }

    /// How long the last change took from its server to here, by the clocks of the two machines. `None`: a whole content came last.
    #[must_use]
    pub fn last_change_age(&self) -> Option<Duration> {
        *self.inner.last_change_age.lock()
    }

    /// What the server that serves the views requests this agent to observe. As long as a receiver exists, a server is
    /// contacted also without views.
    #[must_use]
    pub fn demands(&self) -> ObservationDemands {
        let demands = self.inner.demand.subscribe();
        self.inner.changed.notify_one();
        demands
    }

    /// The stream on which the last demand arrived.
    #[must_use]
    pub fn serving_stream(&self) -> ServingStream {
        self.inner.demand.stream()
    }

    /// Notifies waiting readers of changes in any view.
    #[must_use]
    pub fn hub(&self) -> &WatchHub {
        &self.inner.hub
    }

    /// Longest time that the first read of a view waits for the servers.
    #[must_use]
    pub fn first_wait(&self) -> Duration {
        self.inner.config.first_wait
    }

    /// Number of views.
    #[must_use]
    pub fn len(&self) -> usize {
        self.inner.table.read().len()
    }

    /// Whether there are no views.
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
    /// Milliseconds on the monotonic clock.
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

    /// The view of a topic, which is created if it does not exist.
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

    /// Removes the view that is least useful.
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

    /// Removes idle views, and others while the size limit is exceeded.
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
            // By size too: one large view must not push out many small ones, which free nearly nothing.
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

    /// Whether there is a reason for a stream to a server.
    fn needs_server(&self) -> bool {
        self.demand.has_subscribers() || !self.table.read().is_empty()
    }

    fn all(&self) -> Vec<Arc<CachedView>> {
        self.table.read().values().cloned().collect()
    }
}
