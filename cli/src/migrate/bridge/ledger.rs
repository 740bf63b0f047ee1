//! Tracks which records the bridge has copied from Consul, and the version of each copy.
//!
//! The ledger lets the bridge distinguish a record that was deleted in Consul from a record that was created in weft.
//! It is persisted in weft's key/value store, so that no deletion is missed across a bridge restart.

use std::collections::{BTreeMap, BTreeSet};

use http::Method;
use serde_json::json;
use sha2::{Digest as _, Sha256};

use crate::client::AgentHttpClient;
use crate::failure::{CliExit, CliFailure, CliResult};
use crate::migrate::api::{change, get};
use crate::migrate::responses::ListedKey;
use crate::migrate::state::INTERNAL_KEY_PREFIX;

pub(super) struct CopyLedger {
    path: String,
    /// Record versions by ID, split into 256 shards because the whole ledger may not fit in a single key.
    parts: BTreeMap<u8, BTreeMap<String, u64>>,
    unsaved: BTreeSet<u8>,
}

impl CopyLedger {
    pub(super) async fn load(weft: &AgentHttpClient, name: &str) -> Result<Self, CliFailure> {
        let path = format!(
            "/v1/kv/{INTERNAL_KEY_PREFIX}copied/{}/",
            name.replace(' ', "-")
        );
        let mut ledger = Self {
            parts: BTreeMap::new(),
            unsaved: BTreeSet::new(),
            path,
        };
        for key in get::<Vec<ListedKey>>(weft, &ledger.path, &[("recurse", "")]).await? {
            let versions: BTreeMap<String, u64> = key.json()?;
            ledger.parts.extend(
                versions
                    .keys()
                    .next()
                    .map(|id| part_of(id))
                    .map(|part| (part, versions)),
            );
        }
        Ok(ledger)
    }

    pub(super) fn version(&self, id: &str) -> Option<u64> {
        self.parts.get(&part_of(id))?.get(id).copied()
    }

    pub(super) fn ids(&self) -> impl Iterator<Item = &String> {
        self.parts.values().flat_map(BTreeMap::keys)
    }

    /// Adds a record that was copied by the import. Its version is unknown and defaults to 0.
    pub(super) fn add_imported(&mut self, id: &str) {
        self.set(id, Some(self.version(id).unwrap_or_default()));
    }

    /// Sets the copied version of a record. Passing `None` removes the record from the ledger.
    pub(super) fn set(&mut self, id: &str, version: Option<u64>) {
        let part = self.parts.entry(part_of(id)).or_default();
        let before = match version {
            Some(version) => part.insert(id.to_owned(), version),
            None => part.remove(id),
        };
        self.unsaved
            .extend((before != version).then(|| part_of(id)));
    }

    pub(super) async fn save(&mut self, weft: &AgentHttpClient) -> CliResult {
        while let Some(part) = self.unsaved.pop_first() {
            if let Some(why) = change(
                weft,
                Method::PUT,
                &format!("{}{part}", self.path),
                &[],
                &json!(self.parts.get(&part)),
            )
            .await?
            {
                return Err(CliFailure::new(
                    CliExit::Negative,
                    format!("cannot record what was copied: {why}"),
                ));
            }
        }
        Ok(())
    }
}

fn part_of(id: &str) -> u8 {
    Sha256::digest(id)[0]
}
