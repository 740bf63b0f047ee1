//! Applies Raft log commands to the [`Catalog`], the working copy of the replicated state.
//!
//! The state is a pure function of the log, so that all replicas compute the same results. Code in this module must not
//! read a clock or configuration, or depend on hash iteration order.

pub(crate) mod acl;
pub(crate) mod acme;
pub(crate) mod cluster;
pub(crate) mod config_entry;
pub(crate) mod coordinate;
pub(crate) mod deregister;
pub(crate) mod intention;
pub(crate) mod join_token;
pub(crate) mod key_expiry;
mod key_history;
pub(crate) mod kv;
pub(crate) mod machine;
pub(crate) mod mesh_ca;
pub(crate) mod migration;
pub(crate) mod namespace;
mod namespace_grant;
pub(crate) mod peering;
pub(crate) mod prepared_query;
pub(crate) mod recover;
pub(crate) mod register;
pub(crate) mod restore;
pub(crate) mod revoke;
pub(crate) mod session;
pub(crate) mod txn;
mod version;

use std::collections::VecDeque;
use std::io::Read;
use std::sync::Arc;

use weft_proto::ids::{CatalogIndex, LogIndex, UnixMillis};
use weft_proto::v1::{self, outcome, stamped::Command};

use crate::changed_records::change::RecordChange;
use crate::changed_records::rows::ChangedRows;
use crate::cluster_version::CLUSTER_VERSION_MAX;
use crate::record::{HASH_FORM, SnapshotRecord};
use crate::refusal::{CatalogCommandResult, invalid};
use crate::rows::StateChange;
use crate::snapshot::{self, SnapshotError};
use crate::state::CatalogState;
use crate::topics::TouchedTopics;

pub use version::{
    ACL_MIN_VERSION, ACME_PROFILE_MIN_VERSION, CA_PROVIDERS_MIN_VERSION, CANARY_MIN_VERSION,
    FINALIZE_HINT, NODE_REPLACEMENT_MIN_VERSION, PEERING_MIN_VERSION, RECOVERY_KEY_MIN_VERSION,
    REVOCATION_MIN_VERSION, SEALED_KEYS_MIN_VERSION, TOKEN_SECRETS_MIN_VERSION,
    required_cluster_version, version_refusal,
};

/// Number of recent state hashes that a replica keeps for comparison with the leader's.
pub const HASHES_KEPT_MAX: usize = 4_096;

/// Index base of a new cluster. Reads before the first command return index 1, so the first command (at log index 1 or
/// later) must receive a catalog index above 1.
const BASE_AT_START: u64 = 1;

/// A fatal error. The server must stop applying entries, because its state would diverge from the other replicas.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum ApplyError {
    /// The entry contains no command that this build supports. The state is unchanged, and a newer build is required.
    #[error("entry {index} holds a command this version does not know: install a newer weft")]
    UnknownCommand {
        /// Position in the log.
        index: LogIndex,
    },
    /// The entry raises the cluster to a version that this build does not support. The state is unchanged.
    #[error(
        "entry {index} raises the cluster to version {version}, this binary supports up to {CLUSTER_VERSION_MAX}: install a newer weft"
    )]
    ClusterVersion {
        /// Position in the log.
        index: LogIndex,
        /// The requested version.
        version: u32,
    },
    /// This replica's state has diverged from the quorum. The entry was not applied, and the replica must be rebuilt.
    #[error(
        "state diverged at catalog index {at}: ours {ours:#018x}, the leader's {theirs:#018x}; wipe this server's data and rejoin"
    )]
    Diverged {
        /// Catalog index at which the state hashes were compared.
        at: CatalogIndex,
        /// Hash of this replica's state.
        ours: u64,
        /// Hash that the leader sent.
        theirs: u64,
    },
    /// An entry was applied twice or out of order, which indicates a bug in the caller. The state is unchanged.
    #[error("entry {index} was applied out of order: the last catalog index is {last}")]
    OutOfOrder {
        /// Position in the log.
        index: LogIndex,
        /// Catalog index of the last applied entry.
        last: CatalogIndex,
    },
}

/// The working copy of the replicated state: applies commands and publishes immutable snapshots.
#[derive(Clone, Debug)]
pub struct Catalog {
    state: CatalogState,
    touched: TouchedTopics,
    /// Previous values of the rows that the last command changed.
    rows: ChangedRows,
    /// Recent `(catalog index, state hash)` pairs, used to verify `StateHash` commands. Not replicated, and empty after
    /// a restart.
    hashes: VecDeque<(u64, u64)>,
}

impl Default for Catalog {
    fn default() -> Self {
        Self::new()
    }
}

impl Catalog {
    /// Creates an empty catalog.
    #[must_use]
    pub fn new() -> Self {
        let mut state = CatalogState::default();
        state.scalars.base = BASE_AT_START;
        Self {
            state,
            touched: TouchedTopics::default(),
            rows: ChangedRows::default(),
            hashes: VecDeque::new(),
        }
    }

    /// Creates a catalog from an existing state.
    pub(crate) fn from_state(state: CatalogState) -> Self {
        Self {
            state,
            ..Self::new()
        }
    }

    /// Reads a snapshot into a new catalog.
    ///
    /// # Errors
    ///
    /// Returns a [`SnapshotError`] that identifies the failing frame, offset and record.
    pub fn read_snapshot(from: &mut impl Read) -> Result<Self, SnapshotError> {
        Self::from_records(snapshot::records(from)?)
    }

    /// Like [`Catalog::read_snapshot`], but consumes the output of [`snapshot::records`], which may be produced on
    /// another thread.
    pub fn from_records(
        records: impl Iterator<Item = Result<SnapshotRecord, SnapshotError>>,
    ) -> Result<Self, SnapshotError> {
        let mut catalog = Self {
            state: snapshot::rebuild(records)?,
            ..Self::new()
        };
        catalog.touched.touch_everything();
        Ok(catalog)
    }

    /// Applies one command and returns its result.
    ///
    /// An invalid client request is not an error: it is reported as a rejection in the [`v1::Outcome`] and leaves the
    /// state unchanged.
    ///
    /// # Errors
    ///
    /// Returns an [`ApplyError`] if the entry cannot be applied safely. The server role must then stop.
    pub fn apply(
        &mut self,
        log_index: LogIndex,
        stamped: &v1::Stamped,
    ) -> Result<v1::Outcome, ApplyError> {
        let command = stamped
            .command
            .as_ref()
            .ok_or(ApplyError::UnknownCommand { index: log_index })?;
        let index = self.next_index(log_index)?;
        self.check_invariants(log_index, command)?;
        let scalars = &mut self.state.scalars;
        scalars.index = index;
        let passed = stamped.at_millis.saturating_sub(scalars.cluster_time);
        scalars.cluster_time += passed;
        key_expiry::discount_leaderless_time(&mut self.state, command, stamped.term, passed);
        self.rows.clear();
        let outcome = self.execute(log_index, stamped, command, passed);
        self.record_hash();
        Ok(outcome)
    }

    /// Returns a snapshot of the current state, and the topics that changed since the last call.
    pub fn publish(&mut self) -> (Arc<CatalogState>, TouchedTopics) {
        (
            Arc::new(self.state.clone()),
            std::mem::take(&mut self.touched),
        )
    }

    /// Like [`Catalog::publish`], but marks all topics as changed so that every watcher wakes. Call this after
    /// replacing the whole state.
    pub fn publish_everything(&mut self) -> (Arc<CatalogState>, TouchedTopics) {
        self.touched.touch_everything();
        self.publish()
    }

    /// Returns the changes that the last command made to nodes, services and checks.
    pub(crate) fn take_row_changes(&mut self) -> Vec<RecordChange> {
        let mut changes = Vec::new();
        self.rows.take_changes(&self.state, &mut changes);
        changes
    }

    /// Returns the working copy of the state.
    #[must_use]
    pub const fn state(&self) -> &CatalogState {
        &self.state
    }

    /// Returns the catalog index and state hash for each command applied after `index`, in order. Only the last
    /// [`HASHES_KEPT_MAX`] hashes are available.
    pub fn hashes_after(&self, index: u64) -> impl Iterator<Item = (u64, u64)> + '_ {
        let from = self.hashes.partition_point(|(at, _)| *at <= index);
        self.hashes.range(from..).copied()
    }

    fn next_index(&self, log_index: LogIndex) -> Result<u64, ApplyError> {
        let last = self.state.scalars.index;
        let index = self.state.scalars.base.saturating_add(log_index.get());
        if index <= last && last > 0 {
            return Err(ApplyError::OutOfOrder {
                index: log_index,
                last: CatalogIndex(last),
            });
        }
        Ok(index)
    }

    /// Checks, before any state is modified, that applying the entry will not make this replica diverge from the other
    /// replicas.
    fn check_invariants(&self, index: LogIndex, command: &Command) -> Result<(), ApplyError> {
        match command {
            Command::ClusterVersion(command) if command.version > CLUSTER_VERSION_MAX => {
                Err(ApplyError::ClusterVersion {
                    index,
                    version: command.version,
                })
            }
            // Hashes computed with a different hash format cannot be compared.
            Command::StateHash(command) if command.hash_form != HASH_FORM => Ok(()),
            Command::StateHash(command) => match self.hash_at(command.at_index) {
                Some(ours) if ours != command.hash => Err(ApplyError::Diverged {
                    at: CatalogIndex(command.at_index),
                    ours,
                    theirs: command.hash,
                }),
                _ => Ok(()),
            },
            _ => Ok(()),
        }
    }

    fn execute(
        &mut self,
        log_index: LogIndex,
        stamped: &v1::Stamped,
        command: &Command,
        passed: u64,
    ) -> v1::Outcome {
        let verdict = in_default_scope(stamped)
            .and_then(|()| self.dispatch(log_index, stamped, command, passed));
        // Read the index again: a restore may have changed it.
        outcome_of(self.state.scalars.index, verdict)
    }

    /// Dispatches a command to its handler. `passed` is the cluster time elapsed since the previous entry, in
    /// milliseconds.
    fn dispatch(
        &mut self,
        log_index: LogIndex,
        stamped: &v1::Stamped,
        command: &Command,
        passed: u64,
    ) -> CatalogCommandResult {
        let index = self.state.scalars.index;
        let now = UnixMillis(self.state.scalars.cluster_time);
        let term = stamped.term;
        let mut change = StateChange {
            state: &mut self.state,
            touched: &mut self.touched,
            rows: Some(&mut self.rows),
            index,
            stale_nodes: None,
            is_rebuild: false,
            author: Some(&stamped.accessor),
        };
        match command {
            Command::Register(command) => register::register(&mut change, command)
                .inspect(|_| machine::record_registration(&mut change, command)),
            Command::Machine(command) => machine::command(&mut change, now, command),
            Command::Deregister(command) => deregister::deregister(&mut change, now, command),
            Command::Kv(command) => kv::command(&mut change, now, command),
            Command::KvExpire(_) => Ok(key_expiry::expire(&mut change, now)),
            Command::SessionCreate(command) => session::create(&mut change, now, command),
            Command::SessionDestroy(command) => session::destroy(&mut change, now, command),
            Command::SessionRenew(command) => session::renew(&mut change, now, command),
            Command::SessionExpire(command) => session::expire(&mut change, now, command),
            Command::Intention(command) => intention::command(&mut change, command),
            Command::RevokeNode(command) => revoke::command(&mut change, now, command),
            Command::Txn(command) => txn::transact(&mut change, now, command),
            Command::TombstoneReap(command) => cluster::reap(&mut change, now, command),
            Command::ClusterVersion(command) => cluster::version(&mut change, command),
            Command::RestoreBegin(command) => restore::begin(&mut change, command),
            Command::RestoreChunk(command) => restore::chunk(&mut change, command),
            Command::RestoreCommit(command) => restore::commit(&mut change, log_index, command),
            Command::RestoreAbort(command) => restore::abort(&mut change, command),
            Command::LeaderStart(start) => {
                cluster::set_cluster_id_once(&mut change, &start.cluster_id);
                if version::only_advances_time(start) {
                    session::extend_lock_delays(&mut change, now, passed);
                }
                session::restart_ttls(&mut change, now, term)
            }
            Command::StateHash(_) => Ok(crate::refusal::unit()),
            Command::ServerKey(command) => cluster::server_key(&mut change, command),
            Command::Autopilot(command) => cluster::autopilot(&mut change, command),
            Command::ConfigEntry(command) => config_entry::command(&mut change, command),
            Command::ConfigEntries(batch) => config_entry::batch(&mut change, batch),
            Command::PreparedQuery(command) => prepared_query::command(&mut change, command),
            Command::Coordinates(command) => coordinate::batch(&mut change, command),
            Command::JoinToken(command) => join_token::command(&mut change, now, command),
            Command::MeshCa(command) => mesh_ca::command(&mut change, command),
            Command::Acl(command) => acl::command(&mut change, now, command),
            Command::ClusterCa(command) => cluster::ca(&mut change, command),
            Command::Migration(command) => migration::command(&mut change, now, command),
            Command::Namespace(command) => namespace::command(&mut change, command),
            Command::Acme(command) => acme::command(&mut change, command),
            Command::Peering(command) => peering::command(&mut change, now, command),
        }
    }

    fn record_hash(&mut self) {
        if self.hashes.len() == HASHES_KEPT_MAX {
            self.hashes.pop_front();
        }
        self.hashes
            .push_back((self.state.scalars.index, self.state.hash()));
    }

    fn hash_at(&self, index: u64) -> Option<u64> {
        let at = self
            .hashes
            .binary_search_by_key(&index, |(index, _)| *index)
            .ok()?;
        self.hashes.get(at).map(|(_, hash)| *hash)
    }
}

fn outcome_of(index: u64, verdict: CatalogCommandResult) -> v1::Outcome {
    let result = verdict.unwrap_or_else(outcome::Result::Refusal);
    v1::Outcome {
        index,
        result: Some(result),
    }
}

fn in_default_scope(stamped: &v1::Stamped) -> Result<(), v1::Refusal> {
    let Some(scope) = &stamped.scope else {
        return Ok(());
    };
    let default = |text: &str| text.is_empty() || text.eq_ignore_ascii_case("default");
    if default(&scope.partition) && default(&scope.namespace) && scope.peer.is_empty() {
        return Ok(());
    }
    Err(invalid(
        "scope.unsupported",
        format!(
            "a command applies to the default scope, not to {:?}/{:?}/{:?}",
            scope.partition, scope.namespace, scope.peer
        ),
    ))
}
