//! The subscription stream to a server, which sends topics and receives view content.
//!
//! Reconnects indefinitely with jittered backoff, and applies changes to the views. A partially received view is never
//! exposed to readers.

use std::collections::{HashMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::StreamExt as _;
use prost::Message as _;
use rand::rngs::SmallRng;
use rand::{RngExt as _, SeedableRng as _};
use tokio::sync::{mpsc, oneshot};
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use weft_base::{Backoff, jittered};
use weft_catalog::view::ViewFrame;
use weft_catalog::{CatalogState, TouchedTopics};
use weft_proto::schema::RecordSchema;
use weft_proto::v1;
use weft_proto::v1::subscribe_reply::Reply;
use weft_proto::v1::subscribe_request::Request;

use super::cached_view::CachedView;
use super::{CatalogViewsInner, SubscriptionReplies, SubscriptionStreams, ViewUnavailable};

/// Maximum number of requests queued for the server.
const REQUESTS_MAX: usize = 64;
/// Time without a message after which the server is considered unreachable. A healthy server sends a bookmark every
/// second.
const SILENCE_TIMEOUT: Duration = Duration::from_secs(4);
/// Timeout for opening a stream.
const OPEN_TIMEOUT: Duration = Duration::from_secs(10);
/// Backoff before reopening a stream. Up to 50% jitter is added to each delay.
const BACKOFF: Backoff = Backoff::new(Duration::from_millis(100), Duration::from_secs(5));
/// Maximum age of a stream, extended by up to 50% jitter. Reopening streams periodically gives restarted servers their
/// share of agents.
const STREAM_AGE: Duration = Duration::from_mins(20);
/// The agent switches to another server when the current server has had no leader for this long.
const LEADERLESS_TIMEOUT: Duration = Duration::from_millis(1_500);
/// Minimum and maximum backoff between server switches when the next server has no leader either, because the whole
/// cluster may be leaderless.
const SWITCH_BACKOFF_MIN: Duration = Duration::from_secs(2);
const SWITCH_BACKOFF_MAX: Duration = Duration::from_secs(60);
/// Minimum and maximum interval for housekeeping: removing idle views, retrying rejected views and detecting a new
/// agent token. Housekeeping normally runs on the first message after the minimum interval, which avoids a separate
/// wakeup.
const HOUSEKEEPING_INTERVAL_MIN: Duration = Duration::from_millis(800);
const HOUSEKEEPING_INTERVAL_MAX: Duration = Duration::from_millis(1_250);

/// Delay before requesting a view again after its full content could not be read.
const UNREADABLE_PAUSE_MILLIS: u64 = 5_000;
/// Reason ID returned when the agent token does not permit a view.
const DENIED: &str = "subscribe.denied";
/// Reason ID returned by new servers that have no data yet.
const AWAITING_RESTORE: &str = "subscribe.awaiting_restore";

/// Keeps a stream to a server open until `stop` is cancelled.
pub(super) async fn run(
    inner: Arc<CatalogViewsInner>,
    streams: Arc<dyn SubscriptionStreams>,
    stop: CancellationToken,
) {
    let mut rng = SmallRng::seed_from_u64(inner.config.seed);
    let mut backoff = BACKOFF;
    let mut search = LeaderSearch::default();
    loop {
        tokio::select! {
            biased;
            () = stop.cancelled() => return,
            () = wait_until_needed(&inner) => {}
        }
        let mut session = ViewSession::new(&inner, streams.as_ref(), &mut rng, &mut search);
        let ended = tokio::select! {
            biased;
            () = stop.cancelled() => ViewSessionEnd::Stop,
            ended = session.run() => ended,
        };
        let was_open = session.opened;
        session.close();
        let wait = match ended {
            ViewSessionEnd::Stop => return,
            ViewSessionEnd::Idle | ViewSessionEnd::Old | ViewSessionEnd::NewToken => continue,
            ViewSessionEnd::Lost(why) => {
                tracing::debug!(%why, "the subscription stream for this agent's views ended");
                if was_open {
                    backoff.reset();
                } else {
                    log_no_server(&inner, &why);
                    backoff.fail();
                }
                backoff.pause()
            }
            ViewSessionEnd::Refused(refused) => {
                inner.metrics.refused.inc();
                if refused.reason == AWAITING_RESTORE {
                    log_no_server(&inner, &refused.message);
                }
                let later =
                    Duration::from_millis(refused.retry_after_millis).min(BACKOFF.max() * 12);
                tracing::debug!(reason = refused.reason, message = refused.message, retry_after = ?later, "a server refused to serve this agent's views");
                streams.switch_server();
                later.max(backoff.pause())
            }
        };
        let wait = jittered(wait, 1.0..=1.5, &mut rng);
        tokio::select! {
            biased;
            () = stop.cancelled() => return,
            () = tokio::time::sleep(wait) => inner.remove_unused(inner.now()),
        }
    }
}

/// Waits until there is at least one view or one subscriber to observation demands.
async fn wait_until_needed(inner: &CatalogViewsInner) {
    while !inner.needs_server() {
        inner.changed.notified().await;
    }
}

/// Logs, once per outage, that no server is keeping the views up to date.
fn log_no_server(inner: &CatalogViewsInner, why: &str) {
    let views = inner.all();
    if views.is_empty() {
        return;
    }
    // Views loaded from disk may have become stale before this agent started.
    let known = views.iter().filter(|view| view.state().is_some());
    let since = known.map(|view| view.as_of(&inner.contact)).max();
    if inner
        .contact
        .mark_disconnected(since.unwrap_or_else(|| inner.now()))
    {
        inner.metrics.losses.inc();
        let views = views.len();
        tracing::warn!(reason = "views.no_server", %why, views, "no server can be reached; DNS queries and cached reads are answered from stored views");
    }
}

/// Decides when to switch away from a server that has no leader.
#[derive(Debug, Default)]
struct LeaderSearch {
    /// Time at which the current server was first seen without a leader.
    leaderless_since: Option<Duration>,
    switched_at: Option<Duration>,
    switch_backoff: Duration,
}

impl LeaderSearch {
    /// Records whether the server has a leader at `now`. Returns `true` if the agent should switch to another server.
    fn should_switch(&mut self, now: Duration, has_leader: bool) -> bool {
        if has_leader {
            *self = Self::default();
            return false;
        }
        let leaderless_since = *self.leaderless_since.get_or_insert(now);
        let is_backing_off = self
            .switched_at
            .is_some_and(|at| now < at + self.switch_backoff);
        if is_backing_off || now < leaderless_since + LEADERLESS_TIMEOUT {
            return false;
        }
        *self = Self {
            leaderless_since: None,
            switched_at: Some(now),
            switch_backoff: (self.switch_backoff * 2).clamp(SWITCH_BACKOFF_MIN, SWITCH_BACKOFF_MAX),
        };
        true
    }
}

enum ViewSessionEnd {
    Stop,
    /// There are no views and no subscribers to observation demands.
    Idle,
    /// The stream has reached its maximum age.
    Old,
    /// The agent token has changed, so different views may be permitted.
    NewToken,
    Lost(String),
    Refused(v1::SubscribeRefused),
}

struct ViewSession<'a> {
    inner: &'a Arc<CatalogViewsInner>,
    streams: &'a dyn SubscriptionStreams,
    rng: &'a mut SmallRng,
    opened: bool,
    /// Secret of the token with which the stream was opened.
    token: Arc<str>,
    /// The additional tokens that were last sent to the server.
    further_tokens: Vec<Arc<str>>,
    /// True if the warning about a view denied by ACLs has already been logged.
    is_denial_logged: bool,
    views: HashMap<u64, SubscribedView>,
    outgoing: VecDeque<Request>,
    /// Sequence number of the latest sync request, and the callers waiting for it.
    sync: (u64, Vec<oneshot::Sender<Result<(), String>>>),
    synced_at: i64,
    search: &'a mut LeaderSearch,
    /// Rejected views, each with the time at which to retry.
    refused: Vec<(Duration, Arc<CachedView>)>,
}

/// Per-stream state of a subscribed view.
struct SubscribedView {
    view: Arc<CachedView>,
    /// The chunks of a full transfer that have been received so far.
    parts: Option<CatalogState>,
    /// True once this stream has delivered the view's content. Until then, deltas that do not match the cached content
    /// are ignored.
    has_content: bool,
}

impl<'a> ViewSession<'a> {
    fn new(
        inner: &'a Arc<CatalogViewsInner>,
        streams: &'a dyn SubscriptionStreams,
        rng: &'a mut SmallRng,
        search: &'a mut LeaderSearch,
    ) -> Self {
        Self {
            inner,
            streams,
            rng,
            opened: false,
            token: streams.agent_token(),
            further_tokens: Vec::new(),
            is_denial_logged: false,
            views: HashMap::new(),
            outgoing: VecDeque::new(),
            sync: (0, Vec::new()),
            synced_at: 0,
            search,
            refused: Vec::new(),
        }
    }

    async fn run(&mut self) -> ViewSessionEnd {
        let (requests, sent) = mpsc::channel(REQUESTS_MAX);
        let (cluster_id, restore_epoch, index) = self.inner.contact.frontier();
        let open = v1::SubscribeOpen {
            node_name: self.inner.config.node_name.clone(),
            datacenter: self.inner.config.datacenter.clone(),
            token: self.token.to_string(),
            cluster_id,
            restore_epoch,
            index,
            last_fields: RecordSchema::own_last_fields(),
        };
        // This cannot fail, because the channel is new and empty.
        let _ = requests.try_send(request(Request::Open(open)));
        let begun = tokio::time::timeout(OPEN_TIMEOUT, self.streams.subscribe(sent)).await;
        let mut replies = match begun {
            Ok(Ok(replies)) => replies,
            Ok(Err(why)) => return ViewSessionEnd::Lost(why),
            Err(_) => {
                return ViewSessionEnd::Lost(format!(
                    "no stream was opened within {OPEN_TIMEOUT:?}"
                ));
            }
        };
        match tokio::time::timeout(OPEN_TIMEOUT, replies.next()).await {
            Ok(Some(Ok(v1::SubscribeReply {
                reply: Some(Reply::Opened(opened)),
            }))) => self.open(&opened),
            Ok(Some(Ok(v1::SubscribeReply {
                reply: Some(Reply::Refused(refused)),
            }))) => return ViewSessionEnd::Refused(refused),
            Ok(Some(Err(why))) => return ViewSessionEnd::Lost(why),
            _ => return ViewSessionEnd::Lost("the server did not open the stream".to_owned()),
        }
        self.serve(requests, replies).await
    }

    async fn serve(
        &mut self,
        requests: mpsc::Sender<v1::SubscribeRequest>,
        mut replies: SubscriptionReplies,
    ) -> ViewSessionEnd {
        let half = u64::try_from(STREAM_AGE.as_millis() / 2).unwrap_or(0);
        let age = STREAM_AGE + Duration::from_millis(self.rng.random_range(0..=half));
        let mut old = std::pin::pin!(tokio::time::sleep(age));
        let mut received_at = Instant::now();
        let mut housekeeping_at = Instant::now();
        let mut timer = std::pin::pin!(tokio::time::sleep(HOUSEKEEPING_INTERVAL_MAX));
        loop {
            if housekeeping_at.elapsed() >= HOUSEKEEPING_INTERVAL_MIN {
                if let Some(end) = self.run_housekeeping() {
                    return end;
                }
                housekeeping_at = Instant::now();
                // Replace the timer instead of calling `reset`, which would still wake the runtime at the old deadline.
                timer.set(tokio::time::sleep_until(
                    (housekeeping_at + HOUSEKEEPING_INTERVAL_MAX)
                        .min(received_at + SILENCE_TIMEOUT),
                ));
            }
            self.take_tasks();
            tokio::select! {
                biased;
                reply = replies.next() => {
                    let reply = match reply {
                        Some(Ok(reply)) => reply,
                        Some(Err(why)) => return ViewSessionEnd::Lost(why),
                        None => return ViewSessionEnd::Lost("the server ended the stream".to_owned()),
                    };
                    received_at = Instant::now();
                    if let Some(end) = self.take(reply) {
                        return end;
                    }
                }
                room = requests.reserve(), if !self.outgoing.is_empty() => {
                    let (Ok(room), Some(next)) = (room, self.outgoing.pop_front()) else {
                        return ViewSessionEnd::Lost("the server accepts no more requests".to_owned());
                    };
                    room.send(request(next));
                }
                () = self.inner.changed.notified() => {}
                () = &mut timer => {
                    if received_at.elapsed() >= SILENCE_TIMEOUT {
                        self.streams.switch_server();
                        return ViewSessionEnd::Lost(format!("the server was silent for {SILENCE_TIMEOUT:?}"));
                    }
                    timer.set(tokio::time::sleep(HOUSEKEEPING_INTERVAL_MAX));
                }
                () = &mut old => return ViewSessionEnd::Old,
            }
        }
    }

    fn run_housekeeping(&mut self) -> Option<ViewSessionEnd> {
        self.inner.remove_unused(self.inner.now());
        self.send_tokens();
        self.retry_refused(self.inner.clock.monotonic());
        if self.streams.agent_token() != self.token {
            return Some(ViewSessionEnd::NewToken);
        }
        self.inner.demand.end_if_expired(self.inner.now());
        (!self.inner.needs_server()).then_some(ViewSessionEnd::Idle)
    }

    /// Handles the server accepting the stream. Subscribes to every view, sending the fingerprint of its cached
    /// content.
    fn open(&mut self, opened: &v1::SubscribeOpened) {
        let inner = self.inner;
        let now = inner.now();
        let since = inner.contact.disconnected_since();
        let (before, ..) = inner.contact.frontier();
        if inner
            .contact
            .opened(&opened.cluster_id, opened.restore_epoch, now)
            && !before.is_empty()
        {
            tracing::warn!(cluster.id = %opened.cluster_id, restore.epoch = opened.restore_epoch, "the servers' state was replaced (another cluster or a restored snapshot); fetching all views again");
            self.streams.state_replaced();
        }
        if let Some(since) = since {
            let away = Duration::from_millis(u64::try_from(now - since).unwrap_or(0));
            let views = inner.table.read().len();
            tracing::info!(server.name = %opened.node_name, views, ?away, "a server keeps this agent's views up to date again");
        }
        inner.demand.begin_stream(&opened.node_name);
        self.opened = true;
        self.search.leaderless_since = None;
        self.inner.work.lock().join.clear();
        self.send_tokens();
        for view in self.inner.all() {
            self.join(view);
        }
    }

    /// Sends the additional tokens to the server if they have changed.
    fn send_tokens(&mut self) {
        let tokens = self.streams.further_tokens();
        if tokens != self.further_tokens {
            let secrets = tokens.iter().map(ToString::to_string).collect();
            self.outgoing
                .push_back(Request::Tokens(v1::SubscribeTokens { secrets }));
            self.further_tokens = tokens;
        }
    }

    fn join(&mut self, view: Arc<CachedView>) {
        let state = view.state();
        self.outgoing.push_back(Request::Topic(v1::SubscribeTopic {
            id: view.id,
            topic: Some(view.topic.to_wire()),
            fingerprint: state.as_ref().map_or(0, |state| state.view_fingerprint()),
            restore_epoch: state.map_or(0, |state| state.restore_epoch()),
        }));
        let subscription = SubscribedView {
            view,
            parts: None,
            has_content: false,
        };
        self.views.insert(subscription.view.id, subscription);
    }

    /// Processes the subscribe, unsubscribe and sync requests queued by the rest of the agent.
    fn take_tasks(&mut self) {
        let (join, leave) = {
            let mut work = self.inner.work.lock();
            if self.sync.1.is_empty() && !work.syncs.is_empty() {
                self.sync = (self.sync.0 + 1, std::mem::take(&mut work.syncs));
                self.synced_at = self.inner.now();
                self.outgoing.push_back(Request::Sync(self.sync.0));
            }
            (
                std::mem::take(&mut work.join),
                std::mem::take(&mut work.leave),
            )
        };
        // Send the tokens first, because a newly registered service adds its token and its views at the same time.
        if !join.is_empty() {
            self.send_tokens();
        }
        for view in join {
            if !self.views.contains_key(&view.id) {
                self.join(view);
            }
        }
        for id in leave {
            if self.views.remove(&id).is_some() {
                self.outgoing.push_back(Request::Leave(id));
            }
        }
    }

    fn take(&mut self, reply: v1::SubscribeReply) -> Option<ViewSessionEnd> {
        match reply.reply {
            Some(Reply::Part(part)) => {
                let age = self
                    .inner
                    .clock
                    .wall()
                    .get()
                    .saturating_sub(part.changed_millis);
                *self.inner.last_change_age.lock() =
                    (part.changed_millis > 0).then(|| Duration::from_millis(age));
                self.part(part.id, part.frame);
            }
            Some(Reply::Unchanged(unchanged)) => {
                if let Some(subscription) = self.views.get_mut(&unchanged.id) {
                    subscription.has_content = true;
                    subscription.view.mark_live();
                }
            }
            Some(Reply::Bookmark(bookmark)) => return self.bookmark(&bookmark),
            Some(Reply::Refused(refused)) if refused.id == 0 => {
                return Some(ViewSessionEnd::Refused(refused));
            }
            Some(Reply::Refused(refused)) => self.refuse(refused),
            Some(Reply::Opened(_)) | None => {}
        }
        None
    }

    fn part(&mut self, id: u64, bytes: Bytes) {
        let Some(subscription) = self.views.get_mut(&id) else {
            return;
        };
        self.inner.metrics.bytes.inc_by(bytes.len() as u64);
        let Ok(frame) = ViewFrame::decode(bytes.clone()) else {
            return self.request_from_scratch(id, "a frame cannot be decoded");
        };
        let whole = frame.whole;
        let more = frame.more;
        if let Some(taken) = subscription.parts.take().filter(|_| !whole) {
            return match taken.with_view_frame(frame) {
                Ok((taken, _)) if more => subscription.parts = Some(taken),
                Ok((taken, _)) => self.swap(id, taken, TouchedTopics::all_topics(), None),
                Err(error) => self.request_from_scratch(id, &error.to_string()),
            };
        }
        // Ignore a delta for older content that was sent before the view was requested again.
        let known = subscription.view.state();
        let fits = frame.base == known.as_ref().map_or(0, |known| known.view_fingerprint());
        if !whole && !subscription.has_content && !fits {
            return;
        }
        match known.unwrap_or_default().with_view_frame(frame) {
            Ok((taken, _)) if more => subscription.parts = Some(taken),
            Ok((taken, touched)) => self.swap(id, taken, touched, (!whole).then_some(bytes)),
            // Delay the retry, because an immediate request would return the same unreadable content.
            Err(error) if whole => self.refuse(v1::SubscribeRefused {
                id,
                reason: "views.mismatch".to_owned(),
                message: format!("this agent cannot read the view ({error}); upgrade it"),
                retry_after_millis: UNREADABLE_PAUSE_MILLIS,
            }),
            Err(error) => self.request_from_scratch(id, &error.to_string()),
        }
    }

    /// Replaces the content of a view and notifies its readers. `change` is the encoded delta frame, or `None` after a
    /// full transfer.
    fn swap(
        &mut self,
        id: u64,
        state: CatalogState,
        touched: TouchedTopics,
        change: Option<Bytes>,
    ) {
        let Some(subscription) = self.views.get_mut(&id) else {
            return;
        };
        let inner = self.inner;
        let is_reset = change.is_none() && subscription.view.state().is_some();
        subscription.has_content = true;
        let state = Arc::new(state);
        subscription.view.replace_content(state.clone());
        inner.hub.publish(&touched);
        inner.metrics.changes.inc();
        if is_reset {
            inner.metrics.resets.inc();
        }
        if let Some(disk) = &inner.disk {
            disk.changed(&subscription.view, state, change);
        }
    }

    /// Requests the full content of a view after a delta could not be applied. The old content is served as stale until
    /// the new content arrives.
    fn request_from_scratch(&mut self, id: u64, why: &str) {
        let Some(subscription) = self.views.remove(&id) else {
            return;
        };
        tracing::warn!(reason = "views.mismatch", topic = ?subscription.view.topic, why, "an update did not match a view; fetching the view again");
        self.inner.metrics.mismatches.inc();
        subscription
            .view
            .mark_stale(self.inner.contact.last_contact());
        self.outgoing.push_back(Request::Leave(id));
        self.outgoing.push_back(Request::Topic(v1::SubscribeTopic {
            id,
            topic: Some(subscription.view.topic.to_wire()),
            ..v1::SubscribeTopic::default()
        }));
        let subscription = SubscribedView {
            view: subscription.view,
            parts: None,
            has_content: false,
        };
        self.views.insert(id, subscription);
    }

    fn bookmark(&mut self, bookmark: &v1::Bookmark) -> Option<ViewSessionEnd> {
        let now = self.inner.now();
        self.inner.demand.receive(bookmark.demand.as_ref(), now);
        if bookmark.retry_denied {
            self.retry_refused(Duration::MAX);
        }
        let last_contact = i64::try_from(bookmark.last_contact_millis).unwrap_or(i64::MAX);
        let mut contact_at = now.saturating_sub(last_contact);
        if bookmark.sync != 0 && bookmark.sync == self.sync.0 {
            let synced = if bookmark.sync_error.is_empty() {
                Ok(())
            } else {
                Err(bookmark.sync_error.clone())
            };
            if synced.is_ok() {
                contact_at = contact_at.max(self.synced_at);
            }
            for waiting in self.sync.1.drain(..) {
                let _ = waiting.send(synced.clone());
            }
        }
        if !bookmark.sync_error.is_empty() {
            return None;
        }
        self.inner
            .contact
            .complete(bookmark.index, contact_at, bookmark.known_leader);
        let now = self.inner.clock.monotonic();
        if self.search.should_switch(now, bookmark.known_leader) {
            self.streams.switch_server();
            return Some(ViewSessionEnd::Lost(
                "the server has lost its leader".to_owned(),
            ));
        }
        None
    }

    fn refuse(&mut self, refused: v1::SubscribeRefused) {
        let Some(subscription) = self.views.remove(&refused.id) else {
            return;
        };
        self.inner.metrics.refused.inc();
        self.outgoing.push_back(Request::Leave(refused.id));
        if refused.reason == DENIED
            && let Some(message) = self.inner.config.denial_message
            && !std::mem::replace(&mut self.is_denial_logged, true)
        {
            tracing::warn!(reason = DENIED, topic = ?subscription.view.topic, error = %refused.message, "{message}");
        }
        if refused.reason == DENIED
            && refused.message == "ACL not found"
            && !std::mem::replace(&mut self.is_denial_logged, true)
        {
            tracing::error!(
                reason = "acl.agent_token_unknown",
                "{}",
                weft_cluster::AGENT_TOKEN_UNKNOWN
            );
        }
        if refused.reason == DENIED && !std::mem::replace(&mut self.is_denial_logged, true) {
            tracing::warn!(reason = DENIED, topic = ?subscription.view.topic, error = %refused.message, "the agent token does not allow all views that DNS, the mesh or cached reads need; set acl.tokens.agent to a token with this node's identity");
        }
        tracing::debug!(
            reason = refused.reason,
            topic = ?subscription.view.topic,
            "a server refused to serve a view"
        );
        let unknown = ViewUnavailable::Refused {
            reason: refused.reason,
            message: refused.message,
        };
        let had_content = subscription.view.state().is_some();
        let was_refused = subscription.view.refusal().is_some();
        subscription
            .view
            .refuse(unknown, self.inner.contact.last_contact());
        // Notify watchers even if the view had no content, because a proxy waits until a view either arrives or is
        // rejected.
        if !was_refused {
            self.inner.hub.publish(&TouchedTopics::all_topics());
        }
        if had_content && let Some(disk) = &self.inner.disk {
            disk.forget(&subscription.view.topic);
        }
        let later = Duration::from_millis(refused.retry_after_millis);
        let at = self.inner.clock.monotonic() + later;
        self.refused.push((at, subscription.view));
    }

    /// Resubscribes to the rejected views that are due for a retry at `now`.
    fn retry_refused(&mut self, now: Duration) {
        let due: Vec<_> = self
            .refused
            .extract_if(.., |(at, _)| *at <= now)
            .map(|(_, view)| view)
            .collect();
        for view in due {
            if self.inner.table.read().contains_key(&view.topic) {
                self.join(view);
            }
        }
    }

    /// Closes the session and marks its views as stale, as of the last contact with the server.
    fn close(self) {
        self.inner.demand.end();
        let contact = &self.inner.contact;
        contact.closed();
        for subscription in self.views.values() {
            subscription.view.mark_stale(contact.last_contact());
        }
        self.inner.work.lock().syncs.clear();
    }
}

const fn request(request: Request) -> v1::SubscribeRequest {
    v1::SubscribeRequest {
        request: Some(request),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn switching_between_leaderless_servers_backs_off_exponentially() {
        let mut search = LeaderSearch::default();
        let at = Duration::from_secs;
        let left: Vec<_> = (0..=200)
            .filter(|second| search.should_switch(at(*second), false))
            .collect();
        assert_eq!(left, [2, 5, 9, 17, 33, 65, 125, 185]);
        assert!(!search.should_switch(at(201), true));
        assert!(!search.should_switch(at(202), false), "an election");
        assert!(search.should_switch(at(204), false));
    }
}
