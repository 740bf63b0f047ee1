//! Queries on the history of keys and config entries.
//!
//! These queries record no topics, because versions are also discarded without a change that wakes watchers.

use std::sync::Arc;

use bytes::Bytes;
use weft_proto::v1::{self, RecordVersion};

use super::StateReader;
use crate::config_entry::{Kind, ParsedConfigEntry};
use crate::keys::{self, NamePairRef};
use crate::state::history::{config_as_version, config_subject};
use crate::state::version_table::{VersionTable, is_unrecorded};

/// A version of a config entry.
#[derive(Clone, Debug)]
pub struct ConfigVersion {
    pub version: Arc<RecordVersion>,
    /// The entry without its secret, or `None` for a deletion.
    pub entry: Option<ParsedConfigEntry>,
}

/// The change that one command made to one config entry.
#[derive(Clone, Debug)]
pub struct ConfigEntryEdit {
    pub kind: Kind,
    /// The entry's key in the catalog, case-folded.
    pub name: String,
    pub after: ConfigVersion,
    /// The version before the change, or `None` if there is none or it was discarded.
    pub before: Option<ConfigVersion>,
}

impl StateReader<'_> {
    /// Returns the versions of a key, newest first. The list is empty if no `kv-history` entry selects the key.
    #[must_use]
    pub fn kv_history(&self, key: &[u8]) -> Vec<Arc<RecordVersion>> {
        let state = self.state;
        if state.key_history_policy(key).is_none() {
            return Vec::new();
        }
        let current = state.kv.get(key).map(|entry| state.key_as_version(entry));
        newest_first(&state.history.keys, &Bytes::copy_from_slice(key), current)
    }

    /// Returns the versions of a config entry, newest first. The create index of a deleted entry is 0 if the history no
    /// longer has its creation.
    #[must_use]
    pub fn config_history(&self, kind: Kind, name: &str) -> Vec<ConfigVersion> {
        let stored = self
            .state
            .config
            .get(&NamePairRef(kind.as_str(), &keys::fold(name)));
        let current = stored.map(|entry| config_as_version(entry));
        let subject = config_subject(kind, name);
        let versions = newest_first(&self.state.history.config, &subject, current);
        let mut stored_create_index = stored.map(|entry| entry.create_index);
        let lifetimes = versions.chunk_by(|newer, older| !newer.deleted && !older.deleted);
        lifetimes
            .flat_map(|lifetime| {
                let creation = lifetime.last().filter(|oldest| oldest.created);
                let create_index = stored_create_index
                    .take()
                    .or_else(|| creation.map(|version| version.index));
                lifetime.iter().filter_map(move |version| {
                    parse_version(kind, version.clone(), create_index.unwrap_or(0))
                })
            })
            .collect()
    }

    /// Returns the changes that the command at `index` made to config entries, as far as the history has them.
    #[must_use]
    pub fn config_edits_at(&self, index: u64) -> Vec<ConfigEntryEdit> {
        let table = &self.state.history.config;
        // A version without a time only describes the content before the first recorded change.
        let written = table
            .iter()
            .filter(|version| version.index == index && version.at_millis > 0);
        written
            .filter_map(|version| {
                let (kind, name) = std::str::from_utf8(&version.subject)
                    .ok()?
                    .split_once('/')?;
                let kind = Kind::parse(kind).ok()?;
                let before = table
                    .of(&version.subject)
                    .find(|older| older.replaced_index == index);
                Some(ConfigEntryEdit {
                    kind,
                    name: name.to_owned(),
                    after: parse_version(kind, version.clone(), 0)?,
                    before: before.and_then(|before| parse_version(kind, before.clone(), 0)),
                })
            })
            .collect()
    }
}

fn newest_first(
    table: &VersionTable,
    subject: &Bytes,
    current: Option<RecordVersion>,
) -> Vec<Arc<RecordVersion>> {
    let newest = table.of(subject).next_back().map(|version| &**version);
    let unrecorded = current.filter(|current| is_unrecorded(newest, current));
    let recorded = table.of(subject).rev().cloned();
    unrecorded
        .map(Arc::new)
        .into_iter()
        .chain(recorded)
        .collect()
}

/// Parses the stored JSON of a version. Returns `None` only for a row that weft has not written.
fn parse_version(
    kind: Kind,
    version: Arc<RecordVersion>,
    create_index: u64,
) -> Option<ConfigVersion> {
    if version.deleted {
        return Some(ConfigVersion {
            version,
            entry: None,
        });
    }
    let json = std::str::from_utf8(&version.value).ok()?;
    let members: serde_json::Value = serde_json::from_str(json).ok()?;
    let row = v1::ConfigEntry {
        kind: kind.as_str().to_owned(),
        name: members.get("Name")?.as_str()?.to_owned(),
        json: json.to_owned(),
        create_index,
        modify_index: version.index,
        ..v1::ConfigEntry::default()
    };
    let entry = Some(ParsedConfigEntry::from_row(&row).ok()?);
    Some(ConfigVersion { version, entry })
}
