//! Copies Consul's current gossip keys to weft. This is needed because, after a key rotation, the configuration copied
//! from Consul contains a key that is no longer in use.

use std::collections::BTreeMap;

use http::Method;
use serde::Deserialize;
use serde_json::json;
use sha2::{Digest as _, Sha256};
use weft_config::stderr::note;

use super::IGNORE_CONSUL;
use super::api::{get, write};
use super::responses::{ListedMember, or_default};
use crate::client::AgentHttpClient;
use crate::failure::{CliFailure, CliResult};

const PATH: &str = "/v1/operator/keyring";

/// The keys of a gossip pool, with the number of members that have each key installed.
#[derive(Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
struct PoolKeys {
    #[serde(rename = "WAN")]
    is_wan: bool,
    #[serde(deserialize_with = "or_default")]
    keys: BTreeMap<String, u64>,
    /// Primary keys of the pool. Consul 1.8 does not report this field.
    #[serde(deserialize_with = "or_default")]
    primary_keys: BTreeMap<String, u64>,
}

impl PoolKeys {
    async fn read(cluster: &AgentHttpClient) -> Result<Self, CliFailure> {
        let pools: Vec<Self> = get(cluster, PATH, &[("local-only", "true")]).await?;
        Ok(pools
            .into_iter()
            .find(|pool| !pool.is_wan)
            .unwrap_or_default())
    }

    /// Returns the keyring requests that make this pool match `wanted`: install the keys, set the primary key, then
    /// remove obsolete keys.
    fn changes_to<'k>(&'k self, wanted: &'k Self) -> Vec<(Method, &'k String)> {
        let by_spread = |key: &&String| (wanted.keys.get(*key), wanted.primary_keys.get(*key));
        let Some(primary) = wanted
            .keys
            .keys()
            .max_by_key(by_spread)
            .filter(|_| !self.keys.keys().eq(wanted.keys.keys()))
        else {
            return Vec::new();
        };
        let installed = wanted.keys.keys().map(|key| (Method::POST, key));
        let removed = self
            .keys
            .keys()
            .filter(|key| !wanted.keys.contains_key(*key))
            .map(|key| (Method::DELETE, key));
        installed
            .chain([(Method::PUT, primary)])
            .chain(removed)
            .collect()
    }
}

/// Replaces weft's gossip keys with Consul's. Does nothing if weft already has client agents or spans multiple
/// datacenters.
pub(super) async fn copy(consul: &AgentHttpClient, weft: &AgentHttpClient) -> CliResult {
    // A cluster without gossip encryption returns an error. Skipping the copy is safe, because `weft migrate host`
    // compares the keys before making changes.
    let (Ok(theirs), Ok(ours)) = (PoolKeys::read(consul).await, PoolKeys::read(weft).await) else {
        return Ok(());
    };
    let members: Vec<ListedMember> = get(weft, ListedMember::PATH, &[]).await?;
    let datacenters: Vec<String> = get(weft, "/v1/catalog/datacenters", &[]).await?;
    let is_new = members.iter().all(ListedMember::is_server) && datacenters.len() == 1;
    let changes = ours.changes_to(&theirs);
    if changes.is_empty() || !is_new {
        return Ok(());
    }
    for (method, key) in changes {
        write(weft, method, PATH, &[IGNORE_CONSUL], &json!({"Key": key}))
            .await
            .map_err(|why| why.context("cannot give weft the gossip keys of Consul"))?;
    }
    note!(
        "weft now has the current gossip keys of Consul; `encrypt` of new machines must be one of `weft keyring -list`"
    );
    Ok(())
}

/// Returns the [`fingerprint`] of each gossip key, or `None` if the keyring cannot be read.
pub(super) async fn fingerprints(weft: &AgentHttpClient) -> Option<Vec<String>> {
    let pool = PoolKeys::read(weft).await.ok()?;
    Some(pool.keys.keys().map(|key| fingerprint(key)).collect())
}

/// Returns a short hash that identifies a gossip key without revealing it.
pub(super) fn fingerprint(key: &str) -> String {
    hex::encode(&Sha256::digest(key)[..8])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keyring_sync_replaces_old_key_with_most_widely_installed_key() {
        let pool = |keys| serde_json::from_value::<PoolKeys>(json!({"Keys": keys})).unwrap();
        for (theirs, expected) in [
            (json!({"old": 9}), ""),
            (json!(null), ""),
            (
                json!({"new": 9, "next": 2}),
                "POST new, POST next, PUT new, DELETE old",
            ),
        ] {
            let ours = pool(json!({"old": 3}));
            let theirs = pool(theirs);
            let changes: Vec<_> = ours
                .changes_to(&theirs)
                .iter()
                .map(|(method, key)| format!("{method} {key}"))
                .collect();
            assert_eq!(changes.join(", "), expected);
        }
    }
}
