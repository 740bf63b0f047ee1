//! Records the changes of keys and config entries in their history.

use std::sync::Arc;

use weft_proto::v1::{KvEntry, RecordVersion};

use super::StateChange;
use crate::config_entry::{Kind, ParsedConfigEntry};
use crate::state::history::{
    CONFIG_HISTORY_BYTES_MAX, CONFIG_VERSION_LIMITS, KEY_FEATURES_MIN_VERSION,
    KEY_HISTORY_BYTES_MAX, config_as_version,
};
use crate::state::version_table::has_same_content;

impl StateChange<'_> {
    /// Records a change of a key, if a `kv-history` entry selects the key. `after` is the new entry with its TTL, or
    /// `None` for a deletion. Must be called before the key's TTL is updated.
    pub(crate) fn record_key_version(
        &mut self,
        before: Option<&KvEntry>,
        after: Option<(&KvEntry, u64)>,
    ) {
        let entry = before.or(after.map(|(entry, _)| entry));
        let Some(limits) = entry.and_then(|entry| self.state.key_version_limits(&entry.key)) else {
            return;
        };
        let before = before.map(|entry| self.state.key_as_version(entry));
        let after = after.map(|(entry, ttl_millis)| RecordVersion {
            ttl_millis,
            ..self.state.key_as_version(entry)
        });
        if let Some(version) = self.next_version(before.as_ref(), after) {
            let table = &mut Arc::make_mut(&mut self.state.history).keys;
            table.record(before, version, limits);
            table.shrink_to(KEY_HISTORY_BYTES_MAX);
        }
    }

    /// Records a change of a config entry. `after` is `None` for a deletion.
    pub(super) fn record_config_version(
        &mut self,
        before: Option<&ParsedConfigEntry>,
        after: Option<&ParsedConfigEntry>,
    ) {
        // Users cannot write canaries, so a version of a canary could not be restored.
        let is_canary = before
            .or(after)
            .is_some_and(|entry| entry.kind == Kind::Canary);
        if self.author.is_none()
            || is_canary
            || self.state.cluster_version() < KEY_FEATURES_MIN_VERSION
        {
            return;
        }
        let before = before.map(config_as_version);
        if let Some(version) = self.next_version(before.as_ref(), after.map(config_as_version)) {
            let table = &mut Arc::make_mut(&mut self.state.history).config;
            table.record(before, version, CONFIG_VERSION_LIMITS);
            table.shrink_to(CONFIG_HISTORY_BYTES_MAX);
        }
    }

    /// Adds this command's index, time and author to the new content. Returns `None` if the content is unchanged, as it
    /// is when a lock is acquired or a secret is encrypted again.
    fn next_version(
        &self,
        before: Option<&RecordVersion>,
        after: Option<RecordVersion>,
    ) -> Option<RecordVersion> {
        let content = match (before, after) {
            (Some(before), Some(after)) if has_same_content(before, &after) => return None,
            (_, Some(after)) => after,
            (before, None) => RecordVersion {
                subject: before?.subject.clone(),
                deleted: true,
                ..RecordVersion::default()
            },
        };
        Some(RecordVersion {
            index: self.index,
            at_millis: self.state.scalars.cluster_time,
            accessor: self.author?.to_owned(),
            ..content
        })
    }
}
