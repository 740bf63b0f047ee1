//! Resolves tokens to permissions, using the cache or the [`TokenDirectory`].
//!
//! The resolver decides how long cache entries are valid, deduplicates concurrent fetches of a token, and applies
//! `acl.down_policy`. It handles only hashes of token secrets.
//!
//! See `acl.down_policy` and `acl.token_ttl` in the Consul docs.

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use futures::FutureExt as _;
use futures::future::Shared;
use parking_lot::Mutex;
use tokio::runtime::Handle;
use tokio::sync::oneshot;
use weft_base::saturating_millis;
use weft_catalog::acl::PolicyPool;
use weft_catalog::acl::{ANONYMOUS_ACCESSOR, AclDefaults, Authorizer, TokenAuthorizer};
use weft_cluster::{ReadError, TokenDirectory};
use weft_config::runtime::AclDownPolicy;
use weft_proto::clock::Clock;
use weft_proto::v1;

use super::cache::{AuthorizerCache, CachedToken, TokenKey};
use super::metrics::AclMetrics;
use super::token_error::TokenError;

/// Maximum TTL of a negative cache entry. If a client uses a token before it is created, the token is accepted once
/// this TTL expires.
const UNKNOWN_TOKEN_TTL: Duration = Duration::from_secs(1);
/// How long to wait for a server before using a stale cached token, if `acl.down_policy` allows that. DNS clients time
/// out after two seconds.
const STALE_FALLBACK_TIMEOUT: Duration = Duration::from_secs(1);

/// Maximum number of tokens being resolved concurrently. Requests that would exceed this limit are rejected.
const FETCHES_MAX: usize = 1_024;

/// Identifies an in-flight fetch by token and ACL table index. Including the index prevents a request that arrives
/// after an ACL change from joining a fetch that started before the change.
type FetchKey = (TokenKey, Option<u64>);
/// The resolved token, or an error message if no server could resolve it.
type FetchResult = Result<Arc<CachedToken>, Arc<str>>;
type TokenFetch = Shared<oneshot::Receiver<FetchResult>>;

/// Settings for a [`TokenResolver`].
pub(crate) struct ResolverSettings {
    pub(crate) defaults: AclDefaults,
    pub(crate) down_policy: AclDownPolicy,
    pub(crate) ttl: Duration,
}

/// Resolves tokens and caches the results.
pub(crate) struct TokenResolver {
    settings: ResolverSettings,
    pub(crate) directory: Arc<dyn TokenDirectory>,
    clock: Arc<dyn Clock>,
    pub(crate) cache: AuthorizerCache,
    policies: PolicyPool,
    fetches: Mutex<HashMap<FetchKey, TokenFetch>>,
    /// Monotonic time at which the last fetch failed, or 0 if it succeeded.
    failed_at_millis: AtomicU64,
    /// Whether the servers were reachable at the last fetch. Used to log only changes in reachability.
    is_reachable: AtomicBool,
    /// Allow-all authorizer, used for unresolvable tokens if the settings permit them during a server outage.
    unresolved: Arc<dyn Authorizer>,
    metrics: AclMetrics,
}

impl TokenResolver {
    pub(crate) fn new(
        settings: ResolverSettings,
        directory: Arc<dyn TokenDirectory>,
        clock: Arc<dyn Clock>,
        metrics: AclMetrics,
    ) -> Self {
        let allow = AclDefaults {
            allow: true,
            ..settings.defaults
        };
        Self {
            settings,
            directory,
            clock,
            cache: AuthorizerCache::default(),
            policies: PolicyPool::default(),
            fetches: Mutex::default(),
            failed_at_millis: AtomicU64::new(0),
            is_reachable: AtomicBool::new(true),
            unresolved: Arc::new(TokenAuthorizer::new(Arc::default(), allow)),
            metrics,
        }
    }

    /// Returns the permissions of a token. Waits for a server only if there is no valid cache entry.
    pub(crate) async fn authorizer(
        self: &Arc<Self>,
        key: TokenKey,
    ) -> Result<Arc<dyn Authorizer>, TokenError> {
        let resolved = self.resolve(key).await;
        resolved.inspect_err(|error| self.metrics.count_refused_token(error))
    }

    /// Fetches the current permissions of a token from a server, bypassing the cache.
    pub(crate) async fn current_authorizer(
        self: &Arc<Self>,
        key: TokenKey,
    ) -> Result<Arc<dyn Authorizer>, TokenError> {
        let unavailable = || TokenError::Unavailable("no server has responded".to_owned());
        let fetched = tokio::time::timeout(
            STALE_FALLBACK_TIMEOUT,
            self.fetch(key).ok_or_else(unavailable)?,
        )
        .await;
        let Ok(Ok(Ok(token))) = fetched else {
            return Err(unavailable());
        };
        self.permissions(&token)
    }

    /// Returns the permissions of a token if it has a valid cache entry.
    pub(crate) fn cached_authorizer(
        self: &Arc<Self>,
        key: TokenKey,
    ) -> Option<Arc<dyn Authorizer>> {
        let now = self.clock.monotonic();
        let token = self.cache.get(&key, now)?;
        if !self.is_valid(key, &token, now) {
            return None;
        }
        let authorizer = self.permissions(&token).ok()?;
        self.metrics.cache_hits.inc();
        Some(authorizer)
    }

    async fn resolve(self: &Arc<Self>, key: TokenKey) -> Result<Arc<dyn Authorizer>, TokenError> {
        let now = self.clock.monotonic();
        let cached = self.cache.get(&key, now);
        if let Some(token) = &cached
            && self.is_valid(key, token, now)
        {
            self.metrics.cache_hits.inc();
            return self.permissions(token);
        }
        self.metrics.cache_misses.inc();
        // `down_policy` does not apply to the two errors below (too many fetches, agent stopping). Otherwise, a flood
        // of unknown tokens could bypass ACLs.
        let unavailable = |why: &str| TokenError::Unavailable(why.to_owned());
        let fetch = self
            .fetch(key)
            .ok_or_else(|| unavailable("too many tokens are being resolved; retry later"))?;
        let result = match cached.as_deref().filter(|token| self.may_extend(token)) {
            None => fetch.await,
            Some(token) => match tokio::time::timeout(STALE_FALLBACK_TIMEOUT, fetch).await {
                Ok(result) => result,
                Err(_) => {
                    // Record the timeout as a failure. The fetch continues in the background and clears the failure if
                    // it succeeds.
                    self.failed_at_millis.store(
                        saturating_millis(self.clock.monotonic()).max(1),
                        Ordering::Relaxed,
                    );
                    return self.permissions(token);
                }
            },
        };
        let result = result.map_err(|_| unavailable("the agent is stopping"))?;
        match result {
            Ok(token) => self.permissions(&token),
            Err(cause) => self.permissions_without_servers(cached.as_deref(), &cause),
        }
    }

    /// Returns `true` if `acl.down_policy` allows using this cached token past its TTL while the servers are
    /// unreachable.
    fn may_extend(&self, token: &CachedToken) -> bool {
        let extends = matches!(
            self.settings.down_policy,
            AclDownPolicy::ExtendCache | AclDownPolicy::AsyncCache
        );
        // Cache entries on a server are never extended, because they become stale only when the ACL tables change.
        extends && token.authorizer.is_some() && token.acl_index.is_none()
    }

    /// Adds a token persisted by a previous run of the agent to the cache.
    pub(crate) fn restore(&self, key: TokenKey, token: v1::AclResolvedToken) {
        self.cache
            .insert(key, Arc::new(CachedToken::stored(self.compile(token))));
    }

    /// Returns `true` if a cached token can be used without waiting. Starts a background refresh if one is due.
    fn is_valid(self: &Arc<Self>, key: TokenKey, token: &CachedToken, now: Duration) -> bool {
        let acl_index = self.directory.acl_index();
        if token.acl_index != acl_index {
            return false;
        }
        let ttl = self.settings.ttl;
        let age = token
            .resolved_at
            .map_or(Duration::MAX, |at| now.saturating_sub(at));
        if token.authorizer.is_none() {
            return age < ttl.min(UNKNOWN_TOKEN_TTL);
        }
        // Refresh a token once half of its TTL has elapsed, so that requests do not have to wait for a fetch.
        if acl_index.is_some() || age < ttl / 2 {
            return true;
        }
        let is_valid = age < ttl
            || match self.settings.down_policy {
                AclDownPolicy::AsyncCache => true,
                // Use the stale entry after a recent failure, so that requests do not each wait for the timeout during
                // an outage.
                AclDownPolicy::ExtendCache => self.failed_within(ttl, now),
                AclDownPolicy::Allow | AclDownPolicy::Deny => false,
            };
        if is_valid && token.begin_refresh(now) {
            drop(self.fetch(key));
        }
        is_valid
    }

    fn permissions(&self, token: &CachedToken) -> Result<Arc<dyn Authorizer>, TokenError> {
        let authorizer = token.authorizer.as_ref().ok_or(TokenError::Unknown)?;
        let expires_millis = authorizer.token().map_or(0, |token| token.expires_millis);
        if expires_millis != 0 && self.clock.wall().get() >= expires_millis {
            return Err(TokenError::Unknown);
        }
        Ok(Arc::clone(authorizer) as Arc<dyn Authorizer>)
    }

    /// Applies `acl.down_policy`.
    fn permissions_without_servers(
        &self,
        cached: Option<&CachedToken>,
        cause: &str,
    ) -> Result<Arc<dyn Authorizer>, TokenError> {
        let extended = cached.filter(|token| self.may_extend(token));
        let allows = match self.settings.down_policy {
            AclDownPolicy::Allow => true,
            AclDownPolicy::Deny => false,
            AclDownPolicy::ExtendCache | AclDownPolicy::AsyncCache => match extended {
                Some(token) => return self.permissions(token),
                None => self.settings.defaults.allow,
            },
        };
        if allows {
            return Ok(Arc::clone(&self.unresolved));
        }
        let message = format!("no server could resolve it ({cause}); retry later");
        Err(TokenError::Unavailable(message))
    }

    /// Starts resolving a token, or joins the fetch already in flight. Returns `None` if too many fetches are in flight
    /// or there is no Tokio runtime.
    fn fetch(self: &Arc<Self>, key: TokenKey) -> Option<TokenFetch> {
        let fetch_key = (key, self.directory.acl_index());
        let mut fetches = self.fetches.lock();
        if let Some(fetch) = fetches.get(&fetch_key) {
            return Some(fetch.clone());
        }
        // A task cannot be spawned outside a runtime, so the next async caller performs the refresh.
        let runtime = Handle::try_current().ok()?;
        if fetches.len() >= FETCHES_MAX {
            return None;
        }
        let (sender, receiver) = oneshot::channel();
        let fetch = receiver.shared();
        fetches.insert(fetch_key, fetch.clone());
        // Release the lock first. Dropping the guard acquires it, and `spawn` drops the guard immediately if the
        // runtime is shutting down.
        drop(fetches);
        let guard = FetchGuard {
            resolver: Arc::clone(self),
            key: fetch_key,
        };
        // Fetch in a separate task, so that other waiters still receive the result if the first caller is cancelled.
        runtime.spawn(async move {
            let (key, acl_index) = guard.key;
            let result = guard.resolver.query_directory(key, acl_index).await;
            drop(guard);
            // Sending fails for a background refresh, which has no receiver.
            let _ = sender.send(result);
        });
        Some(fetch)
    }

    async fn query_directory(&self, key: TokenKey, acl_index: Option<u64>) -> FetchResult {
        let started = self.clock.monotonic();
        let hash = key.as_ref().map(|hash| hash.as_slice()).unwrap_or_default();
        let result = self.directory.resolve_token(hash).await;
        let now = self.clock.monotonic();
        self.metrics.observe_resolve(now.saturating_sub(started));
        self.record_reachability(result.as_ref().err(), now);
        let found = result.map_err(|error| Arc::<str>::from(error.to_string()))?;
        let found = found.or_else(|| key.is_none().then(anonymous_without_rules));
        let authorizer = found.map(|token| self.compile(token));
        let token = Arc::new(CachedToken::new(authorizer, acl_index, started));
        self.cache.insert(key, Arc::clone(&token));
        Ok(token)
    }

    fn compile(&self, token: v1::AclResolvedToken) -> Arc<TokenAuthorizer> {
        Arc::new(TokenAuthorizer::sharing(
            token,
            self.settings.defaults,
            &self.policies,
        ))
    }

    fn failed_within(&self, period: Duration, now: Duration) -> bool {
        let failed_at = self.failed_at_millis.load(Ordering::Relaxed);
        failed_at != 0 && now.saturating_sub(Duration::from_millis(failed_at)) < period
    }

    fn record_reachability(&self, failure: Option<&ReadError>, now: Duration) {
        let failed_at = failure.map_or(0, |_| saturating_millis(now).max(1));
        self.failed_at_millis.store(failed_at, Ordering::Relaxed);
        let was_reachable = self.is_reachable.swap(failure.is_none(), Ordering::Relaxed);
        match failure {
            Some(error) => {
                self.metrics.resolve_failures.inc();
                if was_reachable {
                    tracing::warn!(reason = "acl.denied.no_server", %error, "cannot resolve tokens; acl.down_policy applies until a server responds");
                }
            }
            None if !was_reachable => tracing::info!("tokens can be resolved again"),
            None => {}
        }
    }
}

/// Removes a fetch from the in-flight map when its task finishes or panics.
struct FetchGuard {
    resolver: Arc<TokenResolver>,
    key: FetchKey,
}

impl Drop for FetchGuard {
    fn drop(&mut self) {
        self.resolver.fetches.lock().remove(&self.key);
    }
}

/// Returns a placeholder anonymous token with no rules, so only the default policy applies. Used until the leader has
/// initialized ACLs.
fn anonymous_without_rules() -> v1::AclResolvedToken {
    v1::AclResolvedToken {
        accessor_id: ANONYMOUS_ACCESSOR.to_owned(),
        ..Default::default()
    }
}
