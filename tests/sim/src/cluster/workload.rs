//! A client that reads, writes, locks, renews and rolls back keys shared with other clients.
//!
//! Chooses keys and requests and records their results. The histories are checked by `weft-chaos`.

use std::time::Duration;

use bytes::Bytes;
use rand::RngExt;
use tokio::time::{Instant, sleep};
use weft_catalog::ReadTrace;
use weft_catalog::config_entry::ParsedConfigEntry;
use weft_chaos::history::{KvOperation, KvOutcome, KvRecord, KvRequest};
use weft_proto::v1::stamped::Command;
use weft_proto::v1::{ConfigEntryCommand, ConfigEntryVerb, KvEntry, KvVerb};

use super::client::{CLIENTS_FROM, ClusterClient, UnansweredWrite};

/// Number of keys that are active at a time. All clients share them, so that their requests contend.
const KEYS_AT_ONCE: u64 = 3;
/// Interval after which clients move on to new keys. Bounds the length of each key's history, and thus the cost of
/// checking it.
const KEY_ROTATION_INTERVAL: Duration = Duration::from_secs(4);
/// Short enough that many keys expire while clients still use them.
const KEY_TTL: Duration = Duration::from_millis(300);
/// Size of each client's value range. A value is the client's number times this constant, plus a per-client counter.
const VALUES_PER_CLIENT: u64 = 1 << 32;

/// Operations with the numbers of their keys.
pub(super) type SimulatedOperations = Vec<(u64, KvOperation)>;

pub(super) fn key_name(key: u64) -> Bytes {
    Bytes::from(format!("key-{key}"))
}

/// Returns the ID of a client's session, which lasts for the whole run.
pub(super) fn session_name(client: impl std::fmt::Display) -> String {
    format!("client-{client}")
}

/// Builds the command that makes the servers keep the history of all keys.
pub(super) fn enable_history() -> Result<Command, String> {
    let entry =
        serde_json::json!({"Kind": "kv-history", "Name": "all", "Prefix": "", "MaxVersions": 3});
    let entry = ParsedConfigEntry::parse(&entry).map_err(|error| error.to_string())?;
    Ok(Command::ConfigEntry(ConfigEntryCommand {
        verb: ConfigEntryVerb::Set.into(),
        entry: Some(entry.row()),
    }))
}

/// Converts a KV entry to a history record.
pub(super) fn record_of(entry: &KvEntry) -> KvRecord {
    let value = std::str::from_utf8(&entry.value).ok();
    let session = entry.session.strip_prefix("client-");
    KvRecord {
        value: value.and_then(|it| it.parse().ok()).unwrap_or(0),
        index: entry.modify_index,
        session: session.and_then(|it| it.parse().ok()),
    }
}

/// Runs the KV workload until `end`. Recorded times are relative to `begun`.
pub(super) async fn use_keys(
    client: ClusterClient,
    begun: Instant,
    end: Instant,
) -> SimulatedOperations {
    let number = client.machine - CLIENTS_FROM;
    let mut user = KeyUser {
        number: usize::try_from(number).expect("there are only a few clients"),
        next_value: number * VALUES_PER_CLIENT + 1,
        last_read: (0, 0),
        client,
    };
    let mut operations = Vec::new();
    while Instant::now() < end {
        let start = begun.elapsed();
        let key = user.choose_key(start);
        let request = user.choose_request(key).await;
        let outcome = user.execute(key, request).await;
        if let KvOutcome::Read(record) = outcome {
            user.last_read = (key, record.map_or(0, |record| record.index));
        }
        let operation = KvOperation {
            client: user.number,
            start,
            end: begun.elapsed(),
            request,
            outcome,
        };
        operations.push((key, operation));
        let pause = user.client.rng.random_range(1..50);
        sleep(Duration::from_millis(pause)).await;
    }
    operations
}

struct KeyUser {
    client: ClusterClient,
    number: usize,
    next_value: u64,
    /// Key and index of the last read, for a compare-and-set.
    last_read: (u64, u64),
}

impl KeyUser {
    /// Chooses one of the newest keys, the most recently read key, or occasionally an old key to detect lost writes.
    fn choose_key(&mut self, now: Duration) -> u64 {
        let periods = now.as_millis() / KEY_ROTATION_INTERVAL.as_millis();
        let newest = u64::try_from(periods).unwrap_or_default() * KEYS_AT_ONCE;
        match self.client.rng.random_range(0..10) {
            0 => self.client.rng.random_range(0..newest + KEYS_AT_ONCE),
            1..4 if self.last_read.0 >= newest => self.last_read.0,
            _ => newest + self.client.rng.random_range(0..KEYS_AT_ONCE),
        }
    }

    async fn choose_request(&mut self, key: u64) -> KvRequest {
        let value = self.next_value;
        let session = self.number;
        self.next_value += 1;
        let index = match self.last_read {
            (last, index) if last == key => index,
            _ => 0,
        };
        match self.client.rng.random_range(0..25) {
            0..9 => KvRequest::Get,
            9..13 => KvRequest::Put { value },
            13..16 => KvRequest::Cas { value, index },
            16 => KvRequest::Delete,
            17..19 => KvRequest::Acquire { value, session },
            19 => KvRequest::Release { value, session },
            20..22 => KvRequest::PutWithTtl {
                value,
                ttl: KEY_TTL,
            },
            22 => KvRequest::Renew,
            _ => self.plan_rollback(key).await.unwrap_or(KvRequest::Get),
        }
    }

    /// Reads the history of a key, and returns the request that restores the previous value, if there is such a value.
    async fn plan_rollback(&mut self, key: u64) -> Option<KvRequest> {
        let state = self.client.read_state().await?;
        let trace = ReadTrace::off();
        let reader = state.read(&trace);
        let key = key_name(key);
        let versions = reader.kv_history(&key);
        Some(KvRequest::Rollback {
            value: std::str::from_utf8(&versions.get(1)?.value)
                .ok()?
                .parse()
                .ok()?,
            index: reader
                .kv_get(&key)
                .rows
                .map_or(0, |entry| entry.modify_index),
        })
    }

    async fn execute(&mut self, key: u64, request: KvRequest) -> KvOutcome {
        let mut entry = KvEntry {
            key: key_name(key),
            value: Bytes::from(request.value().unwrap_or_default().to_string()),
            ..KvEntry::default()
        };
        let mut ttl = Duration::ZERO;
        let verb = match request {
            KvRequest::Get => {
                return match self.client.read_key(entry.key).await {
                    Some(found) => KvOutcome::Read(found.as_deref().map(record_of)),
                    None => KvOutcome::Unknown,
                };
            }
            KvRequest::EndSession { .. } => unreachable!("these clients keep their sessions"),
            KvRequest::Put { .. } => KvVerb::Set,
            KvRequest::Delete => KvVerb::Delete,
            KvRequest::PutWithTtl { ttl: given, .. } => {
                ttl = given;
                KvVerb::Set
            }
            KvRequest::Renew => KvVerb::Renew,
            KvRequest::Cas { index, .. } | KvRequest::Rollback { index, .. } => {
                entry.modify_index = index;
                KvVerb::Cas
            }
            KvRequest::Acquire { session, .. } => {
                entry.session = session_name(session);
                KvVerb::Lock
            }
            KvRequest::Release { session, .. } => {
                entry.session = session_name(session);
                KvVerb::Unlock
            }
        };
        match self.client.write_key_with_ttl(verb, entry, ttl).await {
            Ok(is_done) => KvOutcome::Written(is_done),
            Err(UnansweredWrite::Unknown) => KvOutcome::Unknown,
            Err(UnansweredWrite::Refused) => KvOutcome::Refused,
        }
    }
}
