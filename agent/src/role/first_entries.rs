//! Writes the config entries listed in `config_entries.bootstrap`.
//!
//! Each new leader retries until all entries exist. Existing entries are never modified.

use std::time::Duration;

use tokio_util::sync::CancellationToken;
use weft_catalog::config_entry::ParsedConfigEntry;
use weft_catalog::{FINALIZE_HINT, required_cluster_version};
use weft_identity::Secret;
use weft_proto::v1::stamped::Command;
use weft_proto::v1::{ConfigEntry, ConfigEntryCommand, ConfigEntryVerb, outcome};
use weft_raft::RaftRole;
use weft_server::Server;

/// Initial and maximum backoff for retrying entries that could not be written.
const PAUSES: (Duration, Duration) = (Duration::from_millis(100), Duration::from_mins(5));
/// Failures are logged only once the backoff reaches this value, because early failures are normal while a cluster is
/// forming.
const LOGGED_PAUSE: Duration = Duration::from_secs(3);

/// Writes the entries each time this server becomes the leader, until `stop` is cancelled.
pub(crate) async fn write_as_leader(
    server: Server,
    entries: Vec<Secret<String>>,
    stop: CancellationToken,
) {
    // Parsing cannot fail, because the entries were validated when the configuration was loaded.
    let row = |json: &Secret<String>| {
        Some(
            ParsedConfigEntry::parse(&serde_json::from_str(json.reveal()).ok()?)
                .ok()?
                .row(),
        )
    };
    let entries: Vec<ConfigEntry> = entries.iter().filter_map(row).collect();
    let mut status = server.watch_status();
    let each_term = async {
        let mut term = None;
        loop {
            let elected =
                status.wait_for(|now| now.role == RaftRole::Leader && term != Some(now.term));
            let Ok(now) = elected.await.map(|now| now.term) else {
                return;
            };
            term = Some(now);
            tokio::select! {
                () = write_all(&server, entries.clone()) => {}
                _ = status.wait_for(|later| later.term != now || later.role != RaftRole::Leader) => {}
            }
        }
    };
    stop.run_until_cancelled(each_term).await;
}

/// Writes the entries, retrying until all exist. An entry may depend on a later entry: for example, a splitter requires
/// the protocol of its service to be set.
async fn write_all(server: &Server, mut entries: Vec<ConfigEntry>) {
    let mut pause = PAUSES.0;
    while !entries.is_empty() {
        for entry in std::mem::take(&mut entries) {
            if let Err(why) = create(server, &entry).await {
                if pause >= LOGGED_PAUSE {
                    tracing::error!(config.kind = %entry.kind, config.name = %entry.name, reason = %why, "cannot write an entry of config_entries.bootstrap");
                }
                entries.push(entry);
            }
        }
        tokio::time::sleep(pause).await;
        pause = (pause * 2).min(PAUSES.1);
    }
}

/// Writes the entry unless it already exists.
async fn create(server: &Server, entry: &ConfigEntry) -> Result<(), String> {
    let command = Command::ConfigEntry(ConfigEntryCommand {
        verb: ConfigEntryVerb::Cas.into(),
        entry: Some(entry.clone()),
    });
    if server.state().cluster_version().max(1) < required_cluster_version(&command) {
        return Err(format!(
            "this datacenter is at an earlier cluster version: {FINALIZE_HINT}"
        ));
    }
    let written = server.write(command).await.map_err(|why| why.to_string())?;
    match written.result {
        Some(outcome::Result::Refusal(refusal)) => return Err(refusal.message),
        Some(outcome::Result::Applied(true)) => {
            tracing::info!(config.kind = %entry.kind, config.name = %entry.name, "config entry written");
        }
        _ => {}
    }
    Ok(())
}
