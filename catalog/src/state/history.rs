//! The history of keys and config entries: which records have a history, and how a record becomes a version.

use std::collections::BTreeMap;

use bytes::Bytes;
use serde_json::value::RawValue;
use weft_proto::v1::{KvEntry, RecordVersion};

use super::CatalogState;
use super::version_table::{VersionLimits, VersionTable};
use crate::config_entry::key_history::KeyHistoryPolicy;
use crate::config_entry::{ConfigEntryBody, Kind, ParsedConfigEntry};
use crate::keys::{self, NamePairRef};

/// Maximum size of the history of all keys (64 MiB).
pub const KEY_HISTORY_BYTES_MAX: usize = 64 << 20;
/// Maximum size of the history of all config entries (16 MiB).
pub const CONFIG_HISTORY_BYTES_MAX: usize = 16 << 20;
/// Minimum cluster version that supports TTLs of keys, and the history of keys and config entries.
pub const KEY_FEATURES_MIN_VERSION: u32 = 7;

/// Limits on the history of each config entry.
pub(crate) const CONFIG_VERSION_LIMITS: VersionLimits = VersionLimits {
    versions_max: 10,
    age_millis_max: 0,
};

/// The tables of versions.
#[derive(Clone, Default)]
pub(crate) struct HistoryTables {
    pub(crate) keys: VersionTable,
    pub(crate) config: VersionTable,
}

impl CatalogState {
    /// Returns the `kv-history` entries with their names.
    pub(crate) fn key_history_policies(&self) -> impl Iterator<Item = (&str, &KeyHistoryPolicy)> {
        let entries = self
            .config
            .range(NamePairRef(Kind::KeyHistory.as_str(), "")..);
        entries.map_while(|(_, entry)| match &entry.body {
            ConfigEntryBody::KeyHistory(policy) => Some((entry.name.as_str(), policy)),
            _ => None,
        })
    }

    /// Returns the name and content of the `kv-history` entry that applies to `key`, or `None` if the key has no
    /// history.
    #[must_use]
    pub fn key_history_policy(&self, key: &[u8]) -> Option<(&str, &KeyHistoryPolicy)> {
        self.key_history_policies()
            .filter(|(_, policy)| key.starts_with(policy.key_prefix().as_bytes()))
            .max_by_key(|(_, policy)| policy.key_prefix().len())
            .filter(|(_, policy)| !policy.disabled)
    }

    pub(crate) fn key_version_limits(&self, key: &[u8]) -> Option<VersionLimits> {
        let (_, policy) = self.key_history_policy(key)?;
        Some(VersionLimits {
            versions_max: policy.max_versions as usize,
            age_millis_max: policy.max_age.nanos.unsigned_abs() / 1_000_000,
        })
    }

    /// Returns the content of a stored key as a version without time and author.
    pub(crate) fn key_as_version(&self, entry: &KvEntry) -> RecordVersion {
        RecordVersion {
            subject: entry.key.clone(),
            index: entry.modify_index,
            value: entry.value.clone(),
            flags: entry.flags,
            ttl_millis: self.key_expiries.ttl_millis(&entry.key),
            ..RecordVersion::default()
        }
    }
}

/// Returns the subject under which the versions of a config entry are stored.
pub(crate) fn config_subject(kind: Kind, name: &str) -> Bytes {
    format!("{kind}/{}", keys::fold(name)).into()
}

/// Returns the content of a config entry as a version without time and author.
pub(crate) fn config_as_version(entry: &ParsedConfigEntry) -> RecordVersion {
    let json = match entry.kind {
        Kind::InlineCertificate => without_field(entry.json(), &["PrivateKey"]),
        Kind::AcmeCertificate => without_field(entry.json(), &["EAB", "HMACKey"]),
        _ => entry.json().to_owned(),
    };
    RecordVersion {
        subject: config_subject(entry.kind, &entry.name),
        index: entry.modify_index,
        value: json.into(),
        ..RecordVersion::default()
    }
}

/// Removes the field at `path` from a JSON object. This function edits the stored text instead of serializing a parsed
/// entry, so that servers that know different fields produce the same bytes.
fn without_field(object: &str, path: &[&str]) -> String {
    let members: BTreeMap<&str, &RawValue> = serde_json::from_str(object).unwrap_or_default();
    let kept = members.into_iter().filter_map(|(name, value)| match path {
        [secret] if name == *secret => None,
        [parent, rest @ ..] if name == *parent => {
            Some(format!("\"{name}\":{}", without_field(value.get(), rest)))
        }
        _ => Some(format!("\"{name}\":{value}")),
    });
    format!("{{{}}}", kept.collect::<Vec<_>>().join(","))
}
