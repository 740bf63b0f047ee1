//! The replicated state machine, which connects Raft to the catalog.
//!
//! It decodes committed entries, publishes the state once per applied batch, and freezes the state for snapshots.
//! Results never depend on a clock: the only clock reading is used to anchor cluster time.

use std::io;
use std::sync::Arc;

use bytes::Bytes;
use prost::Message;
use weft_catalog::{ApplyError, CLUSTER_VERSION_MAX, Catalog, CatalogState, RecordProbe};
use weft_proto::clock::Clock;
use weft_proto::ids::LogIndex;
use weft_proto::v1;
use weft_raft::{CommittedEntry, FatalError, FrozenState, StateMachine};

use crate::changes::RecentChanges;
use crate::metrics::ServerMetrics;
use crate::state_machine::fast_apply;
use crate::state_machine::parallel_restore;
use crate::state_machine::published::PublishedState;
use crate::state_machine::state_hashes::StateHashes;
use crate::time::cluster_time::ClusterTime;

/// Applies committed entries to the catalog and publishes the result.
pub(crate) struct CatalogStateMachine {
    catalog: Catalog,
    published: Arc<PublishedState>,
    time: Arc<ClusterTime>,
    clock: Arc<dyn Clock>,
    metrics: Arc<ServerMetrics>,
    hashes: Arc<StateHashes>,
    changes: Arc<RecentChanges>,
}

impl CatalogStateMachine {
    pub(crate) fn new(
        catalog: Catalog,
        published: Arc<PublishedState>,
        time: Arc<ClusterTime>,
        clock: Arc<dyn Clock>,
        metrics: Arc<ServerMetrics>,
        hashes: Arc<StateHashes>,
        changes: Arc<RecentChanges>,
    ) -> Self {
        Self {
            catalog,
            published,
            time,
            clock,
            metrics,
            hashes,
            changes,
        }
    }

    /// Returns the state after the last applied entry.
    pub(crate) const fn state(&self) -> &CatalogState {
        self.catalog.state()
    }

    /// See [`Catalog::recover`]. Must only be called while the server is stopped.
    pub(crate) fn recover(&mut self) {
        self.catalog.recover();
    }

    fn apply_one(&mut self, entry: &CommittedEntry) -> Result<Bytes, FatalError> {
        #[cfg_attr(not(test), expect(unused_mut, reason = "tests tamper with it"))]
        let mut stamped = v1::Stamped::decode(entry.body.clone()).map_err(|cause| {
            FatalError(format!(
                "log entry {} is not a command this version can read: {cause}; upgrade this server",
                entry.index
            ))
        })?;
        #[cfg(test)]
        tamper(&self.hashes, &mut stamped);
        let command = stamped.command.as_ref();
        let probe = command.and_then(|command| RecordProbe::new(self.catalog.state(), command));
        let outcome = self
            .catalog
            .apply(LogIndex(entry.index), &stamped)
            .map_err(|cause| self.fatal(entry.index, &cause))?;
        self.changes
            .record(&stamped, probe, &outcome, &mut self.catalog);
        let cluster = self.catalog.state().cluster_time();
        self.time
            .record_applied(entry.term, cluster, self.clock.monotonic());
        self.metrics.applied(&stamped);
        Ok(Bytes::from(outcome.encode_to_vec()))
    }

    fn fatal(&self, log_index: u64, cause: &ApplyError) -> FatalError {
        if let ApplyError::Diverged { at, ours, theirs } = cause {
            self.metrics.state_mismatch();
            tracing::error!(
                reason = "state.mismatch", catalog.index = at.get(),
                ours = %format_args!("{ours:#018x}"), theirs = %format_args!("{theirs:#018x}"),
                "this server's state differs from that of a quorum"
            );
        }
        FatalError(format!("log entry {log_index}: {cause}"))
    }
}

/// Corrupts the next KV value that is written, if a test has requested it.
#[cfg(test)]
fn tamper(hashes: &StateHashes, stamped: &mut v1::Stamped) {
    use std::sync::atomic::Ordering;
    if let Some(v1::stamped::Command::Kv(put)) = &mut stamped.command
        && let Some(entry) = &mut put.entry
        && hashes.tamper.swap(false, Ordering::SeqCst)
    {
        entry.value = Bytes::from_static(b"another");
    }
}

impl StateMachine for CatalogStateMachine {
    fn apply(&mut self, batch: &[CommittedEntry]) -> Result<Vec<Bytes>, FatalError> {
        let replies = batch
            .iter()
            .map(|entry| self.apply_one(entry))
            .collect::<Result<Vec<_>, _>>()?;
        self.hashes.record(&self.catalog);
        let (state, touched) = self.catalog.publish();
        self.published.store(state, &touched);
        Ok(replies)
    }

    fn is_light(&self, body: &[u8]) -> bool {
        fast_apply::is_fast_to_apply(body, self.published.hub().watch_count())
    }

    fn freeze(&mut self) -> Box<dyn FrozenState> {
        Box::new(FrozenCatalog(self.catalog.state().clone()))
    }

    fn restore(&mut self, from: &mut dyn io::Read) -> Result<(), FatalError> {
        let catalog = catalog_from_snapshot(from, self.catalog.state()).map_err(FatalError)?;
        let old = std::mem::replace(&mut self.catalog, catalog);
        self.hashes.clear();
        self.changes.clear(self.catalog.state());
        let (term, cluster) = {
            let state = self.catalog.state();
            (state.leader_term().get(), state.cluster_time())
        };
        self.time
            .record_applied(term, cluster, self.clock.monotonic());
        let (state, touched) = self.catalog.publish_everything();
        self.published.store(state, &touched);
        // Freeing a large tree is slow, so do it off the apply thread.
        std::thread::spawn(move || drop(old));
        Ok(())
    }
}

/// Builds the catalog that replaces `old` from a snapshot.
///
/// Fails if the snapshot is corrupt or requires a newer version.
pub(crate) fn catalog_from_snapshot(
    from: &mut dyn io::Read,
    old: &CatalogState,
) -> Result<Catalog, String> {
    let catalog = parallel_restore::read_snapshot(&mut io::BufReader::new(from), old)
        .map_err(|cause| format!("snapshot cannot be restored: {cause}"))?;
    let version = catalog.state().cluster_version();
    if version > CLUSTER_VERSION_MAX {
        return Err(format!(
            "the cluster is at version {version}, this binary supports up to {CLUSTER_VERSION_MAX}: install a newer weft"
        ));
    }
    Ok(catalog)
}

struct FrozenCatalog(CatalogState);

impl FrozenState for FrozenCatalog {
    fn write(self: Box<Self>, to: &mut dyn io::Write) -> io::Result<()> {
        let mut to = io::BufWriter::new(to);
        weft_catalog::snapshot::write(&self.0, &mut to).map_err(io::Error::other)?;
        io::Write::flush(&mut to)
    }
}
