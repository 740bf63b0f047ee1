//! Keys in config entries and of the cluster's signer that are not sealed for all servers: those that an earlier version or an old
//! archive has brought, and all of them after a server has joined or left.
//!
//! Owns: when such an entry is written again.
//! Never: changes its content; a user's change at the same time takes precedence.

use std::time::Duration;

use weft_catalog::config_entry::ParsedConfigEntry;
use weft_catalog::{ReadTrace, SEALED_KEYS_MIN_VERSION};
use weft_identity::cluster_ca::SIGNER_KEY_PURPOSE;
use weft_proto::v1;
use weft_proto::v1::stamped::Command;

use crate::sealed_secrets::{KINDS_WITH_SECRET, secret_purpose};
use crate::server_core::ServerCore;

/// Pause between two checks.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

pub(super) async fn run(server: &ServerCore) {
    let mut checked = None;
    loop {
        let at = (entries_index(server), server.seal_recipients());
        let is_supported = server.state().cluster_version() >= SEALED_KEYS_MIN_VERSION;
        if is_supported && !at.1.is_empty() && checked.as_ref() != Some(&at) {
            // Entries that were written have a newer index, and are checked in the next round.
            checked = seal_all(server).await.then_some(at);
        }
        if let Some(ca) = resealed_cluster_ca(server) {
            super::propose(server, "certificate_keys", Command::ClusterCa(ca)).await;
        }
        tokio::time::sleep(server.clock.until_tick(CHECK_INTERVAL)).await;
    }
}

/// The record of the cluster's CA with its signer's key sealed for all servers; `None`: nothing changes.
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

/// The catalog index of the last change of these entries.
fn entries_index(server: &ServerCore) -> [u64; KINDS_WITH_SECRET.len()] {
    let state = server.state();
    let trace = ReadTrace::off();
    KINDS_WITH_SECRET.map(|kind| state.read(&trace).config_entries(kind).index.get())
}

/// Returns `false` if that has to be tried again.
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

/// The entries to write again, with their keys in clear text: proposing them seals the keys.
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
        // A key from another cluster cannot be opened here. The gateways that need it report that.
        let key = server.open_secret(&secret_purpose(entry.kind, &entry.name), stored)?;
        let mut row = entry.row();
        ParsedConfigEntry::set_secret(&mut row, key.reveal()).ok()?;
        Some(row)
    });
    rows.collect()
}
