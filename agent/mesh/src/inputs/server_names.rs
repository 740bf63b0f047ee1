//! Tracks the server names that clients have sent to this node's mesh gateways, and expires unused names.
//!
//! A gateway only has routes for these names, regardless of how many services the mesh contains. The names are resolved
//! elsewhere.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::time::Duration;

use parking_lot::Mutex;
use weft_cluster::{CapacityLimit, LimitUsage};
use weft_proxy::plan::ProxySnapshot;

/// Maximum number of names for one gateway.
const NAMES_MAX: usize = 16_384;
/// Maximum number of names per gateway that are not confirmed to have endpoints.
const UNCONFIRMED_MAX: usize = 1_024;
/// Maximum number of unroutable names evicted in favor of new names per reconciliation. This throttles lookups, because
/// anyone can send names to a gateway and each new name is looked up on the servers.
const REPLACED_MAX: usize = 16;
/// Maximum length of a server name (RFC 1035).
const NAME_BYTES_MAX: usize = 253;
/// Idle time after which a name expires. Gateways report the names in use every 30 s.
const IDLE_TIME: Duration = Duration::from_mins(10);
/// Like `IDLE_TIME`, but for a name without endpoints.
const UNKNOWN_IDLE_TIME: Duration = Duration::from_mins(2);

/// Requested server names, by gateway.
#[derive(Default)]
pub(crate) struct RequestedServerNames(Mutex<BTreeMap<String, NamesOfGateway>>);

#[derive(Default)]
struct NamesOfGateway {
    known: BTreeMap<String, RequestedName>,
    /// Number of names that are confirmed to have endpoints.
    confirmed: usize,
    /// Number of names evicted since the last call to [`RequestedServerNames::names`].
    replaced: usize,
    /// True if the warning about reaching the limit has been logged.
    is_full_logged: bool,
}

#[derive(Default)]
struct RequestedName {
    /// True if the proxy has reported the name since the last call to [`RequestedServerNames::names`].
    is_reported: bool,
    /// Monotonic time of the last use.
    last_use: Duration,
    /// True if the name has no endpoints. `None` if it has not been looked up yet.
    is_unroutable: Option<bool>,
}

impl RequestedName {
    fn is_confirmed(&self) -> bool {
        self.is_unroutable == Some(false)
    }
}

impl RequestedServerNames {
    /// Adds the names reported by a proxy, one per line. IP addresses are skipped. Returns `true` if any name is new.
    pub(crate) fn add_lines(&self, gateway: &str, lines: &[u8]) -> bool {
        let text = String::from_utf8_lossy(lines);
        let is_name = |line: &&str| {
            let is_short = (1..=NAME_BYTES_MAX).contains(&line.len());
            is_short && line.parse::<IpAddr>().is_err()
        };
        let mut has_new = false;
        for name in text.lines().filter(is_name) {
            has_new |= self.add(gateway, name);
        }
        has_new
    }

    fn add(&self, gateway: &str, name: &str) -> bool {
        let mut all = self.0.lock();
        let names = all.entry(gateway.to_owned()).or_default();
        if let Some(known) = names.known.get_mut(name) {
            known.is_reported = true;
            return false;
        }
        if names.is_full() && !names.evict_unroutable(gateway) {
            return false;
        }
        let requested = RequestedName {
            is_reported: true,
            ..RequestedName::default()
        };
        names.known.insert(name.to_owned(), requested);
        true
    }

    /// Expires idle names and returns the names that a gateway still needs. `now` is the current monotonic time.
    pub(crate) fn names(&self, gateway: &str, now: Duration) -> BTreeSet<String> {
        let mut all = self.0.lock();
        let Some(names) = all.get_mut(gateway) else {
            return BTreeSet::new();
        };
        names.replaced = 0;
        let known = &mut names.known;
        known.retain(|_, name| {
            if std::mem::take(&mut name.is_reported) {
                name.last_use = now;
            }
            let time_limit = match name.is_unroutable {
                Some(true) => UNKNOWN_IDLE_TIME,
                _ => IDLE_TIME,
            };
            now.saturating_sub(name.last_use) < time_limit
        });
        names.confirmed = known.values().filter(|name| name.is_confirmed()).count();
        names.is_full_logged &= names.is_full();
        names.known.keys().cloned().collect()
    }

    /// Records whether a name resolved to any endpoints.
    pub(crate) fn set_result(&self, gateway: &str, name: &str, is_unroutable: bool) {
        let mut all = self.0.lock();
        if let Some(names) = all.get_mut(gateway)
            && let Some(known) = names.known.get_mut(name)
        {
            names.confirmed -= usize::from(known.is_confirmed());
            known.is_unroutable = Some(is_unroutable);
            names.confirmed += usize::from(known.is_confirmed());
        }
    }

    /// Returns the limit usage of the gateway with the most names.
    pub(crate) fn limit_usage(&self) -> Option<LimitUsage> {
        let all = self.0.lock();
        let (gateway, names) = all.iter().max_by_key(|(_, names)| names.known.len())?;
        Some(
            CapacityLimit::ServerNames
                .usage(names.known.len(), NAMES_MAX)
                .of(gateway),
        )
    }

    /// Adds the names from the gateway routes in a previous agent's snapshot.
    pub(crate) fn inherit(&self, snapshot: &ProxySnapshot) {
        for service in &snapshot.services {
            for route in service.passthrough.iter().flat_map(|plan| &plan.routes) {
                self.add(&service.id, &route.server_name);
                self.set_result(&service.id, &route.server_name, false);
            }
        }
    }

    /// Drops gateways that are no longer registered.
    pub(crate) fn keep(&self, is_registered: impl Fn(&str) -> bool) {
        self.0.lock().retain(|gateway, _| is_registered(gateway));
    }
}

impl NamesOfGateway {
    fn is_full(&self) -> bool {
        self.known.len() >= NAMES_MAX || self.known.len() - self.confirmed >= UNCONFIRMED_MAX
    }

    /// Evicts one name that has no endpoints. Returns `false` if there is no such name or the eviction limit has been
    /// reached.
    fn evict_unroutable(&mut self, gateway: &str) -> bool {
        if self.replaced >= REPLACED_MAX {
            return false;
        }
        let useless = self
            .known
            .iter()
            .find(|(_, known)| known.is_unroutable == Some(true));
        let Some(useless) = useless.map(|(name, _)| name.clone()) else {
            if !std::mem::replace(&mut self.is_full_logged, true) {
                tracing::warn!(
                    reason = "proxy.limit",
                    proxy.id = gateway,
                    "too many services are called through a mesh gateway; add another gateway"
                );
            }
            return false;
        };
        self.replaced += 1;
        self.known.remove(&useless).is_some()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn gateway_accepts_routable_names_up_to_limit() {
        let requested = RequestedServerNames::default();
        for name in (0..20_000)
            .map(|n| format!("{n}.example"))
            .take_while(|name| requested.add("gateway", name))
        {
            requested.set_result("gateway", &name, false);
        }
        assert_eq!(
            requested.limit_usage(),
            Some(
                CapacityLimit::ServerNames
                    .usage(16_384, 16_384)
                    .of("gateway")
            )
        );
    }

    #[test]
    fn unused_names_expire() {
        let requested = RequestedServerNames::default();
        let at = Duration::from_mins;
        let names = |now| {
            let names = requested.names("gateway", at(now));
            names.into_iter().collect::<Vec<_>>().join(" ")
        };
        assert!(requested.add_lines("gateway", b"db.example\n240.0.0.1\n\nno.example\n"));
        assert!(!requested.add_lines("gateway", b"db.example\n"));
        requested.set_result("gateway", "no.example", true);
        assert_eq!(names(1), "db.example no.example");
        assert_eq!(names(3), "db.example");
        assert!(!requested.add_lines("gateway", b"db.example\n"));
        assert_eq!(names(9), "db.example");
        assert_eq!(names(18), "db.example");
        assert_eq!(names(19), "");
    }

    #[test]
    fn unroutable_names_are_evicted_when_limit_is_reached() {
        let requested = RequestedServerNames::default();
        for n in 0..UNCONFIRMED_MAX {
            assert!(requested.add("gateway", &format!("{n}.example")));
        }
        assert!(!requested.add("gateway", "db.example"));
        requested.set_result("gateway", "7.example", true);
        assert!(requested.add("gateway", "db.example"));
        let names = requested.names("gateway", Duration::ZERO);
        assert_eq!(names.len(), UNCONFIRMED_MAX);
        assert!(names.contains("db.example") && !names.contains("7.example"));
        for name in &names {
            requested.set_result("gateway", name, true);
        }
        let add_many = |prefix: &str| {
            let new = (0..UNCONFIRMED_MAX).map(|n| format!("{prefix}{n}.example"));
            new.filter(|name| requested.add("gateway", name)).count()
        };
        assert_eq!(add_many("a"), REPLACED_MAX, "few at a time");
        requested.names("gateway", Duration::ZERO);
        assert_eq!(add_many("b"), REPLACED_MAX);
        requested.keep(|gateway| gateway != "gateway");
        assert!(requested.names("gateway", Duration::ZERO).is_empty());
    }
}
