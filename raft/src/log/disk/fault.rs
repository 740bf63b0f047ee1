//! An in-memory disk for tests that simulates power cuts, torn writes and I/O errors.
//!
//! After a simulated power cut, each file contains its synced bytes plus an arbitrary subset of its unsynced sectors.
//! The directory contains its synced entries plus an arbitrary subset of the unsynced changes.

use std::collections::BTreeMap;
use std::io::{self, IoSlice};
use std::sync::Arc;

use parking_lot::Mutex;
use weft_base::platform;

use super::{DiskFile, DiskLock, DiskSpace, LogDisk};

/// Size of the unit that a disk writes atomically.
const SECTOR_BYTES: u64 = 512;

/// Faults to inject. Operations are counted from the last call to [`FaultDisk::plan`].
#[derive(Clone, Copy, Debug, Default)]
pub struct FaultPlan {
    /// Simulates a power cut by failing the n-th mutating operation (zero-based) and every operation after it. Writes,
    /// syncs, creations, renames and removals are counted.
    pub dies_at_change: Option<u64>,
    /// Fails the n-th file write (zero-based) with EIO.
    pub write_error_at: Option<u64>,
    /// Fails the n-th file sync (zero-based) with EIO.
    pub sync_error_at: Option<u64>,
    /// Total size of all files, in bytes, beyond which writes fail with ENOSPC.
    pub capacity_bytes: Option<u64>,
    /// If true, renames fail with ENOSPC, as can happen on a full XFS file system.
    pub has_no_room_for_names: bool,
}

/// An in-memory [`LogDisk`]. Clones share the same directory.
#[derive(Clone, Default)]
pub struct FaultDisk {
    model: Arc<Mutex<DiskModel>>,
}

#[derive(Default)]
struct DiskModel {
    files: Vec<FileModel>,
    names: BTreeMap<String, usize>,
    durable_names: BTreeMap<String, usize>,
    pending_names: Vec<NameChange>,
    plan: FaultPlan,
    changes: u64,
    writes: u64,
    syncs: u64,
    dead: bool,
}

#[derive(Clone, Default)]
struct FileModel {
    bytes: Vec<u8>,
    durable: Vec<u8>,
    pending: Vec<(u64, Vec<u8>)>,
}

#[derive(Clone)]
enum NameChange {
    Create(String, usize),
    Rename(String, String),
    Remove(String),
}

impl FaultDisk {
    /// Creates an empty disk with no injected faults.
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }

    /// Sets the faults to inject and resets the operation counters. A failed disk starts working again and retains its
    /// unsynced writes, which simulates a killed process.
    pub fn plan(&self, plan: FaultPlan) {
        let mut model = self.model.lock();
        model.dead = false;
        model.changes = 0;
        model.writes = 0;
        model.syncs = 0;
        model.plan = plan;
    }

    /// Returns the number of mutating operations since the last call to [`FaultDisk::plan`].
    #[must_use]
    pub fn changes(&self) -> u64 {
        self.model.lock().changes
    }

    /// Returns one of the states that the disk could be in after a power cut at this point. `seed` selects the state.
    #[must_use]
    pub fn after_power_cut(&self, seed: u64) -> Self {
        let model = self.model.lock();
        let mut rng = SplitMixRng(seed);
        let mut names = model.durable_names.clone();
        for change in &model.pending_names {
            if rng.next_bool() {
                apply(&mut names, change);
            }
        }
        let files: Vec<FileModel> = model
            .files
            .iter()
            .map(|file| file_after_power_cut(file, &mut rng))
            .collect();
        let durable_names = names.clone();
        Self {
            model: Arc::new(Mutex::new(DiskModel {
                files,
                names,
                durable_names,
                ..DiskModel::default()
            })),
        }
    }

    /// Returns the names and contents of all files, so that tests can corrupt them.
    #[must_use]
    pub fn contents(&self) -> BTreeMap<String, Vec<u8>> {
        let model = self.model.lock();
        model
            .names
            .iter()
            .map(|(name, id)| (name.clone(), model.files[*id].bytes.clone()))
            .collect()
    }

    /// Creates a disk that contains the given files, fully synced.
    #[must_use]
    pub fn of(contents: &BTreeMap<String, Vec<u8>>) -> Self {
        let mut model = DiskModel::default();
        for (name, bytes) in contents {
            model.names.insert(name.clone(), model.files.len());
            model.files.push(FileModel {
                bytes: bytes.clone(),
                durable: bytes.clone(),
                pending: Vec::new(),
            });
        }
        model.durable_names = model.names.clone();
        Self {
            model: Arc::new(Mutex::new(model)),
        }
    }
}

impl DiskModel {
    /// Counts a mutating operation and returns an error if the simulated power cut has happened.
    fn change(&mut self) -> io::Result<()> {
        let number = self.changes;
        self.changes += 1;
        if self.plan.dies_at_change.is_some_and(|n| number >= n) {
            self.dead = true;
        }
        if self.dead {
            Err(io::Error::other("power is gone"))
        } else {
            Ok(())
        }
    }

    fn id(&self, name: &str) -> io::Result<usize> {
        self.names
            .get(name)
            .copied()
            .ok_or_else(|| io::ErrorKind::NotFound.into())
    }

    fn rename_change(&mut self, change: NameChange) {
        apply(&mut self.names, &change);
        self.pending_names.push(change);
    }

    fn used_bytes(&self) -> u64 {
        self.names
            .values()
            .map(|id| self.files[*id].bytes.len() as u64)
            .sum()
    }
}

impl LogDisk for FaultDisk {
    fn list(&self) -> io::Result<Vec<String>> {
        Ok(self.model.lock().names.keys().cloned().collect())
    }

    fn open(&self, name: &str) -> io::Result<Arc<dyn DiskFile>> {
        let id = self.model.lock().id(name)?;
        Ok(Arc::new(FaultFile {
            model: Arc::clone(&self.model),
            id,
        }))
    }

    fn create(&self, name: &str, len: u64) -> io::Result<Arc<dyn DiskFile>> {
        let mut model = self.model.lock();
        model.change()?;
        let capacity = model.plan.capacity_bytes.unwrap_or(u64::MAX);
        // As with `fallocate`, blocks that were allocated before the failure remain allocated.
        let granted = len.min(capacity.saturating_sub(model.used_bytes()));
        let id = model.files.len();
        let bytes = vec![0; usize::try_from(granted).map_err(io::Error::other)?];
        model.files.push(FileModel {
            bytes,
            ..FileModel::default()
        });
        model.rename_change(NameChange::Create(name.to_owned(), id));
        if granted < len {
            return Err(io::ErrorKind::StorageFull.into());
        }
        Ok(Arc::new(FaultFile {
            model: Arc::clone(&self.model),
            id,
        }))
    }

    fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        let mut model = self.model.lock();
        model.change()?;
        model.id(from)?;
        if model.plan.has_no_room_for_names {
            return Err(io::ErrorKind::StorageFull.into());
        }
        model.rename_change(NameChange::Rename(from.to_owned(), to.to_owned()));
        Ok(())
    }

    fn remove(&self, name: &str) -> io::Result<()> {
        let mut model = self.model.lock();
        model.change()?;
        model.id(name)?;
        model.rename_change(NameChange::Remove(name.to_owned()));
        Ok(())
    }

    fn sync_dir(&self) -> io::Result<()> {
        let mut model = self.model.lock();
        model.change()?;
        model.pending_names.clear();
        model.durable_names = model.names.clone();
        Ok(())
    }

    fn lock(&self) -> io::Result<Box<dyn DiskLock>> {
        Ok(Box::new(NoLock))
    }

    fn space(&self) -> io::Result<DiskSpace> {
        let model = self.model.lock();
        let total_bytes = model.plan.capacity_bytes.unwrap_or(u64::MAX);
        Ok(DiskSpace {
            total_bytes,
            available_bytes: total_bytes.saturating_sub(model.used_bytes()),
        })
    }

    fn path(&self, name: &str) -> String {
        name.to_owned()
    }
}

struct NoLock;

impl DiskLock for NoLock {}

struct FaultFile {
    model: Arc<Mutex<DiskModel>>,
    id: usize,
}

impl DiskFile for FaultFile {
    fn len(&self) -> io::Result<u64> {
        Ok(self.model.lock().files[self.id].bytes.len() as u64)
    }

    fn read_at(&self, offset: u64, buf: &mut [u8]) -> io::Result<()> {
        let model = self.model.lock();
        let start = usize::try_from(offset).map_err(io::Error::other)?;
        let end = start
            .checked_add(buf.len())
            .ok_or(io::ErrorKind::UnexpectedEof)?;
        let bytes = model.files[self.id]
            .bytes
            .get(start..end)
            .ok_or(io::ErrorKind::UnexpectedEof)?;
        buf.copy_from_slice(bytes);
        Ok(())
    }

    fn write_at(&self, offset: u64, slices: &mut [IoSlice<'_>]) -> io::Result<()> {
        let mut model = self.model.lock();
        let data: Vec<u8> = slices
            .iter()
            .flat_map(|slice| slice.iter().copied())
            .collect();
        // A write in progress during a power cut may still reach the disk.
        let died = model.change();
        let number = model.writes;
        model.writes += 1;
        if model.plan.write_error_at == Some(number) {
            return Err(platform::disk_failure());
        }
        let file = &mut model.files[self.id];
        overwrite(&mut file.bytes, offset, &data);
        file.pending.push((offset, data));
        died
    }

    fn sync_data(&self) -> io::Result<()> {
        let mut model = self.model.lock();
        model.change()?;
        let number = model.syncs;
        model.syncs += 1;
        if model.plan.sync_error_at == Some(number) {
            return Err(platform::disk_failure());
        }
        let file = &mut model.files[self.id];
        file.pending.clear();
        file.durable.clone_from(&file.bytes);
        Ok(())
    }
}

fn overwrite(bytes: &mut Vec<u8>, offset: u64, data: &[u8]) {
    let start = usize::try_from(offset).expect("test files fit in memory");
    if bytes.len() < start + data.len() {
        bytes.resize(start + data.len(), 0);
    }
    bytes[start..start + data.len()].copy_from_slice(data);
}

fn apply(names: &mut BTreeMap<String, usize>, change: &NameChange) {
    match change {
        NameChange::Create(name, id) => {
            names.insert(name.clone(), *id);
        }
        NameChange::Rename(from, to) => {
            if let Some(id) = names.remove(from) {
                names.insert(to.clone(), id);
            }
        }
        NameChange::Remove(name) => {
            names.remove(name);
        }
    }
}

/// Simulates a power cut for one file. The result contains the synced bytes and a random subset of the unsynced
/// sectors.
fn file_after_power_cut(file: &FileModel, rng: &mut SplitMixRng) -> FileModel {
    let mut bytes = file.durable.clone();
    if !file.pending.is_empty() && bytes.len() < file.bytes.len() {
        bytes.resize(file.bytes.len(), 0);
    }
    let mode = rng.next() % 4;
    for (offset, data) in &file.pending {
        let mut at = 0;
        while at < data.len() {
            let position = offset + at as u64;
            let to_boundary = SECTOR_BYTES - position % SECTOR_BYTES;
            let end = data
                .len()
                .min(at + usize::try_from(to_boundary).expect("below 512"));
            // Any subset of the unsynced sectors may survive, because a disk cache is written back in arbitrary order.
            let keep = match mode {
                0 => false,
                1 => true,
                _ => rng.next_bool(),
            };
            if keep {
                overwrite(&mut bytes, position, &data[at..end]);
            }
            at = end;
        }
    }
    FileModel {
        durable: bytes.clone(),
        bytes,
        pending: Vec::new(),
    }
}

/// A small seeded random number generator (SplitMix64), so that a failure can be replayed.
struct SplitMixRng(u64);

impl SplitMixRng {
    fn next(&mut self) -> u64 {
        self.0 = self.0.wrapping_add(0x9E37_79B9_7F4A_7C15);
        let mut z = self.0;
        z = (z ^ (z >> 30)).wrapping_mul(0xBF58_476D_1CE4_E5B9);
        z = (z ^ (z >> 27)).wrapping_mul(0x94D0_49BB_1331_11EB);
        z ^ (z >> 31)
    }

    fn next_bool(&mut self) -> bool {
        self.next() & 1 == 0
    }
}
