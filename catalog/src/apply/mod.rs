//! Applying commands: the state as a pure function of the log.
//!
//! Owns: [`Catalog`], the working copy of the state, and the checks before a command is dispatched.
//! Never: reads a clock or configuration, or depends on hash order; returns a result that could differ between
//! replicas.

pub(crate) mod acl;
pub(crate) mod acme;
pub(crate) mod cluster;
pub(crate) mod config_entry;
pub(crate) mod coordinate;
pub(crate) mod deregister;
pub(crate) mod intention;
pub(crate) mod join_token;
pub(crate) mod kv;
pub(crate) mod machine;
pub(crate) mod mesh_ca;
pub(crate) mod migration;
pub(crate) mod namespace;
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
use crate::record::{HASH_FORM, SnapshotRecord};
use crate::refusal::{CatalogCommandResult, invalid};
use crate::rows::StateChange;
use crate::snapshot::{self, SnapshotError};
use crate::state::CatalogState;
use crate::topics::TouchedTopics;

pub use version::{
    ACL_MIN_VERSION, ACME_PROFILE_MIN_VERSION, CA_PROVIDERS_MIN_VERSION, CANARY_MIN_VERSION,
    CLUSTER_VERSION_MAX, FINALIZE_HINT, NODE_REPLACEMENT_MIN_VERSION, PEERING_MIN_VERSION,
    RECOVERY_KEY_MIN_VERSION, REVOCATION_MIN_VERSION, SEALED_KEYS_MIN_VERSION,
    TOKEN_SECRETS_MIN_VERSION, required_cluster_version, version_refusal,
};

/// Number of recent state hashes that a replica keeps for comparison with the leader's.
pub const HASHES_KEPT_MAX: usize = 4_096;

/// Index base of a new cluster. Reads before the first command return index 1, so the first command (at log index 1 or
/// later) must get a higher one.
const BASE_AT_START: u64 = 1;

/// Why this server must stop applying entries: its state would differ from the other replicas'.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum ApplyError {
    /// The entry has no command that this build supports. Nothing changed; a newer build is needed.
    #[error("entry {index} holds a command this version does not know: install a newer weft")]
    UnknownCommand {
        /// Position in the log.
        index: LogIndex,
    },
    /// The cluster was raised to a version that this build does not support. Nothing changed.
    #[error(
        "entry {index} raises the cluster to version {version}, this binary supports up to {CLUSTER_VERSION_MAX}: install a newer weft"
    )]
    ClusterVersion {
        /// Position in the log.
        index: LogIndex,
        /// The requested version.
        version: u32,
    },
    /// This replica's state differs from that of the quorum. Nothing changed; the replica must be rebuilt.
    #[error(
        "state diverged at catalog index {at}: ours {ours:#018x}, the leader's {theirs:#018x}; wipe this server's data and rejoin"
    )]
    Diverged {
        /// Catalog index of the compared states.
        at: CatalogIndex,
        /// Hash of this replica's state.
        ours: u64,
        /// Hash that the leader sent.
        theirs: u64,
    },
    /// An entry was applied twice or out of order. Nothing changed; the driver has a bug.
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
    /// What the last command has replaced.
    rows: ChangedRows,
    /// State hashes by catalog index, for `StateHash`. Not replicated: empty after a restart.
    hashes: VecDeque<(u64, u64)>,
}

impl Default for Catalog {
    fn default() -> Self {
        Self::new()
    }
}

impl Catalog {
    /// An empty catalog, as before the first command.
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

    /// A catalog that continues from `state`.
    pub(crate) fn from_state(state: CatalogState) -> Self {
        Self {
            state,
            ..Self::new()
        }
    }

    /// Reads a snapshot into a new catalog.
    ///
    /// Errors: [`SnapshotError`] with frame, offset and record; no catalog is created.
    pub fn read_snapshot(from: &mut impl Read) -> Result<Self, SnapshotError> {
        Self::from_records(snapshot::records(from)?)
    }

    /// As [`Catalog::read_snapshot`], with the result of [`snapshot::records`], which another thread may produce.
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
    /// Total: everything that a client can cause is refused inside the [`v1::Outcome`], with the state unchanged.
    /// Errors: [`ApplyError`]; the server role must then stop.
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
        self.rows.clear();
        let outcome = self.execute(log_index, stamped, command, passed);
        self.record_hash();
        Ok(outcome)
    }

    /// The current state as a snapshot, and the topics changed since the last call.
    pub fn publish(&mut self) -> (Arc<CatalogState>, TouchedTopics) {
        (
            Arc::new(self.state.clone()),
            std::mem::take(&mut self.touched),
        )
    }

    /// As [`Catalog::publish`], after the whole state was replaced: wakes every watcher.
    pub fn publish_everything(&mut self) -> (Arc<CatalogState>, TouchedTopics) {
        self.touched.touch_everything();
        self.publish()
    }

    /// The nodes, services and checks that the last command has changed.
    pub(crate) fn take_row_changes(&mut self) -> Vec<RecordChange> {
        let mut changes = Vec::new();
        self.rows.take_changes(&self.state, &mut changes);
        changes
    }

    /// The working copy of the state.
    #[must_use]
    pub const fn state(&self) -> &CatalogState {
        &self.state
    }

    /// Catalog index and state hash of the commands applied after `index`, in order. Only the last [`HASHES_KEPT_MAX`]
    /// are available.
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

    /// Detects, before anything changes, entries that would make this replica's state differ from the others'.
    fn check_invariants(&self, index: LogIndex, command: &Command) -> Result<(), ApplyError> {
        match command {
            Command::ClusterVersion(command) if command.version > CLUSTER_VERSION_MAX => {
                Err(ApplyError::ClusterVersion {
                    index,
                    version: command.version,
                })
            }
            // Hashes of different forms cannot be compared.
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

    /// `passed`: milliseconds of cluster time since the previous entry.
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
        };
        match command {
            Command::Register(command) => register::register(&mut change, command)
                .inspect(|_| machine::note_registration(&mut change, command)),
            Command::Machine(command) => machine::command(&mut change, now, command),
            Command::Deregister(command) => deregister::deregister(&mut change, now, command),
            Command::Kv(command) => kv::command(&mut change, now, command),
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
