//! Follows the controller's keys.
//!
//! Never: takes keys that are missing or cannot be read for an empty cluster.

use std::collections::BTreeMap;
use std::time::Duration;

use async_trait::async_trait;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde::Deserialize;
use serde::de::DeserializeOwned;
use tokio::sync::mpsc;
use weft_pod_records::{ClusterAddresses, ClusterKeys, ClusterSettings, PodRecord};

const RETRY_PAUSE: Duration = Duration::from_millis(500);
/// Changes of addresses reach all agents, so each reads them at most this often.
const SHARED_PAUSE: Duration = Duration::from_millis(50);

/// Reads the key/value store through the agent's HTTP API.
#[async_trait]
pub trait KeyReader: Send + Sync {
    /// The index and the body of a blocking query for the keys below a prefix; the body is empty if there are none.
    async fn list(&self, prefix: &str, index: u64) -> Result<(u64, Vec<u8>), String>;
}

pub(crate) enum PodRecordChange {
    /// By uid.
    Pods(BTreeMap<String, PodRecord>),
    Shared(ClusterSettings, ClusterAddresses),
    Failed(String),
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct StoredKey {
    key: String,
    value: Option<String>,
}

impl StoredKey {
    fn parse<T: DeserializeOwned>(&self) -> Result<T, String> {
        let json = STANDARD
            .decode(self.value.as_deref().unwrap_or_default())
            .unwrap_or_default();
        serde_json::from_slice(&json).map_err(|why| format!("{}: {why}", self.key))
    }
}

pub(crate) async fn follow(
    reader: &dyn KeyReader,
    (keys, node): (ClusterKeys<'_>, &str),
    changes: &mpsc::Sender<PodRecordChange>,
) {
    let of_node = keys.pods(node);
    let pods = |stored: &[StoredKey]| {
        let pods = stored.iter().map(|one| {
            Ok((
                one.key.trim_start_matches(&of_node).to_owned(),
                one.parse()?,
            ))
        });
        pods.collect::<Result<_, String>>()
            .map(PodRecordChange::Pods)
    };
    let shared = |stored: &[StoredKey]| {
        let settings = stored
            .iter()
            .find(|one| one.key == keys.settings())
            .ok_or("the controller has not written the settings yet")?
            .parse()?;
        let mut addresses = ClusterAddresses::new();
        for part in stored
            .iter()
            .filter(|one| one.key.starts_with(&keys.addresses("")))
        {
            addresses.append(&mut part.parse()?);
        }
        Ok(PodRecordChange::Shared(settings, addresses))
    };
    let of_all = keys.shared();
    tokio::join!(
        follow_prefix(reader, (&of_node, Duration::ZERO), &pods, changes),
        follow_prefix(reader, (&of_all, SHARED_PAUSE), &shared, changes)
    );
}

type KeyParser<'a> = dyn Fn(&[StoredKey]) -> Result<PodRecordChange, String> + Sync + 'a;

async fn follow_prefix(
    reader: &dyn KeyReader,
    (prefix, pause): (&str, Duration),
    parse: &KeyParser<'_>,
    changes: &mpsc::Sender<PodRecordChange>,
) {
    let mut index = 0;
    loop {
        let (change, pause) = match reader.list(prefix, index).await {
            Ok((next, body)) => {
                index = next;
                // The agent's own pod is always there.
                let stored = serde_json::from_slice::<Vec<StoredKey>>(&body)
                    .map_err(|_| format!("the controller has not written {prefix} yet"));
                (stored.and_then(|stored| parse(&stored)), pause)
            }
            Err(why) => {
                index = 0;
                (Err(why), RETRY_PAUSE)
            }
        };
        if changes
            .send(change.unwrap_or_else(PodRecordChange::Failed))
            .await
            .is_err()
        {
            return;
        }
        tokio::time::sleep(pause).await;
    }
}
