//! Reads the catalog through one interface, backed by the replicated state on a server and by cached views on a client
//! agent.
//!
//! Records the topics that were read so that the caller can watch them, and tracks the index up to which reads are
//! complete. Reads never block, and distinguish data that is still loading from data that does not exist.

use std::collections::BTreeMap;
use std::future::poll_fn;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::task::Poll;
use std::time::Duration;

use parking_lot::Mutex;
use weft_catalog::view::ViewTopic;
use weft_catalog::{CatalogState, ReadTrace, StateReader, TopicSet, TopicWatch, WatchHub};
use weft_client::datacenters::RemoteDatacenters;
use weft_client::views::CatalogViews;
use weft_cluster::{Backend, ReadConsistency};

use crate::chain::cluster_place::ClusterPlace;

/// Maximum time to wait for a server or the leader to confirm that the catalog is up to date.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(2);

/// The topics that a set of reads depends on.
#[derive(Debug, Default, PartialEq)]
pub(crate) struct ReadTopics {
    /// Topics in the local cluster, including data imported from peers.
    local: TopicSet,
    /// Topics in other datacenters, by datacenter name.
    datacenters: BTreeMap<String, TopicSet>,
}

/// Read access to the catalog that records what was read.
pub(crate) struct CatalogReader {
    backend: Arc<dyn Backend>,
    views: Option<CatalogViews>,
    datacenters: Option<RemoteDatacenters>,
    topics: Mutex<ReadTopics>,
    /// Server state below this index is treated as unconfirmed, because the proxies are already running with newer
    /// data.
    confirmed_from_index: AtomicU64,
    read_unconfirmed: AtomicBool,
    /// Like `read_unconfirmed`, but accumulated over a whole reconciliation.
    is_incomplete: AtomicBool,
    pending_reads: AtomicU64,
}

impl CatalogReader {
    pub(crate) fn new(
        backend: Arc<dyn Backend>,
        views: Option<CatalogViews>,
        datacenters: Option<RemoteDatacenters>,
    ) -> Self {
        Self {
            backend,
            views,
            datacenters,
            topics: Mutex::default(),
            confirmed_from_index: AtomicU64::new(0),
            read_unconfirmed: AtomicBool::new(false),
            is_incomplete: AtomicBool::new(false),
            pending_reads: AtomicU64::new(0),
        }
    }

    /// Returns a handle for checking how up to date the local catalog is.
    pub(crate) fn progress(&self) -> CatalogProgress {
        CatalogProgress {
            backend: self.backend.clone(),
            views: self.views.clone(),
        }
    }

    /// Treats state older than `index` as unconfirmed.
    pub(crate) fn set_confirmed_from(&self, index: u64) {
        self.confirmed_from_index.store(index, Relaxed);
    }

    /// Returns `true` if any read since the last call returned data that no server has confirmed yet.
    pub(crate) fn take_unconfirmed(&self) -> bool {
        self.read_unconfirmed.swap(false, Relaxed)
    }

    /// Returns `true` if any read since the last call found its data missing or unconfirmed.
    pub(crate) fn take_incomplete(&self) -> bool {
        self.is_incomplete.swap(false, Relaxed)
    }

    /// Runs `read` and also returns whether it accessed a pending view, meaning a view that the servers have neither
    /// sent nor denied yet.
    pub(crate) fn with_pending<T>(&self, read: impl FnOnce() -> T) -> (T, bool) {
        let before = self.pending_reads.load(Relaxed);
        (read(), self.pending_reads.load(Relaxed) != before)
    }

    fn note_pending(&self, is_pending: bool) {
        self.pending_reads.fetch_add(is_pending.into(), Relaxed);
    }

    fn note_unconfirmed(&self) {
        self.read_unconfirmed.store(true, Relaxed);
        self.is_incomplete.store(true, Relaxed);
    }

    /// Returns a future that completes when the list of datacenters or the data for any of `topics` may have changed.
    pub(crate) fn watch(&self, topics: &ReadTopics) -> impl Future<Output = ()> + use<> {
        let list = self.datacenters.as_ref();
        let list = list.map(RemoteDatacenters::list_changes);
        let mut watches: Vec<TopicWatch> = vec![self.hub().watch(&topics.local)];
        for (datacenter, topics) in &topics.datacenters {
            let views = self.datacenter(datacenter);
            watches.extend(views.map(|views| views.hub().watch(topics)));
        }
        let read = poll_fn(move |context| {
            let mut watches = watches.iter_mut();
            if watches.any(|watch| Pin::new(watch).poll(context).is_ready()) {
                Poll::Ready(())
            } else {
                Poll::Pending
            }
        });
        async move {
            let listed = async move {
                // `changed` only fails when the agent is shutting down.
                if let Some(mut list) = list
                    && list.changed().await.is_ok()
                {
                    return;
                }
                std::future::pending::<()>().await;
            };
            tokio::select! {
                () = read => {}
                () = listed => {}
            }
        }
    }

    fn hub(&self) -> &WatchHub {
        match &self.views {
            Some(views) => views.hub(),
            None => self.backend.hub(),
        }
    }

    /// Runs `read` and returns its result, or `None` if the data has not been loaded yet. Either way, the topics are
    /// recorded for [`CatalogReader::take_topics`].
    pub(crate) fn read<T>(
        &self,
        topic: &ViewTopic,
        read: impl FnOnce(StateReader<'_>) -> T,
    ) -> Option<T> {
        let trace = ReadTrace::on();
        let (state, known) = match &self.views {
            None => {
                let state = self.backend.state();
                if state.index().get() < self.confirmed_from_index.load(Relaxed) {
                    self.note_unconfirmed();
                }
                (state.for_topic(topic), true)
            }
            Some(views) => match views.look(topic) {
                Some(view) => {
                    if !view.connected {
                        self.note_unconfirmed();
                    }
                    (view.state, true)
                }
                // Run the same reads on an empty state, to record the topics that will change once the data arrives.
                None => {
                    self.note_unconfirmed();
                    self.note_pending(views.refusal(topic).is_none());
                    (Arc::new(CatalogState::default()), false)
                }
            },
        };
        let found = read(state.read(&trace));
        self.topics.lock().local.merge(&trace.into_topics());
        known.then_some(found)
    }

    /// Like [`Self::read`], but missing data does not make any proxy wait.
    pub(crate) fn read_if_known<T>(
        &self,
        topic: &ViewTopic,
        read: impl FnOnce(StateReader<'_>) -> T,
    ) -> Option<T> {
        let pending = self.pending_reads.load(Relaxed);
        let found = self.optionally(|catalog| catalog.read(topic, read));
        self.pending_reads.store(pending, Relaxed);
        found
    }

    /// Returns `true` if the data for a topic has been loaded. Opens the view and keeps it open, but changes to it do
    /// not trigger a reconciliation.
    pub(crate) fn has_view(&self, topic: &ViewTopic) -> bool {
        self.views
            .as_ref()
            .is_none_or(|views| views.look(topic).is_some())
    }

    /// Returns the error message if the servers have denied the view for `topic`.
    pub(crate) fn refusal(&self, topic: &ViewTopic) -> Option<String> {
        Some(self.views.as_ref()?.refusal(topic)?.to_string())
    }

    /// Runs reads of optional data. Missing or unconfirmed results do not mark the reconciliation as incomplete.
    pub(crate) fn optionally<T>(&self, read: impl FnOnce(&Self) -> T) -> T {
        let flags = [&self.read_unconfirmed, &self.is_incomplete];
        let before = flags.map(|flag| flag.load(Relaxed));
        let found = read(self);
        for (flag, before) in flags.into_iter().zip(before) {
            flag.store(before, Relaxed);
        }
        found
    }

    /// Like [`CatalogReader::read`], but reads the catalog of `place`. If another datacenter is unreachable, its last
    /// known data is used.
    pub(crate) fn read_in<T>(
        &self,
        place: &ClusterPlace,
        topic: ViewTopic,
        read: impl FnOnce(StateReader<'_>) -> T,
    ) -> Option<T> {
        let datacenter = match place {
            ClusterPlace::Local => return self.read(&topic, read),
            ClusterPlace::Peer(peer) => {
                return self.read(&ViewTopic::of_peer(peer, topic), read);
            }
            ClusterPlace::Datacenter(datacenter) => datacenter,
        };
        let Some(views) = self.datacenter(datacenter) else {
            self.note_pending(self.knows_datacenter(datacenter));
            return None;
        };
        let view = views.look(&topic);
        self.note_pending(view.is_none() && views.refusal(&topic).is_none());
        let trace = ReadTrace::on();
        let state = view.as_ref().map(|view| view.state.clone());
        let found = read(state.unwrap_or_default().read(&trace));
        let mut topics = self.topics.lock();
        let topics = topics.datacenters.entry(datacenter.clone()).or_default();
        topics.merge(&trace.into_topics());
        view.map(|_| found)
    }

    /// Returns `true` if a remote datacenter with this name exists. Also returns `true` until the datacenter list has
    /// been loaded, so that proxies keep their current configuration in the meantime.
    pub(crate) fn knows_datacenter(&self, datacenter: &str) -> bool {
        let all = self.datacenters.as_ref();
        all.is_some_and(|all| all.views(datacenter).is_some() || !all.is_listed())
    }

    /// Returns the names of the other datacenters.
    pub(crate) fn datacenters(&self) -> Vec<String> {
        self.datacenters
            .as_ref()
            .map(RemoteDatacenters::names)
            .unwrap_or_default()
    }

    fn datacenter(&self, name: &str) -> Option<CatalogViews> {
        self.datacenters.as_ref()?.views(name)
    }

    /// Returns and clears the topics of all reads since the last call.
    pub(crate) fn take_topics(&self) -> ReadTopics {
        std::mem::take(&mut self.topics.lock())
    }
}

/// Tracks how up to date this agent's copy of the catalog is.
#[derive(Clone)]
pub(crate) struct CatalogProgress {
    backend: Arc<dyn Backend>,
    views: Option<CatalogViews>,
}

impl CatalogProgress {
    /// Returns the catalog index up to which future reads are guaranteed to include all changes.
    pub(crate) fn complete_index(&self) -> u64 {
        match &self.views {
            Some(views) => views.complete_index(),
            None => self.backend.state().index().get(),
        }
    }

    /// Returns how long the last change took to propagate from a server to this agent. Returns `None` if the last
    /// update was not a change.
    pub(crate) fn last_change_age(&self) -> Option<Duration> {
        self.views
            .as_ref()
            .map_or(Some(Duration::ZERO), CatalogViews::last_change_age)
    }

    /// Waits until the local catalog has reached `index`. Gives up if no server or leader responds in time.
    pub(crate) async fn catch_up(&self, index: u64) {
        if self.complete_index() >= index {
            return;
        }
        // Errors are ignored, because the caller checks whether the index was reached.
        if let Some(views) = &self.views {
            let _ = views.sync(CATCH_UP_TIMEOUT).await;
        } else {
            let current = self.backend.barrier(ReadConsistency::Default);
            let _ = tokio::time::timeout(CATCH_UP_TIMEOUT, current).await;
        }
    }
}
