//! Secrets in config entries: sealed for all servers before they reach the log, so that logs, snapshots, archives and views
//! have no key in clear text.
//!
//! Owns: which servers a secret is sealed for, and when the one of a config entry is sealed.
//! Never: decides who may read a secret; the CA does, for gateways.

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

/// The leader of a new cluster sets its version at once. A key that arrives before waits that long,
/// instead of being written in clear text.
const VERSION_WAIT: Duration = Duration::from_secs(2);
const VERSION_CHECK_INTERVAL: Duration = Duration::from_millis(20);

/// Kinds of config entries that may have a secret.
pub(crate) const KINDS_WITH_SECRET: [Kind; 2] = [Kind::InlineCertificate, Kind::AcmeCertificate];

/// The purpose for which the secret of an entry is sealed.
pub(crate) fn secret_purpose(kind: Kind, name: &str) -> String {
    match kind {
        Kind::InlineCertificate => certificate_purpose(name),
        kind => format!("{} {}", kind.as_str(), name.to_ascii_lowercase()),
    }
}

impl ServerCore {
    /// The keys with which this server opens secrets.
    pub(crate) fn opening_keys(&self) -> impl Iterator<Item = &Arc<ServerKey>> {
        self.own_key
            .get()
            .into_iter()
            .chain(self.recovery_key.get())
    }

    /// Waits a moment for a new cluster to reach a version. Returns whether it has.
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

    /// Public keys of all servers, this one's first, and the recovery key.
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

    /// Seals a secret for all servers. [`Self::open_secret`] needs the same `purpose`.
    ///
    /// Errors: [`SealError`].
    pub(crate) fn seal_secret(&self, purpose: &str, secret: &str) -> Result<String, SealError> {
        let recipients = self.seal_recipients();
        let recipients: Vec<&[u8]> = recipients.iter().map(|key| &**key).collect();
        let sealed = SealedText::seal(&recipients, purpose, secret)?;
        Ok(sealed.to_string())
    }

    /// The secret in a text; `None`: it is sealed for servers of another cluster, or damaged. A secret in clear text, which
    /// an earlier version has stored, is returned unchanged.
    pub(crate) fn open_secret(&self, purpose: &str, stored: &str) -> Option<Secret<String>> {
        if !SealedText::is_sealed(stored) {
            return Some(Secret::new(stored.to_owned()));
        }
        let sealed = SealedText::parse(stored)?;
        self.opening_keys()
            .find_map(|key| sealed.open(key, purpose).ok())
    }

    /// Whether a text is sealed for exactly the servers of this cluster.
    pub(crate) fn is_sealed_for_all(&self, stored: &str) -> bool {
        let recipients = self.seal_recipients();
        let recipients: Vec<&[u8]> = recipients.iter().map(|key| &**key).collect();
        SealedText::parse(stored).is_some_and(|sealed| sealed.is_for(&recipients))
    }

    /// Seals the secret in a command that writes a config entry with one. Other commands stay as they are.
    ///
    /// Errors: the secret cannot be sealed, so the command must not be proposed.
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
        // An invalid row is refused when it is applied.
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
            // The same entry written again must not look like a change.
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
        // Cannot fail: the row was parsed.
        let _ = ParsedConfigEntry::set_secret(row, &sealed);
        Ok(())
    }

    /// The sealed key in the state, if it is the same as `key` and all servers can open it.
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
