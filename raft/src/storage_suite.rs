//! Runs openraft's storage test suite against each log store.
//!
//! This is a unit test module because the crate does not export its openraft types.

use std::io;
use std::path::Path;
use std::sync::Arc;

use openraft::StorageError;
use openraft::testing::log::{StoreBuilder, Suite};
use weft_proto::clock::SystemClock;

use crate::applier::ApplyProgress;
use crate::log::{LogStore, MemoryLog, SledLog, SledOptions, WalOptions, WriteAheadLog};
use crate::metrics::RaftMetrics;
use crate::peer::RaftId;
use crate::snapshot::SnapshotStore;
use crate::state_machine::{CommittedEntry, FatalError, FrozenState, StateMachine};
use crate::state_machine_adapter::{MachineDependencies, StateMachineAdapter};
use crate::storage::LogAdapter;
use crate::types::{StoredMembership, Types};

impl From<u64> for RaftId {
    fn from(n: u64) -> Self {
        Self(uuid::Uuid::from_u128(u128::from(n)))
    }
}

/// A state machine that counts the applied entries.
#[derive(Default)]
struct CountingMachine(u64);

impl StateMachine for CountingMachine {
    fn apply(&mut self, batch: &[CommittedEntry]) -> Result<Vec<bytes::Bytes>, FatalError> {
        self.0 += batch.len() as u64;
        Ok(vec![bytes::Bytes::new(); batch.len()])
    }

    fn freeze(&mut self) -> Box<dyn FrozenState> {
        Box::new(CountingMachine(self.0))
    }

    fn restore(&mut self, from: &mut dyn io::Read) -> Result<(), FatalError> {
        let mut bytes = [0; 8];
        from.read_exact(&mut bytes)
            .map_err(|cause| FatalError(cause.to_string()))?;
        self.0 = u64::from_be_bytes(bytes);
        Ok(())
    }
}

impl FrozenState for CountingMachine {
    fn write(self: Box<Self>, to: &mut dyn io::Write) -> io::Result<()> {
        to.write_all(&self.0.to_be_bytes())
    }
}

struct SuiteStoreBuilder(fn(&Path) -> Arc<dyn LogStore>);

impl StoreBuilder<Types, LogAdapter, StateMachineAdapter, tempfile::TempDir> for SuiteStoreBuilder {
    async fn build(
        &self,
    ) -> Result<(tempfile::TempDir, LogAdapter, StateMachineAdapter), StorageError<Types>> {
        let dir = tempfile::tempdir().unwrap();
        let store = (self.0)(dir.path());
        let clock = Arc::new(SystemClock::new());
        let snapshots = SnapshotStore::open(Some(dir.path().join("snapshots"))).unwrap();
        let metrics = Arc::new(RaftMetrics::new());
        let shared = MachineDependencies {
            snapshots: Arc::new(snapshots),
            progress: Arc::new(ApplyProgress::new(0, 0)),
            metrics: Arc::clone(&metrics),
            clock: clock.clone(),
        };
        let machine = StateMachineAdapter::start(
            CountingMachine::default(),
            None,
            StoredMembership::default(),
            shared,
        )
        .unwrap();
        let log = LogAdapter::new(store, 1024 * 1024, metrics, clock, Arc::default());
        Ok((dir, log, machine))
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn memory_log_passes_openraft_storage_suite() {
    Suite::test_all(SuiteStoreBuilder(|_| Arc::new(MemoryLog::new())))
        .await
        .unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn wal_passes_openraft_storage_suite() {
    let wal = |dir: &Path| -> Arc<dyn LogStore> {
        let options = WalOptions {
            segment_bytes: 64 * 1024,
            ..WalOptions::default()
        };
        Arc::new(WriteAheadLog::open_dir(&dir.join("wal"), options).unwrap())
    };
    Suite::test_all(SuiteStoreBuilder(wal)).await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn sled_log_passes_openraft_storage_suite() {
    let sled = |dir: &Path| -> Arc<dyn LogStore> {
        Arc::new(SledLog::open_dir(&dir.join("sled"), SledOptions::default()).unwrap())
    };
    Suite::test_all(SuiteStoreBuilder(sled)).await.unwrap();
}
