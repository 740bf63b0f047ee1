//! Saves services, checks and check states to disk, so that they survive a restart.
//!
//! A single thread writes to `data_dir/registrations/` (mode 0600). Changes that arrive during a sync are batched into
//! the next write, and a newer change to an object replaces a pending change. The store handles checksummed JSON
//! objects and does not interpret them.
//!
//! See docs/adr/0014-one-registration-log.md.

pub(super) mod completeness_marker;
#[cfg(any(test, fuzzing))]
#[path = "../../../../tests/fuzz/checks/registration_log.rs"]
pub mod fuzz_checks;
pub(super) mod legacy_files;
mod log;
mod record;
mod saved_object;
mod sealed_object;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::thread::JoinHandle;
use std::time::Duration;

use parking_lot::{Condvar, Mutex};
use serde_json::Value;
use sha2::{Digest, Sha256};
use tokio::sync::oneshot;
use weft_base::platform;
use weft_identity::SealingKey;

use self::log::RegistrationLog;
pub(super) use self::saved_object::SavedObjectKind;
use self::saved_object::{SavedObjectIdParser, SavedObjectKey};
use super::error::OpenError;

/// Time without writes after which the end of the log is marked as durable.
const IDLE: Duration = Duration::from_millis(500);
const DIR: &str = "registrations";

/// Receives the result once the change is on disk.
pub(super) type SaveReceiver = oneshot::Receiver<Result<(), String>>;

/// Handle to the writer thread. Dropping it writes the pending changes and stops the thread.
pub(super) struct RegistrationStore {
    dir: PathBuf,
    sealing: SealingKey,
    shared: Arc<RegistrationStoreShared>,
    thread: Option<JoinHandle<()>>,
}

#[derive(Default)]
struct RegistrationStoreShared {
    queue: Mutex<PendingChanges>,
    wake: Condvar,
    changes: AtomicU64,
    syncs: AtomicU64,
}

#[derive(Default)]
struct PendingChanges {
    /// Pending changes, with at most one per object. The size is therefore bounded by the number of registrations.
    pending: BTreeMap<SavedObjectKey, PendingChange>,
    closed: bool,
}

#[derive(Default)]
struct PendingChange {
    /// New JSON content, or `None` to remove the object.
    content: Option<String>,
    needs_sync: bool,
    waiters: Vec<oneshot::Sender<Result<(), String>>>,
}

/// The saved data found at start.
#[derive(Default)]
pub(super) struct StoredRegistrations {
    pub(super) objects: BTreeMap<SavedObjectKey, Value>,
    /// Number of corrupt log regions and files that were quarantined.
    pub(super) corrupt: usize,
    /// True if the saved data was entirely or partly missing, so registrations may have been lost.
    pub(super) is_incomplete: bool,
}

impl RegistrationStore {
    /// Reads the saved data, migrates files from older versions and starts the writer thread. Objects are encrypted
    /// with `sealing`, because they may contain tokens.
    pub(super) fn open(
        root: &Path,
        id_of: SavedObjectIdParser,
        sealing: &SealingKey,
    ) -> Result<(Self, StoredRegistrations), OpenError> {
        let dir = root.join(DIR);
        let failed = |cause| OpenError::Io {
            path: dir.clone(),
            cause,
        };
        // The directory is private because registrations may contain tokens.
        let mut builder = platform::private_dir();
        builder.recursive(true);
        builder.create(&dir).map_err(failed)?;
        let (log, found) = open_log(root, &dir, id_of, sealing).map_err(failed)?;
        let shared = Arc::new(RegistrationStoreShared::default());
        let writer = RegistrationStoreWriter {
            log,
            shared: Arc::clone(&shared),
        };
        let thread = std::thread::Builder::new()
            .name("weft-local".to_owned())
            .spawn(move || writer.run())
            .map_err(failed)?;
        let store = Self {
            dir,
            sealing: sealing.clone(),
            shared,
            thread: Some(thread),
        };
        Ok((store, found))
    }

    /// Queues `object` to be written. Changes of the same object take effect in the order of the calls.
    pub(super) fn save(&self, kind: SavedObjectKind, id: &str, object: &Value) -> SaveReceiver {
        self.write(kind, id, Some(object), kind != SavedObjectKind::State)
    }

    /// Queues the removal of an object. Does nothing if it does not exist.
    pub(super) fn remove(&self, kind: SavedObjectKind, id: &str) -> SaveReceiver {
        self.write(kind, id, None, kind != SavedObjectKind::State)
    }

    /// Saves `object`, or removes the object if it is `None`. Unlike other changes, this is synced for every `kind`.
    pub(super) fn write_synced(
        &self,
        kind: SavedObjectKind,
        id: &str,
        object: Option<&Value>,
    ) -> SaveReceiver {
        self.write(kind, id, object, true)
    }

    fn write(
        &self,
        kind: SavedObjectKind,
        id: &str,
        object: Option<&Value>,
        needs_sync: bool,
    ) -> SaveReceiver {
        let Some(object) = object else {
            return self.enqueue(kind, id, None, needs_sync);
        };
        let text = match sealed_object::encode(&self.sealing, &object.to_string()) {
            Ok(text) => text,
            Err(error) => return refused(error.to_string()),
        };
        let size = text.len().max(id.len());
        if size > record::BODY_MAX_BYTES {
            let most = record::BODY_MAX_BYTES;
            return refused(format!(
                "it has {size} bytes, more than the limit of {most}"
            ));
        }
        self.enqueue(kind, id, Some(text), needs_sync)
    }

    /// Moves an invalid object to a separate `.corrupt` file and logs the reason.
    pub(super) fn set_aside(&self, kind: SavedObjectKind, id: &str, object: &Value, reason: &str) {
        let name = hex::encode(&Sha256::digest(id)[..8]);
        let path = self.dir.join(name).with_extension("corrupt");
        let outcome = weft_base::durable_file::write(&path, object.to_string().as_bytes());
        tracing::error!(
            object.id = id,
            file.kept_as = %path.display(),
            reason,
            kept = outcome.is_ok(),
            "a saved registration cannot be used and was set aside; register it again"
        );
        if outcome.is_ok() {
            // Do not wait for the removal. If it is lost, it is repeated on the next startup.
            drop(self.remove(kind, id));
        }
    }

    /// Returns the total number of written changes and the total number of disk syncs.
    pub(super) fn written(&self) -> (u64, u64) {
        let of = |counter: &AtomicU64| counter.load(Ordering::Relaxed);
        (of(&self.shared.changes), of(&self.shared.syncs))
    }

    fn enqueue(
        &self,
        kind: SavedObjectKind,
        id: &str,
        content: Option<String>,
        needs_sync: bool,
    ) -> SaveReceiver {
        let (waiter, saved) = oneshot::channel();
        let mut queue = self.shared.queue.lock();
        let change = queue.pending.entry((kind, id.to_owned())).or_default();
        change.content = content;
        change.needs_sync |= needs_sync;
        change.waiters.push(waiter);
        self.shared.wake.notify_one();
        saved
    }
}

impl Drop for RegistrationStore {
    fn drop(&mut self) {
        self.shared.queue.lock().closed = true;
        self.shared.wake.notify_one();
        if let Some(thread) = self.thread.take() {
            // If the writer panicked, callers that waited have already received an error.
            drop(thread.join());
        }
    }
}

/// Returns a receiver that immediately yields the error `why`.
fn refused(why: String) -> SaveReceiver {
    let (waiter, saved) = oneshot::channel();
    // Cannot fail: the receiver is returned below.
    let _ = waiter.send(Err(why));
    saved
}

/// Reads the log and the files of an older version, and merges them into one log.
fn open_log(
    root: &Path,
    dir: &Path,
    id_of: SavedObjectIdParser,
    sealing: &SealingKey,
) -> io::Result<(RegistrationLog, StoredRegistrations)> {
    let mut read = log::read(dir)?;
    if sealed_object::decode_all(sealing, &mut read.objects)? {
        read.clean = None;
    }
    let mut found = StoredRegistrations {
        corrupt: read.damaged,
        is_incomplete: !read.present,
        ..StoredRegistrations::default()
    };
    let earlier = legacy_files::read(root, id_of)?;
    if let Some(earlier) = &earlier {
        let newer = |(key, body): (&SavedObjectKey, &String)| read.objects.get(key) != Some(body);
        found.corrupt += earlier.unreadable.len();
        for reason in &earlier.unreadable {
            tracing::error!(
                reason,
                "a saved registration cannot be read; register it again"
            );
        }
        // If both the log and legacy files exist, either a migration was interrupted or an older version has run since.
        // In the latter case, any deregistrations made by that version are unknown.
        found.is_incomplete = if read.present {
            earlier.objects.iter().any(newer)
        } else {
            earlier.incomplete
        };
        read.objects.extend(earlier.objects.clone());
        read.clean = None;
    }
    if found.corrupt > 0 || found.is_incomplete {
        // Remove the marker before writing the new log, because the new log will show no sign of the data loss.
        completeness_marker::remove(root)?;
    }
    let stored = match read.clean {
        Some(_) => BTreeMap::new(),
        None => sealed_object::encode_all(sealing, &read.objects)?,
    };
    let log = RegistrationLog::begin(dir, read.clean, &stored)?;
    if earlier.is_some() {
        legacy_files::archive_directories(root, dir)?;
    }
    for (key, body) in read.objects {
        // The checksum was verified, so this is valid JSON.
        let object = serde_json::from_str(&body).map_err(io::Error::other)?;
        found.objects.insert(key, object);
    }
    Ok((log, found))
}

struct RegistrationStoreWriter {
    log: RegistrationLog,
    shared: Arc<RegistrationStoreShared>,
}

impl RegistrationStoreWriter {
    fn run(mut self) {
        while let Some(round) = self.next_round() {
            self.write(round);
        }
        if self.log.wants_mark() {
            self.log.mark();
        }
    }

    /// Waits for the next batch of changes. Returns `None` once the store is closed and all changes are written.
    fn next_round(&mut self) -> Option<BTreeMap<SavedObjectKey, PendingChange>> {
        let shared = Arc::clone(&self.shared);
        let mut queue = shared.queue.lock();
        while queue.pending.is_empty() {
            if queue.closed {
                return None;
            }
            if !self.log.wants_mark() {
                shared.wake.wait(&mut queue);
            } else if shared.wake.wait_for(&mut queue, IDLE).timed_out() {
                self.log.mark();
            }
        }
        // Take all pending changes at once, so that no change can be starved.
        Some(std::mem::take(&mut queue.pending))
    }

    fn write(&mut self, round: BTreeMap<SavedObjectKey, PendingChange>) {
        let changes: Vec<log::RegistrationChange<'_>> = round
            .iter()
            .map(|(key, change)| (key, change.content.as_deref()))
            .collect();
        let durable = round.values().any(|change| change.needs_sync);
        let write_result = self.log.append(&changes, durable).map_err(|error| {
            tracing::error!(%error, changes = changes.len(), "cannot save registrations");
            error.to_string()
        });
        let count = u64::try_from(changes.len()).unwrap_or(u64::MAX);
        self.shared.changes.fetch_add(count, Ordering::Relaxed);
        self.shared
            .syncs
            .fetch_add(u64::from(durable), Ordering::Relaxed);
        for waiter in round.into_values().flat_map(|change| change.waiters) {
            // The send fails only if the caller is no longer waiting for the result.
            let _ = waiter.send(write_result.clone());
        }
    }
}
