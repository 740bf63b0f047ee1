//! Computes the writes that make the stored entries match the files.
//!
//! Merges intentions, prunes entries, and determines which removals need confirmation.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::{Value, json};
use weft_api::config_entries::{ConfigEntryHeader, IntentionSourceFields};
use weft_proto::service_name::{ServiceName, is_default};

use super::canary;
use super::declared::{DeclaredBlock, DeclaredConfig};
use super::keys::{ClusterEntries, EntryKey, ItemKey, namespace_of, sources};
use super::origin::STDIN;
use super::ownership::{AppliedSet, OwnerMark, OwnerRelation, SetOwnership, remove_marks};
use crate::intention::sources::{set_sources, writable_sources};
use crate::service_names::empty_entry;

#[derive(Default)]
pub(super) struct PlannedWrites {
    /// New content of each entry. A value of `None` deletes the entry.
    pub(super) entries: BTreeMap<EntryKey, Option<Value>>,
    pub(super) warnings: Vec<String>,
    /// Descriptions of the removed items that may belong to other files.
    pub(super) uncertain_removals: Vec<String>,
    /// Descriptions of the removed items for which ownership was inferred only from similar content.
    pub(super) inferred_removals: Vec<String>,
    /// True if an item was removed from the files but remains in the cluster because `-prune` is not set.
    pub(super) has_leftovers: bool,
}

impl PlannedWrites {
    pub(super) fn new(
        declared: &DeclaredConfig,
        stored: &ClusterEntries,
        set: &AppliedSet,
        prunes: bool,
    ) -> Self {
        let mut namespaces: BTreeSet<_> = declared
            .blocks
            .iter()
            .map(|block| namespace_of(&block.entry))
            .collect();
        if namespaces.is_empty() || !is_default(&set.namespace) {
            namespaces.insert(set.namespace.clone());
        }
        let owners = SetOwnership::new(set, declared, stored);
        let mut planner = WritePlanner {
            set,
            owners,
            prunes,
            namespaces,
            writes: Self::default(),
        };
        let mut blocks: BTreeMap<_, Vec<_>> =
            stored.keys().map(|key| (key.clone(), Vec::new())).collect();
        for block in &declared.blocks {
            blocks
                .entry(EntryKey::of(&block.entry))
                .or_default()
                .push(block);
        }
        for (key, blocks) in blocks {
            let old = stored.get(&key).unwrap_or(&Value::Null);
            match blocks[..] {
                [block] if !block.is_intention => planner.replace(key, block, old),
                [] if sources(old).is_empty() => {
                    if planner.is_pruned(&ItemKey::of_entry(old), old, old) {
                        planner.writes.entries.insert(key, None);
                    }
                }
                _ => planner.merge_intentions(key, &blocks, old),
            }
        }
        canary::preserve(&mut planner.writes, stored);
        planner.writes
    }

    /// Builds the operations for `/v1/txn/config`. Each operation includes the modify index of the stored entry, so the
    /// transaction fails if the entry was changed concurrently.
    pub(super) fn operations(&self, stored: &ClusterEntries) -> Vec<Value> {
        let operations = self.entries.iter().map(|(key, entry)| {
            let old = stored.get(key).unwrap_or(&Value::Null);
            let index = ConfigEntryHeader::of(old).modify_index;
            match entry {
                Some(entry) => json!({"Verb": "set", "Entry": entry, "Index": index}),
                None => {
                    let entry = empty_entry(
                        &key.kind,
                        ServiceName::from_key(&namespace_of(old), &key.name),
                    );
                    json!({"Verb": "delete", "Entry": entry, "Index": index})
                }
            }
        });
        operations.collect()
    }
}

struct WritePlanner<'a> {
    set: &'a AppliedSet,
    owners: SetOwnership<'a>,
    prunes: bool,
    /// Namespaces in which entries may be pruned.
    namespaces: BTreeSet<String>,
    writes: PlannedWrites,
}

impl WritePlanner<'_> {
    fn replace(&mut self, key: EntryKey, block: &DeclaredBlock, old: &Value) {
        let mut entry = block.entry.clone();
        let kept: BTreeMap<_, _> = ItemKey::all_in(&block.entry).into_iter().collect();
        for source in sources(old) {
            let item = ItemKey::of_source(old, source);
            if let Some(mark) = OwnerMark::of_item(old, source)
                && !kept.contains_key(&item)
                && !self.owners.is_own(&mark)
                && !self.owners.marks.contains(&mark)
            {
                self.writes.uncertain_removals.push(format!(
                    "{}; {key} in the files replaces all callers",
                    removal(&item, &mark)
                ));
            }
        }
        self.claim_ownership(&ItemKey::of_entry(&entry), block, OwnerMark::of_entry(old))
            .set_on_entry(&mut entry);
        self.writes.entries.insert(key, Some(entry));
    }

    fn merge_intentions(&mut self, key: EntryKey, blocks: &[&DeclaredBlock], old: &Value) {
        let marked = |block: &DeclaredBlock, mark: &OwnerMark| {
            let mut source = block.source().clone();
            mark.set_on_source(&mut source);
            source
        };
        let mut added: Vec<_> = blocks
            .iter()
            .map(|block| (ItemKey::of_source(&block.entry, block.source()), *block))
            .collect();
        let mut merged = Vec::new();
        // Preserve the stored order of the sources, so that applying unchanged files is a no-op.
        for source in writable_sources(old) {
            let item = ItemKey::of_source(old, &source);
            if let Some(at) = added.iter().position(|(key, _)| *key == item) {
                let block = added.remove(at).1;
                let previous = OwnerMark::of_item(old, &source);
                if previous.is_none() {
                    self.writes.warnings.push(format!(
                        "{item} already exists; {:?} takes ownership of it",
                        self.set.label()
                    ));
                }
                merged.push(marked(block, &self.claim_ownership(&item, block, previous)));
            } else if !self.is_pruned(&item, old, &source) {
                merged.push(source);
            }
        }
        merged.extend(
            added
                .iter()
                .map(|(_, block)| marked(block, &self.owners.marks[block.input])),
        );
        let mut entry = match blocks.first() {
            None if merged.len() == sources(old).len() => return,
            Some(block) if old.is_null() => block.entry.clone(),
            _ => old.clone(),
        };
        let is_entry_pruned = self.prunes
            && OwnerMark::of_entry(old).is_some_and(|mark| {
                self.owners.is_own(&mark) || self.owners.relation(&mark) == OwnerRelation::Uncertain
            });
        if is_entry_pruned {
            remove_marks(&mut entry);
        }
        let is_needed = !merged.is_empty() || (!is_entry_pruned && !entry["JWT"].is_null());
        set_sources(&mut entry, merged);
        self.writes.entries.insert(key, is_needed.then_some(entry));
    }

    /// Returns the ownership mark to write for a declared item, and warns if the owner changes.
    fn claim_ownership(
        &mut self,
        item: &ItemKey,
        block: &DeclaredBlock,
        previous: Option<OwnerMark>,
    ) -> OwnerMark {
        let own = self.owners.marks[block.input].clone();
        match previous {
            // Keep the existing mark on an entry such as `proxy-defaults` that is applied for several namespaces.
            // Otherwise, every run would change the mark.
            Some(mark) if self.set.is_in_other_namespace(&mark) => return mark,
            Some(mark) if mark == own || (mark.label == own.label && mark.location().is_none()) => {
            }
            Some(mark) if !self.owners.is_own(&mark) => self
                .writes
                .warnings
                .push(format!("the owner of {item} changes from {mark} to {own}")),
            _ => {}
        }
        own
    }

    /// Returns `true` if a stored item that is not declared in the files should be pruned. Adds a warning if the item
    /// is retained but may belong to these files.
    fn is_pruned(&mut self, item: &ItemKey, entry: &Value, content: &Value) -> bool {
        let Some(mark) = OwnerMark::of_item(entry, content) else {
            return false;
        };
        let namespace = namespace_of(entry);
        let is_in_scope = self.namespaces.contains(&namespace);
        let effect = match IntentionSourceFields::of(content).action.as_deref() {
            Some("allow") => "still allows these calls",
            Some("deny") => "still denies these calls",
            _ => "is still in effect",
        };
        // Piped inputs from different runs are treated as unrelated unless `-name` is set.
        let is_anonymous = self.set.name == STDIN && !self.set.is_named;
        let warning = match (self.owners.relation(&mark), self.prunes) {
            (OwnerRelation::Removed, _) if is_in_scope => {
                format!("{item} {effect}, but the file of its owner {mark} no longer exists")
            }
            (OwnerRelation::Unrelated | OwnerRelation::Removed, _)
            | (OwnerRelation::SameNameElsewhere, false) => return false,
            (_, false) if is_anonymous => return false,
            (OwnerRelation::SameNameElsewhere, true) => {
                format!("{item} is not pruned: it belongs to other files named {mark}")
            }
            (OwnerRelation::Uncertain, false) if !self.owners.marks.contains(&mark) => {
                format!("{item} is not in these files and {effect}; it belongs to {mark}")
            }
            (_, false) => {
                self.writes.has_leftovers = true;
                format!("{item} is no longer in the files but {effect}; use -prune to delete it")
            }
            (_, true) if !is_in_scope => format!(
                "{item} is not pruned, because neither the files nor -namespace name the namespace {namespace}"
            ),
            (relation, true) => {
                match relation {
                    OwnerRelation::Uncertain => {
                        self.writes.uncertain_removals.push(removal(item, &mark))
                    }
                    OwnerRelation::Similar => {
                        self.writes.inferred_removals.push(removal(item, &mark))
                    }
                    _ => {}
                }
                return true;
            }
        };
        self.writes.warnings.push(warning);
        false
    }
}

fn removal(item: &ItemKey, mark: &OwnerMark) -> String {
    format!("{item}, applied by {mark}")
}
