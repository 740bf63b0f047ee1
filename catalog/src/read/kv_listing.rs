//! A lazy listing of keys that can continue after a given name, for pages and counts.
//!
//! The cost is proportional to the number of rows that the caller consumes, plus the hidden keys between them. The
//! listing seeks past the content of a folder instead of scanning it.

use std::ops::Bound;
use std::sync::Arc;

use bytes::Bytes;
use weft_proto::v1::KvEntry;

use super::StateReader;
use super::kv::folder_length;

/// Selects the rows of a listing.
#[derive(Clone, Copy, Debug)]
pub struct KeyRange<'q> {
    pub prefix: &'q [u8],
    /// If not empty, keys are truncated after the first separator that follows the prefix, and each resulting folder is
    /// listed once.
    pub separator: &'q [u8],
    /// The name of the last row of the previous page.
    pub after: Option<&'q [u8]>,
}

/// A key or folder in a listing.
#[derive(Clone, Debug)]
pub struct KeyOrFolder<'a> {
    pub name: Bytes,
    /// The key itself, or the first visible key in the folder.
    pub entry: &'a Arc<KvEntry>,
}

impl<'a> StateReader<'a> {
    /// Returns the rows of `listing` in byte order, omitting the keys that `is_visible` rejects. A folder is listed if
    /// it contains a visible key. Records no topics, so the result cannot be used for blocking queries.
    pub fn kv_listing(
        self,
        listing: KeyRange<'_>,
        mut is_visible: impl FnMut(&[u8]) -> bool,
    ) -> impl Iterator<Item = KeyOrFolder<'a>> {
        let table = &self.state.kv;
        let seek = move |start: Bound<Vec<u8>>| {
            table.range::<_, [u8]>((start.as_ref().map(Vec::as_slice), Bound::Unbounded))
        };
        let mut rows = listing.start().map(seek);
        std::iter::from_fn(move || {
            let (key, entry) = rows
                .as_mut()?
                .take_while(|(key, _)| key.starts_with(listing.prefix))
                .find(|(key, _)| is_visible(key))?;
            let folder = listing.folder_of(key);
            if let Some(folder) = folder {
                rows = after_folder(folder).map(seek);
            }
            let name = folder.map_or_else(|| key.clone(), |folder| key.slice(..folder.len()));
            Some(KeyOrFolder { name, entry })
        })
    }
}

impl KeyRange<'_> {
    /// Returns the lower bound of the keys, or `None` if no key can follow `after`.
    fn start(&self) -> Option<Bound<Vec<u8>>> {
        match self.after.filter(|after| *after >= self.prefix) {
            None => Some(Bound::Included(self.prefix.to_vec())),
            Some(after) => self
                .folder_of(after)
                .map_or_else(|| Some(Bound::Excluded(after.to_vec())), after_folder),
        }
    }

    fn folder_of<'k>(&self, key: &'k [u8]) -> Option<&'k [u8]> {
        folder_length(key, self.prefix.len(), self.separator).map(|length| &key[..length])
    }
}

/// Returns the lower bound of the keys that sort after every key in `folder`, or `None` if there can be no such key.
fn after_folder(folder: &[u8]) -> Option<Bound<Vec<u8>>> {
    let last = folder.iter().rposition(|byte| *byte < u8::MAX)?;
    let mut next = folder[..=last].to_vec();
    next[last] += 1;
    Some(Bound::Included(next))
}
