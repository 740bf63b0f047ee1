//! A scenario for incremental watches, pages and TTLs under faults, garbage collection of tombstones, and restores.
//!
//! A restore discards acknowledged writes, so this scenario does not check linearizability. The clients in
//! [`super::key_readers`] check their own guarantees instead.

use std::time::Duration;

use rand::RngExt;
use sha2::{Digest as _, Sha256};
use tokio::time::{Instant, sleep};
use weft_catalog::CatalogState;
use weft_proto::v1::stamped::Command;
use weft_proto::v1::{self, KvEntry, KvVerb, outcome};

use super::client::{CLIENTS_FROM, ClusterClient};
use super::key_readers::{PREFIX, follow_changes, hold_expiring_keys, read_pages};
use super::run::{ClusterRun, simulate};

/// Statistics of a run, which show that the checks were not vacuous.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct KeyScenarioReport {
    /// Number of updates of the copy that contained a deletion.
    pub updates_with_deletions: u64,
    /// Number of times that the copy had to be replaced.
    pub resets: u64,
    /// Number of complete listings during which the prefix changed.
    pub listings_with_changes: u64,
    pub expiries: u64,
    pub restores: u64,
    pub reaps: u64,
    /// The highest term of a leader.
    pub terms: u64,
}

/// Runs the scenario for `time`.
///
/// # Errors
/// Returns a description of the failed check.
pub fn run_key_scenario(seed: u64, time: Duration) -> Result<KeyScenarioReport, String> {
    simulate(seed, |world| world.run_key_scenario(time))
}

impl ClusterRun {
    async fn run_key_scenario(mut self, time: Duration) -> Result<KeyScenarioReport, String> {
        let process = self.boot().await?;
        let end = Instant::now() + time;
        let writer = process.spawn(change_keys(self.client(CLIENTS_FROM), end));
        let operator = process.spawn(reap_and_restore(self.client(CLIENTS_FROM + 1), end));
        let copy = process.spawn(follow_changes(self.client(CLIENTS_FROM + 2), end));
        let pages = process.spawn(read_pages(self.client(CLIENTS_FROM + 3), end));
        let expiries = process.spawn(hold_expiring_keys(self.client(CLIENTS_FROM + 4), end));
        while Instant::now() < end {
            sleep(Duration::from_millis(self.rng.random_range(100..3_000))).await;
            self.fault().await?;
        }
        let ended = |end| format!("a client ended: {end}");
        writer.await.map_err(ended)?;
        let copy = copy.await.map_err(ended)??;
        Ok(KeyScenarioReport {
            updates_with_deletions: copy.updates_with_deletions,
            resets: copy.resets,
            listings_with_changes: pages.await.map_err(ended)??,
            expiries: expiries.await.map_err(ended)??,
            ..operator.await.map_err(ended)??
        })
    }
}

/// Writes and deletes keys and trees under the watched prefix, and beside it.
async fn change_keys(mut client: ClusterClient, end: Instant) {
    while Instant::now() < end {
        let prefix = if client.rng.random_bool(0.9) {
            PREFIX
        } else {
            "apple/"
        };
        let folder = client.rng.random_range(0..4);
        let key = format!("{prefix}{folder}/{}", client.rng.random_range(0..6));
        let (verb, key) = match client.rng.random_range(0..100) {
            0 => (KvVerb::DeleteTree, key[..2].to_owned()),
            1..5 => (KvVerb::DeleteTree, format!("{prefix}{folder}/")),
            5..25 => (KvVerb::Delete, key),
            _ => (KvVerb::Set, key),
        };
        let entry = KvEntry {
            key: key.into(),
            value: client.rng.random::<u8>().to_string().into(),
            ..KvEntry::default()
        };
        let expires = verb == KvVerb::Set && client.rng.random_bool(0.2);
        let ttl = Duration::from_secs(expires.into());
        client.write_key_with_ttl(verb, entry, ttl).await.ok();
        sleep(Duration::from_millis(client.rng.random_range(1..40))).await;
    }
}

/// Garbage-collects even the newest tombstones, and restores earlier states.
async fn reap_and_restore(
    mut client: ClusterClient,
    end: Instant,
) -> Result<KeyScenarioReport, String> {
    let mut report = KeyScenarioReport::default();
    let mut saved = None;
    while Instant::now() < end {
        sleep(Duration::from_millis(client.rng.random_range(200..1_500))).await;
        let Some(state) = client.read_state().await else {
            continue;
        };
        report.terms = report.terms.max(state.leader_term().get());
        match (client.rng.random_range(0..6), &saved) {
            (0, Some(archive)) => {
                report.restores += u64::from(restore(&mut client, archive).await?)
            }
            (0 | 1, _) => saved = Some(CatalogState::clone(&state)),
            _ => {
                let up_to_index = state
                    .index()
                    .get()
                    .saturating_sub(client.rng.random_range(0..20));
                let reap = Command::TombstoneReap(v1::TombstoneReap { up_to_index });
                report.reaps += u64::from(client.write(reap).await.is_ok());
            }
        }
    }
    Ok(report)
}

/// Restores `state`. Returns `true` if the restore is known to have succeeded.
async fn restore(client: &mut ClusterClient, state: &CatalogState) -> Result<bool, String> {
    let mut archive = Vec::new();
    weft_catalog::snapshot::write(state, &mut archive).map_err(|error| error.to_string())?;
    let restore_id = client.rng.random::<u64>().to_string();
    let begin = v1::RestoreBegin {
        restore_id: restore_id.clone(),
        size_bytes: archive.len() as u64,
        sha256: hex::encode(Sha256::digest(&archive)),
    };
    let chunk = v1::RestoreChunk {
        restore_id: restore_id.clone(),
        offset: 0,
        data: archive.into(),
    };
    let commit = v1::RestoreCommit {
        restore_id,
        ..v1::RestoreCommit::default()
    };
    for step in [Command::RestoreBegin(begin), Command::RestoreChunk(chunk)] {
        if client.write(step).await.is_err() {
            return Ok(false);
        }
    }
    match client.write(Command::RestoreCommit(commit)).await {
        Ok(outcome::Result::Refusal(refusal)) if refusal.reason == "restore.damaged" => {
            Err(refusal.message)
        }
        result => Ok(result == Ok(outcome::Result::Applied(true))),
    }
}
