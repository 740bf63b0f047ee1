//! Layout of the server's data directory: the Raft log, the Raft id and the snapshot directory.
//!
//! Ensures that a Raft id is never used without its log. `weft-raft` reads the log entries and snapshots.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use weft_base::platform;
use weft_raft::RaftId;
use weft_raft::log::{LogStore, SledLog, SledOptions, WalOptions, WriteAheadLog};

use crate::config::{RaftLogBackend, ServerConfig};
use crate::error::ServerError;

/// Returns the directory of the Raft log and snapshots, or `None` for an in-memory server.
pub(crate) fn raft_dir(config: &ServerConfig) -> Option<PathBuf> {
    config.data_dir.as_ref().map(|dir| dir.join("raft"))
}

pub(crate) fn snapshot_dir(config: &ServerConfig) -> Option<PathBuf> {
    raft_dir(config).map(|dir| dir.join("snapshots"))
}

/// Opens the log of the configured backend.
pub(crate) fn open_log(config: &ServerConfig) -> Result<Arc<dyn LogStore>, ServerError> {
    let Some(dir) = raft_dir(config) else {
        return Ok(Arc::new(weft_raft::log::MemoryLog::new()));
    };
    make_dir(&dir)?;
    refuse_other_backend(&dir, config.backend)?;
    let store = |cause: weft_raft::log::LogError| ServerError::Store(cause.to_string());
    Ok(match config.backend {
        RaftLogBackend::Memory => Arc::new(weft_raft::log::MemoryLog::new()),
        RaftLogBackend::Wal => Arc::new(
            WriteAheadLog::open_dir(
                &dir.join("wal"),
                WalOptions {
                    salt: config.seed,
                    segment_bytes: config.wal_segment_bytes,
                    ..WalOptions::default()
                },
            )
            .map_err(store)?,
        ),
        RaftLogBackend::Sled => {
            Arc::new(SledLog::open_dir(&dir.join("sled"), SledOptions::default()).map_err(store)?)
        }
    })
}

/// Refuses to start with an empty log while another backend's log exists: the server would ignore its data.
fn refuse_other_backend(dir: &Path, backend: RaftLogBackend) -> Result<(), ServerError> {
    let (ours, other) = match backend {
        RaftLogBackend::Memory => return Ok(()),
        RaftLogBackend::Wal => ("wal", "sled"),
        RaftLogBackend::Sled => ("sled", "wal"),
    };
    if dir.join(ours).exists() || !dir.join(other).exists() {
        return Ok(());
    }
    Err(ServerError::Store(format!(
        "{} has a log of backend {other:?}, but raft_logstore.backend is {ours:?}; set it to {other:?}, \
         or move {} away to let this server rejoin as a new learner",
        dir.display(),
        dir.display(),
    )))
}

fn make_dir(dir: &Path) -> Result<(), ServerError> {
    let mut builder = platform::private_dir();
    builder.recursive(true);
    builder.create(dir).map_err(|cause| ServerError::Io {
        what: format!(
            "cannot create {}; check data_dir and its owner",
            dir.display()
        ),
        cause,
    })
}

/// Returns the Raft id that was created together with the log. If the log is lost, a new id is created: the server must
/// not vote under the old id without its log (ADR 2).
pub(crate) fn raft_id(config: &ServerConfig, store: &dyn LogStore) -> Result<RaftId, ServerError> {
    let Some(dir) = raft_dir(config) else {
        return Ok(new_raft_id());
    };
    let path = dir.join("raft-id");
    let log = store.state();
    // A log that has been used always contains a vote. If snapshots exist but the log is empty, the log was lost and
    // this server must not vote under its old id.
    let has_log = log.vote.is_some() || log.last.is_some() || log.purged.is_some();
    let snapshots = dir.join("snapshots");
    if !has_log && has_snapshots(&snapshots) {
        return Err(damaged_error(
            &snapshots,
            "has snapshots, but the log is missing",
        ));
    }
    match (std::fs::read_to_string(&path), has_log) {
        (Ok(text), true) => text
            .trim()
            .parse()
            .map_err(|_| damaged_error(&path, "does not contain a UUID")),
        (Err(cause), true) if cause.kind() == io::ErrorKind::NotFound => {
            Err(damaged_error(&path, "is missing although there is a log"))
        }
        (Err(cause), true) => Err(ServerError::Io {
            what: format!("cannot read {}", path.display()),
            cause,
        }),
        (_, false) => {
            let id = new_raft_id();
            weft_base::durable_file::write(&path, id.to_string().as_bytes()).map_err(|cause| {
                ServerError::Io {
                    what: format!(
                        "cannot write {}; check data_dir and its owner",
                        path.display()
                    ),
                    cause,
                }
            })?;
            tracing::info!(raft.id = %id, "created a new Raft id with a new log");
            Ok(id)
        }
    }
}

fn has_snapshots(dir: &Path) -> bool {
    std::fs::read_dir(dir).is_ok_and(|entries| {
        entries
            .flatten()
            .any(|entry| !entry.file_name().to_string_lossy().starts_with("tmp-"))
    })
}

fn damaged_error(path: &Path, what: &str) -> ServerError {
    ServerError::Store(format!(
        "{} {what}; move the raft folder beside it away and start again: this server then rejoins as a new learner and copies the data from the others",
        path.display()
    ))
}

pub(crate) fn new_raft_id() -> RaftId {
    weft_proto::ids::new_uuid()
        .parse()
        .expect("mint answers a UUID")
}
