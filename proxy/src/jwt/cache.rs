//! Per-shard cache of tokens, keyed by hash.
//!
//! The hash covers the provider's keys, so a key change invalidates all entries. The expiry, issuer and audience checks
//! are repeated on every use. The cache is bounded in size and never stores the tokens themselves.

use std::collections::HashMap;
use std::sync::Arc;

use serde_json::Value;
use weft_proto::ids::UnixMillis;

/// Maximum number of entries per cache generation. The cache holds two generations.
const GENERATION_ENTRIES_MAX: usize = 1_024;
/// Maximum total size, in bytes, of the tokens in one cache generation.
const GENERATION_BYTES_MAX: usize = 1 << 20;

/// Hash of a token together with the keys that it was verified with.
pub(super) type TokenHash = [u8; 32];

/// Cache of verified tokens and of tokens signed with an unknown key.
#[derive(Debug, Default)]
pub struct VerifiedTokenCache {
    verified: RecentEntries<Arc<Value>>,
    /// Time at which each token with an unknown key was first seen.
    unknown: RecentEntries<UnixMillis>,
}

impl VerifiedTokenCache {
    /// Returns the claims of a previously verified token.
    pub(super) fn claims(&mut self, hash: &TokenHash) -> Option<Arc<Value>> {
        self.verified.get(hash)
    }

    /// Caches a verified token. `length` is the size of the token in bytes.
    pub(super) fn add(&mut self, hash: TokenHash, claims: Arc<Value>, length: usize) {
        self.verified.insert(hash, claims, length);
    }

    /// Returns the time at which a token with an unknown key was first seen. Records and returns `now` for a new token.
    pub(super) fn first_seen(&mut self, hash: TokenHash, now: UnixMillis) -> UnixMillis {
        if let Some(before) = self.unknown.get(&hash) {
            return before;
        }
        self.unknown.insert(hash, now, 0);
        now
    }
}

/// An approximate LRU map with two generations. When the young generation is full, it replaces the old generation,
/// which is dropped.
#[derive(Debug)]
struct RecentEntries<V> {
    young: HashMap<TokenHash, (V, usize)>,
    young_bytes: usize,
    old: HashMap<TokenHash, (V, usize)>,
}

impl<V> Default for RecentEntries<V> {
    fn default() -> Self {
        Self {
            young: HashMap::new(),
            young_bytes: 0,
            old: HashMap::new(),
        }
    }
}

impl<V: Clone> RecentEntries<V> {
    fn get(&mut self, hash: &TokenHash) -> Option<V> {
        if let Some((value, _)) = self.young.get(hash) {
            return Some(value.clone());
        }
        let (value, length) = self.old.remove(hash)?;
        self.insert(*hash, value.clone(), length);
        Some(value)
    }

    fn insert(&mut self, hash: TokenHash, value: V, length: usize) {
        if self.young.len() >= GENERATION_ENTRIES_MAX || self.young_bytes >= GENERATION_BYTES_MAX {
            self.old = std::mem::take(&mut self.young);
            self.young_bytes = 0;
        }
        self.young_bytes += length;
        self.young.insert(hash, (value, length));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cache_is_bounded_and_retains_recently_used_entries() {
        let hash = |number: usize| {
            let mut hash = TokenHash::default();
            hash[..8].copy_from_slice(&number.to_be_bytes());
            hash
        };
        for (length, bound) in [(1, 2 * GENERATION_ENTRIES_MAX), (64 << 10, 2 * 16)] {
            let mut entries = RecentEntries::default();
            for number in 0..5_000 {
                entries.insert(hash(number), number, length);
                assert_eq!(entries.get(&hash(0)), Some(0), "after {number}");
            }
            let size = entries.young.len() + entries.old.len();
            assert!(size <= bound, "{size}");
            assert_eq!(entries.get(&hash(1)), None);
            assert_eq!(entries.get(&hash(4_999)), Some(4_999));
        }
    }
}
