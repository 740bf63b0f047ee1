//! Watches the files of certificates on this machine.
//!
//! Owns: one task per pair of files, and the newest content of each. A change is noticed within seconds.
//! Never: decides what happens after a bad change; the gateway's certificates do.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, Read as _};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::task::AbortHandle;
use weft_base::platform::FileRevision;
use weft_identity::server_pair::check_server_pair;
use weft_identity::{CertificateFields, Secret};

/// Time between two looks at the files.
const POLL_INTERVAL: Duration = Duration::from_secs(3);
/// Maximum size of a file; a chain with a few certificates has some KiB.
const FILE_BYTES_MAX: u64 = 1 << 20;
/// Maximum number of pairs that are watched.
const PAIRS_MAX: usize = 1_024;

/// Paths of a certificate and of its private key. An empty `key` stands for a file that has only certificates.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct CertificatePaths {
    pub(super) certificate: String,
    pub(super) key: String,
}

/// A certificate chain with its private key; they belong together.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct CertificatePair {
    /// PEM.
    pub(super) chain: String,
    /// PEM.
    pub(super) key: Secret<String>,
}

/// The newest content of a pair of files, or why it cannot be used.
pub(super) type PairResult = Result<Arc<CertificatePair>, String>;

/// What tells whether a file has changed: change time, size and inode. `None`: it cannot be read.
type FileStamp = Option<FileRevision>;

/// The files that this node's gateways use.
pub(super) struct CertificateFiles {
    changed: Arc<Notify>,
    known: Arc<Mutex<BTreeMap<CertificatePaths, PairResult>>>,
    tasks: Mutex<BTreeMap<CertificatePaths, AbortHandle>>,
    /// Requested since the last [`CertificateFiles::stop_unused`].
    used: Mutex<BTreeSet<CertificatePaths>>,
}

impl CertificateFiles {
    /// `changed` is notified of every change.
    pub(super) fn new(changed: Arc<Notify>) -> Self {
        Self {
            changed,
            known: Arc::default(),
            tasks: Mutex::default(),
            used: Mutex::default(),
        }
    }

    /// The content of two files, which are watched from now on; `None`: they have not been read yet.
    pub(super) fn pair(&self, paths: &CertificatePaths) -> Option<PairResult> {
        self.used.lock().insert(paths.clone());
        let mut tasks = self.tasks.lock();
        if !tasks.contains_key(paths) {
            if tasks.len() >= PAIRS_MAX {
                let why =
                    format!("this agent already watches {PAIRS_MAX} certificates, the maximum");
                return Some(Err(why));
            }
            let watching = watch(paths.clone(), self.known.clone(), self.changed.clone());
            let task = tokio::spawn(watching).abort_handle();
            tasks.insert(paths.clone(), task);
        }
        drop(tasks);
        self.known.lock().get(paths).cloned()
    }

    /// Stops watching files that were not requested since the last call.
    pub(super) fn stop_unused(&self) {
        let used = std::mem::take(&mut *self.used.lock());
        self.tasks.lock().retain(|paths, task| {
            let stays = used.contains(paths);
            if !stays {
                task.abort();
                self.known.lock().remove(paths);
            }
            stays
        });
    }
}

impl Drop for CertificateFiles {
    fn drop(&mut self) {
        for task in self.tasks.lock().values() {
            task.abort();
        }
    }
}

async fn watch(
    paths: CertificatePaths,
    known: Arc<Mutex<BTreeMap<CertificatePaths, PairResult>>>,
    changed: Arc<Notify>,
) {
    let mut stamps = None;
    let mut is_retry = false;
    loop {
        let at = paths.clone();
        let before = stamps.filter(|_| !is_retry);
        let read = tokio::task::spawn_blocking(move || read_if_changed(&at, before));
        // A panic of the task was logged already.
        if let Ok(Some((now, pair))) = read.await {
            stamps = Some(now);
            let mut known = known.lock();
            let last = known.get(&paths);
            // A program may be between writing the one file and the other: look again before reporting it.
            let is_first_fault = pair.is_err() && !is_retry && matches!(last, Some(Ok(_)));
            is_retry = is_first_fault;
            if !is_first_fault && last != Some(&pair) {
                known.insert(paths.clone(), pair);
                changed.notify_one();
            }
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// Reads both files; `None` if neither has changed since `before`.
fn read_if_changed(
    paths: &CertificatePaths,
    before: Option<[FileStamp; 2]>,
) -> Option<([FileStamp; 2], PairResult)> {
    let now = [&paths.certificate, &paths.key].map(|path| stamp(path));
    (before != Some(now)).then(|| (now, read_pair(paths)))
}

fn stamp(path: &str) -> FileStamp {
    let file = std::fs::metadata(path).ok()?;
    Some(FileRevision::of(&file))
}

fn read_pair(paths: &CertificatePaths) -> PairResult {
    if paths.key.is_empty() {
        return read_certificates(&paths.certificate);
    }
    // A file may have both the certificate and the key.
    let certificate = Secret::new(read_text(&paths.certificate)?);
    let key = Secret::new(read_text(&paths.key)?);
    let chain = check_server_pair(certificate.reveal(), key.reveal());
    let chain = chain.map_err(|why| format!("{}: {why}", paths.certificate))?;
    Ok(Arc::new(CertificatePair { chain, key }))
}

/// Reads the certificates of authorities.
fn read_certificates(path: &str) -> PairResult {
    let chain = read_text(path)?;
    if CertificateFields::read_pem(chain.as_bytes()).is_none() {
        return Err(format!("{path} has no valid certificate"));
    }
    let key = Secret::new(String::new());
    Ok(Arc::new(CertificatePair { chain, key }))
}

fn read_text(path: &str) -> Result<String, String> {
    let read = || {
        // Opening a named pipe would block.
        if !std::fs::metadata(path)?.is_file() {
            return Err(io::Error::other("not a regular file"));
        }
        let mut text = String::new();
        let file = std::fs::File::open(path)?;
        file.take(FILE_BYTES_MAX).read_to_string(&mut text)?;
        Ok(text)
    };
    read().map_err(|why| format!("cannot read {path}: {why}"))
}

#[cfg(test)]
mod tests {
    use weft_identity::pki::{self, CaRequest};
    use weft_proto::ids::UnixMillis;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_change_of_both_files_is_noticed_and_a_mixed_pair_is_not_used() {
        let directory = tempfile::tempdir().unwrap();
        let path = |name: &str| directory.path().join(name).display().to_string();
        let paths = CertificatePaths {
            certificate: path("cert.pem"),
            key: path("key.pem"),
        };
        let now = UnixMillis(1_800_000_000_000);
        let [one, other] = ["one", "other"].map(|name| pki::create_ca(&CaRequest::new(name), now));
        let one = one.unwrap();
        let other = other.unwrap();
        let changed = Arc::new(Notify::new());
        let files = CertificateFiles::new(changed.clone());

        assert_eq!(files.pair(&paths), None);
        changed.notified().await;
        assert!(matches!(files.pair(&paths), Some(Err(why)) if why.contains("cert.pem")));

        std::fs::write(&paths.certificate, &one.certificate).unwrap();
        std::fs::write(&paths.key, one.key.reveal()).unwrap();
        changed.notified().await;
        let pair = files.pair(&paths).unwrap().unwrap();
        assert_eq!(pair.chain, one.certificate);

        std::fs::write(&paths.key, other.key.reveal()).unwrap();
        changed.notified().await;
        assert!(matches!(files.pair(&paths), Some(Err(why)) if why.contains("does not belong")));

        std::fs::write(&paths.certificate, &other.certificate).unwrap();
        changed.notified().await;
        let pair = files.pair(&paths).unwrap().unwrap();
        assert_eq!(pair.chain, other.certificate);

        files.stop_unused();
        files.stop_unused();
        assert!(files.tasks.lock().is_empty());
    }
}
