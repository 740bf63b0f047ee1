//! Saves, verifies, inspects and restores snapshot archives ([`archive`]) of the whole state for operators.
//!
//! The snapshots used for Raft log compaction are managed by `weft-raft`. Both kinds use the same state encoding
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

/// An archive as a stream of byte chunks.
pub(crate) type ArchiveStream = mpsc::Receiver<io::Result<Bytes>>;

/// Creates a temporary file for the serialized state in the data directory. In development mode there is no data
/// directory, so `scratch_file` is used.
fn create_scratch_file(data_dir: Option<&Path>) -> io::Result<File> {
    data_dir.map_or_else(scratch_file, weft_base::platform::unnamed_file)
}
