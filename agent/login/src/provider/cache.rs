//! Cache for documents fetched from login providers, namely key sets and OpenID Connect metadata.
//!
//! Handles expiry, rate-limits fetches, and serves stale documents while a provider is unavailable. The cache is
//! generic over the document type.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use http::header::CACHE_CONTROL;
use http::{HeaderMap, Request};
use parking_lot::Mutex;
use weft_proto::clock::Clock;

use super::{ProviderAddress, ProviderConnector};
use crate::error::LoginError;

/// Cache TTL used if the provider's response has no `max-age`.
const TTL_DEFAULT: Duration = Duration::from_secs(10 * 60);
/// Minimum cache TTL, regardless of the provider's response headers.
const TTL_MIN: Duration = Duration::from_secs(60);
/// Maximum cache TTL. This bounds how long a key is still accepted after a reachable provider has removed it.
const TTL_MAX: Duration = Duration::from_secs(60 * 60);
/// How long an expired document may still be used while the provider is unavailable.
const STALE_MAX: Duration = Duration::from_secs(24 * 60 * 60);
/// Backoff after a failed fetch. During this time, logins use the cached document without contacting the provider.
const RETRY_AFTER: Duration = Duration::from_secs(30);
/// Burst size of the per-document fetch rate limit. Allowing a burst lets newly rotated keys work immediately.
const FETCH_BURST: u32 = 4;
/// Minimum interval between fetches once the burst is used up. This prevents invalid tokens from flooding the provider
/// with requests.
const FETCH_INTERVAL: Duration = Duration::from_secs(15);
/// Maximum number of cached documents. When the cache is full, the least recently used document is evicted.
const DOCUMENTS_MAX: usize = 256;

/// Fetches and caches documents of one type, keyed by address.
pub(crate) struct ProviderCache<T> {
    connector: ProviderConnector,
    clock: Arc<dyn Clock>,
    parse: fn(&[u8]) -> Result<T, String>,
    entries: Mutex<BTreeMap<ProviderAddress, Arc<CacheEntry<T>>>>,
}

struct CacheEntry<T> {
    state: Mutex<CacheEntryState<T>>,
    /// Held during a fetch, so that concurrent logins share its result.
    fetching: tokio::sync::Mutex<()>,
}

struct CacheEntryState<T> {
    known: Option<KnownDocument<T>>,
    /// Error from the last fetch, or `None` if it succeeded.
    failure: Option<LoginError>,
    /// Number of completed fetches.
    attempts: u64,
    limit: FetchLimit,
    last_used: Duration,
}

struct KnownDocument<T> {
    document: Arc<T>,
    fresh_until: Duration,
    usable_until: Duration,
}

impl<T> ProviderCache<T> {
    pub(crate) fn new(
        connector: ProviderConnector,
        clock: Arc<dyn Clock>,
        parse: fn(&[u8]) -> Result<T, String>,
    ) -> Self {
        Self {
            connector,
            clock,
            parse,
            entries: Mutex::default(),
        }
    }

    /// Returns the document at `address`, from the cache if possible.
    ///
    /// `rejected` is a previously returned document that the caller found insufficient, for example because a key is
    /// missing. It is refetched if the rate limit allows, and returned again otherwise.
    ///
    /// Fails with [`LoginError::Provider`] if the provider is unavailable and no usable document is cached.
    pub(crate) async fn get(
        &self,
        address: &ProviderAddress,
        rejected: Option<&Arc<T>>,
    ) -> Result<Arc<T>, LoginError> {
        let entry = self.entry(address);
        let attempts = {
            let state = entry.state.lock();
            if let Some(document) = state.fresh(self.clock.monotonic(), rejected) {
                return Ok(document);
            }
            state.attempts
        };
        let _fetching = entry.fetching.lock().await;
        let may_fetch = {
            let mut state = entry.state.lock();
            // If a concurrent login completed a fetch while this one waited for the lock, reuse that result.
            state.attempts == attempts && state.limit.take(self.clock.monotonic())
        };
        if may_fetch {
            let fetched = self.fetch(address).await;
            if let Err(error) = &fetched {
                tracing::warn!(provider.url = address.url(), reason = error.reason(), %error, "cannot fetch a document of a login provider");
            }
            entry.state.lock().store(fetched, self.clock.monotonic());
        }
        let state = entry.state.lock();
        state.best_known(self.clock.monotonic(), rejected)
    }

    fn entry(&self, address: &ProviderAddress) -> Arc<CacheEntry<T>> {
        let now = self.clock.monotonic();
        let mut entries = self.entries.lock();
        if let Some(entry) = entries.get(address) {
            entry.state.lock().last_used = now;
            return Arc::clone(entry);
        }
        if entries.len() >= DOCUMENTS_MAX {
            let oldest = entries
                .iter()
                .min_by_key(|(_, entry)| entry.state.lock().last_used);
            let oldest = oldest.map(|(address, _)| address.clone());
            if let Some(address) = oldest {
                entries.remove(&address);
            }
        }
        let entry = Arc::new(CacheEntry::new(now));
        entries.insert(address.clone(), Arc::clone(&entry));
        entry
    }

    async fn fetch(&self, address: &ProviderAddress) -> Result<(T, Duration), LoginError> {
        let request = Request::builder();
        let response = self.connector.call(address, request, Bytes::new()).await?;
        let document = (self.parse)(address.successful_body(&response)?)
            .map_err(|error| address.unusable_response(&error))?;
        Ok((document, fresh_for(response.headers())))
    }
}

impl<T> CacheEntry<T> {
    fn new(now: Duration) -> Self {
        Self {
            state: Mutex::new(CacheEntryState {
                known: None,
                failure: None,
                attempts: 0,
                limit: FetchLimit::default(),
                last_used: now,
            }),
            fetching: tokio::sync::Mutex::default(),
        }
    }
}

impl<T> CacheEntryState<T> {
    fn fresh(&self, now: Duration, rejected: Option<&Arc<T>>) -> Option<Arc<T>> {
        let known = self.known.as_ref()?;
        let is_fresh = now < known.fresh_until.min(known.usable_until);
        (is_fresh && !is_same(&known.document, rejected)).then(|| Arc::clone(&known.document))
    }

    fn store(&mut self, fetched: Result<(T, Duration), LoginError>, now: Duration) {
        self.attempts += 1;
        match fetched {
            Ok((document, fresh_for)) => {
                self.failure = None;
                self.known = Some(KnownDocument {
                    document: Arc::new(document),
                    fresh_until: now + fresh_for,
                    usable_until: now + fresh_for + STALE_MAX,
                });
            }
            Err(failure) => {
                self.failure = Some(failure);
                if let Some(known) = &mut self.known {
                    known.fresh_until = known.fresh_until.max(now + RETRY_AFTER);
                }
            }
        }
    }

    fn best_known(&self, now: Duration, rejected: Option<&Arc<T>>) -> Result<Arc<T>, LoginError> {
        let known = self.known.as_ref().filter(|known| now < known.usable_until);
        match (known, &self.failure) {
            // If the refetch failed, a document that the caller rejected may be stale, so return the provider's error
            // instead of that document.
            (Some(known), failure) if failure.is_none() || !is_same(&known.document, rejected) => {
                Ok(Arc::clone(&known.document))
            }
            (_, Some(failure)) => Err(failure.clone()),
            (_, None) => Err(LoginError::Provider {
                reason: "login.provider.unreachable",
                message:
                    "the login provider was called too often without a response: retry in a minute"
                        .to_owned(),
            }),
        }
    }
}

fn is_same<T>(document: &Arc<T>, rejected: Option<&Arc<T>>) -> bool {
    rejected.is_some_and(|rejected| Arc::ptr_eq(document, rejected))
}

/// Returns the cache TTL for a response: the `max-age` from its `Cache-Control` header (RFC 9111 §5.2.2), clamped to
/// the allowed range.
fn fresh_for(headers: &HeaderMap) -> Duration {
    let values = headers.get_all(CACHE_CONTROL).iter();
    let directives: Vec<String> = values
        .filter_map(|value| value.to_str().ok())
        .flat_map(|value| value.split(','))
        .map(|directive| directive.trim().to_ascii_lowercase())
        .collect();
    let has = |name: &str| directives.iter().any(|directive| directive == name);
    if has("no-store") || has("no-cache") {
        return TTL_MIN;
    }
    let max_age = directives
        .iter()
        .find_map(|directive| directive.strip_prefix("max-age="))
        .and_then(|seconds| seconds.trim_matches('"').parse().ok());
    max_age.map_or(TTL_DEFAULT, |seconds| {
        Duration::from_secs(seconds).clamp(TTL_MIN, TTL_MAX)
    })
}

/// Rate limiter that allows a burst of [`FETCH_BURST`] fetches, then one fetch per [`FETCH_INTERVAL`].
#[derive(Default)]
struct FetchLimit {
    /// Time at which the full burst is available again.
    full_at: Duration,
}

impl FetchLimit {
    fn take(&mut self, now: Duration) -> bool {
        let from = self.full_at.max(now);
        if from - now > FETCH_INTERVAL * (FETCH_BURST - 1) {
            return false;
        }
        self.full_at = from + FETCH_INTERVAL;
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ttl_from_cache_control_header_is_clamped() {
        for (header, seconds) in [
            ("public, max-age=1800", 1_800),
            ("Max-Age=\"1800\"", 1_800),
            ("max-age=0", 60),
            ("max-age=604800", 3_600),
            ("no-store", 60),
            ("no-cache, max-age=1800", 60),
            ("max-age=never", 600),
            ("", 600),
        ] {
            let mut headers = HeaderMap::new();
            headers.insert(CACHE_CONTROL, header.parse().unwrap());
            assert_eq!(fresh_for(&headers).as_secs(), seconds, "{header}");
        }
    }

    #[test]
    fn fetch_limit_allows_burst_then_one_fetch_per_15_seconds() {
        let mut limit = FetchLimit::default();
        let now = Duration::from_secs(1_000);
        assert!((0..4).all(|_| limit.take(now)));
        assert!(!limit.take(now + Duration::from_secs(14)));
        assert!(limit.take(now + Duration::from_secs(15)));
        assert!(!limit.take(now + Duration::from_secs(15)));
        assert!((0..4).all(|_| limit.take(now + Duration::from_secs(600))));
    }
}
