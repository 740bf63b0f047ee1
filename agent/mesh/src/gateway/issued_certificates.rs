//! The certificates that the servers get from public certificate authorities, with their private keys.
//!
//! Owns: one task for each missing key. The previous certificate is used until the key of the next one is there.
//! Never: stores a key on disk; after a restart, the proxies keep theirs until a server has sent it again.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::task::AbortHandle;
use weft_base::Backoff;
use weft_identity::server_pair::check_server_pair;
use weft_proto::v1;

use super::certificate_files::{CertificatePair, PairResult};
use crate::leaf_certificates::GatewayKeySource;

/// Pauses after failed requests.
const BACKOFF: Backoff = Backoff::new(Duration::from_millis(500), Duration::from_secs(30));

/// Names of a gateway and of an `acme-certificate` that it serves.
type IssuedName = (String, String);

/// The certificates that this node's gateways use.
pub(super) struct IssuedCertificates {
    source: Arc<dyn GatewayKeySource>,
    changed: Arc<Notify>,
    known: Arc<Mutex<BTreeMap<IssuedName, IssuedEntry>>>,
    /// Requested since the last [`IssuedCertificates::stop_unused`].
    used: Mutex<BTreeSet<IssuedName>>,
}

struct IssuedEntry {
    /// The certificate whose key is requested, or known.
    wanted: String,
    /// The newest certificate whose key is known; `None`: there has been no response yet.
    pair: Option<PairResult>,
    task: AbortHandle,
}

impl IssuedCertificates {
    /// `changed` is notified when a key has arrived.
    pub(super) fn new(source: Arc<dyn GatewayKeySource>, changed: Arc<Notify>) -> Self {
        Self {
            source,
            changed,
            known: Arc::default(),
            used: Mutex::default(),
        }
    }

    /// The certificate with its key. `chain`: the one that is issued now. `None`: no server has sent its key yet.
    pub(super) fn pair(&self, gateway: &str, name: &str, chain: &str) -> Option<PairResult> {
        let id = (gateway.to_owned(), name.to_owned());
        self.used.lock().insert(id.clone());
        let mut known = self.known.lock();
        if let Some(entry) = known.get(&id).filter(|entry| entry.wanted == chain) {
            return entry.pair.clone();
        }
        let before = known.remove(&id);
        let pair = before.and_then(|before| {
            before.task.abort();
            before.pair.filter(Result::is_ok)
        });
        let fetching = fetch(
            id.clone(),
            self.source.clone(),
            self.known.clone(),
            self.changed.clone(),
        );
        let entry = IssuedEntry {
            wanted: chain.to_owned(),
            pair: pair.clone(),
            task: tokio::spawn(fetching).abort_handle(),
        };
        known.insert(id, entry);
        pair
    }

    /// Forgets certificates that were not requested since the last call.
    pub(super) fn stop_unused(&self) {
        let used = std::mem::take(&mut *self.used.lock());
        self.known.lock().retain(|id, entry| {
            let stays = used.contains(id);
            if !stays {
                entry.task.abort();
            }
            stays
        });
    }
}

impl Drop for IssuedCertificates {
    fn drop(&mut self) {
        for entry in self.known.lock().values() {
            entry.task.abort();
        }
    }
}

/// Why there is no certificate of a certificate authority yet.
pub(super) fn missing_reason(state: Option<&v1::AcmeState>) -> String {
    match state.filter(|state| !state.reason.is_empty()) {
        Some(state) => format!("not issued yet: {}", state.message),
        None => "the servers are ordering it".to_owned(),
    }
}

/// Requests a certificate until a server has sent it.
async fn fetch(
    id: IssuedName,
    source: Arc<dyn GatewayKeySource>,
    known: Arc<Mutex<BTreeMap<IssuedName, IssuedEntry>>>,
    changed: Arc<Notify>,
) {
    let mut backoff = BACKOFF;
    loop {
        let found = source.certificate(&id.0, &id.1).await;
        let found = found.map_err(|why| why.to_string());
        let pair = found.and_then(|(chain, key)| {
            let chain = check_server_pair(&chain, key.reveal()).map_err(|why| why.to_string())?;
            Ok(Arc::new(CertificatePair { chain, key }))
        });
        let is_found = pair.is_ok();
        match known.lock().get_mut(&id) {
            Some(entry) if entry.pair.as_ref() != Some(&pair) => {
                entry.pair = Some(pair);
                changed.notify_one();
            }
            Some(_) => {}
            None => return,
        }
        if is_found {
            return;
        }
        tokio::time::sleep(backoff.fail()).await;
    }
}
