//! Fetches the certificates that the servers obtain from public CAs, together with their private keys.
//!
//! Runs one task per missing key. The previous certificate remains in use until the new key arrives. Keys are never
//! written to disk. After an agent restart, the proxies keep their current keys until a server sends them again.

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

/// Backoff between failed requests.
const BACKOFF: Backoff = Backoff::new(Duration::from_millis(500), Duration::from_secs(30));

/// The name of a gateway and the name of an `acme-certificate` that the gateway serves.
type IssuedName = (String, String);

/// The ACME certificates used by this node's gateways.
pub(super) struct IssuedCertificates {
    source: Arc<dyn GatewayKeySource>,
    changed: Arc<Notify>,
    known: Arc<Mutex<BTreeMap<IssuedName, IssuedEntry>>>,
    /// Certificates requested since the last call to [`IssuedCertificates::stop_unused`].
    used: Mutex<BTreeSet<IssuedName>>,
}

struct IssuedEntry {
    /// The certificate chain for which the key has been requested.
    wanted: String,
    /// The latest certificate for which the key is available. `None` until the first response.
    pair: Option<PairResult>,
    task: AbortHandle,
}

impl IssuedCertificates {
    /// Creates an empty cache that notifies `changed` when a key arrives.
    pub(super) fn new(source: Arc<dyn GatewayKeySource>, changed: Arc<Notify>) -> Self {
        Self {
            source,
            changed,
            known: Arc::default(),
            used: Mutex::default(),
        }
    }

    /// Returns the certificate with its key, or `None` if no server has sent the key yet. `chain` is the most recently
    /// issued certificate.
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

    /// Removes certificates that have not been requested since the last call.
    pub(super) fn stop_unused(&self) {
        let used = std::mem::take(&mut *self.used.lock());
        self.known.lock().retain(|id, entry| {
            let is_used = used.contains(id);
            if !is_used {
                entry.task.abort();
            }
            is_used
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

/// Returns a human-readable reason why the CA has not issued the certificate yet.
pub(super) fn missing_reason(state: Option<&v1::AcmeState>) -> String {
    match state.filter(|state| !state.reason.is_empty()) {
        Some(state) => format!("not issued yet: {}", state.message),
        None => "the servers are ordering it".to_owned(),
    }
}

/// Requests a certificate and its key from the servers, retrying until it succeeds.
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
