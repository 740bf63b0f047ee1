//! Handler for `/v1/internal/ui/events`, a stream of change notifications for the web UI.
//!
//! When notified, the UI refetches the affected data. A single stream replaces one blocking query per list, which
//! matters because browsers allow only six concurrent connections per host.
//!
//! Events do not contain the data itself, so no permission to read the data is needed.
//!
//! See the HTML standard, "Server-sent events".

use std::time::Duration;

use bytes::Bytes;
use http::header::{CACHE_CONTROL, HeaderName, HeaderValue};
use tokio::sync::mpsc;
use tokio::time::MissedTickBehavior;
use weft_catalog::acl::{AclAccess, AclResource};
use weft_catalog::{TableTopic, TopicSet, TopicWatch, WatchTopic};
use weft_cluster::Backend;
use weft_proto::json::JsonWriter;
use weft_proto::v1;

use super::{invalid, observer};
use crate::overload::waiting::BlockingQueryPermit;
use crate::request::call::ApiCall;
use crate::request::error::ApiError;
use crate::request::reply::ApiReply;

/// Tick interval of the stream, which is the minimum time between two events for the same topic.
const TICK_INTERVAL: Duration = Duration::from_secs(1);
/// Number of ticks between events for observation topics. Matches the agents' 5 second reporting interval.
const TICKS_PER_REPORT: u64 = 5;
/// Number of ticks between keep-alive comments, which let both sides detect a broken connection.
const TICKS_PER_KEEPALIVE: u64 = 15;

/// The data source behind an event topic.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum EventSubject {
    Table(TableTopic),
    /// Leadership changes.
    Leader,
    /// Telemetry reports from agents.
    Observations,
}

static TOPICS: [(&str, EventSubject); 12] = [
    ("nodes", EventSubject::Table(TableTopic::Nodes)),
    ("services", EventSubject::Table(TableTopic::Services)),
    ("checks", EventSubject::Table(TableTopic::Checks)),
    ("kv", EventSubject::Table(TableTopic::Kv)),
    ("sessions", EventSubject::Table(TableTopic::Sessions)),
    ("config", EventSubject::Table(TableTopic::ConfigEntries)),
    ("acl", EventSubject::Table(TableTopic::Acl)),
    ("leader", EventSubject::Leader),
    ("traffic", EventSubject::Observations),
    ("proxies", EventSubject::Observations),
    ("refusals", EventSubject::Observations),
    ("diagnostics", EventSubject::Observations),
];

pub(crate) async fn stream(call: ApiCall) -> Result<ApiReply, ApiError> {
    let topics = parse(&call)?;
    let api = &call.api;
    let permit = api
        .blocking_queries
        .enter(&api.limits(), call.forwarding_node())?;
    let backend = &*api.deps.backend;
    let mut feeds = EventFeeds {
        tables: Vec::new(),
        leader_term: None,
        observed: Vec::new(),
    };
    for (topic, subject) in topics {
        match subject {
            EventSubject::Table(table) => feeds.tables.push(TableFeed::new(topic, table, backend)),
            EventSubject::Leader => feeds.leader_term = Some(leader_term(backend)),
            EventSubject::Observations => feeds.observed.push(topic),
        }
    }
    if !feeds.observed.is_empty() {
        observer(&call)?;
    }
    let (sender, receiver) = mpsc::channel(1);
    let reply = call.stream("text/event-stream", receiver);
    tokio::spawn(run(call, feeds, sender, permit));
    let reply = reply.with(CACHE_CONTROL, HeaderValue::from_static("no-store"));
    // Disable response buffering in reverse proxies, which would delay events.
    let unbuffered = HeaderName::from_static("x-accel-buffering");
    Ok(reply.with(unbuffered, HeaderValue::from_static("no")))
}

/// Parses and deduplicates the requested topics. The `acl` topic requires `acl:read`.
fn parse(call: &ApiCall) -> Result<Vec<(&'static str, EventSubject)>, ApiError> {
    let mut topics = Vec::new();
    for text in call.query.all("topic") {
        let Some(topic) = TOPICS.iter().find(|(name, _)| *name == text) else {
            let known = TOPICS.map(|(name, _)| name).join(", ");
            return Err(invalid(format!("topic {text:?} is not one of: {known}")));
        };
        if !topics.contains(topic) {
            topics.push(*topic);
        }
    }
    if topics.is_empty() {
        return Err(invalid("topic is missing"));
    }
    if topics.iter().any(|(name, _)| *name == "acl") {
        call.guard.require(AclResource::Acl, b"", AclAccess::Read)?;
    }
    Ok(topics)
}

/// The data sources that an event stream watches.
struct EventFeeds {
    tables: Vec<TableFeed>,
    /// Last seen leader term, or `None` if the client did not subscribe to the `leader` topic.
    leader_term: Option<u64>,
    /// Subscribed topics that are based on agent reports.
    observed: Vec<&'static str>,
}

/// Watches a catalog table for changes.
struct TableFeed {
    topic: &'static str,
    watched: TopicSet,
    watch: TopicWatch,
}

impl TableFeed {
    fn new(topic: &'static str, table: TableTopic, backend: &dyn Backend) -> Self {
        let mut watched = TopicSet::default();
        watched.add(WatchTopic::Table(table));
        Self {
            topic,
            watch: backend.hub().watch(&watched),
            watched,
        }
    }

    /// If the table has changed since the last call, returns a catalog index that includes the change.
    fn next_index(&mut self, backend: &dyn Backend) -> Option<u64> {
        if !self.watch.is_woken() {
            return None;
        }
        // Re-register the watch before reading the index, so that a concurrent change is reported twice rather than
        // missed.
        self.watch = backend.hub().watch(&self.watched);
        Some(backend.state().index().get())
    }
}

fn leader_term(backend: &dyn Backend) -> u64 {
    backend.state().leader_term().get()
}

impl EventFeeds {
    /// Returns the topics that have changed since the last call, each with an index. `tick_count` is the number of ticks
    /// since the stream started.
    async fn changes(&mut self, call: &ApiCall, tick_count: u64) -> Vec<(&'static str, u64)> {
        let api = &call.api;
        let backend = &*api.deps.backend;
        let tables = self.tables.iter_mut();
        let mut changes: Vec<_> = tables
            .filter_map(|feed| Some((feed.topic, feed.next_index(backend)?)))
            .collect();
        if let Some(known) = &mut self.leader_term {
            let term = leader_term(backend);
            if *known != term {
                *known = term;
                changes.push(("leader", backend.state().index().get()));
            }
        }
        if !self.observed.is_empty()
            && tick_count.is_multiple_of(TICKS_PER_REPORT)
            && let Ok(observer) = observer(call)
        {
            // Send an empty request to keep the agents reporting.
            api.observed.note_request(api.deps.clock.monotonic());
            let found = observer.observe(v1::ObserveRequest::default()).await;
            let now = match found.reply.now_millis {
                0 => api.deps.clock.wall().get(),
                now => now,
            };
            changes.extend(self.observed.iter().map(|topic| (*topic, now)));
        }
        changes
    }
}

/// Sends events until the client disconnects, its token loses a permission, or this agent stops.
async fn run(
    call: ApiCall,
    mut feeds: EventFeeds,
    sender: mpsc::Sender<Result<Bytes, std::io::Error>>,
    permit: BlockingQueryPermit,
) {
    let stopping = call.api.stopping.clone();
    let mut ticker = tokio::time::interval(TICK_INTERVAL);
    ticker.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let mut text = hello(&call);
    let mut tick_count = 0;
    loop {
        let sending = async {
            if text.is_empty() {
                Ok(())
            } else {
                sender.send(Ok(std::mem::take(&mut text).into())).await
            }
        };
        // Also watch for shutdown while sending, because the client may have stopped reading.
        let sent = tokio::select! {
            biased;
            () = stopping.cancelled() => break,
            sent = sending => sent,
        };
        if sent.is_err() {
            break;
        }
        tokio::select! {
            biased;
            () = stopping.cancelled() => break,
            () = sender.closed() => break,
            _ = ticker.tick() => {}
        }
        for (topic, index) in feeds.changes(&call, tick_count).await {
            text.push_str(&event("change", |json| {
                json.key("Topic").string(topic);
                json.key("Index").number(index);
            }));
        }
        tick_count += 1;
        if tick_count.is_multiple_of(TICKS_PER_KEEPALIVE) {
            text.push_str(":\n\n");
        }
        if !text.is_empty() && call.renew_permissions().await.is_err() {
            break;
        }
    }
    drop(permit);
}

fn hello(call: &ApiCall) -> String {
    let info = &call.api.deps.info;
    event("hello", |json| {
        json.key("Version").string(env!("CARGO_PKG_VERSION"));
        json.key("Node").string(&info.node_name);
        json.key("Datacenter").string(&info.datacenter);
    })
}

/// Formats a server-sent event with a single-line JSON object as its data.
fn event(name: &str, members: impl FnOnce(&mut JsonWriter)) -> String {
    let mut json = JsonWriter::with_capacity(64);
    json.object(members);
    let data = String::from_utf8(json.into_bytes()).unwrap_or_default();
    format!("event: {name}\ndata: {data}\n\n")
}
