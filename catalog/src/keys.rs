//! Table keys: case-folded names, and composite keys that can be looked up without allocating.
//!
//! Keys do not preserve the original case of a name. The original spelling is stored in the records.

use std::borrow::Cow;
use std::cmp::Ordering;
use std::sync::Arc;

use equivalent::{Comparable, Equivalent};

/// A case-folded name, as used in the keys of nodes, services, checks and sessions.
pub(crate) type FoldedName = Arc<str>;

/// Lowercases a name for comparison. Only ASCII is folded, because Unicode tables change between compiler versions and
/// all replicas must compute the same keys.
pub(crate) fn fold(name: &str) -> Cow<'_, str> {
    if name.bytes().any(|byte| byte.is_ascii_uppercase()) {
        Cow::Owned(name.to_ascii_lowercase())
    } else {
        Cow::Borrowed(name)
    }
}

/// Returns the case-folded name as an owned key.
pub(crate) fn name(text: &str) -> FoldedName {
    Arc::from(fold(text).as_ref())
}

/// A key of two names, such as (node, service id).
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct NamePair(pub(crate) FoldedName, pub(crate) FoldedName);

/// A borrowed [`NamePair`], for lookups.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct NamePairRef<'a>(pub(crate) &'a str, pub(crate) &'a str);

impl Equivalent<NamePair> for NamePairRef<'_> {
    fn equivalent(&self, key: &NamePair) -> bool {
        self.compare(key) == Ordering::Equal
    }
}

impl Comparable<NamePair> for NamePairRef<'_> {
    fn compare(&self, key: &NamePair) -> Ordering {
        self.0.cmp(&*key.0).then_with(|| self.1.cmp(&*key.1))
    }
}

/// A key of three names, such as (node, service id, check id).
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct NameTriple(
    pub(crate) FoldedName,
    pub(crate) FoldedName,
    pub(crate) FoldedName,
);

/// A borrowed [`NameTriple`], for lookups.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct NameTripleRef<'a>(pub(crate) &'a str, pub(crate) &'a str, pub(crate) &'a str);

impl Equivalent<NameTriple> for NameTripleRef<'_> {
    fn equivalent(&self, key: &NameTriple) -> bool {
        self.compare(key) == Ordering::Equal
    }
}

impl Comparable<NameTriple> for NameTripleRef<'_> {
    fn compare(&self, key: &NameTriple) -> Ordering {
        self.0
            .cmp(&*key.0)
            .then_with(|| self.1.cmp(&*key.1))
            .then_with(|| self.2.cmp(&*key.2))
    }
}
