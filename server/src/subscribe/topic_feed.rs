//! The feed of one topic, shared by all agents that subscribe to it.
//!
//! A feed stores the topic's current content, its recent changes in encoded form, and its subscribers. It rereads the
//! topic at a limited rate when a dependency changes, and wakes subscribers through their `TopicNotifier`.

use std::collections::{BTreeSet, VecDeque};
use std::sync::{Arc, Weak};
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use tokio::sync::Notify;
use weft_catalog::view::{ViewChange, ViewSlice, ViewTopic};
use weft_catalog::{TopicSet, TopicWatch, WatchProbe};
use weft_proto::schema::RecordSchema;

use super::SubscriptionsInner;

/// Minimum number of changes retained for lagging subscribers. Large topics retain more, because resending their full
/// content is expensive.
const CHANGES_KEPT: usize = 128;
const ROWS_FOR_A_KEPT_CHANGE: usize = 8;
/// Average size budget per retained change. `CHANGES_BYTES_MAX` caps the total, because each change is sent as one
/// message and agents limit messages to 16 MiB.
const KEPT_CHANGE_BYTES: usize = 2 << 10;
const CHANGES_BYTES_MAX: usize = 8 << 20;
/// Time for which a topic without subscribers is retained, in case agents reconnect.
const IDLE_TTL: Duration = Duration::from_secs(30);
/// Throttles rereads. After each read, the feed sleeps for this multiple of the read's duration, so that a large topic
/// cannot saturate a core.
const PAUSE_FACTOR: u32 = 9;
/// Additional delay per subscriber between reads. It covers the cost of sending, so that a burst of changes is
/// coalesced when there are many agents.
const PAUSE_FOR_A_SUBSCRIBER: Duration = Duration::from_micros(100);
/// Maximum delay between reads of a changing topic.
const PAUSE_MAX: Duration = Duration::from_secs(1);

/// The set of a stream's topics that have pending updates.
#[derive(Debug, Default)]
pub(super) struct TopicNotifier {
    topics: Mutex<BTreeSet<u64>>,
    pub(super) ready: Notify,
}

impl TopicNotifier {
    pub(super) fn put(&self, id: u64) {
        self.topics.lock().insert(id);
        self.ready.notify_one();
    }

    pub(super) fn take(&self) -> Option<u64> {
        self.topics.lock().pop_first()
    }

    pub(super) fn forget(&self, id: u64) {
        self.topics.lock().remove(&id);
    }
}

/// The subscriber's version of the topic.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum SubscriberPosition {
    /// The version reported by the agent, as a content fingerprint (0 if it has no content) and a restore epoch.
    Reported { fingerprint: u64, epoch: u64 },
    /// The version most recently sent to the subscriber.
    Sent(u64),
}

/// The next update to send to a subscriber.
#[derive(Debug)]
pub(super) enum NextUpdate {
    /// There is nothing to send, because the topic has not been read yet or has not changed.
    Nothing,
    /// The subscriber already has the latest content, as of this index.
    Unchanged { version: u64, index: u64 },
    /// Incremental changes, in order.
    Changes {
        version: u64,
        frames: Vec<Bytes>,
        changed_millis: u64,
    },
    /// The topic's full content.
    Full { version: u64, parts: Arc<[Bytes]> },
    /// The topic depends on too many other rows.
    TooWide,
}

/// A topic with subscribers.
pub(super) struct TopicFeed {
    pub(super) topic: ViewTopic,
    /// The record fields that this feed's subscribers support.
    pub(super) schema: RecordSchema,
    state: Mutex<TopicState>,
}

#[derive(Default)]
struct TopicState {
    slice: Option<Arc<ViewSlice>>,
    too_wide: bool,
    /// Incremented with every change; 0 before the first read.
    version: u64,
    changes: VecDeque<(u64, ViewChange)>,
    changes_bytes: usize,
    /// Unix time of the newest change.
    changed_millis: u64,
    full: Option<Arc<[Bytes]>>,
    /// Detects whether a dependency has changed since the last read.
    probe: Option<WatchProbe>,
    subscribers: Vec<(u64, Weak<TopicNotifier>)>,
    /// Number of streams that are about to subscribe.
    pending_subscribers: usize,
}

impl TopicFeed {
    pub(super) fn new(topic: ViewTopic, schema: RecordSchema) -> Self {
        Self {
            topic,
            schema,
            state: Mutex::default(),
        }
    }

    /// Registers a pending subscriber, so that the feed is not dropped before it subscribes.
    pub(super) fn announce_subscriber(&self) {
        self.state.lock().pending_subscribers += 1;
    }

    /// Subscribes `mailbox`. It is notified immediately if the topic has been read before.
    pub(super) fn subscribe(&self, id: u64, mailbox: &Arc<TopicNotifier>) {
        let mut now = self.state.lock();
        now.pending_subscribers -= 1;
        now.subscribers.push((id, Arc::downgrade(mailbox)));
        if now.version > 0 || now.too_wide {
            mailbox.put(id);
        }
    }

    pub(super) fn unsubscribe(&self, id: u64, mailbox: &Arc<TopicNotifier>) {
        let mut now = self.state.lock();
        now.subscribers
            .retain(|(own, to)| *own != id || !std::ptr::eq(to.as_ptr(), Arc::as_ptr(mailbox)));
    }

    pub(super) fn has_subscribers(&self) -> bool {
        let mut now = self.state.lock();
        now.subscribers
            .retain(|(_, mailbox)| mailbox.strong_count() > 0);
        now.pending_subscribers > 0 || !now.subscribers.is_empty()
    }

    /// Returns the next update for a subscriber at position `has`.
    pub(super) fn next_update(&self, has: SubscriberPosition) -> NextUpdate {
        let mut now = self.state.lock();
        if now.too_wide {
            return NextUpdate::TooWide;
        }
        let version = now.version;
        let Some(slice) = &now.slice else {
            return NextUpdate::Nothing;
        };
        let index = slice.index();
        let epoch = slice.restore_epoch();
        let from = match has {
            SubscriberPosition::Sent(had) if had == version => return NextUpdate::Nothing,
            SubscriberPosition::Sent(had) => now
                .changes
                .binary_search_by_key(&(had + 1), |(to, _)| *to)
                .ok(),
            SubscriberPosition::Reported { epoch: of, .. } if of != epoch => None,
            SubscriberPosition::Reported { fingerprint, .. }
                if fingerprint == slice.fingerprint() =>
            {
                return NextUpdate::Unchanged { version, index };
            }
            SubscriberPosition::Reported { fingerprint, .. } => {
                let mut ring = now.changes.iter();
                ring.position(|(_, change)| change.base == fingerprint)
            }
        };
        if let Some(from) = from {
            let frames = now
                .changes
                .range(from..)
                .map(|(_, change)| change.frame.clone());
            let frames = frames.collect();
            return NextUpdate::Changes {
                version,
                frames,
                changed_millis: now.changed_millis,
            };
        }
        let slice = slice.clone();
        // Encode the full content once per version and share it between subscribers.
        let whole = now.full.get_or_insert_with(|| slice.encode_parts().into());
        let parts = whole.clone();
        NextUpdate::Full { version, parts }
    }

    /// Returns the index up to which a subscriber at `version` is complete, or `None` if the subscriber may be out of
    /// date. `announced` is the index up to which all watchers have been notified.
    pub(super) fn complete_until(&self, version: u64, announced: u64) -> Option<u64> {
        let now = self.state.lock();
        let slice = now.slice.as_ref().filter(|_| now.version == version)?;
        let woken = now.probe.as_ref().is_none_or(WatchProbe::is_woken);
        (!woken).then(|| slice.index().max(announced))
    }

    /// Stores the result of a read, and notifies the subscribers if the content has changed.
    fn publish(&self, slice: ViewSlice, watch: &TopicWatch, read_millis: u64) {
        let slice = Arc::new(slice);
        let mut now = self.state.lock();
        now.probe = Some(watch.probe());
        let change = match &now.slice {
            None => None,
            Some(before) => match slice.change_from(before) {
                None => {
                    // The content is unchanged, so only store the newer index and references.
                    now.slice = Some(slice);
                    return;
                }
                Some(_) if before.restore_epoch() != slice.restore_epoch() => None,
                Some(change) => Some(change),
            },
        };
        now.version += 1;
        now.changed_millis = read_millis;
        now.full = None;
        now.slice = Some(slice);
        let version = now.version;
        match change {
            Some(change) => now.add_change(version, change),
            // There is no incremental change from the previous content.
            None => {
                now.changes.clear();
                now.changes_bytes = 0;
            }
        }
        now.notify_subscribers();
    }

    fn too_wide(&self) {
        let mut now = self.state.lock();
        now.too_wide = true;
        now.notify_subscribers();
    }
}

impl TopicState {
    fn add_change(&mut self, version: u64, change: ViewChange) {
        self.changes_bytes += change.frame.len();
        self.changes.push_back((version, change));
        let rows = self.slice.as_ref().map_or(0, |slice| slice.row_count());
        let kept = CHANGES_KEPT.max(rows / ROWS_FOR_A_KEPT_CHANGE);
        let kept_bytes = CHANGES_BYTES_MAX.min(kept * KEPT_CHANGE_BYTES);
        while self.changes.len() > kept || self.changes_bytes > kept_bytes {
            let Some((_, oldest)) = self.changes.pop_front() else {
                break;
            };
            self.changes_bytes -= oldest.frame.len();
        }
    }

    fn notify_subscribers(&mut self) {
        self.subscribers.retain(|(id, mailbox)| {
            let mailbox = mailbox.upgrade();
            mailbox.map(|mailbox| mailbox.put(*id)).is_some()
        });
    }
}

/// Rereads the topic whenever a dependency changes, until the topic has no subscribers.
pub(super) async fn run(feed: Arc<TopicFeed>, shared: Arc<SubscriptionsInner>) {
    let mut topics = TopicSet::default();
    let mut stop = shared.stop.clone();
    loop {
        let begun = shared.clock.monotonic();
        let Some(watch) = read_topic(&feed, &shared, &mut topics) else {
            return retire_when_idle(&feed, &shared).await;
        };
        let took = shared.clock.monotonic().saturating_sub(begun);
        let subscribers = u32::try_from(feed.state.lock().subscribers.len()).unwrap_or(u32::MAX);
        let pause = took * PAUSE_FACTOR + PAUSE_FOR_A_SUBSCRIBER * subscribers;
        tokio::time::sleep(pause.min(PAUSE_MAX)).await;
        tokio::pin!(watch);
        loop {
            tokio::select! {
                biased;
                () = &mut watch => break,
                _ = stop.wait_for(|stop| *stop) => return,
                () = tokio::time::sleep(IDLE_TTL) => if shared.drop_unused_feed(&feed) {
                    return;
                },
            }
        }
    }
}

async fn retire_when_idle(feed: &Arc<TopicFeed>, shared: &Arc<SubscriptionsInner>) {
    let mut stop = shared.stop.clone();
    feed.too_wide();
    loop {
        tokio::select! {
            biased;
            _ = stop.wait_for(|stop| *stop) => return,
            () = tokio::time::sleep(IDLE_TTL) => if shared.drop_unused_feed(feed) {
                return;
            },
        }
    }
}

/// Reads the topic once, registering the watch before the read. Returns `None` if the topic has too many dependencies.
fn read_topic(
    feed: &TopicFeed,
    shared: &SubscriptionsInner,
    topics: &mut TopicSet,
) -> Option<TopicWatch> {
    let published = &shared.published;
    let read_millis = shared.clock.wall().get();
    loop {
        let watch = published.hub().watch(topics);
        let state = published.load();
        let before = feed.state.lock().slice.clone();
        let (slice, depends) = ViewSlice::for_schema(
            &state,
            &feed.topic,
            &feed.schema,
            before.as_deref(),
            &shared.expressions,
        )?;
        shared.metrics.looks.inc();
        if depends == *topics {
            feed.publish(slice, &watch, read_millis);
            return Some(watch);
        }
        *topics = depends;
    }
}
