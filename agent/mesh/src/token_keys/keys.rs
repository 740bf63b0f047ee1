//! Caches the keys used to verify JWTs. Keys are fetched once and shared by all proxies on this node.
//!
//! Decides when keys are refreshed, and how long stale keys remain in use while fetches fail. Tokens are verified by
//! the proxies.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::task::JoinHandle;
use weft_outbound::ProviderClient;
use weft_proto::clock::Clock;
use weft_proto::ids::UnixMillis;
use weft_proxy::jwt::ProviderKeysPlan;
use weft_proxy::plan::ProxySnapshot;

use super::key_source::ProviderKeySource;

/// Minimum interval between fetches, regardless of how many tokens reference an unknown key.
const FETCH_INTERVAL_MIN: Duration = Duration::from_secs(10);
/// Maximum time that cached keys remain in use while fetches fail.
const STALE_MAX_MILLIS: u64 = 24 * 3_600 * 1_000;
/// Interval at which the proxies are informed that unchanged keys are still current. They are informed sooner if they
/// request a refresh.
const CONFIRM_MILLIS: u64 = 3_600 * 1_000;

/// The keys of all providers that the proxies of this node need.
pub(crate) struct ProviderKeys {
    followed: Mutex<BTreeMap<String, FollowedKeys>>,
    /// Keys that the proxies already had when this agent started.
    inherited: Mutex<BTreeMap<String, ProviderKeysPlan>>,
    /// Notified when the proxies need to be updated with new keys.
    changed: Arc<Notify>,
}

/// Dependencies for fetching keys.
#[derive(Clone)]
pub(crate) struct KeyFetcher {
    pub(crate) client: Arc<dyn ProviderClient>,
    pub(crate) clock: Arc<dyn Clock>,
}

/// The keys of one provider, and the task that fetches them.
struct FollowedKeys {
    source: ProviderKeySource,
    known: Arc<Mutex<KnownKeys>>,
    /// Notified when a token references an unknown key.
    wanted: Arc<Notify>,
    task: JoinHandle<()>,
    is_used: bool,
}

impl Drop for FollowedKeys {
    fn drop(&mut self) {
        self.task.abort();
    }
}

impl ProviderKeys {
    pub(crate) fn new(changed: Arc<Notify>) -> Self {
        Self {
            followed: Mutex::default(),
            inherited: Mutex::default(),
            changed,
        }
    }

    /// Adopts the keys that the running proxies already have.
    pub(crate) fn inherit(&self, snapshot: &ProxySnapshot) {
        let providers = snapshot.services.iter().flat_map(|plan| {
            let inbound = plan.inbound.iter().flat_map(|one| &one.jwt_providers);
            let ports = plan.gateway_ports.iter();
            inbound.chain(ports.flat_map(|port| &port.jwt_providers))
        });
        let keys = providers.map(|provider| (provider.name.clone(), provider.keys.clone()));
        *self.inherited.lock() = keys.collect();
    }

    /// Returns the cached keys of a provider and the last fetch error, if any. The keys are refreshed in the background
    /// until [`Self::stop_unused`] finds that they are no longer used.
    pub(crate) fn current(
        &self,
        provider: &str,
        source: ProviderKeySource,
        fetcher: &KeyFetcher,
    ) -> (ProviderKeysPlan, Option<String>) {
        let name = source.name().to_owned();
        if let ProviderKeySource::Entry(keys) = &source {
            let plan = ProviderKeysPlan {
                source: name,
                key_set: Some(keys.as_str().into()),
                as_of: UnixMillis(u64::MAX),
                has_failed: false,
            };
            return (plan, None);
        }
        let mut followed = self.followed.lock();
        if followed
            .get(provider)
            .is_none_or(|keys| keys.source != source)
        {
            let inherited = self.inherited.lock().remove(provider);
            let inherited = inherited.filter(|keys| keys.source == name);
            let known = KnownKeys::from_plan(inherited.unwrap_or_default());
            let keys = self.follow(provider, source, known, fetcher.clone());
            followed.insert(provider.to_owned(), keys);
        }
        let Some(keys) = followed.get_mut(provider) else {
            return (ProviderKeysPlan::default(), None);
        };
        keys.is_used = true;
        let known = keys.known.lock();
        let plan = known.plan(name, fetcher.clock.wall());
        (plan, known.failure.clone())
    }

    /// Stops refreshing keys that have not been used since the last call.
    pub(crate) fn stop_unused(&self) {
        let mut followed = self.followed.lock();
        followed.retain(|_, keys| std::mem::take(&mut keys.is_used));
    }

    /// Requests a key refresh after proxies have seen tokens with unknown keys. `lines` contains one provider name per
    /// line.
    pub(crate) fn request_newest(&self, lines: &[u8]) {
        let lines = String::from_utf8_lossy(lines);
        let mut names: Vec<&str> = lines.lines().collect();
        names.sort_unstable();
        names.dedup();
        let followed = self.followed.lock();
        for keys in names.into_iter().filter_map(|name| followed.get(name)) {
            if keys.known.lock().request_newest() {
                self.changed.notify_one();
            }
            keys.wanted.notify_one();
        }
    }

    fn follow(
        &self,
        provider: &str,
        source: ProviderKeySource,
        known: KnownKeys,
        fetcher: KeyFetcher,
    ) -> FollowedKeys {
        let known = Arc::new(Mutex::new(known));
        let wanted = Arc::new(Notify::new());
        let task = tokio::spawn(refresh_loop(
            provider.to_owned(),
            source.clone(),
            known.clone(),
            wanted.clone(),
            self.changed.clone(),
            fetcher,
        ));
        FollowedKeys {
            source,
            known,
            wanted,
            task,
            is_used: true,
        }
    }
}

/// Periodically refreshes the keys of a provider.
async fn refresh_loop(
    provider: String,
    source: ProviderKeySource,
    known: Arc<Mutex<KnownKeys>>,
    wanted: Arc<Notify>,
    changed: Arc<Notify>,
    fetcher: KeyFetcher,
) {
    let mut failures = 0;
    loop {
        let began = fetcher.clock.wall();
        let fetched = source.fetch(&*fetcher.client).await;
        failures = match &fetched {
            Ok(_) => 0,
            Err(why) => {
                let is_known = known.lock().failure.as_ref() == Some(why);
                if !is_known {
                    tracing::warn!(
                        jwt.provider = provider,
                        source = source.name(),
                        reason = "jwt.keys_unavailable",
                        error = why,
                        "cannot fetch the keys of a jwt-provider; known ones stay in use for 24 hours"
                    );
                }
                failures + 1
            }
        };
        if known.lock().store(fetched, began) {
            changed.notify_one();
        }
        if failures > 0 {
            tokio::time::sleep(source.back_off(failures)).await;
            continue;
        }
        tokio::time::sleep(FETCH_INTERVAL_MIN).await;
        let rest = source.cache_duration().saturating_sub(FETCH_INTERVAL_MIN);
        // If a token referenced an unknown key during the sleep, `wanted` is already notified and this returns
        // immediately.
        let _ = tokio::time::timeout(rest, wanted.notified()).await;
    }
}

/// The cached state of a provider's keys.
#[derive(Debug, Default)]
struct KnownKeys {
    /// The key set, and the start time of the last successful fetch.
    fetched: Option<(Arc<str>, UnixMillis)>,
    /// Error message of the last fetch, if it failed.
    failure: Option<String>,
    /// Start time of the most recent fetch that was published to the proxies.
    as_of: UnixMillis,
    /// True if a proxy is waiting for the result of the next fetch.
    is_wanted: bool,
}

impl KnownKeys {
    fn from_plan(plan: ProviderKeysPlan) -> Self {
        Self {
            fetched: plan.key_set.map(|keys| (keys, plan.as_of)),
            as_of: plan.as_of,
            ..Self::default()
        }
    }

    /// Stores the result of a fetch that started at `began`. Returns `true` if the proxies or their status need to be
    /// updated. On failure, the cached keys are kept.
    fn store(&mut self, result: Result<String, String>, began: UnixMillis) -> bool {
        let keys = match result {
            Ok(keys) => keys,
            Err(why) => {
                let is_new = self.failure.as_ref() != Some(&why);
                self.failure = Some(why);
                return is_new;
            }
        };
        let known = self.fetched.as_ref();
        let is_new = known.is_none_or(|(known, _)| **known != *keys);
        let is_due = began.get().saturating_sub(self.as_of.get()) >= CONFIRM_MILLIS;
        let is_confirmed = is_new || is_due || std::mem::take(&mut self.is_wanted);
        if is_confirmed {
            self.as_of = began;
            self.is_wanted = false;
        }
        self.fetched = Some((keys.into(), began));
        let had_failed = self.failure.take().is_some();
        is_confirmed || had_failed
    }

    /// Records that a token referenced an unknown key. Returns `true` if the proxies have not yet been informed of the
    /// latest fetch.
    fn request_newest(&mut self) -> bool {
        self.is_wanted = true;
        match &self.fetched {
            Some((_, began)) if self.as_of < *began => {
                self.as_of = *began;
                true
            }
            _ => false,
        }
    }

    fn plan(&self, source: String, now: UnixMillis) -> ProviderKeysPlan {
        let is_usable =
            |began: UnixMillis| now.get().saturating_sub(began.get()) < STALE_MAX_MILLIS;
        let known = self.fetched.as_ref().filter(|(_, began)| is_usable(*began));
        ProviderKeysPlan {
            source,
            key_set: known.map(|(keys, _)| keys.clone()),
            as_of: self.as_of,
            has_failed: known.is_none() && self.failure.is_some(),
        }
    }
}

#[cfg(test)]
mod tests;
