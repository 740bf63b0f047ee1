//! Offline recovery of a server after its cluster has permanently lost quorum.
//!
//! Reads the whole data directory, then assigns the server a new Raft id and makes it the only member. The file
//! `raft/recover.json` allows an interrupted recovery to be completed.
//!
//! The server must be stopped, and the caller must hold the data directory's lock. `weft recover` prompts the operator.
//!
//! See the Consul docs, "Outage recovery".

mod member_check;
pub(crate) mod peers_file;

use std::path::{Path, PathBuf};
use std::sync::Arc;

use serde::{Deserialize, Serialize};
use weft_catalog::{Catalog, RowCounts};
use weft_proto::clock::Clock;
use weft_raft::log::LogStore;
use weft_raft::{OfflineServer, OfflineSurvey, Peer, RaftId, RaftStartError, SurveyedMember};

pub use member_check::{MemberPresence, identify_members};

use crate::changes::RecentChanges;
use crate::config::ServerConfig;
use crate::data_dir;
use crate::error::ServerError;
use crate::metrics::ServerMetrics;
use crate::state_machine::fsm::CatalogStateMachine;
use crate::state_machine::published::PublishedState;
use crate::state_machine::state_hashes::StateHashes;
use crate::time::cluster_time::ClusterTime;

/// Marker file that exists while a recovery is in progress. The server refuses to start if it is present.
const INTENT_FILE: &str = "recover.json";

/// A stopped server, with its log, snapshots and state.
pub struct SurvivingServer {
    offline: OfflineServer<CatalogStateMachine>,
    raft_dir: PathBuf,
    raft_id: RaftId,
    survey: OfflineSurvey,
    intent: Option<RecoveryIntent>,
}

/// Persistent record of a recovery that is in progress or was interrupted.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct RecoveryIntent {
    /// The server's new Raft id.
    raft_id: RaftId,
}

/// Result of a recovery.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RecoveryResult {
    /// The server's new Raft id.
    pub raft_id: RaftId,
    /// Index of the last log entry at the time of the recovery.
    pub last_index: u64,
}

impl SurvivingServer {
    /// Reads the log, snapshots and state of the server that `config` describes. Returns `None` if the server was never
    /// part of a cluster.
    ///
    /// Fails without changing anything if a file is unreadable. The error includes the remedy.
    pub fn open(config: &ServerConfig, clock: Arc<dyn Clock>) -> Result<Option<Self>, ServerError> {
        let dir = config.data_dir.as_deref().map(|dir| dir.join("raft"));
        let Some(raft_dir) = dir.filter(|dir| dir.join("raft-id").exists()) else {
            return Ok(None);
        };
        let store = data_dir::open_log(config)?;
        let raft_id = data_dir::raft_id(config, store.as_ref())?;
        let snapshots = raft_dir.join("snapshots");
        let Some(offline) = open_offline(store, Some(snapshots), clock)? else {
            return Ok(None);
        };
        Ok(Some(Self {
            survey: offline.survey().map_err(failed)?,
            intent: read_intent(&raft_dir)?,
            offline,
            raft_dir,
            raft_id,
        }))
    }

    /// Returns the server's Raft id before the recovery.
    #[must_use]
    pub const fn raft_id(&self) -> RaftId {
        self.raft_id
    }

    /// Returns a summary of the server's log, including the last known membership.
    #[must_use]
    pub const fn survey(&self) -> &OfflineSurvey {
        &self.survey
    }

    /// Returns the cluster id, or an empty string if it is unknown.
    #[must_use]
    pub fn cluster_id(&self) -> &str {
        self.offline.machine().state().cluster_id()
    }

    /// Returns the catalog index after applying the whole log.
    #[must_use]
    pub fn index(&self) -> u64 {
        self.offline.machine().state().index().get()
    }

    /// Returns the number of earlier recoveries.
    #[must_use]
    pub fn recoveries(&self) -> u64 {
        self.offline.machine().state().recoveries()
    }

    /// Returns the row counts of the server's catalog.
    #[must_use]
    pub fn counts(&self) -> RowCounts {
        self.offline.machine().state().counts()
    }

    /// Returns this server's entry in the last known membership. Matches either its current id or the id chosen by an
    /// interrupted recovery.
    #[must_use]
    pub fn own_member(&self) -> Option<&SurveyedMember> {
        let planned = self.intent.as_ref().map(|intent| intent.raft_id);
        let mine = |member: &&SurveyedMember| {
            member.peer.id == self.raft_id || Some(member.peer.id) == planned
        };
        self.survey.members.iter().find(mine)
    }

    /// Returns `true` if an earlier recovery of this server was interrupted.
    #[must_use]
    pub const fn is_recovery_incomplete(&self) -> bool {
        self.intent.is_some()
    }

    /// Makes this server the only member of its cluster, under a new Raft id. If the other members return, they and
    /// this server cannot vote for each other.
    ///
    /// This is idempotent and may be repeated after any interruption. Errors name the affected file. The server does
    /// not start until the recovery is complete.
    pub fn recover_alone(mut self) -> Result<RecoveryResult, ServerError> {
        let Some(me) = self.own_member().cloned() else {
            return Err(ServerError::Invalid(format!(
                "recover.not_a_member: the membership in this server's log does not hold its Raft id {}: it was removed, and the other servers continued without it; recover one of them, or restore a backup",
                self.raft_id
            )));
        };
        let intent = self.intent.take().unwrap_or_else(|| RecoveryIntent {
            raft_id: data_dir::new_raft_id(),
        });
        let file = self.raft_dir.join(INTENT_FILE);
        let text =
            serde_json::to_vec(&intent).map_err(|cause| ServerError::Failed(cause.to_string()))?;
        write(&file, &text)?;
        let last_index = self.survey.last_index;
        if me.peer.id != intent.raft_id {
            let alone = SurveyedMember {
                peer: Peer {
                    id: intent.raft_id,
                    ..me.peer
                },
                voter: true,
            };
            self.offline.machine_mut().recover();
            self.offline.rewrite(vec![alone]).map_err(failed)?;
        }
        write(
            &self.raft_dir.join("raft-id"),
            intent.raft_id.to_string().as_bytes(),
        )?;
        weft_base::durable_file::remove(&file)
            .map_err(|cause| io("cannot remove", &file, cause))?;
        Ok(RecoveryResult {
            raft_id: intent.raft_id,
            last_index,
        })
    }
}

/// Fails if a recovery is incomplete, because the Raft id and the membership may not match.
pub(crate) fn refuse_incomplete_recovery(raft_dir: &Path) -> Result<(), ServerError> {
    if read_intent(raft_dir)?.is_none() {
        return Ok(());
    }
    Err(ServerError::Store(format!(
        "recover.unfinished: {} exists, so a recovery of this server was interrupted; run `weft recover -yes` again with the same arguments",
        raft_dir.join(INTENT_FILE).display()
    )))
}

fn read_intent(raft_dir: &Path) -> Result<Option<RecoveryIntent>, ServerError> {
    let file = raft_dir.join(INTENT_FILE);
    match std::fs::read(&file) {
        Ok(bytes) => serde_json::from_slice(&bytes).map(Some).map_err(|cause| {
            ServerError::Store(format!(
                "{} cannot be read: {cause}; remove it and recover again",
                file.display()
            ))
        }),
        Err(cause) if cause.kind() == std::io::ErrorKind::NotFound => Ok(None),
        Err(cause) => Err(io("cannot read", &file, cause)),
    }
}

/// Applies the snapshots and the log to a private catalog.
fn open_offline(
    store: Arc<dyn LogStore>,
    snapshots: Option<PathBuf>,
    clock: Arc<dyn Clock>,
) -> Result<Option<OfflineServer<CatalogStateMachine>>, ServerError> {
    let mut catalog = Catalog::new();
    let published = Arc::new(PublishedState::new(catalog.publish().0));
    let fsm = CatalogStateMachine::new(
        catalog,
        published,
        Arc::new(ClusterTime::default()),
        clock,
        Arc::new(ServerMetrics::default()),
        Arc::new(StateHashes::default()),
        Arc::new(RecentChanges::default()),
    );
    OfflineServer::open(store, snapshots, fsm).map_err(failed)
}

fn write(file: &Path, bytes: &[u8]) -> Result<(), ServerError> {
    weft_base::durable_file::write(file, bytes).map_err(|cause| io("cannot write", file, cause))
}

fn io(what: &str, file: &Path, cause: std::io::Error) -> ServerError {
    ServerError::Io {
        what: format!("{what} {}; check data_dir and its owner", file.display()),
        cause,
    }
}

fn failed(cause: RaftStartError) -> ServerError {
    ServerError::Store(cause.to_string())
}
