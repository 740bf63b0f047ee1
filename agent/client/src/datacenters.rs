//! Server clients and cached catalog views for remote datacenters.
//!
//! One [`ServerClient`] and one [`CatalogViews`] are created for each datacenter on first use. This module does not
//! discover or dial datacenters: the agent supplies the list and a [`DatacenterConnector`]. A client agent reaches
//! every datacenter through its local servers, which forward the connections.

use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use futures::future::BoxFuture;
use parking_lot::Mutex;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::Registry;
use tokio::runtime::Handle;
use tokio::sync::{Notify, watch};
use tokio_util::sync::CancellationToken;
use weft_catalog::view::ViewTopic;
use weft_cluster::{CatalogView, CatalogViewState, DatacenterDirectory};
use weft_proto::clock::Clock;

use crate::config::{ClientConfig, DialResult, ReportedServers, ServerDialer};
use crate::server_client::{AgentTokenSource, ServerClient};
use crate::views::{CatalogViews, SubscriptionStreams, ViewsConfig};

/// Maximum number of remote datacenters. Any beyond this limit are ignored.
const DATACENTERS_MAX: usize = 256;
/// Maximum time that a lookup in an unknown datacenter waits for the datacenter list to be refreshed.
const LIST_TIMEOUT: Duration = Duration::from_secs(1);

/// A datacenter, and the servers through which it is reached.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ReachableDatacenter {
    pub name: String,
    pub servers: ReportedServers,
}

/// Opens connections to other datacenters.
pub trait DatacenterConnector: Send + Sync + 'static {
    /// Like [`ServerDialer::dial`], but connects to `datacenter`.
    fn dial(&self, datacenter: &str, address: &str) -> BoxFuture<'static, DialResult>;

    /// Returns a factory for view subscription streams that uses the connections of `client`.
    fn view_streams(&self, client: ServerClient) -> Arc<dyn SubscriptionStreams>;
}

/// Settings shared by all remote datacenters.
pub struct RemoteDatacentersConfig {
    pub client: ClientConfig,
    /// Template for the view settings. The `datacenter` field is overridden, and remote views are never persisted.
    pub views: ViewsConfig,
    /// The agent token, used to read views.
    pub agent_token: AgentTokenSource,
    pub clock: Arc<dyn Clock>,
    pub stop: CancellationToken,
}

/// Handle to all remote datacenters. Cheap to clone.
#[derive(Clone)]
pub struct RemoteDatacenters {
    inner: Arc<RemoteDatacentersInner>,
}

struct RemoteDatacentersInner {
    config: RemoteDatacentersConfig,
    connector: Arc<dyn DatacenterConnector>,
    runtime: Handle,
    /// The remote datacenters, nearest first. `None` until the list has been received.
    known: Mutex<Option<Vec<RemoteDatacenter>>>,
    /// Notified when a datacenter is added to or removed from the list.
    listed: watch::Sender<()>,
    /// Notified when an unknown datacenter is requested.
    missed: Notify,
    /// Monotonic time until which the datacenter list is known to be complete. `None` on servers, where the list is
    /// always up to date.
    complete_until: watch::Sender<Option<Duration>>,
    metrics: DatacenterMetrics,
}

struct RemoteDatacenter {
    is: ReachableDatacenter,
    link: Option<DatacenterLink>,
}

/// The client and views for a datacenter, created on first use.
struct DatacenterLink {
    client: ServerClient,
    views: Option<CatalogViews>,
    /// Stops the background tasks when the datacenter is removed.
    stop: CancellationToken,
}

impl Drop for DatacenterLink {
    fn drop(&mut self) {
        self.stop.cancel();
    }
}

#[derive(Default)]
struct DatacenterMetrics {
    known: Gauge,
    calls: Counter,
    failures: Counter,
}

impl RemoteDatacenters {
    /// Creates an instance with no datacenters; see [`RemoteDatacenters::set_datacenters`]. Must be called within a
    /// tokio runtime.
    #[must_use]
    pub fn new(config: RemoteDatacentersConfig, connector: Arc<dyn DatacenterConnector>) -> Self {
        Self {
            inner: Arc::new(RemoteDatacentersInner {
                config,
                connector,
                runtime: Handle::current(),
                known: Mutex::default(),
                listed: watch::Sender::new(()),
                missed: Notify::new(),
                complete_until: watch::Sender::new(None),
                metrics: DatacenterMetrics::default(),
            }),
        }
    }

    /// Registers the metrics. Call it once.
    pub fn register_metrics(&self, registry: &mut Registry) {
        let metrics = &self.inner.metrics;
        registry.register(
            "weft_datacenters_remote",
            "Other datacenters that this agent knows",
            metrics.known.clone(),
        );
        registry.register(
            "weft_datacenters_calls",
            "HTTP requests forwarded to other datacenters",
            metrics.calls.clone(),
        );
        registry.register(
            "weft_datacenters_failures",
            "HTTP requests for other datacenters that no server there has responded to",
            metrics.failures.clone(),
        );
    }

    /// Replaces the list of remote datacenters, ordered nearest first. Connections to datacenters that are still listed
    /// remain open.
    pub fn set_datacenters(&self, mut now: Vec<ReachableDatacenter>) {
        now.truncate(DATACENTERS_MAX);
        let mut known = self.inner.known.lock();
        let is_first = known.is_none();
        let mut before = known.take().unwrap_or_default();
        let next = now.into_iter().map(|is| {
            let old = before.iter_mut().find(|old| old.is.name == is.name);
            let link = old.and_then(|old| old.link.take());
            if let Some(link) = &link {
                link.client.set_servers(is.servers.clone());
            }
            RemoteDatacenter { is, link }
        });
        let next: Vec<_> = next.collect();
        let count = i64::try_from(next.len()).unwrap_or(i64::MAX);
        self.inner.metrics.known.set(count);
        let mut names = before.iter().map(|old| &old.is.name);
        let is_same = before.len() == next.len()
            && names.all(|name| next.iter().any(|one| one.is.name == *name));
        *known = Some(next);
        drop(known);
        if is_first || !is_same {
            self.inner.listed.send_replace(());
        }
    }

    /// Records that the datacenter list was just fetched from a server. For the next `time`, unlisted datacenters are
    /// treated as nonexistent. After that, DNS lookups for them wait for the next refresh.
    pub fn confirm_list(&self, time: Duration) {
        let until = self.inner.config.clock.monotonic() + time;
        self.inner.complete_until.send_replace(Some(until));
    }

    /// Returns `true` if the list is old enough that it may be missing a newly added datacenter.
    fn is_outdated(&self) -> bool {
        let complete_until = *self.inner.complete_until.borrow();
        complete_until.is_some_and(|until| self.inner.config.clock.monotonic() >= until)
    }

    /// Returns `true` once the datacenter list has been received. Before that, any datacenter may exist.
    #[must_use]
    pub fn is_listed(&self) -> bool {
        self.inner.known.lock().is_some()
    }

    /// Returns a receiver that is notified when the list is first received and whenever a datacenter is added or
    /// removed.
    #[must_use]
    pub fn list_changes(&self) -> watch::Receiver<()> {
        self.inner.listed.subscribe()
    }

    /// Returns the names of the remote datacenters, nearest first.
    #[must_use]
    pub fn names(&self) -> Vec<String> {
        DatacenterDirectory::names(self).unwrap_or_default()
    }

    /// Returns a client for the servers of `datacenter`, or `None` if the datacenter is unknown.
    #[must_use]
    pub fn client(&self, datacenter: &str) -> Option<ServerClient> {
        self.with_link(datacenter, |link| link.client.clone())
    }

    /// See [`ServerClient::reconnect`].
    pub fn reconnect(&self) {
        let known = self.inner.known.lock();
        for link in known.iter().flatten().filter_map(|one| one.link.as_ref()) {
            link.client.reconnect();
        }
    }

    /// Returns cached views of the catalog of `datacenter`, equivalent to the views of a client agent in that
    /// datacenter. Returns `None` if the datacenter is unknown.
    #[must_use]
    pub fn views(&self, datacenter: &str) -> Option<CatalogViews> {
        let inner = &self.inner;
        self.with_link(datacenter, |link| {
            let begin = || {
                let config = ViewsConfig {
                    datacenter: datacenter.to_ascii_lowercase(),
                    dir: None,
                    ..inner.config.views.clone()
                };
                let views = CatalogViews::open(config, inner.config.clock.clone());
                let streams = inner.connector.view_streams(link.client.clone());
                let keeping = views.clone().run(streams, link.stop.clone());
                inner.runtime.spawn(keeping);
                views
            };
            link.views.get_or_insert_with(begin).clone()
        })
    }

    /// Waits until an unlisted datacenter is requested, which suggests that the list is stale.
    pub async fn missed(&self) {
        self.inner.missed.notified().await;
    }

    /// Counts a request that was forwarded to another datacenter.
    pub fn count_call(&self, is_answered: bool) {
        let metrics = &self.inner.metrics;
        metrics.calls.inc();
        if !is_answered {
            metrics.failures.inc();
        }
    }

    fn with_link<T>(
        &self,
        datacenter: &str,
        take: impl FnOnce(&mut DatacenterLink) -> T,
    ) -> Option<T> {
        let mut known = self.inner.known.lock();
        let mut all = known.as_mut()?.iter_mut();
        let Some(one) = all.find(|one| one.is.name.eq_ignore_ascii_case(datacenter)) else {
            self.inner.missed.notify_one();
            return None;
        };
        let is = &one.is;
        Some(take(one.link.get_or_insert_with(|| self.begin_link(is))))
    }

    fn begin_link(&self, datacenter: &ReachableDatacenter) -> DatacenterLink {
        let inner = &self.inner;
        let dialer = DatacenterDialer {
            connector: inner.connector.clone(),
            datacenter: datacenter.name.clone(),
        };
        let config = inner.config.client.clone();
        let client = ServerClient::new(config, Arc::new(dialer), inner.config.clock.clone());
        client.set_agent_token(inner.config.agent_token.clone());
        client.set_servers(datacenter.servers.clone());
        let stop = inner.config.stop.child_token();
        inner.runtime.spawn(client.clone().run(stop.clone()));
        DatacenterLink {
            client,
            views: None,
            stop,
        }
    }
}

impl DatacenterDirectory for RemoteDatacenters {
    fn names(&self) -> Option<Vec<String>> {
        let known = self.inner.known.lock();
        let names = known.as_ref()?.iter().map(|one| one.is.name.clone());
        Some(names.collect())
    }

    fn catalog(&self, datacenter: &str) -> Option<Arc<dyn CatalogView>> {
        match self.views(datacenter) {
            Some(views) => Some(Arc::new(views)),
            None if self.is_outdated() => Some(Arc::new(AwaitedCatalog {
                datacenters: self.clone(),
                name: datacenter.to_owned(),
                updates: self.inner.complete_until.subscribe(),
            })),
            None => None,
        }
    }
}

/// Placeholder catalog for an unlisted datacenter, used while waiting for the list to be refreshed. If the refreshed
/// list does not contain the datacenter either, the catalog is empty.
struct AwaitedCatalog {
    datacenters: RemoteDatacenters,
    name: String,
    updates: watch::Receiver<Option<Duration>>,
}

#[async_trait]
impl CatalogView for AwaitedCatalog {
    fn read_topic(&self, topic: &ViewTopic) -> CatalogViewState {
        match self.datacenters.views(&self.name) {
            Some(views) => CatalogView::read_topic(&views, topic),
            None if self.datacenters.is_outdated() => CatalogViewState::Unknown,
            None => CatalogViewState::Ready {
                state: Arc::default(),
                age: Duration::ZERO,
            },
        }
    }

    async fn wait(&self, topic: &ViewTopic) {
        let mut updates = self.updates.clone();
        // If the list is not refreshed in time, the catalog state remains `Unknown`.
        let _ = tokio::time::timeout(LIST_TIMEOUT, updates.changed()).await;
        if let Some(views) = self.datacenters.views(&self.name) {
            CatalogView::wait(&views, topic).await;
        }
    }
}

/// Dials the servers of one datacenter.
struct DatacenterDialer {
    connector: Arc<dyn DatacenterConnector>,
    datacenter: String,
}

impl ServerDialer for DatacenterDialer {
    fn dial(&self, address: &str) -> BoxFuture<'static, DialResult> {
        self.connector.dial(&self.datacenter, address)
    }
}

#[cfg(test)]
mod tests {
    use std::io;

    use futures::FutureExt as _;
    use tokio::sync::mpsc;
    use weft_proto::clock::SystemClock;
    use weft_proto::v1;

    use super::*;
    use crate::views::SubscriptionReplies;

    /// A connector that fails every connection attempt.
    struct UnreachableConnector;

    impl DatacenterConnector for UnreachableConnector {
        fn dial(&self, _datacenter: &str, _address: &str) -> BoxFuture<'static, DialResult> {
            async { Err(io::ErrorKind::ConnectionRefused.into()) }.boxed()
        }

        fn view_streams(&self, _client: ServerClient) -> Arc<dyn SubscriptionStreams> {
            Arc::new(Self)
        }
    }

    #[async_trait::async_trait]
    impl SubscriptionStreams for UnreachableConnector {
        async fn subscribe(
            &self,
            _requests: mpsc::Receiver<v1::SubscribeRequest>,
        ) -> Result<SubscriptionReplies, String> {
            Err("cut off".to_owned())
        }

        fn switch_server(&self) {}

        fn agent_token(&self) -> Arc<str> {
            "".into()
        }
    }

    fn datacenter(name: &str, server: &str) -> ReachableDatacenter {
        ReachableDatacenter {
            name: name.to_owned(),
            servers: vec![crate::ServerAddress {
                address: server.to_owned(),
                name: "s1".to_owned(),
            }]
            .into(),
        }
    }

    #[tokio::test]
    async fn datacenter_connections_are_kept_until_datacenter_is_removed() {
        let config = RemoteDatacentersConfig {
            client: ClientConfig {
                hold_timeout: Duration::from_secs(1),
                answer_limit: Duration::from_secs(1),
                max_calls: 8,
                seed: 1,
            },
            views: ViewsConfig::default(),
            agent_token: Arc::new(|| -> Arc<str> { "".into() }),
            clock: Arc::new(SystemClock::new()),
            stop: CancellationToken::new(),
        };
        let all = RemoteDatacenters::new(config, Arc::new(UnreachableConnector));
        assert_eq!(DatacenterDirectory::names(&all), None);
        let mut changes = all.list_changes();
        let mut has_changed = || {
            let is_new = changes.has_changed().unwrap();
            changes.mark_unchanged();
            is_new
        };
        all.set_datacenters(vec![datacenter("dc3", "a:1"), datacenter("dc2", "b:1")]);
        assert_eq!(all.names(), ["dc3", "dc2"]);
        assert!(has_changed());
        all.set_datacenters(vec![datacenter("dc2", "b:1"), datacenter("dc3", "a:1")]);
        assert!(!has_changed(), "only their order");
        let client = all.client("DC2").unwrap();
        assert!(all.views("dc2").is_some() && all.client("dc4").is_none());
        all.set_datacenters(vec![datacenter("dc2", "b:2")]);
        let current = client.current_server().unwrap();
        assert_eq!(
            current.address, "b:2",
            "the same client has the new servers"
        );
        assert!(all.client("dc3").is_none());
        assert!(all.catalog("dc3").is_none(), "the list is up to date");
        all.confirm_list(Duration::from_mins(1));
        assert!(all.catalog("dc3").is_none());
        all.confirm_list(Duration::ZERO);
        let awaited = all.catalog("dc3").unwrap();
        let topic = ViewTopic::Nodes;
        assert!(matches!(
            awaited.read_topic(&topic),
            CatalogViewState::Unknown
        ));
    }
}
