//! Atomic, checksummed snapshot storage on disk, or in memory for `-dev`.
//!
//! Each snapshot is stored as `<term>-<index>-<serial>/{state.bin,manifest.json}`. It is first written and synced in a
//! `tmp-*` directory and then renamed. A power failure therefore leaves either a complete snapshot or a temporary
//! directory, which is removed at the next startup. The log retains the covered entries until the rename. `startup`
//! verifies and restores the newest snapshot.
//!
//! All file operations block and must not run on the Raft runtime.

use std::fs::{self, File};
use std::io::{self, BufReader, BufWriter, Read, Write};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::{Buf, Bytes};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use weft_base::platform;

use crate::checksum::{Sha256Digest, SnapshotChecksum};
use crate::peer::{Peer, RaftId};
use crate::types::{
    LogId, RaftMembership, SnapshotMeta, StoredMembership, corrupt, log_id, term_of,
};

const STATE_FILE: &str = "state.bin";
const MANIFEST_FILE: &str = "manifest.json";
const TEMPORARY: &str = "tmp-";
const FORMAT: u32 = 1;
/// Number of snapshots kept on disk: the current snapshot and one fallback.
const KEPT: usize = 2;
const BUFFER_BYTES: usize = 256 * 1024;

/// Content of a complete snapshot, either as bytes in memory or as a reference to its files.
#[derive(Clone, Debug)]
pub(crate) enum SnapshotContent {
    Memory(Bytes),
    File {
        dir: PathBuf,
        size_bytes: u64,
        sha256: Sha256Digest,
    },
}

impl SnapshotContent {
    pub(crate) fn open(&self) -> io::Result<Box<dyn Read + Send>> {
        match self {
            Self::Memory(bytes) => Ok(Box::new(bytes.clone().reader())),
            Self::File { dir, .. } => Ok(Box::new(BufReader::with_capacity(
                BUFFER_BYTES,
                File::open(dir.join(STATE_FILE))?,
            ))),
        }
    }

    pub(crate) fn size_bytes(&self) -> u64 {
        match self {
            Self::Memory(bytes) => bytes.len() as u64,
            Self::File { size_bytes, .. } => *size_bytes,
        }
    }

    /// Removes a received snapshot that was not installed.
    pub(crate) fn discard(&self) {
        if let Self::File { dir, .. } = self
            && is_temporary(dir)
        {
            // Errors are ignored, because the directory no longer exists if the snapshot has been published.
            fs::remove_dir_all(dir).ok();
        }
    }
}

#[derive(Clone, Debug)]
pub(crate) struct StoredSnapshot {
    pub(crate) meta: SnapshotMeta,
    pub(crate) data: SnapshotContent,
}

/// Content of `manifest.json`.
#[derive(Serialize, Deserialize)]
struct SnapshotManifest {
    format: u32,
    size_bytes: u64,
    sha256: String,
    last: Option<ManifestPosition>,
    membership_at: Option<ManifestPosition>,
    voters: Vec<Vec<RaftId>>,
    peers: Vec<Peer>,
}

#[derive(Clone, Copy, Serialize, Deserialize)]
struct ManifestPosition {
    term: u64,
    index: u64,
}

/// Snapshot storage of a simulated server. Like a synced file, it survives when the process is killed. Clones share the
/// same storage.
#[derive(Clone, Default)]
pub struct SimulatedSnapshot(Arc<Mutex<Option<StoredSnapshot>>>);

pub(crate) struct SnapshotStore {
    dir: Option<PathBuf>,
    /// Next serial number, greater than the serial of every existing snapshot. Serials order snapshots of the same log
    /// position, which offline recovery can create, without relying on the wall clock.
    serial: AtomicU64,
    current: Arc<Mutex<Option<StoredSnapshot>>>,
}

impl SnapshotStore {
    /// Opens the snapshot directory and removes temporary files left by a crash. If `dir` is `None`, the latest
    /// snapshot is stored in memory.
    pub(crate) fn open(dir: Option<PathBuf>) -> io::Result<Self> {
        let mut serial = 0;
        if let Some(dir) = &dir {
            fs::create_dir_all(dir)?;
            for path in subdirectories(dir)? {
                if is_temporary(&path) {
                    fs::remove_dir_all(&path)?;
                } else if let Some((_, _, taken)) = name_parts(&path) {
                    serial = serial.max(taken.saturating_add(1));
                }
            }
        }
        Ok(Self {
            dir,
            serial: AtomicU64::new(serial),
            current: Arc::default(),
        })
    }

    /// Creates a store for simulations that saves the latest snapshot in `kept`.
    pub(crate) fn simulated(kept: SimulatedSnapshot) -> Self {
        Self {
            dir: None,
            serial: AtomicU64::new(0),
            current: kept.0,
        }
    }

    pub(crate) fn current(&self) -> Option<StoredSnapshot> {
        self.current.lock().clone()
    }

    /// Returns the size of the current snapshot, or 0 if there is no snapshot.
    pub(crate) fn current_size_bytes(&self) -> u64 {
        let current = self.current.lock();
        current.as_ref().map_or(0, |it| it.data.size_bytes())
    }

    pub(crate) fn set_current(&self, stored: StoredSnapshot) {
        *self.current.lock() = Some(stored);
    }

    /// Sets `stored` as the current snapshot, unless a newer snapshot was installed while it was being built. An
    /// outdated snapshot would not let a follower catch up.
    fn set_newer(&self, stored: StoredSnapshot) {
        let mut current = self.current.lock();
        let is_newer = |old: &StoredSnapshot| old.meta.last_log_id <= stored.meta.last_log_id;
        if current.as_ref().is_none_or(is_newer) {
            *current = Some(stored);
        }
    }

    /// Returns the directories of the stored snapshots, newest first.
    pub(crate) fn candidates(&self) -> io::Result<Vec<PathBuf>> {
        let Some(dir) = &self.dir else {
            return Ok(Vec::new());
        };
        let mut found: Vec<_> = subdirectories(dir)?
            .into_iter()
            .filter_map(|path| Some((name_parts(&path)?, path)))
            .collect();
        found.sort();
        Ok(found.into_iter().rev().map(|(_, path)| path).collect())
    }

    /// Loads and verifies a snapshot. Fails with `InvalidData` if its size or SHA-256 does not match the manifest.
    pub(crate) fn load(&self, dir: &Path) -> io::Result<StoredSnapshot> {
        let manifest: SnapshotManifest =
            serde_json::from_slice(&fs::read(dir.join(MANIFEST_FILE))?)?;
        if manifest.format != FORMAT {
            return Err(corrupt(&format!(
                "snapshot format {} is not known to this version",
                manifest.format
            )));
        }
        let (size_bytes, sha256) = digest(File::open(dir.join(STATE_FILE))?)?;
        if size_bytes != manifest.size_bytes || hex::encode(sha256) != manifest.sha256 {
            return Err(corrupt(
                "size or SHA-256 of state.bin differ from manifest.json",
            ));
        }
        let meta = manifest.into_meta()?;
        Ok(StoredSnapshot {
            meta,
            data: SnapshotContent::File {
                dir: dir.to_owned(),
                size_bytes,
                sha256,
            },
        })
    }

    /// Writes a new snapshot and makes it current.
    pub(crate) fn write(
        &self,
        meta: SnapshotMeta,
        fill: impl FnOnce(&mut dyn Write) -> io::Result<()>,
    ) -> io::Result<StoredSnapshot> {
        let mut incoming = self.begin()?;
        let filled = fill(&mut incoming).and_then(|()| incoming.finish(&meta));
        let data = filled.inspect_err(|_| incoming.abandon())?;
        self.publish(meta, data)
    }

    /// Begins a new snapshot that is written incrementally.
    pub(crate) fn begin(&self) -> io::Result<IncomingSnapshot> {
        let sink = match &self.dir {
            None => SnapshotSink::Memory(Vec::new()),
            Some(dir) => {
                let path = dir.join(format!("{TEMPORARY}{}", self.next_serial()));
                fs::create_dir_all(&path)?;
                let file = platform::private_file()
                    .write(true)
                    .create(true)
                    .truncate(true)
                    .open(path.join(STATE_FILE))?;
                SnapshotSink::File {
                    dir: path,
                    file: BufWriter::with_capacity(BUFFER_BYTES, file),
                }
            }
        };
        Ok(IncomingSnapshot {
            sink,
            sha: SnapshotChecksum::new(),
            size_bytes: 0,
        })
    }

    /// Renames a complete snapshot to its final name, makes it current and removes all but the newest two.
    pub(crate) fn publish(
        &self,
        meta: SnapshotMeta,
        data: SnapshotContent,
    ) -> io::Result<StoredSnapshot> {
        let data = match (data, &self.dir) {
            (
                SnapshotContent::File {
                    dir,
                    size_bytes,
                    sha256,
                },
                Some(root),
            ) if is_temporary(&dir) => {
                let (term, index) = meta
                    .last_log_id
                    .as_ref()
                    .map_or((0, 0), |id| (term_of(id), id.index));
                let named = root.join(format!("{term}-{index}-{}", self.next_serial()));
                platform::rename(&dir, &named)?;
                sync_directory(root)?;
                SnapshotContent::File {
                    dir: named,
                    size_bytes,
                    sha256,
                }
            }
            (data, _) => data,
        };
        let stored = StoredSnapshot { meta, data };
        self.set_newer(stored.clone());
        self.prune();
        Ok(stored)
    }

    fn prune(&self) {
        let Ok(candidates) = self.candidates() else {
            return;
        };
        for old in candidates.into_iter().skip(KEPT) {
            if let Err(cause) = fs::remove_dir_all(&old) {
                tracing::warn!(file.path = %old.display(), error = %cause, "cannot remove an old snapshot");
            }
        }
    }

    fn next_serial(&self) -> u64 {
        self.serial.fetch_add(1, Ordering::Relaxed)
    }
}

enum SnapshotSink {
    Memory(Vec<u8>),
    File { dir: PathBuf, file: BufWriter<File> },
}

/// A snapshot being written or received.
pub(crate) struct IncomingSnapshot {
    sink: SnapshotSink,
    sha: SnapshotChecksum,
    size_bytes: u64,
}

impl IncomingSnapshot {
    pub(crate) fn sha256(&self) -> Sha256Digest {
        self.sha.digest()
    }

    pub(crate) fn size_bytes(&self) -> u64 {
        self.size_bytes
    }

    /// Writes the manifest and syncs all files. The snapshot keeps its temporary name until it is published.
    pub(crate) fn finish(&mut self, meta: &SnapshotMeta) -> io::Result<SnapshotContent> {
        let size_bytes = self.size_bytes;
        let sha256 = self.sha256();
        match &mut self.sink {
            SnapshotSink::Memory(bytes) => {
                Ok(SnapshotContent::Memory(Bytes::from(std::mem::take(bytes))))
            }
            SnapshotSink::File { dir, file } => {
                file.flush()?;
                file.get_ref().sync_all()?;
                let manifest =
                    serde_json::to_vec_pretty(&SnapshotManifest::new(meta, size_bytes, &sha256))?;
                let mut out = platform::private_file()
                    .write(true)
                    .create(true)
                    .truncate(true)
                    .open(dir.join(MANIFEST_FILE))?;
                out.write_all(&manifest)?;
                out.sync_all()?;
                sync_directory(dir)?;
                Ok(SnapshotContent::File {
                    dir: dir.clone(),
                    size_bytes,
                    sha256,
                })
            }
        }
    }

    pub(crate) fn abandon(&self) {
        if let SnapshotSink::File { dir, .. } = &self.sink {
            fs::remove_dir_all(dir).ok();
        }
    }
}

impl Write for IncomingSnapshot {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let written = match &mut self.sink {
            SnapshotSink::Memory(buffer) => buffer.write(bytes)?,
            SnapshotSink::File { file, .. } => file.write(bytes)?,
        };
        self.sha.update(&bytes[..written]);
        self.size_bytes += written as u64;
        Ok(written)
    }

    fn flush(&mut self) -> io::Result<()> {
        match &mut self.sink {
            SnapshotSink::Memory(_) => Ok(()),
            SnapshotSink::File { file, .. } => file.flush(),
        }
    }
}

impl SnapshotManifest {
    fn new(meta: &SnapshotMeta, size_bytes: u64, sha256: &Sha256Digest) -> Self {
        let membership = meta.last_membership.membership();
        Self {
            format: FORMAT,
            size_bytes,
            sha256: hex::encode(sha256),
            last: meta.last_log_id.as_ref().map(ManifestPosition::new),
            membership_at: meta
                .last_membership
                .log_id()
                .as_ref()
                .map(ManifestPosition::new),
            voters: membership
                .get_joint_config()
                .iter()
                .map(|set| set.iter().copied().collect())
                .collect(),
            peers: membership
                .nodes()
                .map(|(id, node)| Peer::new(*id, node.clone()))
                .collect(),
        }
    }

    fn into_meta(self) -> io::Result<SnapshotMeta> {
        let voters = self
            .voters
            .into_iter()
            .map(|set| set.into_iter().collect())
            .collect();
        let peers: std::collections::BTreeMap<_, _> = self
            .peers
            .into_iter()
            .map(|peer| (peer.id, peer.into_node()))
            .collect();
        let membership = RaftMembership::new(voters, peers).map_err(|cause| {
            corrupt(&format!(
                "membership in manifest.json is inconsistent: {cause}"
            ))
        })?;
        Ok(SnapshotMeta {
            last_log_id: self.last.map(ManifestPosition::log_id),
            last_membership: StoredMembership::new(
                self.membership_at.map(ManifestPosition::log_id),
                membership,
            ),
        })
    }
}

impl ManifestPosition {
    fn new(id: &LogId) -> Self {
        Self {
            term: term_of(id),
            index: id.index,
        }
    }

    fn log_id(self) -> LogId {
        log_id(self.term, self.index)
    }
}

fn digest(mut file: File) -> io::Result<(u64, Sha256Digest)> {
    let mut sha = SnapshotChecksum::new();
    let mut buffer = vec![0; BUFFER_BYTES];
    let mut size_bytes = 0;
    loop {
        let read = file.read(&mut buffer)?;
        if read == 0 {
            return Ok((size_bytes, sha.digest()));
        }
        sha.update(&buffer[..read]);
        size_bytes += read as u64;
    }
}

fn subdirectories(dir: &Path) -> io::Result<Vec<PathBuf>> {
    let mut found = Vec::new();
    for entry in fs::read_dir(dir)? {
        let entry = entry?;
        if entry.file_type()?.is_dir() {
            found.push(entry.path());
        }
    }
    Ok(found)
}

fn is_temporary(path: &Path) -> bool {
    path.file_name()
        .is_some_and(|name| name.to_string_lossy().starts_with(TEMPORARY))
}

/// Parses term, index and serial from a directory name.
fn name_parts(path: &Path) -> Option<(u64, u64, u64)> {
    let name = path.file_name()?.to_str()?;
    let mut parts = name.splitn(3, '-').map(|part| part.parse().ok());
    Some((parts.next()??, parts.next()??, parts.next()??))
}

fn sync_directory(dir: &Path) -> io::Result<()> {
    platform::sync_directory(dir)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn store(dir: Option<&Path>) -> SnapshotStore {
        SnapshotStore::open(dir.map(Path::to_owned)).unwrap()
    }

    fn meta(index: u64) -> SnapshotMeta {
        SnapshotMeta {
            last_log_id: Some(log_id(2, index)),
            last_membership: StoredMembership::default(),
        }
    }

    fn content(data: &SnapshotContent) -> Vec<u8> {
        let mut bytes = Vec::new();
        data.open().unwrap().read_to_end(&mut bytes).unwrap();
        bytes
    }

    #[test]
    fn two_newest_snapshots_are_retained_across_reopen() {
        let dir = tempfile::tempdir().unwrap();
        let snapshots = store(Some(dir.path()));
        for index in [9, 10, 100] {
            snapshots
                .write(meta(index), |to| {
                    to.write_all(format!("state {index}").as_bytes())
                })
                .unwrap();
        }
        fs::create_dir(dir.path().join("tmp-left-by-a-crash")).unwrap();

        let again = store(Some(dir.path()));
        let found: Vec<_> = again
            .candidates()
            .unwrap()
            .iter()
            .map(|dir| again.load(dir).unwrap())
            .collect();
        let indexes: Vec<_> = found
            .iter()
            .map(|stored| stored.meta.last_log_id.as_ref().unwrap().index)
            .collect();
        assert_eq!(indexes, [100, 10]);
        assert_eq!(content(&found[0].data), b"state 100");
        assert!(!dir.path().join("tmp-left-by-a-crash").exists());
    }

    #[test]
    fn most_recent_snapshot_wins_at_same_log_position() {
        let dir = tempfile::tempdir().unwrap();
        let newest = || {
            let snapshots = store(Some(dir.path()));
            let found = snapshots.candidates().unwrap();
            content(&snapshots.load(&found[0]).unwrap().data)
        };
        // Write more than ten snapshots to check that serials are sorted numerically, not lexicographically.
        for n in 0..12 {
            let text = format!("the {n}th");
            let snapshots = store(Some(dir.path()));
            snapshots
                .write(meta(5), |to| to.write_all(text.as_bytes()))
                .unwrap();
            assert_eq!(newest(), text.as_bytes());
        }
    }

    #[test]
    fn load_rejects_corrupted_snapshot() {
        let dir = tempfile::tempdir().unwrap();
        let snapshots = store(Some(dir.path()));
        snapshots
            .write(meta(5), |to| to.write_all(b"precious"))
            .unwrap();
        let path = snapshots.candidates().unwrap().remove(0);
        fs::write(path.join(STATE_FILE), b"preciouz").unwrap();
        assert_eq!(
            snapshots.load(&path).unwrap_err().kind(),
            io::ErrorKind::InvalidData
        );
    }

    #[test]
    fn failed_snapshot_write_leaves_no_files() {
        let dir = tempfile::tempdir().unwrap();
        let snapshots = store(Some(dir.path()));
        snapshots
            .write(meta(5), |_| Err(io::Error::other("full")))
            .unwrap_err();
        assert!(subdirectories(dir.path()).unwrap().is_empty());
        assert!(snapshots.current().is_none());
    }

    #[test]
    fn in_memory_store_returns_latest_snapshot() {
        let snapshots = store(None);
        snapshots
            .write(meta(5), |to| to.write_all(b"five"))
            .unwrap();
        assert_eq!(content(&snapshots.current().unwrap().data), b"five");
    }
}
