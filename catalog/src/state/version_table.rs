//! Earlier versions of records, within limits on their number, age and total size.
//!
//! The catalog has one table for keys and one for config entries. Versions are always discarded from the oldest end, so
//! the history of a record has no gaps (ADR 86).

use std::sync::Arc;

use bytes::Bytes;
use imbl::OrdSet;
use weft_proto::v1::RecordVersion;

use crate::digest::{DigestContent, HashedTable, WordHasher};

/// Memory that a version needs in addition to its subject, value and author.
const VERSION_OVERHEAD_BYTES: usize = 384;

/// The limits on the history of one record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct VersionLimits {
    /// Number of versions to keep, including the current version.
    pub(crate) versions_max: usize,
    /// Time for which a version is kept after it was replaced, or 0 for no limit.
    pub(crate) age_millis_max: u64,
}

/// The subject and index of a version.
type VersionId = (Bytes, u64);

#[derive(Clone, Default)]
pub(crate) struct VersionTable {
    rows: HashedTable<VersionId, Arc<RecordVersion>>,
    /// Ordered by [`eviction_rank`].
    by_rank: OrdSet<(u64, VersionId)>,
    by_expiry: OrdSet<(u64, VersionId)>,
    size_bytes: usize,
}

impl VersionTable {
    pub(crate) fn len(&self) -> usize {
        self.rows.len()
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.rows.is_empty()
    }

    pub(crate) const fn size_bytes(&self) -> usize {
        self.size_bytes
    }

    /// Returns all versions, ordered by subject and index.
    pub(crate) fn iter(&self) -> impl Iterator<Item = &Arc<RecordVersion>> {
        self.rows.values()
    }

    /// Returns the versions of a record, oldest first.
    pub(crate) fn of(
        &self,
        subject: &Bytes,
    ) -> impl DoubleEndedIterator<Item = &Arc<RecordVersion>> {
        let range = (subject.clone(), 0)..=(subject.clone(), u64::MAX);
        self.rows.range(range).map(|(_, version)| version)
    }

    /// Records the write of `after`. `before` is the content that the write replaces, or `None` if the record did not
    /// exist.
    pub(crate) fn record(
        &mut self,
        before: Option<RecordVersion>,
        mut after: RecordVersion,
        limits: VersionLimits,
    ) {
        let subject = after.subject.clone();
        let newest = self.of(&subject).next_back().cloned();
        match newest {
            // A transaction is one change, even if it writes the record several times.
            Some(newest) if newest.index == after.index => {
                after.created = newest.created;
                self.insert(with_expiry(after, limits));
            }
            newest => {
                after.created = before.is_none();
                if let Some(mut before) = before {
                    before.index = before.index.min(after.index.saturating_sub(1));
                    if is_unrecorded(newest.as_deref(), &before) {
                        self.append(before, after.at_millis, limits);
                    }
                }
                let now = after.at_millis;
                self.append(after, now, limits);
            }
        }
        self.trim(&subject, limits.versions_max);
    }

    fn append(&mut self, version: RecordVersion, now: u64, limits: VersionLimits) {
        let newest = self.of(&version.subject).next_back().cloned();
        if let Some(newest) = newest {
            let replaced = RecordVersion {
                replaced_index: version.index,
                replaced_millis: now,
                ..RecordVersion::clone(&newest)
            };
            self.insert(with_expiry(replaced, limits));
        }
        self.insert(with_expiry(version, limits));
    }

    /// Discards the oldest versions of a record until at most `versions_max` remain.
    pub(crate) fn trim(&mut self, subject: &Bytes, versions_max: usize) {
        let surplus: Vec<_> = self
            .of(subject)
            .rev()
            .skip(versions_max)
            .map(|version| id_of(version))
            .collect();
        for id in &surplus {
            self.remove(id);
        }
    }

    /// Discards the history of every record with a subject that starts with `prefix`.
    pub(crate) fn purge_prefix(&mut self, prefix: &Bytes) {
        let ids: Vec<_> = self
            .rows
            .range((prefix.clone(), 0)..)
            .take_while(|(id, _)| id.0.starts_with(prefix))
            .map(|(id, _)| id.clone())
            .collect();
        for id in &ids {
            self.remove(id);
        }
    }

    /// Discards the versions that were replaced first, until the table has at most `bytes_max` bytes.
    pub(crate) fn shrink_to(&mut self, bytes_max: usize) {
        while self.size_bytes > bytes_max
            && let Some((_, id)) = self.by_rank.get_min().cloned()
        {
            self.remove(&id);
        }
    }

    /// Returns `true` if a version has exceeded its maximum age at `now`.
    pub(crate) fn has_expired(&self, now: u64) -> bool {
        self.by_expiry.get_min().is_some_and(|(at, _)| *at <= now)
    }

    /// Discards up to `count_max` versions that have exceeded their maximum age at `now`.
    pub(crate) fn expire(&mut self, now: u64, count_max: usize) {
        let due = self.by_expiry.iter().take_while(|(at, _)| *at <= now);
        let ids: Vec<_> = due.take(count_max).map(|(_, id)| id.clone()).collect();
        for id in &ids {
            self.remove(id);
        }
    }

    /// Applies new limits to all records. `limits_of` returns `None` for a record that must have no history.
    pub(crate) fn apply_limits(&mut self, limits_of: impl Fn(&[u8]) -> Option<VersionLimits>) {
        let mut subjects: Vec<Bytes> = self.iter().map(|row| row.subject.clone()).collect();
        subjects.dedup();
        for subject in subjects {
            let Some(limits) = limits_of(&subject) else {
                self.trim(&subject, 0);
                continue;
            };
            self.trim(&subject, limits.versions_max);
            let outdated: Vec<_> = self
                .of(&subject)
                .filter(|version| version.expires_millis != expiry_of(version, limits))
                .map(|version| with_expiry(RecordVersion::clone(version), limits))
                .collect();
            for version in outdated {
                self.insert(version);
            }
        }
    }

    /// Inserts or replaces a version, without applying any limit.
    pub(crate) fn insert(&mut self, version: RecordVersion) {
        let id = id_of(&version);
        self.remove(&id);
        self.size_bytes += size_bytes(&version);
        self.by_rank.insert((eviction_rank(&version), id.clone()));
        if version.expires_millis > 0 {
            self.by_expiry.insert((version.expires_millis, id.clone()));
        }
        self.rows.insert(id, Arc::new(version));
    }

    fn remove(&mut self, id: &VersionId) {
        let Some(version) = self.rows.remove(id) else {
            return;
        };
        self.size_bytes -= size_bytes(&version);
        self.by_rank.remove(&(eviction_rank(&version), id.clone()));
        self.by_expiry.remove(&(version.expires_millis, id.clone()));
    }

    pub(crate) fn digest(&self, fold: &mut WordHasher) {
        // Skip an empty table, so that hashes remain compatible with older versions.
        if !self.is_empty() {
            fold.word(self.rows.sum());
        }
    }
}

impl DigestContent for VersionId {
    fn digest(&self, fold: &mut WordHasher) {
        fold.bytes(&self.0);
        fold.word(self.1);
    }
}

/// Returns `true` if two versions have the same content, regardless of their time and author.
pub(crate) fn has_same_content(a: &RecordVersion, b: &RecordVersion) -> bool {
    a.deleted == b.deleted
        && a.flags == b.flags
        && a.ttl_millis == b.ttl_millis
        && a.value == b.value
}

/// Returns `true` if the history lacks the record's `current` content, for example because the content was written
/// before history was enabled.
pub(crate) fn is_unrecorded(newest: Option<&RecordVersion>, current: &RecordVersion) -> bool {
    newest.is_none_or(|newest| newest.index < current.index && !has_same_content(newest, current))
}

fn id_of(version: &RecordVersion) -> VersionId {
    (version.subject.clone(), version.index)
}

/// Ranks a version by the last change that involves it. An old value that was just overwritten is the value that users
/// want to restore, so it must not be discarded first.
fn eviction_rank(version: &RecordVersion) -> u64 {
    version.index.max(version.replaced_index)
}

fn expiry_of(version: &RecordVersion, limits: VersionLimits) -> u64 {
    let obsolete_since = if version.replaced_index > 0 {
        Some(version.replaced_millis)
    } else {
        version.deleted.then_some(version.at_millis)
    };
    obsolete_since
        .filter(|_| limits.age_millis_max > 0)
        .map_or(0, |since| since.saturating_add(limits.age_millis_max))
}

fn with_expiry(version: RecordVersion, limits: VersionLimits) -> RecordVersion {
    RecordVersion {
        expires_millis: expiry_of(&version, limits),
        ..version
    }
}

fn size_bytes(version: &RecordVersion) -> usize {
    version.subject.len() + version.value.len() + version.accessor.len() + VERSION_OVERHEAD_BYTES
}

#[cfg(test)]
mod tests {
    use super::*;

    const LIMITS: VersionLimits = VersionLimits {
        versions_max: 10,
        age_millis_max: 0,
    };

    fn write(table: &mut VersionTable, subject: &'static str, index: u64) {
        let version = RecordVersion {
            subject: subject.into(),
            index,
            value: index.to_string().into(),
            ..RecordVersion::default()
        };
        table.record(None, version, LIMITS);
    }

    #[test]
    fn byte_limit_discards_the_versions_that_were_replaced_first() {
        let mut table = VersionTable::default();
        write(&mut table, "a", 1);
        write(&mut table, "b", 2);
        write(&mut table, "b", 3);
        write(&mut table, "a", 4);
        let mut order = Vec::new();
        while !table.is_empty() {
            order.push(table.iter().map(|row| row.index).collect::<Vec<_>>());
            table.shrink_to(table.size_bytes() - 1);
        }
        assert_eq!(
            order,
            [vec![1, 4, 2, 3], vec![1, 4, 3], vec![1, 4], vec![4]]
        );
        assert_eq!(table.size_bytes(), 0);
    }
}
