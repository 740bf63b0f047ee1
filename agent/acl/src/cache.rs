//! Bounded LRU cache of resolved tokens.
//!
//! Entries are keyed by the hash of the token secret, and the secret itself is not stored. The resolver decides whether
//! an entry is still valid.

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::RwLock;
use weft_base::saturating_millis;
use weft_catalog::acl::TokenAuthorizer;

/// Maximum number of cache entries, including negative entries for unknown tokens.
const CACHED_TOKENS_MAX: usize = 4_096;
/// Number of entries evicted per batch. Eviction is batched because it scans the whole cache.
const EVICTION_BATCH_SIZE: usize = CACHED_TOKENS_MAX / 8;
/// Minimum interval between refreshes of a cache entry.
const REFRESH_INTERVAL_MILLIS: u64 = 5_000;

/// Cache key of a token: the SHA-256 hash of its secret, or `None` for the anonymous token.
pub(crate) type TokenKey = Option<[u8; 32]>;

/// Result of resolving a token.
pub(crate) struct CachedToken {
    /// `None` if the token does not exist.
    pub(crate) authorizer: Option<Arc<TokenAuthorizer>>,
    /// Index of the ACL tables at the time the token was resolved. `None` on client agents.
    pub(crate) acl_index: Option<u64>,
    /// Monotonic time at which resolution started. `None` if the entry was restored from disk.
    pub(crate) resolved_at: Option<Duration>,
    /// Time of last use. Always 0 for unknown tokens, so that they are evicted first and a client guessing secrets
    /// cannot evict valid tokens.
    last_used_millis: AtomicU64,
    next_refresh_millis: AtomicU64,
}

impl CachedToken {
    pub(crate) fn new(
        authorizer: Option<Arc<TokenAuthorizer>>,
        acl_index: Option<u64>,
        resolved_at: Duration,
    ) -> Self {
        let last_used_millis = authorizer
            .as_ref()
            .map_or(0, |_| saturating_millis(resolved_at));
        Self {
            authorizer,
            acl_index,
            resolved_at: Some(resolved_at),
            last_used_millis: AtomicU64::new(last_used_millis),
            next_refresh_millis: AtomicU64::new(0),
        }
    }

    /// Creates an entry for a token restored from disk.
    pub(crate) fn stored(authorizer: Arc<TokenAuthorizer>) -> Self {
        Self {
            resolved_at: None,
            ..Self::new(Some(authorizer), None, Duration::from_millis(1))
        }
    }

    /// Returns `true` if the caller should start a refresh now. This happens at most once per refresh interval.
    pub(crate) fn begin_refresh(&self, now: Duration) -> bool {
        let now = saturating_millis(now);
        let is_due = now >= self.next_refresh_millis.load(Ordering::Relaxed);
        if is_due {
            let next = now.saturating_add(REFRESH_INTERVAL_MILLIS);
            self.next_refresh_millis.store(next, Ordering::Relaxed);
        }
        is_due
    }

    fn last_used(&self) -> u64 {
        self.last_used_millis.load(Ordering::Relaxed)
    }
}

/// Cache of resolved tokens, keyed by the hash of the secret.
#[derive(Default)]
pub(crate) struct AuthorizerCache {
    tokens: RwLock<HashMap<TokenKey, Arc<CachedToken>>>,
}

impl AuthorizerCache {
    pub(crate) fn get(&self, key: &TokenKey, now: Duration) -> Option<Arc<CachedToken>> {
        let token = self.tokens.read().get(key).cloned()?;
        if token.authorizer.is_some() {
            token
                .last_used_millis
                .store(saturating_millis(now), Ordering::Relaxed);
        }
        Some(token)
    }

    /// Returns the cached tokens sorted by key, skipping negative entries.
    pub(crate) fn known(&self) -> Vec<(TokenKey, Arc<TokenAuthorizer>)> {
        let tokens = self.tokens.read();
        let mut known: Vec<_> = tokens
            .iter()
            .filter_map(|(key, token)| Some((*key, token.authorizer.clone()?)))
            .collect();
        known.sort_by_key(|(key, _)| *key);
        known
    }

    pub(crate) fn clear(&self) {
        self.tokens.write().clear();
    }

    pub(crate) fn insert(&self, key: TokenKey, token: Arc<CachedToken>) {
        let mut tokens = self.tokens.write();
        if tokens.len() >= CACHED_TOKENS_MAX && !tokens.contains_key(&key) {
            evict_least_recently_used(&mut tokens);
        }
        tokens.insert(key, token);
    }
}

fn evict_least_recently_used(tokens: &mut HashMap<TokenKey, Arc<CachedToken>>) {
    let mut uses: Vec<u64> = tokens.values().map(|token| token.last_used()).collect();
    let (_, newest_evicted, _) = uses.select_nth_unstable(EVICTION_BATCH_SIZE - 1);
    let newest_evicted = *newest_evicted;
    tokens.retain(|_, token| token.last_used() > newest_evicted);
}

#[cfg(test)]
mod tests {
    use weft_catalog::acl::AclDefaults;

    use super::*;

    fn key(number: usize) -> TokenKey {
        let mut hash = [0; 32];
        hash[..8].copy_from_slice(&number.to_le_bytes());
        Some(hash)
    }

    fn add(cache: &AuthorizerCache, number: usize, is_known: bool) {
        let authorizer = is_known.then(|| {
            Arc::new(TokenAuthorizer::new(
                Arc::default(),
                AclDefaults {
                    allow: true,
                    key_list_policy: false,
                },
            ))
        });
        let at = Duration::from_millis(number as u64);
        cache.insert(
            key(number),
            Arc::new(CachedToken::new(authorizer, None, at)),
        );
    }

    #[test]
    fn full_cache_evicts_least_recently_used_entries() {
        let cache = AuthorizerCache::default();
        for number in 1..=CACHED_TOKENS_MAX {
            add(&cache, number, true);
        }
        let now = Duration::from_secs(60);
        assert!(cache.get(&key(1), now).is_some());
        add(&cache, CACHED_TOKENS_MAX + 1, true);
        let is_cached = |number| cache.tokens.read().contains_key(&key(number));
        assert!(is_cached(1) && is_cached(CACHED_TOKENS_MAX + 1));
        assert!(!is_cached(2) && !is_cached(EVICTION_BATCH_SIZE + 1));
        assert!(is_cached(EVICTION_BATCH_SIZE + 2));
    }

    #[test]
    fn guessed_secrets_do_not_evict_tokens_in_use() {
        let cache = AuthorizerCache::default();
        for number in 1..=100 {
            add(&cache, number, true);
        }
        for number in 101..3 * CACHED_TOKENS_MAX {
            add(&cache, number, false);
            assert!(cache.tokens.read().len() <= CACHED_TOKENS_MAX);
        }
        let now = Duration::from_secs(60);
        assert!((1..=100).all(|number| cache.get(&key(number), now).is_some()));
    }

    #[test]
    fn entry_is_refreshed_at_most_once_per_interval() {
        let token = CachedToken::new(None, None, Duration::ZERO);
        let due: Vec<u64> = (0..=10)
            .filter(|second| token.begin_refresh(Duration::from_secs(*second)))
            .collect();
        assert_eq!(due, [0, 5, 10]);
    }
}
