//! Snapshot archives, which operators save and restore: save, verify, describe and restore the whole state.
//!
//! Owns: the archive format ([`archive`]), and everything that reads or writes it.
//! Never: takes or restores the snapshots that keep Raft's log short; `weft-raft` does. Both contain the same bytes
//! ([`weft_catalog::snapshot`]).

mod archive;
mod gossip_keys;
mod restore;
mod restored_machines;
mod restored_secrets;
mod save;
mod stats;
mod verify;

use std::io;
use std::path::PathBuf;

use bytes::Bytes;
use tokio::sync::mpsc;

use crate::server_core::ServerCore;
pub use archive::{ArchiveError, ArchiveMeta, inspect, scratch_file};
pub(crate) use restore::restore;
pub(crate) use save::save;
pub use stats::{
    KEY_GROUPS_MAX, KeyGrouping, OTHER_KEYS, RecordStats, SnapshotStats, collect_snapshot_stats,
};
pub use verify::verify_restorable;

/// Stream of an archive's pieces.
pub(crate) type ArchiveStream = mpsc::Receiver<io::Result<Bytes>>;

/// Directory for temporary files as large as the state.
fn scratch_dir(server: &ServerCore) -> PathBuf {
    server
        .config
        .data_dir
        .clone()
        .unwrap_or_else(std::env::temp_dir)
}
