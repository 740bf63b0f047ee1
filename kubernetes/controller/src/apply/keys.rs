//! The keys below a prefix.

use std::collections::BTreeMap;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use http::Method;
use serde_json::{Value, json};

use crate::weft_api::{WeftApi, items, text};

/// Within the limits of a transaction.
const OPERATIONS_MAX: usize = 64;
const BYTES_MAX: usize = 256 << 10;

/// Each value with its index.
pub(crate) struct StoredKeys(BTreeMap<String, (String, u64)>);

impl StoredKeys {
    pub(crate) async fn read(weft: &WeftApi, prefix: &str) -> anyhow::Result<Self> {
        let stored = weft.get(&format!("/v1/kv/{prefix}?recurse")).await?;
        let value = |one: &Value| {
            String::from_utf8(STANDARD.decode(text(&one["Value"])).unwrap_or_default())
                .unwrap_or_default()
        };
        Ok(Self(
            items(&stored)
                .map(|one| (text(&one["Key"]).to_owned(), (value(one), index(one))))
                .collect(),
        ))
    }

    pub(crate) fn values(&self) -> impl Iterator<Item = (&String, &String)> {
        self.0.iter().map(|(key, (value, _))| (key, value))
    }

    /// Fails if a key has changed meanwhile: the controller of another cluster may have taken a name.
    pub(crate) async fn apply(
        &mut self,
        weft: &WeftApi,
        wanted: &BTreeMap<String, String>,
    ) -> anyhow::Result<()> {
        // In reverse, the shared keys come before those of the nodes.
        let changed = wanted
            .iter()
            .rev()
            .filter(|(key, value)| self.0.get(*key).is_none_or(|(was, _)| was != *value));
        let sets = changed.map(|(key, value)| json!({"Verb": "cas", "Key": key, "Value": STANDARD.encode(value), "Index": self.0.get(key).map_or(0, |(_, index)| *index)}));
        let deletions = self
            .0
            .iter()
            .filter(|(key, _)| !wanted.contains_key(*key))
            .map(|(key, (_, index))| json!({"Verb": "delete-cas", "Key": key, "Index": index}));
        let mut operations = sets
            .chain(deletions)
            .collect::<Vec<_>>()
            .into_iter()
            .peekable();
        while operations.peek().is_some() {
            let (mut batch, mut bytes) = (Vec::new(), 0);
            while let Some(operation) = operations.next_if(|next| {
                batch.is_empty()
                    || (batch.len() < OPERATIONS_MAX
                        && bytes + text(&next["Value"]).len() < BYTES_MAX)
            }) {
                bytes += text(&operation["Value"]).len();
                batch.push(json!({"KV": operation}));
            }
            for result in items(&weft.call(Method::PUT, "/v1/txn", &batch.into()).await?["Results"])
            {
                let key = text(&result["KV"]["Key"]);
                self.0.extend(
                    wanted
                        .get(key)
                        .map(|value| (key.to_owned(), (value.clone(), index(&result["KV"])))),
                );
            }
        }
        self.0.retain(|key, _| wanted.contains_key(key));
        Ok(())
    }
}

fn index(stored: &Value) -> u64 {
    stored["ModifyIndex"].as_u64().unwrap_or_default()
}
