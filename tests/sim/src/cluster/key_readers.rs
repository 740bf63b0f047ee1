//! Clients that check the guarantees of incremental watches, pages and TTLs.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use rand::RngExt;
use tokio::time::{Instant, sleep};
use weft_catalog::{CatalogState, KeyRange, ReadTrace};
use weft_proto::v1::{KvEntry, KvVerb};

use super::client::ClusterClient;

/// The prefix that the clients copy and list.
pub(super) const PREFIX: &str = "app/";
const TTL: Duration = Duration::from_secs(1);

type KeyCopy = BTreeMap<Bytes, Arc<KvEntry>>;

#[derive(Default)]
pub(super) struct CopyCounts {
    pub(super) updates_with_deletions: u64,
    pub(super) resets: u64,
}

fn full_read(state: &CatalogState) -> KeyCopy {
    let trace = ReadTrace::off();
    let entries = state.read(&trace).kv_list(PREFIX.as_bytes()).rows;
    entries
        .into_iter()
        .map(|entry| (entry.key.clone(), entry.clone()))
        .collect()
}

/// Keeps a copy of the prefix up to date with stale reads from any server. Fails if the copy differs from a full read.
pub(super) async fn follow_changes(
    mut client: ClusterClient,
    end: Instant,
) -> Result<CopyCounts, String> {
    let mut counts = CopyCounts::default();
    let mut copy = KeyCopy::new();
    let mut since = 0;
    while Instant::now() < end {
        sleep(Duration::from_millis(client.rng.random_range(1..300))).await;
        let Some(state) = client.read_stale_state().await else {
            continue;
        };
        let expected = full_read(&state);
        let trace = ReadTrace::off();
        if let Some(changes) = state.read(&trace).kv_changes(PREFIX.as_bytes(), since) {
            let keys_before = copy.len();
            copy.retain(|key, _| {
                !changes.deleted.contains(key)
                    && !changes
                        .deleted_trees
                        .iter()
                        .any(|tree| key.starts_with(tree))
            });
            counts.updates_with_deletions += u64::from(copy.len() < keys_before);
            copy.extend(
                changes
                    .set
                    .iter()
                    .map(|entry| (entry.key.clone(), Arc::clone(entry))),
            );
            if copy != expected {
                return Err(format!(
                    "the changes from {since} to {} give {copy:?} instead of {expected:?}",
                    state.index()
                ));
            }
        } else {
            counts.resets += u64::from(since > 0);
            copy = expected;
        }
        since = state.index().get();
    }
    Ok(counts)
}

/// Lists the prefix in pages, each from any server. Fails if a key is listed twice, or if a key that existed for all
/// pages is missing. Returns the number of listings during which keys changed.
pub(super) async fn read_pages(mut client: ClusterClient, end: Instant) -> Result<u64, String> {
    let mut listings_with_changes = 0;
    let mut listed: Vec<Bytes> = Vec::new();
    let mut full_reads = Vec::new();
    while Instant::now() < end {
        sleep(Duration::from_millis(client.rng.random_range(1..100))).await;
        let Some(state) = client.read_state().await else {
            continue;
        };
        full_reads.push(full_read(&state));
        let (page, is_last) = read_page(&state, listed.last(), client.rng.random_range(1..5));
        listed.extend(page);
        if !is_last {
            continue;
        }
        if !listed.is_sorted_by(|a, b| a < b) {
            return Err(format!(
                "the pages repeat a key, or are out of order: {listed:?}"
            ));
        }
        let mut lasting = full_reads[0]
            .keys()
            .filter(|key| full_reads.iter().all(|keys| keys.contains_key(*key)));
        if let Some(key) = lasting.find(|key| !listed.contains(key)) {
            return Err(format!(
                "{key:?} existed throughout, but is missing from {listed:?}"
            ));
        }
        listings_with_changes += u64::from(full_reads.first() != full_reads.last());
        listed.clear();
        full_reads.clear();
    }
    Ok(listings_with_changes)
}

/// Returns up to `rows` keys that follow `after`, and whether no further key follows them.
fn read_page(state: &CatalogState, after: Option<&Bytes>, rows: usize) -> (Vec<Bytes>, bool) {
    let trace = ReadTrace::off();
    let range = KeyRange {
        prefix: PREFIX.as_bytes(),
        separator: b"",
        after: after.map(|after| &after[..]),
    };
    let mut names = state
        .read(&trace)
        .kv_listing(range, |_| true)
        .map(|row| row.name);
    let page = names.by_ref().take(rows).collect();
    (page, names.next().is_none())
}

/// Writes keys with a TTL, renews each key for a while, and waits for its expiry. Fails if a key expires early. Returns
/// the number of expiries.
pub(super) async fn hold_expiring_keys(
    mut client: ClusterClient,
    end: Instant,
) -> Result<u64, String> {
    let mut expiries = 0;
    for number in 0.. {
        if Instant::now() >= end {
            break;
        }
        let entry = KvEntry {
            key: format!("lease/{number}").into(),
            ..KvEntry::default()
        };
        expiries += u64::from(hold_until_expiry(&mut client, entry, end).await?);
        sleep(Duration::from_millis(10)).await;
    }
    Ok(expiries)
}

/// Returns `true` if the key was seen to expire, and `false` if it was not written or was lost in a restore.
async fn hold_until_expiry(
    client: &mut ClusterClient,
    entry: KvEntry,
    end: Instant,
) -> Result<bool, String> {
    let mut last_read = Instant::now();
    let Some(mut epoch) = client.read_state().await.map(|state| state.restore_epoch()) else {
        return Ok(false);
    };
    let mut protected_until = Instant::now() + TTL;
    if client
        .write_key_with_ttl(KvVerb::Set, entry.clone(), TTL)
        .await
        != Ok(true)
    {
        return Ok(false);
    }
    while Instant::now() < end {
        sleep(Duration::from_millis(client.rng.random_range(1..60))).await;
        let sent = Instant::now();
        if client.rng.random_bool(0.03)
            && client.write_key(KvVerb::Renew, entry.clone()).await == Ok(true)
        {
            protected_until = sent + TTL;
        }
        let Some(state) = client.read_state().await else {
            continue;
        };
        let exists = state
            .read(&ReadTrace::off())
            .kv_get(&entry.key)
            .rows
            .is_some();
        if state.restore_epoch() != epoch {
            // The restore happened after the previous read began, and gave the key its full TTL again.
            epoch = state.restore_epoch();
            protected_until = last_read + TTL;
            if !exists {
                return Ok(false);
            }
        } else if !exists {
            let early = protected_until.saturating_duration_since(Instant::now());
            return if early.is_zero() {
                Ok(true)
            } else {
                Err(format!("{:?} expired {early:?} early", entry.key))
            };
        }
        last_read = sent;
    }
    Ok(false)
}
