//! Leader task that re-encrypts the private keys in config entries, and the cluster signer's key, for the current
//! servers.
//!
//! This is needed after a server has joined or left, and for keys written by an older version or restored from an old
//! archive. The content of an entry is never changed, and a concurrent write by a user takes precedence.

use std::time::Duration;

use weft_catalog::config_entry::ParsedConfigEntry;
use weft_catalog::{ReadTrace, SEALED_KEYS_MIN_VERSION};
use weft_identity::cluster_ca::SIGNER_KEY_PURPOSE;
use weft_proto::v1;
use weft_proto::v1::stamped::Command;

use crate::sealed_secrets::{KINDS_WITH_SECRET, secret_purpose};
use crate::server_core::ServerCore;

/// Interval between checks for keys that need re-encryption.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

pub(super) async fn run(server: &ServerCore) {
    let mut checked = None;
    loop {
        let at = (entries_index(server), server.seal_recipients());
        let is_supported = server.state().cluster_version() >= SEALED_KEYS_MIN_VERSION;
        if is_supported && !at.1.is_empty() && checked.as_ref() != Some(&at) {
            // Rewritten entries have a newer index, so they are checked again in the next round.
            checked = seal_all(server).await.then_some(at);
        }
        if let Some(ca) = resealed_cluster_ca(server) {
            super::propose(server, "certificate_keys", Command::ClusterCa(ca)).await;
        }
        tokio::time::sleep(server.clock.until_tick(CHECK_INTERVAL)).await;
    }
}

/// Returns the cluster CA record with the signer's key re-encrypted for all servers, or `None` if no update is needed.
fn resealed_cluster_ca(server: &ServerCore) -> Option<v1::ClusterCa> {
    let state = server.state();
    let ca = state
        .cluster_ca()
        .filter(|ca| !ca.sealed_key.is_empty() && !server.is_sealed_for_all(&ca.sealed_key))?;
    let key = server.open_secret(SIGNER_KEY_PURPOSE, &ca.sealed_key)?;
    Some(v1::ClusterCa {
        sealed_key: server.seal_secret(SIGNER_KEY_PURPOSE, key.reveal()).ok()?,
        ..ca.clone()
    })
}

/// Returns the last modification index of each config entry kind that contains a secret.
fn entries_index(server: &ServerCore) -> [u64; KINDS_WITH_SECRET.len()] {
    let state = server.state();
    let trace = ReadTrace::off();
    KINDS_WITH_SECRET.map(|kind| state.read(&trace).config_entries(kind).index.get())
}

/// Re-encrypts the keys of all config entries that need it. Returns `false` if the caller should retry.
async fn seal_all(server: &ServerCore) -> bool {
    for row in unsealed_rows(server) {
        let kind = row.kind.clone();
        let name = row.name.clone();
        let command = Command::ConfigEntry(v1::ConfigEntryCommand {
            verb: v1::ConfigEntryVerb::Cas.into(),
            entry: Some(row),
        });
        if super::propose(server, "certificate_keys", command)
            .await
            .is_none()
        {
            return false;
        }
        tracing::info!(config.kind = %kind, config.name = %name, "sealed the key in a config entry for all servers");
    }
    true
}

/// Returns the entries that must be rewritten, with their keys in plain text. The keys are encrypted when the entries
/// are proposed.
fn unsealed_rows(server: &ServerCore) -> Vec<v1::ConfigEntry> {
    let state = server.state();
    let trace = ReadTrace::off();
    let reader = state.read(&trace);
    let entries = KINDS_WITH_SECRET.map(|kind| reader.config_entries(kind).rows);
    let rows = entries.into_iter().flatten().filter_map(|entry| {
        let stored = entry.stored_secret()?;
        if server.is_sealed_for_all(stored) {
            return None;
        }
        // Skip keys from another cluster, which cannot be decrypted here. The gateways that need them report the
        // problem.
        let key = server.open_secret(&secret_purpose(entry.kind, &entry.name), stored)?;
        let mut row = entry.row();
        ParsedConfigEntry::set_secret(&mut row, key.reveal()).ok()?;
        Some(row)
    });
    rows.collect()
}
