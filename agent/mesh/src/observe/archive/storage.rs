//! Stores the segments of the traffic history, in a directory or in memory.

use std::collections::BTreeMap;
use std::fs;
use std::io::{self, Write as _};
use std::path::PathBuf;

use weft_base::platform;

/// Maximum total size of the segments of an agent without a data directory.
const MEMORY_BYTES_MAX: usize = 5 << 20;

/// Named byte sequences that can only grow or be removed. Nothing is synced, because the history is not worth a disk
/// flush, and records have checksums.
pub trait SegmentStorage: Send {
    fn names(&self) -> io::Result<Vec<String>>;
    /// Returns at most `bytes_max` bytes from the start of a segment.
    fn read(&self, name: &str, bytes_max: u64) -> io::Result<Vec<u8>>;
    /// Appends to a segment, and creates the segment if necessary.
    fn append(&mut self, name: &str, bytes: &[u8]) -> io::Result<()>;
    fn remove(&mut self, name: &str) -> io::Result<()>;
    /// Returns the maximum total size of the segments, if that is less than the history can need.
    fn capacity_bytes(&self) -> Option<usize> {
        None
    }
}

/// Keeps each segment in a file that only the agent's user can read. The directory is created with the first segment.
pub struct DirectoryStorage(pub PathBuf);

impl SegmentStorage for DirectoryStorage {
    fn names(&self) -> io::Result<Vec<String>> {
        let entries = match fs::read_dir(&self.0) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
            entries => entries?,
        };
        entries
            .map(|entry| Ok(entry?.file_name().to_string_lossy().into_owned()))
            .collect()
    }

    fn read(&self, name: &str, bytes_max: u64) -> io::Result<Vec<u8>> {
        let mut bytes = Vec::new();
        let file = fs::File::open(self.0.join(name))?;
        io::Read::read_to_end(&mut io::Read::take(file, bytes_max), &mut bytes)?;
        Ok(bytes)
    }

    fn append(&mut self, name: &str, bytes: &[u8]) -> io::Result<()> {
        // Missing parents are not created, because a deleted data directory must stay deleted.
        match fs::create_dir(&self.0) {
            Err(error) if error.kind() != io::ErrorKind::AlreadyExists => return Err(error),
            _ => {}
        }
        let mut options = platform::file_with_mode(0o600);
        options
            .append(true)
            .create(true)
            .open(self.0.join(name))?
            .write_all(bytes)
    }

    fn remove(&mut self, name: &str) -> io::Result<()> {
        fs::remove_file(self.0.join(name))
    }
}

/// Keeps the segments in memory, for agents without a data directory.
#[derive(Default)]
pub struct MemoryStorage(BTreeMap<String, Vec<u8>>);

impl SegmentStorage for MemoryStorage {
    fn names(&self) -> io::Result<Vec<String>> {
        Ok(self.0.keys().cloned().collect())
    }

    fn read(&self, name: &str, _bytes_max: u64) -> io::Result<Vec<u8>> {
        self.0
            .get(name)
            .cloned()
            .ok_or_else(|| io::ErrorKind::NotFound.into())
    }

    fn append(&mut self, name: &str, bytes: &[u8]) -> io::Result<()> {
        let segment = self.0.entry(name.to_owned()).or_default();
        segment.reserve_exact(bytes.len());
        segment.extend_from_slice(bytes);
        Ok(())
    }

    fn remove(&mut self, name: &str) -> io::Result<()> {
        self.0.remove(name);
        Ok(())
    }

    fn capacity_bytes(&self) -> Option<usize> {
        Some(MEMORY_BYTES_MAX)
    }
}
