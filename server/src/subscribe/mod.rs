//! Streams that keep the catalog views of client agents up to date.
//!
//! Each topic has one feed that all agents share, and each agent has one stream for all its topics. For a slow agent,
//! the server queues only the list of changed topics (ADR 16). Streams never delay a write or run on Raft's threads.

mod metrics;
mod stream;
#[cfg(test)]
mod tests;
mod token_bucket;
mod topic_feed;
mod topic_permission;

use std::collections::HashMap;
use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use futures::future::BoxFuture;
use futures::stream::BoxStream;
use parking_lot::Mutex;
use tokio::sync::{mpsc, watch};
use tokio_stream::StreamExt as _;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Request, Response, Status, Streaming};
use weft_base::saturating_millis;
use weft_catalog::prepared_query::TemplateRegexCache;
use weft_catalog::view::ViewTopic;
use weft_proto::clock::Clock;
use weft_proto::schema::RecordSchema;
use weft_proto::v1;

pub use self::metrics::SubscribeMetrics;
use self::stream::SubscriberStream;
use self::token_bucket::StreamTokenBucket;
use self::topic_feed::TopicFeed;
use crate::observation::ObservationStore;
use crate::read_index_rounds::LeaderContactInfo;
use crate::state_machine::published::PublishedState;
use crate::time::agent_ticks::AgentTicks;
use crate::token_permissions::{TokenDelegation, TokenPermissionReader};

/// Maximum number of replies queued on a stream.
const REPLIES_WAITING_MAX: usize = 4;

/// Limits of the view streams.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SubscribeLimits {
    /// Maximum number of streams, one per agent (`views.server_agents`).
    pub streams: usize,
    /// Maximum number of topics per stream (`views.server_per_agent`).
    pub topics_per_stream: usize,
    /// Maximum number of distinct topics across all streams (`views.server_max`).
    pub topics: usize,
    /// Maximum number of new streams per second, on average (`views.server_begins_per_second`).
    pub opens_per_second: u32,
    /// Maximum burst of new streams (`views.server_begins_burst`).
    pub opens_burst: u32,
}

impl Default for SubscribeLimits {
    fn default() -> Self {
        Self {
            streams: 16_384,
            topics_per_stream: 8_192,
            topics: 65_536,
            opens_per_second: 200,
            opens_burst: 400,
        }
    }
}

/// Provides the view streams with read barriers and information about leader contact.
pub trait ServerFreshness: Send + Sync + 'static {
    /// Returns the freshness of this server's state.
    fn meta(&self) -> LeaderContactInfo;
    /// Waits until the published state includes every write that completed before this call. Returns an error message
    /// on failure.
    fn barrier(&self) -> BoxFuture<'static, Result<(), String>>;
    /// Like [`Self::barrier`], but in a new cluster also waits for the initial tokens.
    fn token_barrier(&self) -> BoxFuture<'static, Result<(), String>>;
}

/// The view streams of a server. Cheap to clone.
#[derive(Clone)]
pub struct Subscriptions {
    shared: Arc<SubscriptionsInner>,
    /// Address of the agent that this handle serves, if known.
    agent: Option<IpAddr>,
    delegation: Option<Arc<TokenDelegation>>,
}

/// Identity of this server, used when an agent opens a stream.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SubscribeServerInfo {
    pub node_name: String,
    /// This server's datacenter. Agents from other datacenters are rejected.
    pub datacenter: String,
    /// If true, agents with views from another cluster are rejected until a snapshot is restored.
    pub awaits_restore: bool,
}

/// The server components that the view streams depend on.
pub(crate) struct SubscriptionDependencies {
    pub(crate) identity: SubscribeServerInfo,
    pub(crate) published: Arc<PublishedState>,
    pub(crate) freshness: Arc<dyn ServerFreshness>,
    /// Permissions of the agents' tokens.
    pub(crate) tokens: Arc<TokenPermissionReader>,
    /// Source of the observation demand, which is sent to agents in bookmarks.
    pub(crate) observations: Arc<ObservationStore>,
    pub(crate) clock: Arc<dyn Clock>,
    pub(crate) limits: SubscribeLimits,
    pub(crate) metrics: SubscribeMetrics,
    /// Shutdown signal. All streams close when it becomes `true`.
    pub(crate) stop: watch::Receiver<bool>,
}

struct SubscriptionsInner {
    ticks: AgentTicks,
    identity: SubscribeServerInfo,
    published: Arc<PublishedState>,
    freshness: Arc<dyn ServerFreshness>,
    tokens: Arc<TokenPermissionReader>,
    observations: Arc<ObservationStore>,
    clock: Arc<dyn Clock>,
    limits: SubscribeLimits,
    metrics: SubscribeMetrics,
    expressions: TemplateRegexCache,
    topics: Mutex<HashMap<(ViewTopic, RecordSchema), Arc<TopicFeed>>>,
    streams: AtomicUsize,
    bucket: Mutex<StreamTokenBucket>,
    stop: watch::Receiver<bool>,
}

impl Subscriptions {
    /// Creates the view service with no subscribers.
    pub(crate) fn new(server: SubscriptionDependencies) -> Self {
        let limits = server.limits;
        let bucket = StreamTokenBucket::new(limits.opens_per_second, limits.opens_burst);
        Self {
            shared: Arc::new(SubscriptionsInner {
                ticks: AgentTicks::new(server.clock.clone()),
                identity: server.identity,
                published: server.published,
                freshness: server.freshness,
                tokens: server.tokens,
                observations: server.observations,
                clock: server.clock,
                limits,
                metrics: server.metrics,
                expressions: TemplateRegexCache::default(),
                topics: Mutex::default(),
                streams: AtomicUsize::new(0),
                bucket: Mutex::new(bucket),
                stop: server.stop,
            }),
            agent: None,
            delegation: None,
        }
    }

    /// Returns a handle for the connection of the agent at `address`.
    pub(crate) fn for_agent(self, address: IpAddr, delegation: Option<TokenDelegation>) -> Self {
        Self {
            agent: Some(address),
            delegation: delegation.map(Arc::new),
            ..self
        }
    }
}

/// The reason for rejecting a stream or a topic.
#[derive(Debug)]
struct SubscribeRefusal {
    /// Id of the rejected topic, or 0 if the whole stream is rejected.
    id: u64,
    reason: &'static str,
    message: String,
    retry_after: Duration,
}

impl SubscribeRefusal {
    fn reply(self) -> v1::SubscribeReply {
        let refused = v1::SubscribeRefused {
            id: self.id,
            reason: self.reason.to_owned(),
            message: self.message,
            retry_after_millis: saturating_millis(self.retry_after),
        };
        v1::SubscribeReply {
            reply: Some(v1::subscribe_reply::Reply::Refused(refused)),
        }
    }
}

#[tonic::async_trait]
impl v1::views_server::Views for Subscriptions {
    type SubscribeStream = BoxStream<'static, Result<v1::SubscribeReply, Status>>;

    async fn subscribe(
        &self,
        request: Request<Streaming<v1::SubscribeRequest>>,
    ) -> Result<Response<Self::SubscribeStream>, Status> {
        let (replies, out) = mpsc::channel(REPLIES_WAITING_MAX);
        let out: Self::SubscribeStream = match self.shared.admit_stream() {
            Ok(permit) => {
                let inbox = request.into_inner();
                let stream = SubscriberStream::new(
                    permit,
                    self.agent,
                    self.delegation.clone(),
                    inbox,
                    replies,
                );
                tokio::spawn(stream.run());
                Box::pin(ReceiverStream::new(out).map(Ok))
            }
            Err(refused) => {
                self.shared.metrics.refused(refused.reason);
                tracing::debug!(
                    reason = refused.reason,
                    retry_after = ?refused.retry_after,
                    "refused an agent's view stream"
                );
                Box::pin(tokio_stream::once(Ok(refused.reply())))
            }
        };
        Ok(Response::new(out))
    }
}

/// Permit for one stream, released on drop.
struct StreamPermit {
    shared: Arc<SubscriptionsInner>,
}

impl Drop for StreamPermit {
    fn drop(&mut self) {
        self.shared.streams.fetch_sub(1, Ordering::SeqCst);
        self.shared.metrics.streams.dec();
    }
}

impl SubscriptionsInner {
    /// Admits a stream. The limits, on concurrent streams and on new streams per second, keep the server responsive
    /// when all agents reconnect at once.
    fn admit_stream(self: &Arc<Self>) -> Result<StreamPermit, SubscribeRefusal> {
        let refused = |reason, message, retry_after| SubscribeRefusal {
            id: 0,
            reason,
            message,
            retry_after,
        };
        let max = self.limits.streams;
        let before = self.streams.fetch_add(1, Ordering::SeqCst);
        self.metrics.streams.inc();
        let permit = StreamPermit {
            shared: self.clone(),
        };
        if before >= max {
            let message = format!(
                "this server already has view streams of {max} agents (views.server_agents)"
            );
            let later = Duration::from_secs(10);
            return Err(refused("subscribe.too_many_streams", message, later));
        }
        let taken = self.bucket.lock().take(self.clock.monotonic());
        taken.map_err(|wait| {
            let message =
                "too many agents connect at once (views.server_begins_per_second)".to_owned();
            refused("subscribe.rate", message, wait)
        })?;
        Ok(permit)
    }

    /// Returns the feed of a topic, creating it for the first subscriber.
    fn topic_feed(
        self: &Arc<Self>,
        topic: &ViewTopic,
        schema: &RecordSchema,
    ) -> Result<Arc<TopicFeed>, &'static str> {
        let key = (topic.clone(), schema.clone());
        let mut topics = self.topics.lock();
        if let Some(feed) = topics.get(&key) {
            feed.announce_subscriber();
            return Ok(feed.clone());
        }
        if topics.len() >= self.limits.topics {
            return Err("subscribe.too_many_topics_here");
        }
        let feed = Arc::new(TopicFeed::new(topic.clone(), schema.clone()));
        feed.announce_subscriber();
        topics.insert(key, feed.clone());
        self.metrics.topics.inc();
        tokio::spawn(topic_feed::run(feed.clone(), self.clone()));
        Ok(feed)
    }

    /// Removes a feed if it has no subscribers. Returns `true` if it was removed.
    fn drop_unused_feed(&self, feed: &TopicFeed) -> bool {
        let mut topics = self.topics.lock();
        if feed.has_subscribers() {
            return false;
        }
        topics.remove(&(feed.topic.clone(), feed.schema.clone()));
        self.metrics.topics.dec();
        true
    }

    fn is_stopping(&self) -> bool {
        *self.stop.borrow()
    }
}
