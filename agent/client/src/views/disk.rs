//! Persists views on disk, one file per view, so that a restarted agent can serve reads while no server is reachable.
//!
//! Changes are appended after a short delay. The file is rewritten once the appended changes exceed half the size of
//! the content.
//!
//! Files are never fsynced. A file corrupted by a power failure fails its digest check and is removed, and the view is
//! fetched from the servers again (ADR 16).

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::io::{self, Write as _};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Weak};
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use prost::Message as _;
use sha2::{Digest as _, Sha256};
use tokio::sync::Notify;
use tokio_util::sync::CancellationToken;
use weft_base::durable_file::write_unsynced;
use weft_catalog::view::ViewTopic;
use weft_catalog::{CLUSTER_VERSION_MAX, CatalogState};
use weft_proto::ids::UnixMillis;

use super::CatalogViewsInner;
use super::cached_view::{CachedView, ServerContact};
use super::{ViewsConfig, view_file};

/// Name of the file that stores the time of the last contact with the servers.
const CONTACT: &str = "contact";
/// Delay between a change and writing it, so that several changes are written together.
const WRITE_AFTER: Duration = Duration::from_secs(2);
/// Minimum interval between writes of the contact file. The file is also written at shutdown.
const CONTACT_WRITE_INTERVAL: Duration = Duration::from_secs(60);
/// Number of bytes of changes that may always be appended to a view's file, even if the view is small.
const APPENDED_BYTES_MIN: usize = 64 << 10;
/// Maximum size of the changes buffered for a view while the disk is slow. Above this limit, the whole file is
/// rewritten instead.
const PENDING_BYTES_MAX: usize = 1 << 20;

/// Contents of the contact file: the cluster ID and the time of the last contact with the servers.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub(super) struct StoredContact {
    #[prost(string, tag = "1")]
    pub(super) cluster_id: String,
    #[prost(uint64, tag = "2")]
    pub(super) at_millis: u64,
    /// File names of the views that were stale at `at_millis`.
    #[prost(string, repeated, tag = "3")]
    pub(super) behind: Vec<String>,
    /// Highest cluster version supported by the agent that wrote the file. 0 if it was written before weft 0.3.
    #[prost(uint32, tag = "4")]
    pub(super) cluster_version: u32,
}

impl StoredContact {
    /// Reads the contact file in `dir`. Returns the default value if the file is missing or corrupt.
    pub(super) fn read(dir: &Path) -> Self {
        let file = fs::read(dir.join(CONTACT)).unwrap_or_default();
        let contact = view_file::verified(&file).and_then(|body| Self::decode(body).ok());
        contact.unwrap_or_default()
    }
}

/// The views loaded from disk at startup.
#[derive(Default)]
pub(super) struct LoadedViews {
    pub(super) cluster_id: String,
    /// Each view's topic, content and last sync time. The time is in monotonic milliseconds and is negative if it
    /// predates this process.
    pub(super) views: Vec<(ViewTopic, CatalogState, i64)>,
}

/// The views' directory, and the changes that are still to be written.
pub(super) struct ViewStore {
    dir: PathBuf,
    work: Mutex<PendingViewWrites>,
    /// Sizes of the files that are up to date except for the pending changes, keyed by file name.
    files: Mutex<BTreeMap<String, ViewFileSize>>,
    changed: Notify,
    damaged: Mutex<u64>,
}

#[derive(Default)]
struct PendingViewWrites {
    /// Pending writes, keyed by file name.
    write: BTreeMap<String, PendingViewWrite>,
    remove: BTreeSet<String>,
}

struct PendingViewWrite {
    view: Weak<CachedView>,
    /// The content after applying `changes`. The view itself may be newer by the time the changes are written.
    state: Arc<CatalogState>,
    /// Encoded frames to append, or `None` to rewrite the whole file.
    changes: Option<Vec<Bytes>>,
    changes_bytes: usize,
}

struct ViewFileSize {
    content_bytes: usize,
    appended_bytes: usize,
}

impl ViewStore {
    pub(super) fn new(dir: PathBuf) -> Self {
        Self {
            dir,
            work: Mutex::default(),
            files: Mutex::default(),
            changed: Notify::new(),
            damaged: Mutex::default(),
        }
    }

    /// Loads all readable views, and removes the files that cannot be loaded.
    pub(super) fn load(&self, config: &ViewsConfig, wall: UnixMillis, now: i64) -> LoadedViews {
        let contact = StoredContact::read(&self.dir);
        if ![&contact.cluster_id, &config.cluster_id]
            .iter()
            .any(|id| id.is_empty())
            && contact.cluster_id != config.cluster_id
        {
            tracing::warn!(dir = %self.dir.display(), "the stored views belong to another cluster; removing them");
            // Ignore errors. Any remaining files are rejected again at the next startup.
            let _ = fs::remove_dir_all(&self.dir);
            return LoadedViews::default();
        }
        let age = |at: u64| i64::try_from(wall.get().saturating_sub(at)).unwrap_or(i64::MAX);
        let mut found = LoadedViews {
            cluster_id: contact.cluster_id.clone(),
            views: Vec::new(),
        };
        for path in view_paths(&self.dir) {
            let file = path.file_name().unwrap_or_default();
            let file = file.to_string_lossy().into_owned();
            let bytes = fs::read(&path).unwrap_or_default();
            match view_file::decode(&bytes) {
                Some(view) if found.views.len() < config.max => {
                    let at = if view.is_torn || contact.behind.contains(&file) {
                        view.as_of_millis
                    } else {
                        view.as_of_millis.max(contact.at_millis)
                    };
                    if !view.is_torn {
                        let size = ViewFileSize {
                            content_bytes: view.content_bytes,
                            appended_bytes: bytes.len() - view.content_bytes,
                        };
                        self.files.lock().insert(file, size);
                    }
                    found
                        .views
                        .push((view.topic, view.state, now.saturating_sub(age(at))));
                }
                other => {
                    if other.is_none() {
                        tracing::warn!(file.path = %path.display(), "cannot read a stored view; removing it and fetching it from the servers again");
                        *self.damaged.lock() += 1;
                    }
                    let _ = fs::remove_file(&path);
                }
            }
        }
        found
    }

    /// Schedules the new content of a view to be written. `change` is the encoded delta frame from the previous
    /// content, if there is one.
    pub(super) fn changed(
        &self,
        view: &Arc<CachedView>,
        state: Arc<CatalogState>,
        change: Option<Bytes>,
    ) {
        let mut work = self.work.lock();
        let file = file_of(&view.topic);
        work.remove.remove(&file);
        let pending = work.write.entry(file).or_insert_with(|| PendingViewWrite {
            view: Weak::new(),
            state: state.clone(),
            changes: Some(Vec::new()),
            changes_bytes: 0,
        });
        pending.view = Arc::downgrade(view);
        pending.state = state;
        pending.changes_bytes += change.as_ref().map_or(0, Bytes::len);
        match (&mut pending.changes, change) {
            (Some(changes), Some(change)) if pending.changes_bytes <= PENDING_BYTES_MAX => {
                changes.push(change)
            }
            _ => pending.changes = None,
        }
        drop(work);
        self.changed.notify_one();
    }

    pub(super) fn forget(&self, topic: &ViewTopic) {
        let mut work = self.work.lock();
        let file = file_of(topic);
        work.write.remove(&file);
        work.remove.insert(file);
        drop(work);
        self.changed.notify_one();
    }

    /// Schedules a full rewrite of every file with appended or pending changes. Compacted files load faster and are
    /// readable by earlier versions.
    fn compact(&self, inner: &CatalogViewsInner) {
        for view in inner.all() {
            let file = file_of(&view.topic);
            let is_compact = self
                .files
                .lock()
                .get(&file)
                .is_some_and(|size| size.appended_bytes == 0);
            let is_pending = self.work.lock().write.contains_key(&file);
            if let Some(state) = view.state().filter(|_| is_pending || !is_compact) {
                self.changed(&view, state, None);
            }
        }
    }

    /// Writes the pending changes. Attempts every file, and returns the first error.
    fn write(&self, inner: &CatalogViewsInner) -> io::Result<()> {
        let work = std::mem::take(&mut *self.work.lock());
        let mut files = self.files.lock();
        for file in work.remove {
            files.remove(&file);
            // Ignore an error: the file may never have been written.
            let _ = fs::remove_file(self.dir.join(file));
        }
        let mut result = Ok(());
        for (file, pending) in work.write {
            let size = files.remove(&file);
            let Some(view) = pending.view.upgrade() else {
                continue;
            };
            let as_of = to_wall_millis(inner, view.as_of(&inner.contact));
            let appended = size.zip(pending.changes).and_then(|(size, changes)| {
                self.append(&file, size, &view_file::encode_changes(changes, as_of))
            });
            match appended.map_or_else(
                || {
                    self.replace(
                        &file,
                        &view_file::encode_content(&view.topic, &pending.state, as_of),
                    )
                },
                Ok,
            ) {
                Ok(size) => _ = files.insert(file, size),
                Err(error) => result = result.and(Err(error)),
            }
        }
        result
    }

    /// Appends `changes` to the file and returns the new size. Returns `None` if the file must be rewritten, because it
    /// contains too many changes or the append failed.
    fn append(&self, file: &str, mut size: ViewFileSize, changes: &[u8]) -> Option<ViewFileSize> {
        size.appended_bytes += changes.len();
        if size.appended_bytes > APPENDED_BYTES_MIN.max(size.content_bytes / 2) {
            return None;
        }
        let mut file = fs::File::options()
            .append(true)
            .open(self.dir.join(file))
            .ok()?;
        file.write_all(changes).ok().map(|()| size)
    }

    fn replace(&self, file: &str, content: &[u8]) -> io::Result<ViewFileSize> {
        fs::create_dir_all(&self.dir)?;
        write_unsynced(&self.dir.join(file), content)?;
        Ok(ViewFileSize {
            content_bytes: content.len(),
            appended_bytes: 0,
        })
    }

    fn write_contact(&self, inner: &CatalogViewsInner, contact: &ServerContact) -> io::Result<()> {
        let files = self.files.lock();
        let last_contact = contact.last_contact();
        // Compare times instead of checking `is_live`, because the session may already be closed at shutdown.
        let behind = inner.all().into_iter().filter(|view| {
            view.as_of(contact) < last_contact || !files.contains_key(&file_of(&view.topic))
        });
        let stored = StoredContact {
            cluster_id: contact.frontier().0,
            at_millis: to_wall_millis(inner, last_contact),
            behind: behind.map(|view| file_of(&view.topic)).collect(),
            cluster_version: CLUSTER_VERSION_MAX,
        };
        self.replace(CONTACT, &view_file::with_digest(&stored.encode_to_vec()))
            .map(drop)
    }
}

/// Writes changes to disk until `stop` is cancelled, then flushes one last time.
pub(super) async fn write_changes(inner: Arc<CatalogViewsInner>, stop: CancellationToken) {
    let Some(disk) = &inner.disk else { return };
    inner.metrics.damaged.inc_by(*disk.damaged.lock());
    let mut contact = tokio::time::interval(CONTACT_WRITE_INTERVAL);
    let mut is_contact_due = true;
    loop {
        let stopped = tokio::select! {
            biased;
            () = stop.cancelled() => true,
            () = async {
                disk.changed.notified().await;
                tokio::time::sleep(WRITE_AFTER).await;
            } => false,
            _ = contact.tick() => {
                is_contact_due = true;
                false
            }
        };
        // The contact file is written after the view files, because it records which of them were up to date.
        let writes_contact = if stopped {
            inner.contact.was_ever_open()
        } else {
            is_contact_due && inner.contact.is_open()
        };
        is_contact_due &= !writes_contact;
        let writing = inner.clone();
        let written = tokio::task::spawn_blocking(move || {
            let Some(disk) = &writing.disk else {
                return Ok(());
            };
            if stopped {
                disk.compact(&writing);
            }
            let files = disk.write(&writing);
            if writes_contact {
                files.and(disk.write_contact(&writing, &writing.contact))
            } else {
                files
            }
        });
        if let Ok(Err(error)) = written.await {
            tracing::warn!(%error, dir = %disk.dir.display(), "cannot store views on disk; after a restart without servers they will be missing");
        }
        if stopped {
            return;
        }
    }
}

fn to_wall_millis(inner: &CatalogViewsInner, monotonic: i64) -> u64 {
    let age = inner.now().saturating_sub(monotonic).max(0);
    let wall = inner.clock.wall().get();
    wall.saturating_sub(u64::try_from(age).unwrap_or(0))
}

/// Returns the paths of all view files in `dir`. Yields nothing if the directory cannot be read.
pub(super) fn view_paths(dir: &Path) -> impl Iterator<Item = PathBuf> {
    let entries = fs::read_dir(dir).into_iter().flatten().flatten();
    let paths = entries.map(|entry| entry.path());
    paths.filter(|path| {
        path.extension()
            .is_some_and(|extension| extension == "view")
    })
}

pub(super) fn file_of(topic: &ViewTopic) -> String {
    let digest = Sha256::digest(topic.to_wire().encode_to_vec());
    format!("{}.view", hex::encode(&digest[..12]))
}
