//! Resolves the host names of services outside the mesh for this node's terminating gateways.
//!
//! Runs one background task per name. If a lookup fails, the last successful result remains in use. DNS queries are
//! sent by the agent's [`HostnameResolver`].

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use prometheus_client::encoding::EncodeLabelSet;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::registry::Registry;
use tokio::sync::Notify;
use tokio::task::AbortHandle;
use weft_proto::clock::{Clock, rfc3339};
use weft_proto::ids::UnixMillis;

/// Minimum and maximum interval between lookups of a name. Record TTLs are clamped to this range.
const REFRESH_INTERVAL_RANGE: (Duration, Duration) =
    (Duration::from_secs(5), Duration::from_secs(300));
/// Timeout for a single lookup.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(10);
/// Maximum number of watched host names.
const NAMES_MAX: usize = 4_096;
/// Maximum number of addresses that are used for a name.
const ADDRESSES_MAX: usize = 64;

/// The addresses of a host name.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct HostnameAddresses {
    /// IPv4 and IPv6 addresses.
    pub addresses: Vec<IpAddr>,
    /// Time to live of the DNS answer.
    pub ttl: Duration,
}

/// Looks up host names.
#[async_trait::async_trait]
pub trait HostnameResolver: Send + Sync {
    /// Resolves a host name.
    ///
    /// # Errors
    ///
    /// Returns a human-readable message if the name cannot be resolved.
    async fn resolve(&self, hostname: &str) -> Result<HostnameAddresses, String>;
}

/// The current resolution state of a host name.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct ResolvedHostname {
    /// Addresses from the last successful lookup. Empty if no lookup has succeeded yet.
    pub(crate) addresses: Vec<IpAddr>,
    /// Time of the last successful lookup. Set only if later lookups have failed.
    stale_since: Option<UnixMillis>,
    /// Error message of the last lookup. Empty if the lookup succeeded.
    failure: String,
}

impl ResolvedHostname {
    /// Returns a human-readable description of the last lookup failure, including when the addresses in use were
    /// resolved. Returns `None` if the last lookup succeeded.
    pub(crate) fn problem(&self, hostname: &str) -> Option<String> {
        let failure = &self.failure;
        match self.stale_since {
            _ if failure.is_empty() => None,
            Some(since) => Some(format!(
                "{hostname} cannot be resolved: {failure}. The addresses of {} are still used",
                rfc3339(since)
            )),
            None => Some(format!("{hostname} cannot be resolved: {failure}")),
        }
    }
}

/// Counts lookups of host names.
#[derive(Clone, Default)]
pub(crate) struct HostnameMetrics(Family<LookupLabel, Counter>);

#[derive(Clone, Debug, Hash, PartialEq, Eq, EncodeLabelSet)]
struct LookupLabel {
    result: &'static str,
}

impl HostnameMetrics {
    pub(crate) fn register(&self, registry: &mut Registry) {
        registry.register(
            "weft_egress_hostname_lookups",
            "Lookups of host names by the terminating gateways of this node, by result",
            self.0.clone(),
        );
    }

    fn count(&self, is_answered: bool) {
        let result = if is_answered { "answered" } else { "failed" };
        self.0.get_or_create(&LookupLabel { result }).inc();
    }
}

/// Resolves host names periodically and caches their addresses.
pub(crate) struct HostnameFollower {
    lookup: HostnameLookupTask,
    tasks: Mutex<BTreeMap<String, AbortHandle>>,
    /// Host names requested since the last call to [`HostnameFollower::stop_unused`].
    used: Mutex<BTreeSet<String>>,
}

/// Shared state for the background task that resolves a host name.
#[derive(Clone)]
struct HostnameLookupTask {
    resolver: Arc<dyn HostnameResolver>,
    clock: Arc<dyn Clock>,
    metrics: HostnameMetrics,
    known: Arc<Mutex<BTreeMap<String, ResolvedHostname>>>,
    changed: Arc<Notify>,
}

impl HostnameFollower {
    /// Creates a follower that notifies `changed` whenever a lookup result changes.
    pub(crate) fn new(
        resolver: Arc<dyn HostnameResolver>,
        clock: Arc<dyn Clock>,
        metrics: HostnameMetrics,
        changed: Arc<Notify>,
    ) -> Self {
        Self {
            lookup: HostnameLookupTask {
                resolver,
                clock,
                metrics,
                known: Arc::default(),
                changed,
            },
            tasks: Mutex::default(),
            used: Mutex::default(),
        }
    }

    /// Returns the cached result for `hostname`, and starts watching the name if necessary. Returns `None` until the
    /// first lookup completes.
    pub(crate) fn find(&self, hostname: &str) -> Option<ResolvedHostname> {
        let hostname = hostname.to_ascii_lowercase();
        self.used.lock().insert(hostname.clone());
        let mut tasks = self.tasks.lock();
        if !tasks.contains_key(&hostname) {
            if tasks.len() >= NAMES_MAX {
                return Some(ResolvedHostname {
                    failure: format!("this agent already watches {NAMES_MAX} names, the maximum"),
                    ..ResolvedHostname::default()
                });
            }
            let following = self.lookup.clone().follow(hostname.clone());
            let task = tokio::spawn(following).abort_handle();
            tasks.insert(hostname.clone(), task);
        }
        drop(tasks);
        self.lookup.known.lock().get(&hostname).cloned()
    }

    /// Stops watching names that have not been requested since the last call.
    pub(crate) fn stop_unused(&self) {
        let used = std::mem::take(&mut *self.used.lock());
        self.tasks.lock().retain(|hostname, task| {
            let is_used = used.contains(hostname);
            if !is_used {
                task.abort();
                self.lookup.known.lock().remove(hostname);
            }
            is_used
        });
    }
}

impl Drop for HostnameFollower {
    fn drop(&mut self) {
        for task in self.tasks.lock().values() {
            task.abort();
        }
    }
}

impl HostnameLookupTask {
    async fn follow(self, hostname: String) {
        let mut answered_at = None;
        loop {
            let looking = self.resolver.resolve(&hostname);
            let found = tokio::time::timeout(LOOKUP_TIMEOUT, looking).await;
            let found = found.unwrap_or_else(|_| Err("no response in time".to_owned()));
            let found = found.and_then(|found| {
                if found.addresses.is_empty() {
                    Err("it has no address".to_owned())
                } else {
                    Ok(found)
                }
            });
            self.metrics.count(found.is_ok());
            let rest = match &found {
                Ok(found) => found
                    .ttl
                    .clamp(REFRESH_INTERVAL_RANGE.0, REFRESH_INTERVAL_RANGE.1),
                Err(_) => REFRESH_INTERVAL_RANGE.0,
            };
            if found.is_ok() {
                answered_at = Some(self.clock.wall());
            }
            self.store(&hostname, found, answered_at);
            tokio::time::sleep(rest).await;
        }
    }

    fn store(
        &self,
        hostname: &str,
        found: Result<HostnameAddresses, String>,
        answered_at: Option<UnixMillis>,
    ) {
        let mut known = self.known.lock();
        let before = known.get(hostname);
        let now = match found {
            Ok(found) => {
                // Sort the addresses, because DNS servers vary their order between answers.
                let addresses: BTreeSet<IpAddr> = found.addresses.into_iter().collect();
                ResolvedHostname {
                    addresses: addresses.into_iter().take(ADDRESSES_MAX).collect(),
                    ..ResolvedHostname::default()
                }
            }
            Err(failure) => ResolvedHostname {
                addresses: before
                    .map(|before| before.addresses.clone())
                    .unwrap_or_default(),
                stale_since: answered_at,
                failure,
            },
        };
        if before == Some(&now) {
            return;
        }
        if now.failure.is_empty() {
            tracing::info!(host.name = %hostname, addresses = ?now.addresses, "host name outside the mesh has new addresses");
        } else {
            tracing::warn!(host.name = %hostname, reason = "egress.hostname", error = %now.failure, "cannot resolve a host name outside the mesh");
        }
        known.insert(hostname.to_owned(), now);
        self.changed.notify_one();
    }
}

#[cfg(test)]
mod tests {
    use weft_proto::clock::SystemClock;

    use super::*;

    /// A resolver that returns predefined results in order.
    struct ScriptedResolver(Mutex<Vec<Result<HostnameAddresses, String>>>);

    #[async_trait::async_trait]
    impl HostnameResolver for ScriptedResolver {
        async fn resolve(&self, _: &str) -> Result<HostnameAddresses, String> {
            let mut answers = self.0.lock();
            if answers.is_empty() {
                Err("over".to_owned())
            } else {
                answers.remove(0)
            }
        }
    }

    #[tokio::test(start_paused = true)]
    async fn last_addresses_remain_in_use_when_lookup_fails() {
        let answer = |addresses: &[&str], seconds| {
            let addresses = addresses.iter().map(|text| text.parse().unwrap());
            Ok(HostnameAddresses {
                addresses: addresses.collect(),
                ttl: Duration::from_secs(seconds),
            })
        };
        let answers = vec![
            answer(&["192.0.2.2", "2001:db8::1", "192.0.2.1"], 0),
            // The same addresses in a different order do not count as a change.
            answer(&["192.0.2.1", "192.0.2.2", "2001:db8::1"], 86_400),
            answer(&["192.0.2.3"], 60),
            answer(&[], 60),
        ];
        let changed = Arc::new(Notify::new());
        let follower = HostnameFollower::new(
            Arc::new(ScriptedResolver(Mutex::new(answers))),
            Arc::new(SystemClock::new()),
            HostnameMetrics::default(),
            changed.clone(),
        );
        let find = || {
            let found = follower.find("API.bank.example").unwrap();
            let texts = found.addresses.iter().map(ToString::to_string);
            let texts = texts.collect::<Vec<_>>().join(" ");
            (texts, found.problem("api.bank.example"))
        };
        let began = tokio::time::Instant::now();
        assert_eq!(follower.find("api.bank.example"), None);
        changed.notified().await;
        let first = "192.0.2.1 192.0.2.2 2001:db8::1".to_owned();
        assert_eq!(find(), (first, None));
        changed.notified().await;
        assert_eq!(find(), ("192.0.2.3".to_owned(), None));
        assert_eq!(
            began.elapsed(),
            REFRESH_INTERVAL_RANGE.0 + REFRESH_INTERVAL_RANGE.1
        );
        changed.notified().await;
        let (addresses, problem) = find();
        assert_eq!(addresses, "192.0.2.3");
        let problem = problem.unwrap();
        assert!(
            problem.contains("no address") && problem.contains("still used"),
            "{problem}"
        );

        follower.stop_unused();
        follower.stop_unused();
        assert!(follower.tasks.lock().is_empty());
    }
}
