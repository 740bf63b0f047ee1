//! Preallocates spare files, so that a file is ready when a new segment is needed.
//!
//! A background thread fills the spare file with zeros. Segment files are never modified here.

use std::io::{self, IoSlice};
use std::sync::Arc;
use std::thread::JoinHandle;

use parking_lot::{Condvar, Mutex};

use super::super::disk::{DiskFile, LogDisk};
use super::recover::spare_name;

/// Number of zero bytes per write.
const CHUNK_BYTES: usize = 256 << 10;
/// Number of zero bytes written between syncs. Kept small so that concurrent commits are not delayed.
const SYNC_EVERY_BYTES: u64 = 2 << 20;
/// Maximum number of spare files. Beyond this limit, unused segments are deleted instead of recycled.
const READY_MAX: usize = 1;

static ZEROS: [u8; CHUNK_BYTES] = [0; CHUNK_BYTES];

/// A file that is ready to become a segment.
pub(super) struct SpareFile {
    pub(super) name: String,
    pub(super) file: Arc<dyn DiskFile>,
    pub(super) capacity: u64,
}

/// The spare files of one log.
pub(super) struct SpareFilePool {
    disk: Arc<dyn LogDisk>,
    shared: Arc<SpareFileQueue>,
    next_number: u64,
    /// True if spare files are preallocated on a background thread.
    has_helper: bool,
    helper: Option<JoinHandle<()>>,
}

#[derive(Default)]
struct SpareFileQueue {
    state: Mutex<SpareFileState>,
    changed: Condvar,
}

#[derive(Default)]
struct SpareFileState {
    ready: Vec<SpareFile>,
    wanted: Option<(u64, u64)>,
    busy: bool,
    closing: bool,
}

impl SpareFilePool {
    /// Creates an empty pool. `next_number` must be at least the highest number of any spare file that may still exist
    /// in the directory.
    pub(super) fn new(disk: Arc<dyn LogDisk>, next_number: u64, has_helper: bool) -> Self {
        Self {
            disk,
            shared: Arc::default(),
            next_number,
            has_helper,
            helper: None,
        }
    }

    pub(super) fn next_number(&mut self) -> u64 {
        self.next_number += 1;
        self.next_number
    }

    pub(super) fn wants_more(&self) -> bool {
        let state = self.shared.state.lock();
        state.ready.len() < READY_MAX && !state.busy && state.wanted.is_none()
    }

    pub(super) fn add(&self, spare: SpareFile) {
        self.shared.state.lock().ready.push(spare);
    }

    /// Starts preallocating a spare file on the background thread, unless a spare file is already available or in
    /// progress.
    pub(super) fn prepare(&mut self, capacity: u64) {
        if !self.has_helper || !self.wants_more() {
            return;
        }
        let number = self.next_number();
        self.shared.state.lock().wanted = Some((number, capacity));
        if self.helper.is_none() {
            let disk = Arc::clone(&self.disk);
            let shared = Arc::clone(&self.shared);
            let helper = std::thread::Builder::new()
                .name("raft-log-zero".to_owned())
                .stack_size(128 << 10);
            // If the thread cannot be spawned, files are created on demand, which is slower but still correct.
            self.helper = helper
                .spawn(move || run_helper_thread(&*disk, &shared))
                .ok();
            if self.helper.is_none() {
                self.shared.state.lock().wanted = None;
            }
        }
        self.shared.changed.notify_all();
    }

    /// Returns a spare file of `capacity` bytes, or creates a new file if no spare is available.
    pub(super) fn take(&mut self, capacity: u64) -> io::Result<SpareFile> {
        {
            let mut state = self.shared.state.lock();
            // Wait for a preallocation in progress, which is faster than creating another file.
            while state.busy || state.wanted.is_some() {
                self.shared.changed.wait(&mut state);
            }
            if let Some(found) = state.ready.iter().position(|s| s.capacity == capacity) {
                return Ok(state.ready.swap_remove(found));
            }
        }
        let name = spare_name(self.next_number());
        let created = self.disk.create(&name, capacity);
        let file = created.inspect_err(|_| remove_unfinished(&*self.disk, &name))?;
        Ok(SpareFile {
            name,
            file,
            capacity,
        })
    }
}

impl Drop for SpareFilePool {
    fn drop(&mut self) {
        self.shared.state.lock().closing = true;
        self.shared.changed.notify_all();
        if let Some(helper) = self.helper.take() {
            let _ = helper.join();
        }
    }
}

fn run_helper_thread(disk: &dyn LogDisk, shared: &SpareFileQueue) {
    loop {
        let (number, capacity) = {
            let mut state = shared.state.lock();
            loop {
                if state.closing {
                    return;
                }
                if let Some(wanted) = state.wanted.take() {
                    state.busy = true;
                    break wanted;
                }
                shared.changed.wait(&mut state);
            }
        };
        let made = create_spare(disk, number, capacity, shared)
            .inspect_err(|_| remove_unfinished(disk, &spare_name(number)));
        let mut state = shared.state.lock();
        state.busy = false;
        match made {
            Ok(spare) => state.ready.extend(spare),
            Err(e) => {
                tracing::warn!(error = %e, "could not prepare the next raft log segment; it is created when needed")
            }
        }
        shared.changed.notify_all();
    }
}

/// Removes a partially created file to free the blocks already allocated to it.
fn remove_unfinished(disk: &dyn LogDisk, name: &str) {
    // Errors are ignored. The file may not exist, and any leftover file is removed at the next startup.
    disk.remove(name).ok();
}

fn create_spare(
    disk: &dyn LogDisk,
    number: u64,
    capacity: u64,
    shared: &SpareFileQueue,
) -> io::Result<Option<SpareFile>> {
    let name = spare_name(number);
    let file = disk.create(&name, capacity)?;
    let mut at = 0;
    let mut synced = 0;
    while at < capacity {
        if shared.state.lock().closing {
            return Ok(None);
        }
        let len = (capacity - at).min(CHUNK_BYTES as u64);
        file.write_at(
            at,
            &mut [IoSlice::new(
                &ZEROS[..usize::try_from(len).map_err(io::Error::other)?],
            )],
        )?;
        at += len;
        if at - synced >= SYNC_EVERY_BYTES || at == capacity {
            file.sync_data()?;
            synced = at;
        }
    }
    Ok(Some(SpareFile {
        name,
        file,
        capacity,
    }))
}
