//! Encrypts the secrets in config entries for all servers before they reach the log, so that logs, snapshots, archives
//! and views contain no plaintext keys.
//!
//! The CA decides which gateways may receive a secret.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use weft_catalog::config_entry::{Kind, ParsedConfigEntry};
use weft_catalog::{CatalogState, ReadTrace, SEALED_KEYS_MIN_VERSION};
use weft_identity::ca::SealError;
use weft_identity::sealed_text::certificate_purpose;
use weft_identity::server_key::ServerKey;
use weft_identity::{SealedText, Secret};
use weft_proto::v1;
use weft_proto::v1::ConfigEntryVerb;
use weft_proto::v1::stamped::Command;

use crate::error::WriteFailure;
use crate::server_core::ServerCore;

/// Maximum time to wait for the leader of a new cluster to set the cluster version. A key written before then would be
/// stored in plain text.
const VERSION_WAIT: Duration = Duration::from_secs(2);
const VERSION_CHECK_INTERVAL: Duration = Duration::from_millis(20);

/// Kinds of config entries that may contain a secret.
pub(crate) const KINDS_WITH_SECRET: [Kind; 2] = [Kind::InlineCertificate, Kind::AcmeCertificate];

/// Returns the purpose string used to encrypt a config entry's secret.
pub(crate) fn secret_purpose(kind: Kind, name: &str) -> String {
    match kind {
        Kind::InlineCertificate => certificate_purpose(name),
        kind => format!("{} {}", kind.as_str(), name.to_ascii_lowercase()),
    }
}

impl ServerCore {
    /// Returns the keys that this server can use to decrypt secrets.
    pub(crate) fn opening_keys(&self) -> impl Iterator<Item = &Arc<ServerKey>> {
        self.own_key
            .get()
            .into_iter()
            .chain(self.recovery_key.get())
    }

    /// Waits briefly for a new cluster to reach `version`. Returns `true` if the cluster is at least at that version.
    pub(crate) async fn reaches_version(&self, version: u32) -> bool {
        let deadline = self.clock.monotonic() + VERSION_WAIT;
        loop {
            if self.state().cluster_version() >= version {
                return true;
            }
            let now = self.clock.monotonic();
            let leading_since = *self.leading_since.lock();
            let is_new_leader =
                leading_since.is_none_or(|since| now.saturating_sub(since) < VERSION_WAIT);
            if !is_new_leader || now >= deadline {
                return false;
            }
            tokio::time::sleep(VERSION_CHECK_INTERVAL).await;
        }
    }

    /// Returns the public keys of all servers and the recovery key, starting with this server's key.
    pub(crate) fn seal_recipients(&self) -> Vec<Bytes> {
        let own = self
            .opening_keys()
            .map(|key| Bytes::copy_from_slice(key.public_key()));
        let mut recipients: Vec<Bytes> = own.collect();
        for member in &self.raft.status().members {
            let key = &member.peer.public_key;
            if !key.is_empty() && !recipients.contains(key) {
                recipients.push(key.clone());
            }
        }
        recipients
    }

    /// Encrypts a secret for all servers. The same `purpose` must be passed to [`Self::open_secret`].
    ///
    /// Returns [`SealError`] if encryption fails.
    pub(crate) fn seal_secret(&self, purpose: &str, secret: &str) -> Result<String, SealError> {
        let recipients = self.seal_recipients();
        let recipients: Vec<&[u8]> = recipients.iter().map(|key| &**key).collect();
        let sealed = SealedText::seal(&recipients, purpose, secret)?;
        Ok(sealed.to_string())
    }

    /// Decrypts a stored secret. Returns `None` if it is corrupt or was encrypted for another cluster. A plaintext
    /// secret stored by an older version is returned unchanged.
    pub(crate) fn open_secret(&self, purpose: &str, stored: &str) -> Option<Secret<String>> {
        if !SealedText::is_sealed(stored) {
            return Some(Secret::new(stored.to_owned()));
        }
        let sealed = SealedText::parse(stored)?;
        self.opening_keys()
            .find_map(|key| sealed.open(key, purpose).ok())
    }

    /// Returns `true` if `stored` is encrypted for exactly the current servers of this cluster.
    pub(crate) fn is_sealed_for_all(&self, stored: &str) -> bool {
        let recipients = self.seal_recipients();
        let recipients: Vec<&[u8]> = recipients.iter().map(|key| &**key).collect();
        SealedText::parse(stored).is_some_and(|sealed| sealed.is_for(&recipients))
    }

    /// Encrypts the secrets in a command that writes config entries. Other commands are returned unchanged.
    ///
    /// If encryption fails, the command must not be proposed.
    pub(crate) async fn seal_keys(&self, mut command: Command) -> Result<Command, WriteFailure> {
        let changes = match &mut command {
            Command::ConfigEntry(change) => std::slice::from_mut(change),
            Command::ConfigEntries(batch) => &mut batch.changes,
            _ => &mut [],
        };
        for change in changes {
            let is_written = matches!(change.verb(), ConfigEntryVerb::Set | ConfigEntryVerb::Cas);
            if let Some(row) = &mut change.entry
                && is_written
                && KINDS_WITH_SECRET
                    .iter()
                    .any(|kind| row.kind == kind.as_str())
                && self.reaches_version(SEALED_KEYS_MIN_VERSION).await
            {
                self.seal_row(row)?;
            }
        }
        Ok(command)
    }

    fn seal_row(&self, row: &mut v1::ConfigEntry) -> Result<(), WriteFailure> {
        // Leave an invalid row as it is, because it is rejected when it is applied.
        let Ok(entry) = ParsedConfigEntry::from_row(row) else {
            return Ok(());
        };
        let Some(key) = entry.stored_secret() else {
            return Ok(());
        };
        if SealedText::is_sealed(key) || self.seal_recipients().is_empty() {
            return Ok(());
        }
        let sealed = match self.known_sealed_key(&self.state(), &entry, key) {
            // Reuse the existing ciphertext, so that rewriting the same entry does not look like a change.
            Some(known) => known,
            None => self
                .seal_secret(&secret_purpose(entry.kind, &entry.name), key)
                .map_err(|why| {
                    let kind = entry.kind.as_str();
                    let name = &entry.name;
                    WriteFailure::Stopped(format!(
                        "the key in {kind} {name} cannot be sealed: {why}"
                    ))
                })?,
        };
        // This cannot fail, because the row was parsed above.
        let _ = ParsedConfigEntry::set_secret(row, &sealed);
        Ok(())
    }

    /// Returns the stored ciphertext if it decrypts to `key` and is encrypted for all servers.
    fn known_sealed_key(
        &self,
        state: &CatalogState,
        written: &ParsedConfigEntry,
        key: &str,
    ) -> Option<String> {
        let trace = ReadTrace::off();
        let entry = state.read(&trace).config_entry(written.kind, &written.name);
        let stored = entry.rows?.stored_secret()?;
        if !self.is_sealed_for_all(stored) {
            return None;
        }
        let known = self.open_secret(&secret_purpose(written.kind, &written.name), stored)?;
        (known.reveal() == key).then(|| stored.to_owned())
    }
}
