//! Keys used to match declared entries with stored entries. Keys are case-insensitive, like catalog names.

use std::collections::BTreeMap;
use std::fmt;

use serde_json::Value;
use weft_api::config_entries::IntentionSourceFields;
use weft_catalog::config_entry::Kind;
use weft_proto::service_name::{ServiceName, WILDCARD};

use crate::config_entry::{entry_kind, entry_namespace};
pub(super) use crate::intention::sources::sources;
use crate::service_names::{key_of, referenced_key};

/// The config entries stored in the cluster, as returned by the API.
pub(super) type ClusterEntries = BTreeMap<EntryKey, Value>;

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct EntryKey {
    pub(super) kind: String,
    /// Namespace-qualified name, in lower case.
    pub(super) name: String,
}

impl EntryKey {
    pub(super) fn new(kind: &str, name: &str) -> Self {
        Self {
            kind: kind.to_owned(),
            name: name.to_ascii_lowercase(),
        }
    }

    pub(super) fn of(entry: &Value) -> Self {
        Self::new(&entry_kind(entry), &key_of(entry, "Name"))
    }
}

impl fmt::Display for EntryKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.kind, self.name)
    }
}

/// Identifies the unit of ownership, which is either a config entry or a single intention. Intentions are owned
/// individually because several teams may add callers to the same destination.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct ItemKey {
    pub(super) entry: EntryKey,
    /// Source of the intention, such as `web` or `web (peer east)`.
    pub(super) source: Option<String>,
}

impl ItemKey {
    pub(super) fn of_entry(entry: &Value) -> Self {
        Self {
            entry: EntryKey::of(entry),
            source: None,
        }
    }

    pub(super) fn of_source(entry: &Value, source: &Value) -> Self {
        let name = referenced_key(&namespace_of(entry), source);
        let name = match IntentionSourceFields::of(source).peer {
            Some(peer) => format!("{name} (peer {peer})"),
            None => name,
        };
        Self {
            entry: EntryKey::of(entry),
            source: Some(name.to_ascii_lowercase()),
        }
    }

    /// Returns the key and content of each intention in `entry`. If there are no intentions, returns the key and
    /// content of the entry itself.
    pub(super) fn all_in(entry: &Value) -> Vec<(Self, &Value)> {
        match sources(entry) {
            [] => vec![(Self::of_entry(entry), entry)],
            all => all
                .iter()
                .map(|source| (Self::of_source(entry, source), source))
                .collect(),
        }
    }

    /// Returns the service that this item concerns: the source of an intention, or the entry's name if the source is
    /// absent or a wildcard.
    pub(super) fn subject(&self) -> &str {
        self.source
            .as_deref()
            .filter(|source| !source.ends_with(WILDCARD))
            .unwrap_or(&self.entry.name)
    }

    /// Returns `true` if the item applies to the whole mesh, and may therefore appear in any team's files.
    pub(super) fn is_global(&self) -> bool {
        self.entry.name.ends_with(WILDCARD)
            || Kind::parse(&self.entry.kind).is_ok_and(|kind| !kind.has_namespaces())
    }
}

impl fmt::Display for ItemKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.source {
            Some(source) => write!(f, "intention {source} => {}", self.entry.name),
            None => self.entry.fmt(f),
        }
    }
}

/// Returns the namespace of an entry in lower case, or `default` if no namespace is set.
pub(super) fn namespace_of(entry: &Value) -> String {
    let written = entry_namespace(entry);
    ServiceName::new(&written, "")
        .namespace()
        .to_ascii_lowercase()
}
