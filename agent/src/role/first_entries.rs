//! Writes the config entries of `config_entries.bootstrap`.
//!
//! Owns: that each new leader tries until all of them exist.
//! Never: changes an entry that exists.

use std::time::Duration;

use tokio_util::sync::CancellationToken;
use weft_catalog::config_entry::ParsedConfigEntry;
use weft_catalog::{FINALIZE_HINT, required_cluster_version};
use weft_identity::Secret;
use weft_proto::v1::stamped::Command;
use weft_proto::v1::{ConfigEntry, ConfigEntryCommand, ConfigEntryVerb, outcome};
use weft_raft::RaftRole;
use weft_server::Server;

/// The first pause before entries that could not be written are tried again, and the longest.
const PAUSES: (Duration, Duration) = (Duration::from_millis(100), Duration::from_mins(5));
/// A failure is logged once the pause has grown to this; earlier ones are usual while a cluster forms.
const LOGGED_PAUSE: Duration = Duration::from_secs(3);

/// Runs until `stop`.
pub(crate) async fn write_as_leader(
    server: Server,
    entries: Vec<Secret<String>>,
    stop: CancellationToken,
) {
    // They were validated with the configuration.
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

/// An entry may need one that follows it, such as a splitter the protocol of its service.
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

/// Writes the entry unless it exists.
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
