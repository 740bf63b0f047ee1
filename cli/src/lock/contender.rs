//! Acquires, watches and releases a lock or semaphore slot.
//!
//! See "Semaphore" in Consul's documentation for the key layout and the format of the holder list.

use std::collections::BTreeMap;
use std::time::Duration;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use http::{Method, StatusCode};
use serde::Deserialize;
use serde::de::IgnoredAny;
use serde_json::{Value, json};
use tokio::time::Instant;
use weft_api::kv::KvPairEntry;

use crate::client::AgentHttpClient;
use crate::failure::{CliExit, CliFailure, CliResult};

/// KV flags value that marks a key as a lock.
const LOCK_FLAGS: &str = "3304740253564472344";
/// KV flags value that marks a key as part of a semaphore.
const SEMAPHORE_FLAGS: &str = "16210313421097356768";
/// Maximum wait time of a blocking query.
const WATCH_WAIT: &str = "15s";
/// Client-side timeout for a blocking query. Covers the wait time, the agent's jitter and network latency.
const WATCH_TIMEOUT: Duration = Duration::from_secs(20);
/// Timeout for releasing the lock, and for removing its key.
const RELEASE_TIMEOUT: Duration = Duration::from_secs(5);
/// Delay before retrying a failed attempt. Polling is needed because the end of a lock delay does not trigger a watch.
const RETRY_DELAY: Duration = Duration::from_secs(1);

/// A client that contends for a lock or semaphore slot.
pub(super) struct LockContender<'a> {
    pub(super) client: &'a AgentHttpClient,
    pub(super) prefix: &'a str,
    pub(super) session: &'a str,
    /// Maximum number of holders: 1 for a lock, more for a semaphore.
    pub(super) limit: u32,
    /// Number of consecutive failed watches to retry before the lock is considered lost.
    pub(super) retries: u32,
}

/// A key and its index, as read by a watch.
struct WatchedKey {
    pair: Option<KvPairEntry>,
    index: String,
}

/// The value of a semaphore's key, which other programs also write.
#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct SemaphoreDocument {
    limit: Option<SemaphoreLimit>,
    holders: Option<SemaphoreHolders>,
}

/// Holder limit of a semaphore. Invalid values are tolerated, so that the holders can still be parsed.
#[derive(Deserialize)]
#[serde(untagged)]
enum SemaphoreLimit {
    Number(u64),
    Invalid(IgnoredAny),
}

/// The sessions that hold a slot. Consul writes a map from session ID to `true`, whereas Consul's semaphore tutorial
/// uses a list.
#[derive(Deserialize)]
#[serde(untagged)]
enum SemaphoreHolders {
    Map(BTreeMap<String, IgnoredAny>),
    List(Vec<Value>),
    Invalid(IgnoredAny),
}

impl SemaphoreDocument {
    fn parse(pair: &KvPairEntry) -> Option<Self> {
        serde_json::from_slice(&STANDARD.decode(&pair.value).ok()?).ok()
    }

    fn into_holders(self) -> Vec<String> {
        match self.holders {
            Some(SemaphoreHolders::Map(map)) => map.into_keys().collect(),
            Some(SemaphoreHolders::List(list)) => list
                .iter()
                .filter_map(Value::as_str)
                .map(str::to_owned)
                .collect(),
            Some(SemaphoreHolders::Invalid(_)) | None => Vec::new(),
        }
    }
}

impl LockContender<'_> {
    fn key(&self) -> String {
        format!("/v1/kv/{}/.lock", self.prefix)
    }

    fn own_key(&self) -> String {
        format!("/v1/kv/{}/{}", self.prefix, self.session)
    }

    /// Waits until the lock is acquired, for at most `time_limit`.
    pub(super) async fn acquire(&self, time_limit: Option<Duration>) -> CliResult {
        let deadline = time_limit.map(|time_limit| Instant::now() + time_limit);
        if self.limit > 1 {
            let query = [("acquire", self.session), ("flags", SEMAPHORE_FLAGS)];
            if self.client.put(&self.own_key(), &query, "").await?.text() != "true" {
                return Err(CliFailure::new(
                    CliExit::Negative,
                    "cannot create the contender's key",
                ));
            }
        }
        let attempts = async {
            let mut index = String::from("0");
            while !self.attempt().await? {
                let seen = self.watch(&index).await?;
                if seen
                    .pair
                    .as_ref()
                    .is_none_or(|pair| pair.session.is_empty() && self.limit == 1)
                {
                    tokio::time::sleep(RETRY_DELAY).await;
                }
                index = seen.index;
            }
            Ok(())
        };
        match deadline {
            None => attempts.await,
            Some(deadline) => tokio::time::timeout_at(deadline, attempts)
                .await
                .unwrap_or_else(|_| {
                    Err(CliFailure::new(
                        CliExit::Negative,
                        "Lock acquisition failed: it is held by another session",
                    ))
                }),
        }
    }

    async fn attempt(&self) -> Result<bool, CliFailure> {
        let seen = self.watch("0").await?;
        let expected = if self.limit == 1 {
            LOCK_FLAGS
        } else {
            SEMAPHORE_FLAGS
        };
        if let Some(pair) = seen
            .pair
            .as_ref()
            .filter(|pair| pair.flags.to_string() != expected)
        {
            let message = format!(
                "Existing key does not match lock use: its flags are {}",
                pair.flags
            );
            return Err(CliFailure::new(CliExit::Conflict, message));
        }
        if self.limit == 1 {
            let query = [("acquire", self.session), ("flags", LOCK_FLAGS)];
            return Ok(self.client.put(&self.key(), &query, "").await?.text() == "true");
        }
        let mut holders = self.holders(seen.pair.as_ref()).await?;
        if holders.len() >= usize::try_from(self.limit).unwrap_or(usize::MAX) {
            return Ok(false);
        }
        holders.push(self.session.to_owned());
        self.store(&holders, seen.pair.as_ref()).await
    }

    /// Returns the listed holders that still have a live session, excluding this contender.
    async fn holders(&self, pair: Option<&KvPairEntry>) -> Result<Vec<String>, CliFailure> {
        let Some(document) = pair.and_then(SemaphoreDocument::parse) else {
            return Ok(Vec::new());
        };
        if let Some(SemaphoreLimit::Number(limit)) = document.limit
            && limit != u64::from(self.limit)
        {
            let message = format!("semaphore limit conflict: the key was created with -n={limit}");
            return Err(CliFailure::new(CliExit::Conflict, message));
        }
        let answer = self
            .client
            .send(
                Method::GET,
                &format!("/v1/kv/{}/", self.prefix),
                &[("recurse", "")],
                Bytes::new(),
            )
            .await?;
        let contenders: Vec<KvPairEntry> = if answer.status == StatusCode::NOT_FOUND {
            Vec::new()
        } else {
            answer.decode()?
        };
        let mut holders = document.into_holders();
        holders.retain(|holder| {
            holder != self.session && contenders.iter().any(|pair| pair.session == *holder)
        });
        Ok(holders)
    }

    async fn store(
        &self,
        holders: &[String],
        pair: Option<&KvPairEntry>,
    ) -> Result<bool, CliFailure> {
        let map: serde_json::Map<String, Value> = holders
            .iter()
            .map(|holder| (holder.clone(), json!(true)))
            .collect();
        let index = pair.map_or(0, |pair| pair.modify_index).to_string();
        let query = [("cas", index.as_str()), ("flags", SEMAPHORE_FLAGS)];
        let body = json!({"Limit": self.limit, "Holders": map}).to_string();
        Ok(self.client.put(&self.key(), &query, body).await?.text() == "true")
    }

    async fn watch(&self, index: &str) -> Result<WatchedKey, CliFailure> {
        let query: &[(&str, &str)] = if index == "0" {
            &[("consistent", "")]
        } else {
            &[("consistent", ""), ("index", index), ("wait", WATCH_WAIT)]
        };
        let key = self.key();
        let request = self.client.send(Method::GET, &key, query, Bytes::new());
        let answer = tokio::time::timeout(WATCH_TIMEOUT, request).await;
        let answer = answer.unwrap_or_else(|_| {
            let limit = WATCH_TIMEOUT.as_secs();
            let message = format!("no response to a watch of the lock within {limit} s");
            Err(CliFailure::new(CliExit::Timeout, message))
        })?;
        let index = answer
            .headers
            .get("X-Consul-Index")
            .and_then(|value| value.to_str().ok())
            .unwrap_or("0")
            .to_owned();
        match answer.status {
            StatusCode::NOT_FOUND => Ok(WatchedKey { pair: None, index }),
            status if status.is_success() => Ok(WatchedKey {
                pair: answer.decode::<Vec<KvPairEntry>>()?.into_iter().next(),
                index,
            }),
            _ => Err(answer.failure_of_status()),
        }
    }

    /// Returns when the lock is lost, or when its state has been unknown for too long.
    pub(super) async fn until_lost(&self) {
        let mut index = String::from("0");
        let mut failures = 0;
        loop {
            match self.watch(&index).await {
                Ok(seen) if self.holds_lock(seen.pair.as_ref()) => {
                    index = seen.index;
                    failures = 0
                }
                Ok(_) => return,
                Err(_) if failures < self.retries => {
                    failures += 1;
                    tokio::time::sleep(RETRY_DELAY).await;
                }
                Err(_) => return,
            }
        }
    }

    fn holds_lock(&self, pair: Option<&KvPairEntry>) -> bool {
        let Some(pair) = pair else { return false };
        if self.limit == 1 {
            return pair.session == self.session;
        }
        let document = STANDARD.decode(&pair.value).unwrap_or_default();
        String::from_utf8_lossy(&document).contains(self.session)
    }

    /// Removes the lock's key if it has no holders, with a timeout. Returns `true` if the key no longer exists.
    pub(super) async fn remove_key_in_time(&self) -> bool {
        let removed = tokio::time::timeout(RELEASE_TIMEOUT, self.remove_unused()).await;
        removed.unwrap_or(false)
    }

    async fn remove_unused(&self) -> bool {
        let Ok(seen) = self.watch("0").await else {
            return false;
        };
        let Some(pair) = seen.pair else { return true };
        let held = match self.limit {
            1 => !pair.session.is_empty(),
            _ => self
                .holders(Some(&pair))
                .await
                .map_or(true, |holders| !holders.is_empty()),
        };
        let index = pair.modify_index.to_string();
        let deleted = async {
            let answer = self
                .client
                .call(
                    Method::DELETE,
                    &self.key(),
                    &[("cas", &index)],
                    Bytes::new(),
                )
                .await;
            answer.is_ok_and(|answer| answer.text() == "true")
        };
        !held && deleted.await
    }

    /// Tries to release the lock, with a timeout. On failure, the lock is released later when the session is destroyed.
    pub(super) async fn release_in_time(&self) {
        let _ = tokio::time::timeout(RELEASE_TIMEOUT, self.release()).await;
    }

    async fn release(&self) {
        if self.limit == 1 {
            let query = [("release", self.session), ("flags", LOCK_FLAGS)];
            let _ = self.client.put(&self.key(), &query, "").await;
            return;
        }
        for _ in 0..8 {
            let Ok(seen) = self.watch("0").await else {
                return;
            };
            let Ok(holders) = self.holders(seen.pair.as_ref()).await else {
                return;
            };
            if self
                .store(&holders, seen.pair.as_ref())
                .await
                .unwrap_or(true)
            {
                break;
            }
        }
        let _ = self
            .client
            .call(Method::DELETE, &self.own_key(), &[], Bytes::new())
            .await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn holders_are_parsed_from_map_or_list() {
        let holders = |text: &str| {
            let pair = KvPairEntry {
                value: STANDARD.encode(text),
                ..KvPairEntry::default()
            };
            SemaphoreDocument::parse(&pair).map(SemaphoreDocument::into_holders)
        };
        for text in [
            r#"{"Limit": 2, "Holders": {"a": true, "b": true}}"#,
            r#"{"Limit": 2, "Holders": ["a", "b"]}"#,
            r#"{"Limit": "2", "Holders": ["a", null, "b"]}"#,
        ] {
            assert_eq!(holders(text).unwrap(), ["a", "b"], "{text}");
        }
        assert_eq!(
            holders(r#"{"Limit": 2, "Holders": null}"#),
            Some(Vec::new())
        );
        assert_eq!(holders("not JSON"), None);
    }
}
