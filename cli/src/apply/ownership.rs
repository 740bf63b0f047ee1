//! Determines which stored entries and intentions are owned by the files being applied.
//!
//! Each applied item has an ownership mark with the name and origin of its file set. The name alone is not enough,
//! because many teams call their file `mesh.hcl`. A matching location in a Git repository proves ownership. A plain
//! path does not, because CI jobs may use a new directory for each run, or the same directory for all teams. For plain
//! paths, the content must therefore match as well.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use serde_json::Value;
use weft_api::config_entries::APPLIED_FROM;
use weft_api::config_entries::{ConfigEntryHeader, IntentionSourceFields};
use weft_proto::service_name::is_default;

use super::declared::DeclaredConfig;
use super::keys::{ClusterEntries, ItemKey, sources};
use super::origin::{InputOrigin, repository, sibling_name};

/// Prefix of all keys that `weft apply` adds to `Meta`.
pub(super) const MARK_PREFIX: &str = "weft-applied-";
const APPLIED_BY: &str = "weft-applied-by";

/// A set of files and the namespace that the set is applied to.
pub(super) struct AppliedSet {
    pub(super) name: String,
    /// True if the name was set with `-name` instead of being derived from a file name.
    pub(super) is_named: bool,
    /// Target namespace, in lower case.
    pub(super) namespace: String,
    pub(super) inputs: Vec<InputOrigin>,
}

impl AppliedSet {
    /// Returns the label used in ownership marks, such as `shop` or `shop in staging`.
    pub(super) fn label(&self) -> String {
        if is_default(&self.namespace) {
            self.name.clone()
        } else {
            format!("{} in {}", self.name, self.namespace)
        }
    }

    /// Returns `true` if `mark` belongs to a set with the same name that was applied to a different namespace.
    pub(super) fn is_in_other_namespace(&self, mark: &OwnerMark) -> bool {
        let rest = mark.label.strip_prefix(&self.name);
        mark.label != self.label()
            && rest.is_some_and(|rest| rest.is_empty() || rest.starts_with(" in "))
    }
}

/// Identifies the files that applied an item. Stored in the metadata of an entry, or at the end of the description of
/// an intention.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct OwnerMark {
    pub(super) label: String,
    origin: MarkOrigin,
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum MarkOrigin {
    Location(String),
    /// Modify index of an item written by an earlier version, which recorded no location. Items with the same index
    /// were applied from the same files.
    WrittenAt(u64),
    Unknown,
}

impl OwnerMark {
    pub(super) fn of_entry(entry: &Value) -> Option<Self> {
        let header = ConfigEntryHeader::of(entry);
        let origin = match header.meta_value(APPLIED_FROM) {
            Some(location) => MarkOrigin::Location(location.to_owned()),
            None => MarkOrigin::WrittenAt(header.modify_index),
        };
        Some(Self {
            label: header.meta_value(APPLIED_BY)?.to_owned(),
            origin,
        })
    }

    /// Returns the ownership mark of `item`, which is either `entry` itself or one of its sources. A source without a
    /// mark inherits the entry's mark.
    pub(super) fn of_item(entry: &Value, item: &Value) -> Option<Self> {
        let description = description(item);
        let Some((rest, label)) = split_suffix(&description, "(applied by ") else {
            return Self::of_entry(entry);
        };
        let header = ConfigEntryHeader::of(entry);
        let has_one_writer =
            header.create_index == header.modify_index || sources(entry).len() == 1;
        let origin = match split_suffix(rest, "(origin: ") {
            Some((_, location)) => MarkOrigin::Location(location.to_owned()),
            None if has_one_writer && header.modify_index != 0 => {
                MarkOrigin::WrittenAt(header.modify_index)
            }
            None => MarkOrigin::Unknown,
        };
        Some(Self {
            label: label.to_owned(),
            origin,
        })
    }

    pub(super) fn set_on_entry(&self, entry: &mut Value) {
        remove_marks(entry);
        set_mark(entry, APPLIED_BY, &self.label);
        if let Some(location) = self.location() {
            set_mark(entry, APPLIED_FROM, location);
        }
    }

    /// Appends this mark to the description of an intention source. The label must be last, because earlier versions
    /// expect it there.
    pub(super) fn set_on_source(&self, source: &mut Value) {
        let origin = self
            .location()
            .map(|location| format!(" (origin: {location})"))
            .unwrap_or_default();
        let text = format!(
            "{}{origin} (applied by {})",
            without_mark(&description(source)),
            self.label
        );
        source["Description"] = text.trim_start().into();
    }

    pub(super) fn location(&self) -> Option<&str> {
        match &self.origin {
            MarkOrigin::Location(location) => Some(location),
            _ => None,
        }
    }
}

impl fmt::Display for OwnerMark {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "{:?} ({})",
            self.label,
            self.location().unwrap_or("origin not recorded")
        )
    }
}

fn description(source: &Value) -> String {
    IntentionSourceFields::of(source)
        .description
        .unwrap_or_default()
}

/// Sets a key of the entry's metadata.
pub(super) fn set_mark(entry: &mut Value, key: &str, value: &str) {
    entry["Meta"][key] = value.into();
}

pub(super) fn remove_marks(entry: &mut Value) {
    if let Some(meta) = entry["Meta"].as_object_mut() {
        meta.retain(|key, _| !key.starts_with(MARK_PREFIX));
    }
}

/// Strips the ownership mark from an intention's description.
pub(super) fn without_mark(description: &str) -> &str {
    let Some((rest, _)) = split_suffix(description, "(applied by ") else {
        return description;
    };
    split_suffix(rest, "(origin: ").map_or(rest, |(rest, _)| rest)
}

fn split_suffix<'a>(text: &'a str, opening: &str) -> Option<(&'a str, &'a str)> {
    let (rest, value) = text.strip_suffix(')')?.rsplit_once(opening)?;
    Some((rest.trim_end(), value))
}

/// Relationship between the files identified by an ownership mark and the files being applied.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum OwnerRelation {
    Same,
    /// Probably the same files, based only on the file name and content.
    Similar,
    /// The name matches, but there is no evidence that the files are the same.
    Uncertain,
    /// A different set of files that has the same name and another location.
    SameNameElsewhere,
    /// A differently named file in the same directory that has since been renamed or deleted.
    Removed,
    Unrelated,
}

/// The result of comparing the input files with the ownership marks in the cluster.
pub(super) struct SetOwnership<'a> {
    set: &'a AppliedSet,
    /// Ownership mark to write for each input path.
    pub(super) marks: Vec<OwnerMark>,
    recognized: BTreeMap<OwnerMark, OwnerRelation>,
    /// True if any items were previously applied from the same location, regardless of their content.
    is_known_location: bool,
}

impl<'a> SetOwnership<'a> {
    pub(super) fn new(
        set: &'a AppliedSet,
        declared: &DeclaredConfig,
        stored: &ClusterEntries,
    ) -> Self {
        let label = set.label();
        let mut groups: BTreeMap<OwnerMark, BTreeSet<ItemKey>> = BTreeMap::new();
        for entry in stored.values() {
            for (key, item) in ItemKey::all_in(entry) {
                if let Some(mark) =
                    OwnerMark::of_item(entry, item).filter(|mark| mark.label == label)
                {
                    groups.entry(mark).or_default().insert(key);
                }
            }
        }
        let mut marks = Vec::new();
        let mut recognized = BTreeMap::new();
        for (at, input) in set.inputs.iter().enumerate() {
            let blocks = declared.blocks.iter().filter(|block| block.input == at);
            let items = blocks
                .flat_map(|block| ItemKey::all_in(&block.entry))
                .map(|(key, _)| key)
                .collect();
            let mut own = OwnerMark {
                label: label.clone(),
                origin: MarkOrigin::Location(input.location.clone()),
            };
            // When the files are applied from a new directory, reuse the mark of the original directory, so that
            // applying unchanged files is a no-op.
            let may_adopt = repository(&input.location).is_none() && !groups.contains_key(&own);
            for (mark, applied) in &groups {
                if let Some(relation) =
                    match_owner(set.is_named, &input.location, &items, mark, applied)
                {
                    recognized.insert(mark.clone(), relation);
                    if may_adopt && mark.location().is_some() && !items.is_disjoint(applied) {
                        own.clone_from(mark);
                    }
                }
            }
            marks.push(own);
        }
        Self {
            set,
            is_known_location: marks.iter().any(|own| groups.contains_key(own)),
            marks,
            recognized,
        }
    }

    pub(super) fn relation(&self, mark: &OwnerMark) -> OwnerRelation {
        if let Some(relation) = self.recognized.get(mark) {
            return *relation;
        }
        let mut is_sibling = false;
        let mut is_removed = false;
        for (own, input) in self.marks.iter().zip(&self.set.inputs) {
            if let Some(name) = own
                .location()
                .zip(mark.location())
                .and_then(|(own, other)| sibling_name(own, other))
            {
                is_sibling = true;
                is_removed |= input
                    .siblings
                    .as_ref()
                    .is_some_and(|all| !all.contains(name));
            }
        }
        if mark.label != self.set.label() {
            return if is_removed {
                OwnerRelation::Removed
            } else {
                OwnerRelation::Unrelated
            };
        }
        match self.marks.iter().find_map(|own| self.recognized.get(own)) {
            _ if self.marks.contains(mark) || mark.location().is_none() => OwnerRelation::Uncertain,
            Some(relation) if is_removed => *relation,
            _ if self.is_known_location && !is_sibling && !self.set.is_named => {
                OwnerRelation::SameNameElsewhere
            }
            _ => OwnerRelation::Uncertain,
        }
    }

    pub(super) fn is_own(&self, mark: &OwnerMark) -> bool {
        matches!(
            self.relation(mark),
            OwnerRelation::Same | OwnerRelation::Similar
        )
    }
}

/// Determines whether the input at `location` is a new version of the files identified by `mark`. `items` are the items
/// that the input declares, and `applied` are the stored items with that mark. Returns `None` if the input is not
/// recognized.
fn match_owner(
    is_named: bool,
    location: &str,
    items: &BTreeSet<ItemKey>,
    mark: &OwnerMark,
    applied: &BTreeSet<ItemKey>,
) -> Option<OwnerRelation> {
    if items.is_empty() {
        return None;
    }
    let is_same_location = mark.location() == Some(location);
    if let (Some(own), Some(other)) = (repository(location), mark.location().and_then(repository)) {
        return (is_same_location || (is_named && own == other)).then_some(OwnerRelation::Same);
    }
    // Any team may declare mesh-wide entries, so ignore them unless one of the two sets contains nothing else.
    let counts_global = [items, applied]
        .iter()
        .any(|all| all.iter().all(ItemKey::is_global));
    let [new, old] = [items, applied]
        .map(|all| BTreeSet::from_iter(all.iter().filter(|key| counts_global || !key.is_global())));
    if is_same_location || is_named {
        let subjects: BTreeSet<_> = new.iter().map(|key| key.subject()).collect();
        let is_related =
            mark.location().is_none() || old.iter().any(|key| subjects.contains(key.subject()));
        return is_related.then_some(OwnerRelation::Same);
    }
    let kept = new.intersection(&old).count();
    let added = new.len() - kept;
    let removed = old.len() - kept;
    let is_similar = kept > added + removed || (added == 0 && kept == removed && !counts_global);
    (is_similar && mark.origin != MarkOrigin::Unknown).then_some(OwnerRelation::Similar)
}
