//! Watches certificate files on the local machine.
//!
//! Runs one task per certificate and key pair, and caches the latest contents. Changes are detected within seconds.
//! `GatewayCertificates` decides how to handle invalid contents.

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

/// Interval at which the files are checked for changes.
const POLL_INTERVAL: Duration = Duration::from_secs(3);
/// Maximum file size. A typical certificate chain is a few KiB.
const FILE_BYTES_MAX: u64 = 1 << 20;
/// Maximum number of watched certificate and key file pairs.
const PAIRS_MAX: usize = 1_024;

/// Paths of a certificate and its private key. `key` is empty for a file that only contains certificates.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct CertificatePaths {
    pub(super) certificate: String,
    pub(super) key: String,
}

/// A certificate chain and its matching private key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct CertificatePair {
    /// PEM-encoded certificate chain.
    pub(super) chain: String,
    /// PEM-encoded private key.
    pub(super) key: Secret<String>,
}

/// The latest contents of a certificate and key file pair, or an error message if they are unusable.
pub(super) type PairResult = Result<Arc<CertificatePair>, String>;

/// File metadata used to detect changes: change time, size and inode. `None` if the file cannot be read.
type FileStamp = Option<FileRevision>;

/// Watches the certificate files used by this node's gateways.
pub(super) struct CertificateFiles {
    changed: Arc<Notify>,
    known: Arc<Mutex<BTreeMap<CertificatePaths, PairResult>>>,
    tasks: Mutex<BTreeMap<CertificatePaths, AbortHandle>>,
    /// Paths requested since the last call to [`CertificateFiles::stop_unused`].
    used: Mutex<BTreeSet<CertificatePaths>>,
}

impl CertificateFiles {
    /// Creates a watcher that notifies `changed` whenever a file changes.
    pub(super) fn new(changed: Arc<Notify>) -> Self {
        Self {
            changed,
            known: Arc::default(),
            tasks: Mutex::default(),
            used: Mutex::default(),
        }
    }

    /// Returns the contents of the certificate and key files, and starts watching them if necessary. Returns `None`
    /// until they have been read.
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
            let is_used = used.contains(paths);
            if !is_used {
                task.abort();
                self.known.lock().remove(paths);
            }
            is_used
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
        // If the task panicked, the panic has already been logged.
        if let Ok(Some((now, pair))) = read.await {
            stamps = Some(now);
            let mut known = known.lock();
            let last = known.get(&paths);
            // Another program may have updated only one of the two files so far. Retry once before reporting the error.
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

/// Reads both files. Returns `None` if neither file has changed since `before`.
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
    // A single file may contain both the certificate and the key.
    let certificate = Secret::new(read_text(&paths.certificate)?);
    let key = Secret::new(read_text(&paths.key)?);
    let chain = check_server_pair(certificate.reveal(), key.reveal());
    let chain = chain.map_err(|why| format!("{}: {why}", paths.certificate))?;
    Ok(Arc::new(CertificatePair { chain, key }))
}

/// Reads a file of CA certificates.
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
        let file = std::fs::File::open(path)?;
        weft_base::text_encoding::read_to_string(file.take(FILE_BYTES_MAX))
    };
    read().map_err(|why| format!("cannot read {path}: {why}"))
}

#[cfg(test)]
mod tests {
    use weft_identity::pki::{self, CaRequest};
    use weft_proto::ids::UnixMillis;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn watcher_detects_file_changes_and_rejects_mismatched_key() {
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
