//! Notifies readers, mainly blocking queries, when the data that they have read changes.
//!
//! To avoid missed updates, a reader must register its watch, re-read the latest state, and only then wait. The
//! publisher must store the new state before waking watchers. Every change is then either visible in the re-read or
//! wakes the reader.
//!
//! The hub maps topics to watchers, and stores a topic only while it is watched. It holds no catalog state and never
//! waits for a reader. It uses only [`std::task::Waker`], so it is independent of the async runtime.

use std::collections::BTreeMap;
use std::future::Future;
use std::ops::ControlFlow;
use std::pin::Pin;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Context, Poll, Waker};

use bytes::Bytes;

use crate::digest::WordHasher;
use crate::topics::{TopicSet, TouchedTopics, WatchTopic};

const SHARDS: usize = 32;

/// Registry of watchers, keyed by topic. Shared by all readers and the single publisher.
#[derive(Debug, Default)]
pub struct WatchHub {
    inner: Arc<WatchHubInner>,
}

#[derive(Debug)]
struct WatchHubInner {
    rows: [Mutex<TopicShard>; SHARDS],
    prefixes: Mutex<WatchedPrefixes>,
    slots: AtomicU64,
    watches: AtomicU64,
    wakes: AtomicU64,
    /// Catalog index of the newest state for which all affected watches have been woken.
    notified_index: AtomicU64,
}

impl Default for WatchHubInner {
    fn default() -> Self {
        Self {
            rows: std::array::from_fn(|_| Mutex::default()),
            prefixes: Mutex::default(),
            slots: AtomicU64::new(0),
            watches: AtomicU64::new(0),
            wakes: AtomicU64::new(0),
            notified_index: AtomicU64::new(0),
        }
    }
}

type TopicShard = BTreeMap<WatchTopic, TopicWatchers>;

/// Watched KV prefixes. Prefix lengths are tracked so that a written key is only looked up at lengths that are being
/// watched.
#[derive(Debug, Default)]
struct WatchedPrefixes {
    slots: BTreeMap<Bytes, TopicWatchers>,
    lengths: BTreeMap<usize, usize>,
}

/// The watchers of one topic, which a publish removes from the hub all at once.
///
/// `id` distinguishes this set from later sets for the same topic, so that dropping an already woken watch does not
/// deregister a newer watcher.
#[derive(Debug, Default)]
struct TopicWatchers {
    id: u64,
    watchers: Vec<Option<Arc<WatchSignal>>>,
    free: Vec<usize>,
}

/// Shared state of a watch. Fires once, when any of the watched topics first changes.
#[derive(Debug, Default)]
struct WatchSignal {
    fired: AtomicBool,
    /// The hub's `notified_index` when the signal fired.
    unchanged_until: AtomicU64,
    waker: Mutex<Option<Waker>>,
}

/// A future that resolves when a change to any of its topics is published after the watch was created. The watch is
/// deregistered on drop.
#[derive(Debug)]
#[must_use = "a watch does nothing unless it is awaited"]
pub struct TopicWatch {
    inner: Arc<WatchHubInner>,
    signal: Arc<WatchSignal>,
    registrations: Vec<WatchRegistration>,
}

#[derive(Debug)]
struct WatchRegistration {
    topic: WatchTopic,
    slot: u64,
    position: usize,
}

/// Statistics of a hub, for metrics.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct HubStats {
    /// Number of current watches.
    pub watches: u64,
    /// Number of topics with at least one watch.
    pub topics: usize,
    /// Total number of watches woken since the hub was created.
    pub wakes_total: u64,
}

impl WatchHub {
    /// Creates an empty hub.
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }

    /// Registers a watch on all of `topics`. To avoid missing a change, create the watch, re-read the latest state, and
    /// then await the watch. A watch with no topics never resolves.
    pub fn watch(&self, topics: &TopicSet) -> TopicWatch {
        let signal = Arc::new(WatchSignal::default());
        let registrations = topics
            .iter()
            .map(|topic| self.inner.register(topic, &signal))
            .collect();
        self.inner.watches.fetch_add(1, Ordering::Relaxed);
        TopicWatch {
            inner: self.inner.clone(),
            signal,
            registrations,
        }
    }

    /// Wakes the watchers of the changed topics. Must be called after the new state is visible to readers.
    pub fn publish(&self, touched: &TouchedTopics) {
        if touched.is_empty() {
            return;
        }
        let mut woken = Vec::new();
        if touched.is_everything() {
            self.inner.take_all(&mut woken);
        } else {
            self.inner.take(touched, &mut woken);
        }
        let unchanged_until = self.notified_index();
        let wakes = woken
            .iter()
            .flatten()
            .flatten()
            .filter(|signal| signal.fire(unchanged_until))
            .count();
        self.inner.wakes.fetch_add(wakes as u64, Ordering::Relaxed);
    }

    /// Records that all changes up to the catalog index `index` have been published.
    pub fn mark_notified(&self, index: u64) {
        self.inner.notified_index.fetch_max(index, Ordering::SeqCst);
    }

    /// Returns the highest index that was passed to [`Self::mark_notified`].
    #[must_use]
    pub fn notified_index(&self) -> u64 {
        self.inner.notified_index.load(Ordering::SeqCst)
    }

    /// Returns the number of active watches, without locking.
    #[must_use]
    pub fn watch_count(&self) -> u64 {
        self.inner.watches.load(Ordering::Relaxed)
    }

    /// Returns statistics for metrics. Briefly locks every shard.
    #[must_use]
    pub fn stats(&self) -> HubStats {
        let rows: usize = self
            .inner
            .rows
            .iter()
            .map(|shard| locked(shard).len())
            .sum();
        HubStats {
            watches: self.watch_count(),
            topics: rows + locked(&self.inner.prefixes).slots.len(),
            wakes_total: self.inner.wakes.load(Ordering::Relaxed),
        }
    }
}

type WatcherList = Vec<Option<Arc<WatchSignal>>>;

impl WatchHubInner {
    fn register(&self, topic: &WatchTopic, signal: &Arc<WatchSignal>) -> WatchRegistration {
        let new_id = || self.slots.fetch_add(1, Ordering::Relaxed);
        let (slot, position) = match topic {
            WatchTopic::Prefix(prefix) => {
                let prefixes = &mut *locked(&self.prefixes);
                let slot = prefixes.slots.entry(prefix.clone()).or_insert_with(|| {
                    *prefixes.lengths.entry(prefix.len()).or_default() += 1;
                    TopicWatchers::new(new_id())
                });
                (slot.id, slot.add(signal))
            }
            row => {
                let mut shard = locked(self.shard(row));
                let slot = shard
                    .entry(row.clone())
                    .or_insert_with(|| TopicWatchers::new(new_id()));
                (slot.id, slot.add(signal))
            }
        };
        WatchRegistration {
            topic: topic.clone(),
            slot,
            position,
        }
    }

    fn shard(&self, topic: &WatchTopic) -> &Mutex<TopicShard> {
        let mut fold = WordHasher::new();
        match topic {
            WatchTopic::Table(table) => fold.word(*table as u64),
            WatchTopic::Node(name)
            | WatchTopic::NodeId(name)
            | WatchTopic::Service(name)
            | WatchTopic::Session(name) => {
                fold.bytes(name.as_bytes());
            }
            WatchTopic::Key(key) | WatchTopic::Prefix(key) => fold.bytes(key),
            WatchTopic::ConfigKind(kind) => fold.bytes(kind.as_bytes()),
            WatchTopic::ConfigEntry(kind, name) | WatchTopic::Mesh(kind, name) => {
                fold.bytes(kind.as_bytes());
                fold.bytes(name.as_bytes());
            }
        }
        &self.rows[(fold.finish() % SHARDS as u64) as usize]
    }

    fn take(&self, touched: &TouchedTopics, woken: &mut Vec<WatcherList>) {
        for topic in touched.tables().map(WatchTopic::Table) {
            woken.extend(
                locked(self.shard(&topic))
                    .remove(&topic)
                    .map(|slot| slot.watchers),
            );
        }
        for topic in touched.rows() {
            woken.extend(
                locked(self.shard(topic))
                    .remove(topic)
                    .map(|slot| slot.watchers),
            );
            if let WatchTopic::Key(key) = topic {
                locked(&self.prefixes).take_prefixes_of(key, woken);
            }
        }
    }

    fn take_all(&self, woken: &mut Vec<WatcherList>) {
        for shard in &self.rows {
            woken.extend(
                std::mem::take(&mut *locked(shard))
                    .into_values()
                    .map(|slot| slot.watchers),
            );
        }
        let prefixes = std::mem::take(&mut *locked(&self.prefixes));
        woken.extend(prefixes.slots.into_values().map(|slot| slot.watchers));
    }

    fn deregister(&self, registration: &WatchRegistration) {
        match &registration.topic {
            WatchTopic::Prefix(prefix) => {
                let mut prefixes = locked(&self.prefixes);
                if prefixes
                    .slots
                    .get_mut(prefix)
                    .is_some_and(|slot| slot.remove(registration).is_break())
                {
                    prefixes.remove(prefix);
                }
            }
            row => {
                let mut shard = locked(self.shard(row));
                if shard
                    .get_mut(row)
                    .is_some_and(|slot| slot.remove(registration).is_break())
                {
                    shard.remove(row);
                }
            }
        }
    }
}

impl WatchedPrefixes {
    fn remove(&mut self, prefix: &Bytes) -> Option<TopicWatchers> {
        let slot = self.slots.remove(prefix)?;
        if let Some(count) = self.lengths.get_mut(&prefix.len()) {
            *count -= 1;
            if *count == 0 {
                self.lengths.remove(&prefix.len());
            }
        }
        Some(slot)
    }

    /// Removes the watchers of every prefix of `key`, and adds them to `woken`.
    fn take_prefixes_of(&mut self, key: &Bytes, woken: &mut Vec<WatcherList>) {
        let lengths: Vec<usize> = self
            .lengths
            .range(..=key.len())
            .map(|(length, _)| *length)
            .collect();
        for length in lengths {
            if self.slots.contains_key(&key[..length]) {
                woken.extend(self.remove(&key.slice(..length)).map(|slot| slot.watchers));
            }
        }
    }
}

impl TopicWatchers {
    fn new(id: u64) -> Self {
        Self {
            id,
            ..Self::default()
        }
    }

    fn add(&mut self, signal: &Arc<WatchSignal>) -> usize {
        if let Some(position) = self.free.pop() {
            self.watchers[position] = Some(signal.clone());
            return position;
        }
        self.watchers.push(Some(signal.clone()));
        self.watchers.len() - 1
    }

    /// Removes a watcher. Returns `Break` if no watchers remain.
    fn remove(&mut self, registration: &WatchRegistration) -> ControlFlow<()> {
        if self.id != registration.slot {
            return ControlFlow::Continue(());
        }
        if self
            .watchers
            .get_mut(registration.position)
            .and_then(Option::take)
            .is_some()
        {
            self.free.push(registration.position);
        }
        if self.free.len() == self.watchers.len() {
            ControlFlow::Break(())
        } else {
            ControlFlow::Continue(())
        }
    }
}

impl WatchSignal {
    /// Wakes the watch unless it has already fired. Returns `true` if this call woke the watch.
    fn fire(&self, unchanged_until: u64) -> bool {
        // There is only one publisher, so no other thread sets the flag between this check and the store.
        if self.fired.load(Ordering::Acquire) {
            return false;
        }
        self.unchanged_until
            .store(unchanged_until, Ordering::Relaxed);
        self.fired.store(true, Ordering::SeqCst);
        if let Some(waker) = locked(&self.waker).take() {
            waker.wake();
        }
        true
    }
}

impl TopicWatch {
    /// Returns `true` if the watch has been woken. A new state may become visible shortly before the watch is woken.
    #[must_use]
    pub fn is_woken(&self) -> bool {
        self.signal.fired.load(Ordering::SeqCst)
    }

    /// Returns a catalog index up to which none of the topics has changed since the watch was created. A reader that
    /// looks for changes can skip the states up to this index.
    #[must_use]
    pub fn unchanged_until(&self) -> u64 {
        // Read the hub's index first. The publisher raises it only after waking the affected watches.
        let notified = self.inner.notified_index.load(Ordering::SeqCst);
        if self.is_woken() {
            self.signal.unchanged_until.load(Ordering::Relaxed)
        } else {
            notified
        }
    }

    /// Returns a handle that can check whether the watch was woken, even after the watch has been moved.
    #[must_use]
    pub fn probe(&self) -> WatchProbe {
        WatchProbe(self.signal.clone())
    }
}

/// Checks whether a [`TopicWatch`] has been woken, without owning it.
#[derive(Clone, Debug)]
pub struct WatchProbe(Arc<WatchSignal>);

impl WatchProbe {
    /// Equivalent to [`TopicWatch::is_woken`].
    #[must_use]
    pub fn is_woken(&self) -> bool {
        self.0.fired.load(Ordering::SeqCst)
    }
}

impl Future for TopicWatch {
    type Output = ();

    fn poll(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<()> {
        if self.signal.fired.load(Ordering::Acquire) {
            return Poll::Ready(());
        }
        {
            let mut waker = locked(&self.signal.waker);
            if !waker
                .as_ref()
                .is_some_and(|waker| waker.will_wake(context.waker()))
            {
                *waker = Some(context.waker().clone());
            }
        }
        // Check again to avoid a lost wakeup if the signal fired before the waker was stored.
        if self.signal.fired.load(Ordering::Acquire) {
            Poll::Ready(())
        } else {
            Poll::Pending
        }
    }
}

impl Drop for TopicWatch {
    fn drop(&mut self) {
        for registration in &self.registrations {
            self.inner.deregister(registration);
        }
        self.inner.watches.fetch_sub(1, Ordering::Relaxed);
    }
}

fn locked<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
