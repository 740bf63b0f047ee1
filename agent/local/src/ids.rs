//! Case-insensitive handling of service and check IDs, matching the catalog.
//!
//! Provides [`ById`], a map with case-insensitive keys, and [`same_id`]. The map's values preserve the original case of
//! each ID.
//!
//! The catalog stores services and checks under lowercased IDs. Two local entries with IDs that differ only in case
//! would overwrite each other in the catalog, and removing either would remove both. A later registration therefore
//! replaces the earlier registration locally as well.

use std::borrow::Cow;
use std::collections::BTreeMap;

/// Converts an id to lower case for use as a key. ASCII letters only, as in the catalog.
pub(super) fn lowercase_id(id: &str) -> Cow<'_, str> {
    if id.bytes().any(|byte| byte.is_ascii_uppercase()) {
        Cow::Owned(id.to_ascii_lowercase())
    } else {
        Cow::Borrowed(id)
    }
}

/// Returns `true` if two IDs refer to the same service or check.
pub(super) fn same_id(a: &str, b: &str) -> bool {
    a.eq_ignore_ascii_case(b)
}

/// A map with case-insensitive ids as keys. Iteration is sorted by the ids in lower case.
#[derive(Clone, Debug)]
pub(super) struct ById<V>(BTreeMap<String, V>);

impl<V> Default for ById<V> {
    fn default() -> Self {
        Self(BTreeMap::new())
    }
}

impl<V> ById<V> {
    pub(super) fn get(&self, id: &str) -> Option<&V> {
        self.0.get(lowercase_id(id).as_ref())
    }

    pub(super) fn get_mut(&mut self, id: &str) -> Option<&mut V> {
        self.0.get_mut(lowercase_id(id).as_ref())
    }

    pub(super) fn contains_key(&self, id: &str) -> bool {
        self.0.contains_key(lowercase_id(id).as_ref())
    }

    pub(super) fn insert(&mut self, id: &str, value: V) -> Option<V> {
        self.0.insert(lowercase_id(id).into_owned(), value)
    }

    pub(super) fn remove(&mut self, id: &str) -> Option<V> {
        self.0.remove(lowercase_id(id).as_ref())
    }

    pub(super) fn len(&self) -> usize {
        self.0.len()
    }

    pub(super) fn keys(&self) -> impl Iterator<Item = &String> {
        self.0.keys()
    }

    pub(super) fn values(&self) -> impl Iterator<Item = &V> {
        self.0.values()
    }

    pub(super) fn values_mut(&mut self) -> impl Iterator<Item = &mut V> {
        self.0.values_mut()
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = (&String, &V)> {
        self.0.iter()
    }

    pub(super) fn iter_mut(&mut self) -> impl Iterator<Item = (&String, &mut V)> {
        self.0.iter_mut()
    }

    pub(super) fn retain(&mut self, keep: impl FnMut(&String, &mut V) -> bool) {
        self.0.retain(keep);
    }
}

impl<V> FromIterator<(String, V)> for ById<V> {
    fn from_iter<I: IntoIterator<Item = (String, V)>>(pairs: I) -> Self {
        let fold = |(id, value): (String, V)| (lowercase_id(&id).into_owned(), value);
        Self(pairs.into_iter().map(fold).collect())
    }
}

#[cfg(test)]
impl<V> std::ops::Index<&str> for ById<V> {
    type Output = V;

    fn index(&self, id: &str) -> &V {
        self.get(id).expect("a test knows its ids")
    }
}
