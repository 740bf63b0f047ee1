//! Stores views on disk, one file each, so that an agent that restarts without servers can answer as before.
//!
//! Owns: the file format, and when files are written: some time after a change, several together.
//! Never: syncs a file to disk. A file damaged by a power failure is detected by its digest, removed, and fetched from
//! the servers again (ADR 16).

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Weak};
use std::time::Duration;

use parking_lot::Mutex;
use prost::Message as _;
use sha2::{Digest as _, Sha256};
use tokio::sync::Notify;
use tokio_util::sync::CancellationToken;
use weft_catalog::CatalogState;
use weft_catalog::view::{ViewFrame, ViewTopic};
use weft_proto::ids::UnixMillis;
use weft_proto::v1;

use super::CatalogViewsInner;
use super::ViewsConfig;
use super::cached_view::{CachedView, ServerContact};

const MAGIC: &[u8; 8] = b"weftvw1\n";
const DIGEST_BYTES: usize = 32;
/// Name of the file with the time of the last contact to the servers.
const CONTACT: &str = "contact";
/// Delay between a change and writing it, so that several changes are written together.
const WRITE_AFTER: Duration = Duration::from_secs(2);
/// Minimum time between two writes of the last contact's time, except at the end.
const CONTACT_EVERY: Duration = Duration::from_secs(60);

/// Content of a view's file.
#[derive(Clone, PartialEq, prost::Message)]
struct StoredView {
    #[prost(message, optional, tag = "1")]
    topic: Option<v1::ViewTopic>,
    #[prost(message, optional, tag = "2")]
    frame: Option<ViewFrame>,
    /// Unix milliseconds at which the view last matched the servers' state.
    #[prost(uint64, tag = "3")]
    as_of_millis: u64,
}

/// Content of the contact file: the cluster and the time of the last contact.
#[derive(Clone, PartialEq, Eq, prost::Message)]
struct StoredContact {
    #[prost(string, tag = "1")]
    cluster_id: String,
    #[prost(uint64, tag = "2")]
    at_millis: u64,
    /// File names of views that were not up to date at that time.
    #[prost(string, repeated, tag = "3")]
    behind: Vec<String>,
}

/// What is found on disk at start.
#[derive(Default)]
pub(super) struct LoadedViews {
    pub(super) cluster_id: String,
    /// Topic, content, time when it was current (monotonic milliseconds; negative if before the start), and size in
    /// memory in bytes.
    pub(super) views: Vec<(ViewTopic, CatalogState, i64, usize)>,
}

/// The views' directory, and the changes that are still to be written.
pub(super) struct ViewStore {
    dir: PathBuf,
    work: Mutex<PendingViewWrites>,
    changed: Notify,
    damaged: Mutex<u64>,
}

#[derive(Default)]
struct PendingViewWrites {
    /// By file name.
    write: BTreeMap<String, Weak<CachedView>>,
    remove: BTreeSet<String>,
}

impl ViewStore {
    pub(super) fn new(dir: PathBuf) -> Self {
        Self {
            dir,
            work: Mutex::default(),
            changed: Notify::new(),
            damaged: Mutex::default(),
        }
    }

    /// Loads all views that can be read, and removes the files of the others.
    pub(super) fn load(&self, config: &ViewsConfig, wall: UnixMillis, now: i64) -> LoadedViews {
        let contact =
            read(&self.dir.join(CONTACT)).and_then(|body| StoredContact::decode(&body[..]).ok());
        let contact = contact.unwrap_or_default();
        if ![&contact.cluster_id, &config.cluster_id]
            .iter()
            .any(|id| id.is_empty())
            && contact.cluster_id != config.cluster_id
        {
            tracing::warn!(dir = %self.dir.display(), "the stored views are of another cluster; removing them");
            // What cannot be removed is found and refused again at the next start.
            let _ = fs::remove_dir_all(&self.dir);
            return LoadedViews::default();
        }
        let Ok(entries) = fs::read_dir(&self.dir) else {
            return LoadedViews::default();
        };
        let age = |at: u64| i64::try_from(wall.get().saturating_sub(at)).unwrap_or(i64::MAX);
        let mut found = LoadedViews {
            cluster_id: contact.cluster_id.clone(),
            views: Vec::new(),
        };
        for entry in entries.flatten() {
            let path = entry.path();
            let file = entry.file_name().to_string_lossy().into_owned();
            if path.extension().is_none_or(|extension| extension != "view") {
                continue;
            }
            match restored(&path) {
                Some((topic, state, as_of, bytes)) if found.views.len() < config.max => {
                    let was_current = !contact.behind.contains(&file);
                    let at = if was_current {
                        as_of.max(contact.at_millis)
                    } else {
                        as_of
                    };
                    let as_of = now.saturating_sub(age(at));
                    found.views.push((topic, state, as_of, bytes));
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

    pub(super) fn changed(&self, view: &Arc<CachedView>) {
        let mut work = self.work.lock();
        let file = file_of(&view.topic);
        work.remove.remove(&file);
        work.write.insert(file, Arc::downgrade(view));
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

    /// Writes the pending changes. Returns the first error, but tries all files.
    fn write(&self, inner: &CatalogViewsInner) -> io::Result<()> {
        let work = std::mem::take(&mut *self.work.lock());
        let mut result = fs::create_dir_all(&self.dir);
        for file in work.remove {
            // Ignore an error: the file may never have been written.
            let _ = fs::remove_file(self.dir.join(file));
        }
        for (file, view) in work.write {
            let Some((view, state)) = view.upgrade().and_then(|view| {
                let state = view.state()?;
                Some((view, state))
            }) else {
                continue;
            };
            let kept = StoredView {
                topic: Some(view.topic.to_wire()),
                frame: Some(state.view_frame()),
                as_of_millis: wall_of(inner, view.as_of(&inner.contact)),
            };
            result = result.and(write(&self.dir.join(file), &kept.encode_to_vec()));
        }
        result
    }

    fn write_contact(&self, inner: &CatalogViewsInner, contact: &ServerContact) -> io::Result<()> {
        let behind = inner.all().into_iter().filter(|view| !view.is_live());
        let stored = StoredContact {
            cluster_id: contact.frontier().0,
            at_millis: wall_of(inner, contact.last_contact()),
            behind: behind.map(|view| file_of(&view.topic)).collect(),
        };
        fs::create_dir_all(&self.dir)?;
        write(&self.dir.join(CONTACT), &stored.encode_to_vec())
    }
}

/// Writes changes until `stop`, and once more after it.
pub(super) async fn write_changes(inner: Arc<CatalogViewsInner>, stop: CancellationToken) {
    let Some(disk) = &inner.disk else { return };
    inner.metrics.damaged.inc_by(*disk.damaged.lock());
    let mut contact = tokio::time::interval(CONTACT_EVERY);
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
        // After the changes: it says which files were up to date at that time.
        let writes_contact = (is_contact_due || stopped) && inner.contact.is_open();
        is_contact_due &= !writes_contact;
        let writing = inner.clone();
        let written = tokio::task::spawn_blocking(move || {
            let Some(disk) = &writing.disk else {
                return Ok(());
            };
            let files = disk.write(&writing);
            match writes_contact {
                true => files.and(disk.write_contact(&writing, &writing.contact)),
                false => files,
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

fn wall_of(inner: &CatalogViewsInner, monotonic: i64) -> u64 {
    let age = inner.now().saturating_sub(monotonic).max(0);
    let wall = inner.clock.wall().get();
    wall.saturating_sub(u64::try_from(age).unwrap_or(0))
}

fn file_of(topic: &ViewTopic) -> String {
    let digest = Sha256::digest(topic.to_wire().encode_to_vec());
    format!("{}.view", hex::encode(&digest[..12]))
}

fn restored(path: &Path) -> Option<(ViewTopic, CatalogState, u64, usize)> {
    let body = read(path)?;
    let kept = StoredView::decode(&body[..]).ok()?;
    let topic = ViewTopic::from_wire(&kept.topic?)?;
    let (state, _) = CatalogState::default().with_view_frame(kept.frame?).ok()?;
    Some((topic, state, kept.as_of_millis, body.len() * 4))
}

/// The content of a file, if its digest is correct.
fn read(path: &Path) -> Option<Vec<u8>> {
    let bytes = fs::read(path).ok()?;
    let rest = bytes.strip_prefix(MAGIC)?;
    let (digest, body) = rest.split_at_checked(DIGEST_BYTES)?;
    (Sha256::digest(body).as_slice() == digest).then(|| body.to_vec())
}

fn write(path: &Path, body: &[u8]) -> io::Result<()> {
    let mut bytes = MAGIC.to_vec();
    bytes.extend_from_slice(&Sha256::digest(body));
    bytes.extend_from_slice(body);
    weft_base::durable_file::write_unsynced(path, &bytes)
}
