//! The view stream of one agent, which receives topic subscriptions and sends topic updates.
//!
//! The stream tracks the agent's version of each topic instead of queueing changes. An outdated topic is brought up to
//! date when the stream has capacity to send.

use std::collections::BTreeSet;
use std::collections::{BTreeMap, VecDeque};
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::future::BoxFuture;
use futures::stream::{FuturesUnordered, StreamExt as _};
use tokio::sync::mpsc;
use tonic::Streaming;
use weft_base::saturating_millis;
use weft_catalog::acl::AclAccess;
use weft_catalog::view::ViewTopic;
use weft_cluster::ObservationDemands;
use weft_identity::Secret;
use weft_proto::schema::RecordSchema;
use weft_proto::v1::subscribe_reply::Reply;
use weft_proto::v1::subscribe_request::Request;
use weft_proto::v1::{self, SubscribeReply};

use super::topic_feed::{NextUpdate, SubscriberPosition, TopicFeed, TopicNotifier};
use super::topic_permission::{missing_permission, namespace_of_query, permitted_schema};
use super::{StreamPermit, SubscribeRefusal};
use crate::state_machine::published::PublishedState;
use crate::token_permissions::{AclVersion, TokenDelegation, TokenPermissions};

/// Interval between bookmarks, which report the index up to which an agent's views are complete.
const BOOKMARK_INTERVAL: Duration = Duration::from_secs(1);
/// Timeout for the opening request of a new stream.
const OPEN_TIMEOUT: Duration = Duration::from_secs(5);
/// Maximum time to wait for this server to catch up with an agent that has seen a newer index.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(2);
/// Maximum number of concurrent sync requests on a stream.
const SYNCS_MAX: usize = 256;
/// Maximum number of additional tokens per agent, besides the agent token.
const FURTHER_TOKENS_MAX: usize = 1_024;
/// Delay before an agent may retry a rejected topic.
const REFUSED_TOPIC_PAUSE: Duration = Duration::from_secs(30);
/// Minimum interval between permission checks of an agent's topics. Throttled because logins change the ACL tables
/// frequently.
const PERMISSION_CHECK_INTERVAL: Duration = Duration::from_secs(5);
/// Delay before retrying a bookmark that is waiting for a topic to catch up.
const ALMOST_COMPLETE_PAUSE: Duration = Duration::from_millis(2);

pub(super) struct SubscriberStream {
    permit: StreamPermit,
    /// Address of the agent, if it is known.
    agent: Option<IpAddr>,
    inbox: Streaming<v1::SubscribeRequest>,
    out: mpsc::Sender<SubscribeReply>,
    notifier: Arc<TopicNotifier>,
    topics: BTreeMap<u64, SubscribedTopic>,
    /// Delegated token, set if the agent belongs to another datacenter.
    delegation: Option<Arc<TokenDelegation>>,
    /// Secret of the agent's token.
    token: Secret<String>,
    /// Secrets of the additional tokens that the agent reads on behalf of.
    further_tokens: Vec<Secret<String>>,
    /// Topics that were denied for all of the agent's tokens.
    denied: BTreeSet<ViewTopic>,
    /// True if a previously denied topic is now allowed. The next bookmark signals the agent to retry.
    is_retry_due: bool,
    schema: RecordSchema,
    /// Restore epoch when the stream was opened.
    restore_epoch: u64,
    /// Monotonic time of the last permission check, with the ACL and namespace versions it used.
    permissions_checked: (Duration, (AclVersion, u64)),
    /// True if a topic allowed only by the default policy was already reported. Each stream reports at most once.
    is_default_noted: bool,
    /// Replies that have not been handed to the transport yet.
    pending: VecDeque<SubscribeReply>,
    bookmark_due: bool,
    /// Receives changes to the observations that the agent must report.
    demands: ObservationDemands,
    /// Pending sync requests as `(request id, index)`. Each is acknowledged once all topics are complete up to its
    /// index.
    syncs: Vec<(u64, u64)>,
    barriers: FuturesUnordered<BoxFuture<'static, (u64, Result<(), String>)>>,
}

/// A topic that the agent subscribed to.
struct SubscribedTopic {
    feed: Arc<TopicFeed>,
    position: SubscriberPosition,
}

impl Drop for SubscriberStream {
    fn drop(&mut self) {
        for (id, subscription) in &self.topics {
            subscription.feed.unsubscribe(*id, &self.notifier);
        }
    }
}

impl SubscriberStream {
    pub(super) fn new(
        permit: StreamPermit,
        agent: Option<IpAddr>,
        delegation: Option<Arc<TokenDelegation>>,
        inbox: Streaming<v1::SubscribeRequest>,
        out: mpsc::Sender<SubscribeReply>,
    ) -> Self {
        Self {
            demands: permit.shared.observations.demand.subscribe(),
            permit,
            agent,
            delegation,
            inbox,
            out,
            notifier: Arc::default(),
            topics: BTreeMap::new(),
            token: Secret::new(String::new()),
            further_tokens: Vec::new(),
            denied: BTreeSet::new(),
            is_retry_due: false,
            schema: RecordSchema::default(),
            restore_epoch: 0,
            permissions_checked: Default::default(),
            is_default_noted: false,
            pending: VecDeque::new(),
            bookmark_due: false,
            syncs: Vec::new(),
            barriers: FuturesUnordered::new(),
        }
    }

    /// Runs until the agent disconnects or the server stops.
    pub(super) async fn run(mut self) {
        match self.open().await {
            Ok(()) => {}
            Err(None) => return,
            Err(Some(refused)) => {
                self.refuse(refused);
                if let Some(reply) = self.pending.pop_front() {
                    let _ = self.out.send(reply).await;
                }
                return;
            }
        }
        let out = self.out.clone();
        let mut stop = self.permit.shared.stop.clone();
        let ticks = self.permit.shared.ticks.join();
        let mut tick = std::pin::pin!(tokio::time::sleep(Duration::ZERO));
        loop {
            let should_retry = self.prepare_replies();
            tokio::select! {
                biased;
                _ = stop.wait_for(|stop| *stop) => return,
                request = self.inbox.message() => match request {
                    Ok(Some(request)) => self.handle_request(request),
                    _ => return,
                },
                room = out.reserve(), if !self.pending.is_empty() => {
                    let (Ok(room), Some(reply)) = (room, self.pending.pop_front()) else { return };
                    room.send(reply);
                }
                Some((sync, fresh)) = self.barriers.next() => self.finish_sync(sync, fresh),
                () = self.notifier.ready.notified(), if self.pending.is_empty() => {}
                Ok(()) = self.demands.changed() => self.bookmark_due = true,
                () = &mut tick => {
                    tick.set(tokio::time::sleep(ticks.until_next(BOOKMARK_INTERVAL)));
                    // After a restore, close the stream so that the agent reconnects and requests all views again.
                    if self.permit.shared.published.load().restore_epoch() != self.restore_epoch {
                        return;
                    }
                    self.bookmark_due = true;
                    self.check_permissions();
                }
                () = tokio::time::sleep(ALMOST_COMPLETE_PAUSE), if should_retry => {}
            }
        }
    }

    /// Handles the opening request, which contains the agent's identity and the index of its views.
    async fn open(&mut self) -> Result<(), Option<SubscribeRefusal>> {
        let refused = |reason, message: String, retry_after| SubscribeRefusal {
            id: 0,
            reason,
            message,
            retry_after,
        };
        let first = tokio::time::timeout(OPEN_TIMEOUT, self.inbox.message()).await;
        let open = match first {
            Ok(Ok(Some(v1::SubscribeRequest {
                request: Some(Request::Open(open)),
            }))) => open,
            Ok(Ok(Some(_))) => {
                let message = "the first request must identify the agent".to_owned();
                return Err(Some(refused("subscribe.not_open", message, OPEN_TIMEOUT)));
            }
            _ => return Err(None),
        };
        let shared = &self.permit.shared;
        let ours = &shared.identity.datacenter;
        if open.datacenter != *ours {
            let message = format!(
                "this server belongs to datacenter {ours:?}, but the agent belongs to {:?}",
                open.datacenter
            );
            let later = Duration::from_secs(60);
            return Err(Some(refused("subscribe.datacenter", message, later)));
        }
        if shared.is_stopping() {
            let message = "this server is shutting down".to_owned();
            return Err(Some(refused(
                "subscribe.stopping",
                message,
                CATCH_UP_TIMEOUT,
            )));
        }
        if !caught_up(&shared.published, &open).await {
            let message = format!(
                "the agent has seen index {}, this server is at {}",
                open.index,
                self.permit.shared.published.notified_index()
            );
            return Err(Some(refused("subscribe.behind", message, CATCH_UP_TIMEOUT)));
        }
        // Catch up before comparing cluster ids, because a server that has just started may not have applied its log
        // yet.
        if open.cluster_id != shared.published.load().cluster_id()
            && !open.cluster_id.is_empty()
            && let Err(why) = shared.freshness.barrier().await
        {
            let message = format!(
                "cannot confirm that this server has another cluster than the agent's views: {why}"
            );
            return Err(Some(refused("subscribe.behind", message, CATCH_UP_TIMEOUT)));
        }
        // The token may be newer than this server's state, so catch up first. If it is still unknown, each topic is
        // rejected later.
        if self.permissions(&open.token).is_unknown()
            && let Err(why) = shared.freshness.token_barrier().await
        {
            let message = format!("cannot confirm that the agent's token is unknown: {why}");
            return Err(Some(refused("subscribe.behind", message, CATCH_UP_TIMEOUT)));
        }
        let state = shared.published.load();
        // Reject the stream if this is a new cluster that awaits a restore or lacks the agent's token, because it would
        // only clear the agent's views.
        let is_new_cluster = !open.cluster_id.is_empty()
            && open.cluster_id != state.cluster_id()
            && state.restore_epoch() == 0;
        if is_new_cluster
            && (shared.identity.awaits_restore || self.permissions(&open.token).is_unknown())
        {
            let message = "these servers are a new cluster: restore a snapshot, or give this \
                           agent a token from this cluster"
                .to_owned();
            return Err(Some(refused(
                "subscribe.awaiting_restore",
                message,
                Duration::from_secs(1),
            )));
        }
        tracing::debug!(
            node.name = open.node_name,
            "opened a view stream of an agent"
        );
        self.pending
            .push_back(reply(Reply::Opened(v1::SubscribeOpened {
                cluster_id: state.cluster_id().to_owned(),
                restore_epoch: state.restore_epoch(),
                index: state.index().get(),
                node_name: self.permit.shared.identity.node_name.clone(),
            })));
        // Send an initial bookmark with index 0 to report whether there is a leader.
        let bookmark = self.bookmark(0);
        self.pending.push_back(reply(Reply::Bookmark(bookmark)));
        self.schema = RecordSchema::of_agent(&open.last_fields);
        self.restore_epoch = state.restore_epoch();
        self.token = Secret::new(open.token);
        Ok(())
    }

    /// Rechecks the topic permissions if the ACL tables, the namespaces or a prepared query have changed.
    fn check_permissions(&mut self) {
        let shared = &self.permit.shared;
        let now = shared.clock.monotonic();
        let version = (
            shared.tokens.version(),
            shared.published.load().namespaces_digest(),
        );
        let (checked, checked_version) = self.permissions_checked;
        if now < checked + PERMISSION_CHECK_INTERVAL
            || (version == checked_version && !self.has_outdated_query())
        {
            return;
        }
        self.permissions_checked = (now, version);
        self.apply_permissions();
    }

    fn permissions(&self, secret: &str) -> TokenPermissions {
        let tokens = &self.permit.shared.tokens;
        tokens.permissions_or_delegated(secret, self.delegation.as_deref())
    }

    /// Returns the view schema that the agent's tokens allow for a topic. If all tokens are denied, returns the error
    /// for the agent token.
    fn check_topic(&self, topic: &ViewTopic) -> Result<RecordSchema, String> {
        let shared = &self.permit.shared;
        let secrets = [&self.token].into_iter().chain(&self.further_tokens);
        let tokens = secrets.map(|secret| self.permissions(secret.reveal()));
        let state = shared.published.load();
        let of_query = namespace_of_query(topic, &state, &shared.expressions, |secret| {
            shared.tokens.permissions(secret)
        });
        permitted_schema(tokens, &state, topic, &self.schema, of_query.as_deref())
    }

    /// Returns `true` if the view of a prepared query now needs different namespaces, because the query's service or
    /// token has changed.
    fn has_outdated_query(&self) -> bool {
        let feeds = self.topics.values().map(|subscription| &subscription.feed);
        let mut queries = feeds.filter(|feed| matches!(feed.topic, ViewTopic::Query(_)));
        queries.any(|feed| {
            let schema = self.check_topic(&feed.topic);
            schema.is_ok_and(|schema| schema != feed.schema)
        })
    }

    /// Closes the topics that the agent's tokens no longer allow, and notifies the agent if previously denied topics
    /// are now allowed.
    fn apply_permissions(&mut self) {
        if self
            .denied
            .iter()
            .any(|topic| self.check_topic(topic).is_ok())
        {
            self.denied.clear();
            self.is_retry_due = true;
            self.bookmark_due = true;
        }
        let changed = self.topics.iter().filter(|(_, subscription)| {
            let schema = self.check_topic(&subscription.feed.topic);
            !schema.is_ok_and(|schema| schema == subscription.feed.schema)
        });
        let changed = changed.map(|(id, subscription)| v1::SubscribeTopic {
            id: *id,
            topic: Some(subscription.feed.topic.to_wire()),
            ..v1::SubscribeTopic::default()
        });
        // Resubscribe each affected topic. It is either rejected or resent in full with the namespaces that are now
        // allowed.
        for request in changed.collect::<Vec<_>>() {
            self.end_topic(request.id);
            self.handle_request(v1::SubscribeRequest {
                request: Some(Request::Topic(request)),
            });
        }
    }

    fn end_topic(&mut self, id: u64) {
        if let Some(subscription) = self.topics.remove(&id) {
            subscription.feed.unsubscribe(id, &self.notifier);
            self.notifier.forget(id);
        }
    }

    fn refuse(&mut self, refused: SubscribeRefusal) {
        self.permit.shared.metrics.refused(refused.reason);
        tracing::debug!(
            reason = refused.reason,
            message = refused.message,
            "refused a view"
        );
        self.pending.push_back(refused.reply());
    }

    fn handle_request(&mut self, request: v1::SubscribeRequest) {
        match request.request {
            Some(Request::Topic(topic)) => {
                let id = topic.id;
                if let Err((reason, message)) = self.subscribe_topic(topic) {
                    self.refuse(SubscribeRefusal {
                        id,
                        reason,
                        message,
                        retry_after: REFUSED_TOPIC_PAUSE,
                    });
                }
            }
            Some(Request::Leave(id)) => self.end_topic(id),
            Some(Request::Tokens(tokens)) => {
                let secrets = tokens.secrets.into_iter().take(FURTHER_TOKENS_MAX);
                self.further_tokens = secrets.map(Secret::new).collect();
                self.apply_permissions();
            }
            Some(Request::Sync(sync)) if self.barriers.len() < SYNCS_MAX => {
                let barrier = self.permit.shared.freshness.barrier();
                self.barriers
                    .push(Box::pin(async move { (sync, barrier.await) }));
            }
            Some(Request::Sync(sync)) => {
                let error = format!("{SYNCS_MAX} sync requests are in progress already");
                self.finish_sync(sync, Err(error));
            }
            // Ignore a duplicate open request or an unknown request from a newer version. Neither expects a reply.
            Some(Request::Open(_)) | None => {}
        }
    }

    fn subscribe_topic(
        &mut self,
        request: v1::SubscribeTopic,
    ) -> Result<(), (&'static str, String)> {
        let shared = &self.permit.shared;
        let topic = request.topic.as_ref().and_then(ViewTopic::from_wire);
        let Some(topic) =
            topic.filter(|_| request.id != 0 && !self.topics.contains_key(&request.id))
        else {
            let message = "this server does not know such views; is it older than the agent?";
            return Err(("subscribe.topic_unknown", message.to_owned()));
        };
        let max = shared.limits.topics_per_stream;
        if self.topics.len() >= max {
            let message =
                format!("an agent may have {max} views from a server (views.server_per_agent)");
            return Err(("subscribe.too_many_topics", message));
        }
        let schema = match self.check_topic(&topic) {
            Ok(schema) => schema,
            Err(why) => {
                if self.denied.len() < max {
                    self.denied.insert(topic);
                }
                return Err(("subscribe.denied", why));
            }
        };
        let shared_feed = shared.topic_feed(&topic, &schema).map_err(|reason| {
            let max = shared.limits.topics;
            (
                reason,
                format!("this server already has {max} views (views.server_max)"),
            )
        })?;
        let has = SubscriberPosition::Reported {
            fingerprint: request.fingerprint,
            epoch: request.restore_epoch,
        };
        shared_feed.subscribe(request.id, &self.notifier);
        self.topics.insert(
            request.id,
            SubscribedTopic {
                feed: shared_feed,
                position: has,
            },
        );
        self.note_default(&topic);
        Ok(())
    }

    /// Reports the first topic of this stream that only the default policy allows.
    fn note_default(&mut self, topic: &ViewTopic) {
        if self.is_default_noted {
            return;
        }
        let tokens = &self.permit.shared.tokens;
        let token = self.token.reveal();
        let read = AclAccess::Read;
        self.is_default_noted = tokens.note_default(token, self.agent, read, |permissions| {
            missing_permission(permissions, topic)
        });
    }

    fn finish_sync(&mut self, sync: u64, fresh: Result<(), String>) {
        match fresh {
            Ok(()) => {
                let index = self.permit.shared.published.load().index().get();
                self.syncs.push((sync, index));
            }
            Err(sync_error) => {
                let mut bookmark = self.bookmark(0);
                bookmark.sync = sync;
                bookmark.sync_error = sync_error;
                self.pending.push_back(reply(Reply::Bookmark(bookmark)));
            }
        }
    }

    /// Prepares the next replies once all earlier replies have been sent. Returns `true` if it should be called again
    /// shortly.
    fn prepare_replies(&mut self) -> bool {
        while self.pending.is_empty() {
            let Some(id) = self.notifier.take() else {
                return self.prepare_bookmark();
            };
            self.prepare_topic(id);
        }
        false
    }

    fn prepare_topic(&mut self, id: u64) {
        let Some(subscription) = self.topics.get_mut(&id) else {
            return;
        };
        let metrics = &self.permit.shared.metrics;
        match subscription.feed.next_update(subscription.position) {
            NextUpdate::Nothing => {}
            NextUpdate::Unchanged { version, index } => {
                subscription.position = SubscriberPosition::Sent(version);
                metrics.sent("unchanged");
                let unchanged = v1::ViewUnchanged { id, index };
                self.pending.push_back(reply(Reply::Unchanged(unchanged)));
            }
            NextUpdate::Changes {
                version,
                frames,
                changed_millis,
            } => {
                subscription.position = SubscriberPosition::Sent(version);
                metrics.sent("change");
                self.send(id, &frames, changed_millis);
            }
            NextUpdate::Full { version, parts } => {
                subscription.position = SubscriberPosition::Sent(version);
                metrics.sent("whole");
                self.send(id, &parts, 0);
            }
            NextUpdate::TooWide => {
                self.topics.remove(&id);
                self.refuse(SubscribeRefusal {
                    id,
                    reason: "subscribe.topic_too_wide",
                    message: "this view depends on too much data".to_owned(),
                    retry_after: Duration::from_secs(60),
                });
            }
        }
    }

    fn send(&mut self, id: u64, frames: &[Bytes], changed_millis: u64) {
        for frame in frames {
            self.permit.shared.metrics.bytes.inc_by(frame.len() as u64);
            let frame = frame.clone();
            let part = v1::ViewPart {
                id,
                frame,
                changed_millis,
            };
            self.pending.push_back(reply(Reply::Part(part)));
        }
    }

    /// Queues a bookmark, if one is due, with the index up to which all topics are complete. Returns `true` if a topic
    /// is still catching up and the call should be retried.
    fn prepare_bookmark(&mut self) -> bool {
        if !self.bookmark_due && self.syncs.is_empty() {
            return false;
        }
        let shared = &self.permit.shared;
        let announced = shared.published.notified_index();
        let mut index = announced;
        for subscription in self.topics.values() {
            let complete = match subscription.position {
                SubscriberPosition::Sent(version) => {
                    subscription.feed.complete_until(version, announced)
                }
                SubscriberPosition::Reported { .. } => None,
            };
            match complete {
                Some(complete) => index = index.min(complete),
                None => return true,
            }
        }
        let bookmark = self.bookmark(index);
        let mut syncs = std::mem::take(&mut self.syncs);
        syncs.retain(|(sync, wanted)| {
            let done = *wanted <= index;
            if done {
                let sync = *sync;
                let bookmark = v1::Bookmark {
                    sync,
                    ..bookmark.clone()
                };
                self.pending.push_back(reply(Reply::Bookmark(bookmark)));
            }
            !done
        });
        self.syncs = syncs;
        if std::mem::take(&mut self.bookmark_due) && self.pending.is_empty() {
            let bookmark = v1::Bookmark {
                retry_denied: std::mem::take(&mut self.is_retry_due),
                ..bookmark
            };
            self.pending.push_back(reply(Reply::Bookmark(bookmark)));
        }
        !self.syncs.is_empty()
    }

    fn bookmark(&self, index: u64) -> v1::Bookmark {
        let meta = self.permit.shared.freshness.meta();
        v1::Bookmark {
            index,
            known_leader: meta.known_leader,
            last_contact_millis: saturating_millis(meta.last_contact),
            demand: self.permit.shared.observations.demand.current(),
            ..v1::Bookmark::default()
        }
    }
}

/// Waits until this server has reached the index of the agent's views. Returns `false` if it takes too long.
async fn caught_up(published: &PublishedState, open: &v1::SubscribeOpen) -> bool {
    let is_behind = || {
        let state = published.load();
        state.cluster_id() == open.cluster_id
            && state.restore_epoch() == open.restore_epoch
            && state.index().get() < open.index
    };
    let waiting = async {
        while is_behind() {
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    };
    tokio::time::timeout(CATCH_UP_TIMEOUT, waiting)
        .await
        .is_ok()
}

const fn reply(reply: Reply) -> SubscribeReply {
    SubscribeReply { reply: Some(reply) }
}
