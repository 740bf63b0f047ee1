//! A memory-efficient map for the metadata and tagged addresses of nodes and services (ADR 44).
//!
//! The catalog holds several such maps per instance, and most have only a few entries, whereas a `BTreeMap` allocates
//! space for eleven.
//!
//! [`CompactMap`] does not limit or validate its entries. Its encoding is implemented in the `protobuf` module.

pub(crate) mod protobuf;

use std::collections::{BTreeMap, btree_map};
use std::{fmt, slice};

/// Maximum number of entries stored in a sorted list before switching to a tree. Out-of-order inserts into a longer
/// list would take quadratic time.
const LIST_LEN_MAX: usize = 64;

/// A sorted map that allocates no spare capacity while it is small.
#[derive(Clone)]
pub struct CompactMap<V = String>(MapStorage<V>);

#[derive(Clone)]
enum MapStorage<V> {
    /// Sorted by key.
    List(Vec<(String, V)>),
    #[expect(clippy::box_collection, reason = "keeps the map as small as a list")]
    Tree(Box<BTreeMap<String, V>>),
}

impl<V> CompactMap<V> {
    /// Creates an empty map without allocating.
    #[must_use]
    pub const fn new() -> Self {
        Self(MapStorage::List(Vec::new()))
    }

    /// Returns the number of entries.
    #[must_use]
    pub fn len(&self) -> usize {
        match &self.0 {
            MapStorage::List(list) => list.len(),
            MapStorage::Tree(tree) => tree.len(),
        }
    }

    /// Returns `true` if the map is empty.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Returns the value for `key`, if any.
    #[must_use]
    pub fn get(&self, key: &str) -> Option<&V> {
        match &self.0 {
            MapStorage::List(list) => position(list, key).ok().map(|at| &list[at].1),
            MapStorage::Tree(tree) => tree.get(key),
        }
    }

    /// Returns `true` if the map contains `key`.
    #[must_use]
    pub fn contains_key(&self, key: &str) -> bool {
        self.get(key).is_some()
    }

    /// Inserts a key-value pair and returns the previous value, if any.
    pub fn insert(&mut self, key: String, value: V) -> Option<V> {
        let list = match &mut self.0 {
            MapStorage::List(list) => list,
            MapStorage::Tree(tree) => return tree.insert(key, value),
        };
        match position(list, &key) {
            Ok(at) => return Some(std::mem::replace(&mut list[at].1, value)),
            Err(at) if list.len() < LIST_LEN_MAX => {
                list.reserve_exact(1);
                list.insert(at, (key, value));
            }
            Err(_) => {
                let tree = list.drain(..).chain([(key, value)]).collect();
                self.0 = MapStorage::Tree(Box::new(tree));
            }
        }
        None
    }

    /// Removes a key, and returns its value.
    pub fn remove(&mut self, key: &str) -> Option<V> {
        match &mut self.0 {
            MapStorage::List(list) => position(list, key).ok().map(|at| list.remove(at).1),
            MapStorage::Tree(tree) => tree.remove(key),
        }
    }

    /// Removes all entries.
    pub fn clear(&mut self) {
        *self = Self::new();
    }

    /// Returns an iterator over the entries, sorted by key.
    pub fn iter(&self) -> CompactMapIter<'_, V> {
        match &self.0 {
            MapStorage::List(list) => CompactMapIter::List(list.iter()),
            MapStorage::Tree(tree) => CompactMapIter::Tree(tree.iter()),
        }
    }

    /// Returns an iterator over the keys, in sorted order.
    pub fn keys(&self) -> impl Iterator<Item = &String> {
        self.iter().map(|(key, _)| key)
    }

    /// Returns an iterator over the values, sorted by key.
    pub fn values(&self) -> impl Iterator<Item = &V> {
        self.iter().map(|(_, value)| value)
    }
}

/// Searches a sorted list for `key`. Returns `Ok` with its index, or `Err` with the insertion point.
fn position<V>(list: &[(String, V)], key: &str) -> Result<usize, usize> {
    list.binary_search_by(|(listed, _)| listed.as_str().cmp(key))
}

impl<V> Default for CompactMap<V> {
    fn default() -> Self {
        Self::new()
    }
}

// Implemented manually, because equal maps can have different storage: a tree is not converted back to a list when
// entries are removed.
impl<V: PartialEq> PartialEq for CompactMap<V> {
    fn eq(&self, other: &Self) -> bool {
        self.iter().eq(other)
    }
}

impl<V: Eq> Eq for CompactMap<V> {}

impl<V: fmt::Debug> fmt::Debug for CompactMap<V> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_map().entries(self).finish()
    }
}

impl<V> Extend<(String, V)> for CompactMap<V> {
    fn extend<I: IntoIterator<Item = (String, V)>>(&mut self, entries: I) {
        for (key, value) in entries {
            self.insert(key, value);
        }
    }
}

impl<V> FromIterator<(String, V)> for CompactMap<V> {
    fn from_iter<I: IntoIterator<Item = (String, V)>>(entries: I) -> Self {
        let mut map = Self::new();
        map.extend(entries);
        map
    }
}

impl<V, const N: usize> From<[(String, V); N]> for CompactMap<V> {
    fn from(entries: [(String, V); N]) -> Self {
        entries.into_iter().collect()
    }
}

impl<V> From<BTreeMap<String, V>> for CompactMap<V> {
    fn from(entries: BTreeMap<String, V>) -> Self {
        entries.into_iter().collect()
    }
}

impl<'a, V> IntoIterator for &'a CompactMap<V> {
    type Item = (&'a String, &'a V);
    type IntoIter = CompactMapIter<'a, V>;

    fn into_iter(self) -> Self::IntoIter {
        self.iter()
    }
}

/// Iterates over the entries of a [`CompactMap`].
#[derive(Debug)]
pub enum CompactMapIter<'a, V> {
    /// The entries of a small map.
    List(slice::Iter<'a, (String, V)>),
    /// The entries of a large map.
    Tree(btree_map::Iter<'a, String, V>),
}

impl<'a, V> Iterator for CompactMapIter<'a, V> {
    type Item = (&'a String, &'a V);

    fn next(&mut self) -> Option<Self::Item> {
        match self {
            Self::List(list) => list.next().map(|(key, value)| (key, value)),
            Self::Tree(tree) => tree.next(),
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn compact_map_behaves_like_btree_map(
            changes in prop::collection::vec((0..2 * LIST_LEN_MAX, any::<Option<u8>>()), 0..600)
        ) {
            let mut map = CompactMap::new();
            let mut model = BTreeMap::new();
            for (key, value) in changes {
                let key = key.to_string();
                prop_assert_eq!(map.get(&key), model.get(&key));
                match value {
                    Some(value) => prop_assert_eq!(map.insert(key.clone(), value), model.insert(key, value)),
                    None => prop_assert_eq!(map.remove(&key), model.remove(&key)),
                }
                prop_assert_eq!(map.len(), model.len());
            }
            prop_assert!(map.iter().eq(&model));
            prop_assert_eq!(map, model.into());
        }
    }

    #[test]
    fn map_has_no_spare_capacity_until_it_switches_to_tree() {
        let mut map = CompactMap::new();
        for length in 1..=LIST_LEN_MAX {
            map.insert(length.to_string(), ());
            assert!(matches!(&map.0, MapStorage::List(list) if list.capacity() == length));
        }
        map.insert("one more".to_owned(), ());
        assert!(matches!(map.0, MapStorage::Tree(_)));
    }
}
