//! Reads the catalog: on a server the replicated state, on a client agent its cached views.
//!
//! Owns: one interface for both, the topics that were read, so that the caller can watch them, and the index up to
//! which reads are complete.
//! Never: blocks, or treats "not known yet" as "does not exist".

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

/// Longest wait for a server, or for the leader, to confirm that the catalog is current.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(2);

/// What reads depend on.
#[derive(Debug, Default, PartialEq)]
pub(crate) struct ReadTopics {
    /// In the local cluster, with what is imported from peers.
    local: TopicSet,
    /// By datacenter.
    datacenters: BTreeMap<String, TopicSet>,
}

/// Read access to the catalog that records what was read.
pub(crate) struct CatalogReader {
    backend: Arc<dyn Backend>,
    views: Option<CatalogViews>,
    datacenters: Option<RemoteDatacenters>,
    topics: Mutex<ReadTopics>,
    /// Index below which a server's state counts as unconfirmed: the proxies already run with newer data.
    confirmed_from_index: AtomicU64,
    read_unconfirmed: AtomicBool,
    /// Like `read_unconfirmed`, for a whole reconciliation.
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

    /// How far the catalog is known.
    pub(crate) fn progress(&self) -> CatalogProgress {
        CatalogProgress {
            backend: self.backend.clone(),
            views: self.views.clone(),
        }
    }

    /// State older than this index counts as unconfirmed.
    pub(crate) fn set_confirmed_from(&self, index: u64) {
        self.confirmed_from_index.store(index, Relaxed);
    }

    /// Whether a read since the last call returned data that no server has confirmed yet.
    pub(crate) fn take_unconfirmed(&self) -> bool {
        self.read_unconfirmed.swap(false, Relaxed)
    }

    /// Whether a read since the last call returned no data, or data that no server has confirmed yet.
    pub(crate) fn take_incomplete(&self) -> bool {
        self.is_incomplete.swap(false, Relaxed)
    }

    /// The result of `read`, and whether it lacks pending data: views that the servers have neither sent nor refused yet.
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

    /// Resolves when data with one of these topics may have changed, or the list of datacenters.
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
                // An error means that the agent stops.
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

    /// The result of `read`; `None` if the data is not known yet. In both cases the topics are added to
    /// [`CatalogReader::take_topics`].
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
                Some(seen) => {
                    if !seen.connected {
                        self.note_unconfirmed();
                    }
                    (seen.state, true)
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

    /// Like [`Self::read`], for data that no proxy waits for.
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

    /// Whether the data of a topic is known. Its view is opened and kept, but its changes cause no reconciliation.
    pub(crate) fn has_view(&self, topic: &ViewTopic) -> bool {
        self.views
            .as_ref()
            .is_none_or(|views| views.look(topic).is_some())
    }

    /// Why the servers refuse the view of a topic, if they do.
    pub(crate) fn refusal(&self, topic: &ViewTopic) -> Option<String> {
        Some(self.views.as_ref()?.refusal(topic)?.to_string())
    }

    /// Runs reads of data without which proxies can work: whether it is known and confirmed does not matter for their
    /// progress.
    pub(crate) fn optionally<T>(&self, read: impl FnOnce(&Self) -> T) -> T {
        let flags = [&self.read_unconfirmed, &self.is_incomplete];
        let before = flags.map(|flag| flag.load(Relaxed));
        let found = read(self);
        for (flag, before) in flags.into_iter().zip(before) {
            flag.store(before, Relaxed);
        }
        found
    }

    /// Like [`CatalogReader::read`], from the catalog of `place`. If another datacenter cannot be reached, its last known
    /// data counts.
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
        let seen = views.look(&topic);
        self.note_pending(seen.is_none() && views.refusal(&topic).is_none());
        let trace = ReadTrace::on();
        let state = seen.as_ref().map(|seen| seen.state.clone());
        let found = read(state.unwrap_or_default().read(&trace));
        let mut topics = self.topics.lock();
        let topics = topics.datacenters.entry(datacenter.clone()).or_default();
        topics.merge(&trace.into_topics());
        seen.map(|_| found)
    }

    /// Whether there is a datacenter with this name, besides the local one. Until their list has come, there may be: its
    /// data is not known yet, and proxies keep what they have.
    pub(crate) fn knows_datacenter(&self, datacenter: &str) -> bool {
        let all = self.datacenters.as_ref();
        all.is_some_and(|all| all.views(datacenter).is_some() || !all.is_listed())
    }

    /// Names of the other datacenters.
    pub(crate) fn datacenters(&self) -> Vec<String> {
        self.datacenters
            .as_ref()
            .map(RemoteDatacenters::names)
            .unwrap_or_default()
    }

    fn datacenter(&self, name: &str) -> Option<CatalogViews> {
        self.datacenters.as_ref()?.views(name)
    }

    /// The topics of all reads since the last call.
    pub(crate) fn take_topics(&self) -> ReadTopics {
        std::mem::take(&mut self.topics.lock())
    }
}

/// How far the catalog is known to this agent.
#[derive(Clone)]
pub(crate) struct CatalogProgress {
    backend: Arc<dyn Backend>,
    views: Option<CatalogViews>,
}

impl CatalogProgress {
    /// Reads from now on contain every change up to this catalog index.
    pub(crate) fn complete_index(&self) -> u64 {
        match &self.views {
            Some(views) => views.complete_index(),
            None => self.backend.state().index().get(),
        }
    }

    /// How long the last change took from a server to this agent; `None`: what arrived last was no change.
    pub(crate) fn last_change_age(&self) -> Option<Duration> {
        self.views
            .as_ref()
            .map_or(Some(Duration::ZERO), CatalogViews::last_change_age)
    }

    /// Waits until the catalog is known up to `index`, if a server or the leader answers in time.
    pub(crate) async fn catch_up(&self, index: u64) {
        if self.complete_index() >= index {
            return;
        }
        // After a failure, the caller sees that the index was not reached.
        if let Some(views) = &self.views {
            let _ = views.sync(CATCH_UP_TIMEOUT).await;
        } else {
            let current = self.backend.barrier(ReadConsistency::Default);
            let _ = tokio::time::timeout(CATCH_UP_TIMEOUT, current).await;
        }
    }
}
