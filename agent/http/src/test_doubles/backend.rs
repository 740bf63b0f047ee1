//! An in-process catalog backend for tests.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use arc_swap::ArcSwap;
use async_trait::async_trait;
use parking_lot::Mutex;
use weft_catalog::{Catalog, CatalogState, WatchHub};
use weft_cluster::{
    Backend, NodeFollowGuard, ReadConsistency, ReadError, StateFreshness, TokenDirectory,
    WriteError,
};
use weft_proto::ids::LogIndex;
use weft_proto::v1;

/// A catalog backend without Raft, which applies and publishes every write immediately.
pub(crate) struct TestBackend {
    catalog: Mutex<(Catalog, u64)>,
    state: ArcSwap<CatalogState>,
    hub: WatchHub,
    /// Simulated concurrent write, applied just before the next write.
    pub(crate) overtaking: Mutex<Option<v1::stamped::Command>>,
    pub(crate) leaderless: AtomicBool,
    pub(crate) barriers: AtomicU64,
    /// The leader's term while it holds a lease, or 0 if there is no lease.
    pub(crate) lease_term: AtomicU64,
    pub(crate) last_contact_millis: AtomicU64,
}

impl TestBackend {
    pub(crate) fn new() -> Self {
        Self::with_catalog(Catalog::new(), 0)
    }

    /// Creates a backend from an existing `catalog` to which `writes` writes have already been applied.
    pub(crate) fn with_catalog(mut catalog: Catalog, writes: u64) -> Self {
        let (state, _) = catalog.publish();
        Self {
            catalog: Mutex::new((catalog, writes)),
            state: ArcSwap::new(state),
            hub: WatchHub::new(),
            overtaking: Mutex::default(),
            leaderless: AtomicBool::new(false),
            barriers: AtomicU64::new(0),
            lease_term: AtomicU64::new(0),
            last_contact_millis: AtomicU64::new(0),
        }
    }

    pub(crate) fn apply(&self, command: v1::stamped::Command) -> v1::Outcome {
        let mut guard = self.catalog.lock();
        guard.1 += 1;
        let index = guard.1;
        let stamped = v1::Stamped {
            at_millis: index * 1_000,
            term: 1,
            command: Some(command),
            ..Default::default()
        };
        // openraft log indexes start at 0.
        let outcome = guard
            .0
            .apply(LogIndex(index - 1), &stamped)
            .expect("a test writes known commands");
        let (state, touched) = guard.0.publish();
        let published = state.index().get();
        self.state.store(state);
        self.hub.publish(&touched);
        self.hub.mark_notified(published);
        outcome
    }

    pub(crate) fn writes(&self) -> u64 {
        self.catalog.lock().1
    }

    pub(crate) fn watches(&self) -> usize {
        usize::try_from(self.hub.stats().watches).expect("a test has few watches")
    }

    /// Returns the total number of watches woken by writes. The count is updated before the write's response is sent.
    pub(crate) fn wakes(&self) -> u64 {
        self.hub.stats().wakes_total
    }
}

#[async_trait]
impl Backend for TestBackend {
    async fn write(&self, command: v1::stamped::Command) -> Result<v1::Outcome, WriteError> {
        if self.leaderless.load(Ordering::Relaxed) {
            return Err(WriteError::NoLeader);
        }
        let overtaking = self.overtaking.lock().take();
        overtaking.map(|command| self.apply(command));
        Ok(self.apply(command))
    }

    async fn barrier(&self, consistency: ReadConsistency) -> Result<StateFreshness, ReadError> {
        let leaderless = self.leaderless.load(Ordering::Relaxed);
        if consistency != ReadConsistency::Stale {
            self.barriers.fetch_add(1, Ordering::Relaxed);
            if leaderless {
                return Err(ReadError::NoLeader);
            }
        }
        let last_contact = Duration::from_millis(self.last_contact_millis.load(Ordering::Relaxed));
        Ok(StateFreshness {
            known_leader: !leaderless,
            last_contact,
        })
    }

    fn begin_lease_read(&self) -> Option<u64> {
        Some(self.lease_term.load(Ordering::Relaxed)).filter(|term| *term != 0)
    }

    /// Ends a lease read. A pending concurrent write is treated as a write by a new leader, which invalidates the
    /// lease.
    fn end_lease_read(&self, term: u64) -> bool {
        if let Some(command) = self.overtaking.lock().take() {
            self.apply(command);
            self.lease_term.store(0, Ordering::Relaxed);
        }
        self.lease_term.load(Ordering::Relaxed) == term
    }

    fn report_coordinate(&self, coordinate: v1::Coordinate) -> Result<(), WriteError> {
        if self.leaderless.load(Ordering::Relaxed) {
            return Err(WriteError::Overloaded("too many wait".to_owned()));
        }
        let coordinates = vec![coordinate];
        self.apply(v1::stamped::Command::Coordinates(v1::CoordinateBatch {
            coordinates,
        }));
        Ok(())
    }

    async fn follow(&self, _node: &str) -> Result<NodeFollowGuard, ReadError> {
        self.barrier(ReadConsistency::Default).await?;
        Ok(Box::new(()))
    }

    fn state(&self) -> Arc<CatalogState> {
        self.state.load_full()
    }

    fn hub(&self) -> &WatchHub {
        &self.hub
    }
}

/// Resolves tokens from the catalog, as a server does.
pub(crate) struct StateDirectory(pub(crate) Arc<TestBackend>);

#[async_trait]
impl TokenDirectory for StateDirectory {
    async fn resolve_token(
        &self,
        secret_hash: &[u8],
    ) -> Result<Option<v1::AclResolvedToken>, ReadError> {
        Ok(self.0.state().resolve_token(secret_hash, "dc1"))
    }

    fn acl_index(&self) -> Option<u64> {
        Some(self.0.state().acl_index())
    }
}
