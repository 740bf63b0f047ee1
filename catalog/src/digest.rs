//! The incremental state hash: each table maintains the sum of its rows' digests.
//!
//! [`HashedTable`] updates the sum on every change. The hash detects replicas that have diverged because of a bug, and
//! is not cryptographically secure.

use std::sync::Arc;

use bytes::Bytes;
use equivalent::Comparable;
use imbl::OrdMap;
use prost::Message;
use weft_proto::v1;

use crate::keys::{NamePair, NameTriple};

/// A fast 64-bit hasher. Each word is mixed in with a 128-bit multiplication, and the two halves of the product are
/// XORed.
#[derive(Clone, Copy, Debug)]
pub(crate) struct WordHasher {
    hash: u64,
    /// Total length of the byte strings hashed so far.
    bytes: usize,
}

const SEED: u64 = 0x9e37_79b9_7f4a_7c15;
const FACTOR: u64 = 0xd6e8_feb8_6659_fd93;

impl WordHasher {
    pub(crate) const fn new() -> Self {
        Self {
            hash: SEED,
            bytes: 0,
        }
    }

    pub(crate) fn word(&mut self, word: u64) {
        let product = u128::from(self.hash ^ word) * u128::from(FACTOR);
        let [low, high] = [product as u64, (product >> 64) as u64];
        self.hash = low ^ high ^ self.hash.rotate_left(23);
    }

    pub(crate) fn bytes(&mut self, bytes: &[u8]) {
        self.bytes += bytes.len();
        self.word(bytes.len() as u64);
        let (words, rest) = bytes.as_chunks();
        for word in words {
            self.word(u64::from_le_bytes(*word));
        }
        if !rest.is_empty() {
            let mut word = [0_u8; 8];
            word[..rest.len()].copy_from_slice(rest);
            self.word(u64::from_le_bytes(word));
        }
    }

    pub(crate) const fn finish(self) -> u64 {
        self.hash
    }
}

/// A type that contributes to the state hash.
pub(crate) trait DigestContent {
    fn digest(&self, fold: &mut WordHasher);
}

impl DigestContent for u64 {
    fn digest(&self, fold: &mut WordHasher) {
        fold.word(*self);
    }
}

impl DigestContent for Arc<str> {
    fn digest(&self, fold: &mut WordHasher) {
        fold.bytes(self.as_bytes());
    }
}

impl DigestContent for Bytes {
    fn digest(&self, fold: &mut WordHasher) {
        fold.bytes(self);
    }
}

impl DigestContent for NamePair {
    fn digest(&self, fold: &mut WordHasher) {
        self.0.digest(fold);
        self.1.digest(fold);
    }
}

impl DigestContent for NameTriple {
    fn digest(&self, fold: &mut WordHasher) {
        self.0.digest(fold);
        self.1.digest(fold);
        self.2.digest(fold);
    }
}

impl DigestContent for (Arc<str>, u64) {
    fn digest(&self, fold: &mut WordHasher) {
        self.0.digest(fold);
        self.1.digest(fold);
    }
}

// Hash the fields directly instead of encoding to protobuf. KV entries change most often, and this avoids copying the
// value.
impl DigestContent for Arc<v1::KvEntry> {
    fn digest(&self, fold: &mut WordHasher) {
        fold.bytes(&self.value);
        fold.bytes(self.session.as_bytes());
        for word in [
            self.flags,
            self.lock_index,
            self.create_index,
            self.modify_index,
        ] {
            fold.word(word);
        }
    }
}

macro_rules! digest_encoded {
    ($($record:ty),*) => {$(
        impl DigestContent for Arc<$record> {
            fn digest(&self, fold: &mut WordHasher) {
                fold.bytes(&self.encode_to_vec());
            }
        }
    )*};
}
digest_encoded!(
    v1::Node,
    v1::Service,
    v1::Check,
    v1::Session,
    v1::ServerKey,
    v1::PreparedQuery,
    v1::Coordinate,
    v1::JoinToken,
    v1::RevokedNode,
    v1::LeafHolder,
    v1::MachineRecord,
    v1::Namespace,
    v1::MeshCa,
    v1::AclToken,
    v1::AclPolicy,
    v1::AclRole,
    v1::AclAuthMethod,
    v1::AclBindingRule,
    v1::Peering,
    v1::RecordVersion
);

/// Returns the digest of one row, which is added to its table's sum.
pub(crate) fn row<K: DigestContent, V: DigestContent>(key: &K, value: &V) -> u64 {
    hash_row(key, value).finish()
}

fn hash_row<K: DigestContent, V: DigestContent>(key: &K, value: &V) -> WordHasher {
    let mut fold = WordHasher::new();
    key.digest(&mut fold);
    value.digest(&mut fold);
    fold
}

/// An ordered map that keeps the sum of its rows' digests. Updating the state hash costs O(1) per change, and the hash
/// does not depend on the order of changes.
#[derive(Clone)]
pub(crate) struct HashedTable<K, V> {
    rows: OrdMap<K, V>,
    sum: u64,
    bytes: usize,
}

impl<K, V> std::fmt::Debug for HashedTable<K, V> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Table")
            .field("rows", &self.rows.len())
            .field("sum", &self.sum)
            .finish()
    }
}

impl<K: Ord + Clone, V: Clone> Default for HashedTable<K, V> {
    fn default() -> Self {
        Self {
            rows: OrdMap::new(),
            sum: 0,
            bytes: 0,
        }
    }
}

impl<K: Ord + Clone + DigestContent, V: Clone + DigestContent> HashedTable<K, V> {
    pub(crate) fn insert(&mut self, key: K, value: V) -> Option<V> {
        let added = hash_row(&key, &value);
        self.sum = self.sum.wrapping_add(added.finish());
        self.bytes += added.bytes;
        let before = self.rows.insert(key.clone(), value);
        if let Some(before) = &before {
            self.subtract(&key, before);
        }
        before
    }

    pub(crate) fn remove<Q>(&mut self, key: &Q) -> Option<V>
    where
        Q: Comparable<K> + ?Sized,
    {
        let (key, value) = self.rows.remove_with_key(key)?;
        self.subtract(&key, &value);
        Some(value)
    }

    fn subtract(&mut self, key: &K, value: &V) {
        let removed = hash_row(key, value);
        self.sum = self.sum.wrapping_sub(removed.finish());
        self.bytes -= removed.bytes;
    }

    pub(crate) fn clear(&mut self) {
        *self = Self::default();
    }
}

impl<K, V> HashedTable<K, V> {
    /// Returns the sum of the rows' digests.
    pub(crate) fn sum(&self) -> u64 {
        self.sum
    }

    /// Returns the total size of the keys and encoded rows in bytes.
    pub(crate) fn encoded_bytes(&self) -> usize {
        self.bytes
    }
}

impl<K, V> std::ops::Deref for HashedTable<K, V> {
    type Target = OrdMap<K, V>;

    fn deref(&self) -> &OrdMap<K, V> {
        &self.rows
    }
}
