//! A bounded list of the most recently changed keys, which lets an incremental read skip the unchanged keys.
//!
//! The journal only speeds up reads. It is neither hashed nor stored in snapshots, and a read that reaches back further
//! than the journal scans the prefix instead.
//!
//! The journal is a singly linked list, because published states share it: appending allocates one node and copies
//! nothing. Two generations bound its size. When the current generation is full, the previous generation is dropped.

use std::sync::Arc;

use bytes::Bytes;

/// Maximum number of changes in one generation.
pub(crate) const GENERATION_CHANGES_MAX: usize = 2_048;
/// Maximum total length of the keys in one generation, because the journal keeps deleted keys in memory.
const GENERATION_KEY_BYTES_MAX: usize = 1 << 20;

/// The subject of a change.
#[derive(Debug)]
pub(crate) enum ChangedKeys {
    /// One key was written or deleted.
    Key(Bytes),
    /// All keys with this prefix were deleted.
    Tree(Bytes),
}

#[derive(Clone, Default)]
pub(crate) struct KeyJournal {
    current: Option<Arc<JournalNode>>,
    previous: Option<Arc<JournalNode>>,
    current_changes: usize,
    current_key_bytes: usize,
    /// The journal contains every change with a higher index.
    complete_after: u64,
}

struct JournalNode {
    index: u64,
    changed: ChangedKeys,
    older: Option<Arc<Self>>,
}

impl KeyJournal {
    /// Creates the journal for a state at `index` with unknown earlier changes.
    pub(crate) fn starting_after(index: u64) -> Self {
        Self {
            complete_after: index,
            ..Self::default()
        }
    }

    pub(crate) fn push(&mut self, index: u64, changed: ChangedKeys) {
        if self.current_changes >= GENERATION_CHANGES_MAX
            || self.current_key_bytes >= GENERATION_KEY_BYTES_MAX
        {
            if let Some(dropped) = std::mem::replace(&mut self.previous, self.current.take()) {
                self.complete_after = self.complete_after.max(dropped.index);
            }
            self.current_changes = 0;
            self.current_key_bytes = 0;
        }
        let (ChangedKeys::Key(key) | ChangedKeys::Tree(key)) = &changed;
        self.current_changes += 1;
        self.current_key_bytes += key.len();
        let older = self.current.take();
        self.current = Some(Arc::new(JournalNode {
            index,
            changed,
            older,
        }));
    }

    /// Returns the changes after the index `since`, newest first, or `None` if the journal has dropped some of them.
    pub(crate) fn since(&self, since: u64) -> Option<impl Iterator<Item = &ChangedKeys>> {
        let nodes = [&self.current, &self.previous]
            .into_iter()
            .flat_map(|newest| {
                std::iter::successors(newest.as_deref(), |node| node.older.as_deref())
            });
        let changes = nodes
            .take_while(move |node| node.index > since)
            .map(|node| &node.changed);
        (since >= self.complete_after).then_some(changes)
    }
}

/// Frees the list in a loop, because the default implementation would recurse once for each node.
impl Drop for JournalNode {
    fn drop(&mut self) {
        let mut older = self.older.take();
        while let Some(mut node) = older.and_then(Arc::into_inner) {
            older = node.older.take();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn journal(changes: u64, key: &Bytes) -> KeyJournal {
        let mut journal = KeyJournal::default();
        for index in 1..=changes {
            journal.push(index, ChangedKeys::Key(key.clone()));
        }
        journal
    }

    #[test]
    fn journal_is_either_complete_or_reports_a_gap() {
        let generation = GENERATION_CHANGES_MAX as u64;
        let newest = 2 * generation + 1;
        let journal = journal(newest, &Bytes::from_static(b"key"));
        let count = |since| journal.since(since).map(Iterator::count);
        assert_eq!(count(newest), Some(0));
        assert_eq!(count(generation), Some(GENERATION_CHANGES_MAX + 1));
        assert_eq!(count(generation - 1), None);
    }

    #[test]
    fn long_keys_shorten_the_journal() {
        let journal = journal(100, &vec![b'k'; 64 << 10].into());
        assert!(journal.since(100 - 33).is_none());
        assert!(journal.since(100 - 16).is_some());
    }
}
