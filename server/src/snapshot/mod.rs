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

use std::fs::File;
use std::io;
use std::path::Path;

use bytes::Bytes;
use tokio::sync::mpsc;

pub use archive::{ArchiveError, ArchiveMeta, inspect, scratch_file};
pub(crate) use restore::restore;
pub(crate) use save::save;
pub use stats::{
    KEY_GROUPS_MAX, KeyGrouping, OTHER_KEYS, RecordStats, SnapshotStats, collect_snapshot_stats,
};
pub use verify::verify_restorable;

/// Stream of an archive's pieces.
pub(crate) type ArchiveStream = mpsc::Receiver<io::Result<Bytes>>;

/// Creates a temporary file as large as the state. Only a server in development mode has no data directory.
fn create_scratch_file(data_dir: Option<&Path>) -> io::Result<File> {
    data_dir.map_or_else(scratch_file, weft_base::platform::unnamed_file)
}
