//! Pure functions that read the basics of a discovery chain from config entries: a service's protocol, its target after
//! following redirects, and its failover targets.
//!
//! Defines [`TargetLocation`] and the fields that a redirect or failover target inherits from the target it replaces.
//! [`super::resolver`] decides which targets weft's proxies can reach.
//!
//! See the Consul docs, "Service resolver".

use std::sync::{Arc, LazyLock};

use weft_catalog::config_entry::resolver::{
    ServiceFailover, ServiceRedirect, ServiceResolver, ServiceSubset,
};
use weft_catalog::config_entry::{ConfigEntryBody, Kind, ParsedConfigEntry};

use crate::problem::ProxyProblem;

/// Name of the singleton `proxy-defaults` config entry.
pub(crate) const PROXY_DEFAULTS_ENTRY: &str = "global";
/// Maximum number of redirects followed from one service. Also the maximum nesting depth of splitters.
pub(crate) const LINKS_MAX: usize = 32;
/// Maximum number of traffic splits per route.
pub(crate) const SHARES_MAX: usize = 1_024;
/// Maximum number of failover targets per target. Agents watch the instances of every failover target.
pub(crate) const FAILOVER_TARGETS_MAX: usize = 128;
/// Weight that represents 100% of a route's requests, in hundredths of a percent.
pub(crate) const ALL_REQUESTS: u32 = 10_000;

/// Callback that reads a config entry. Returns `None` if the entry has not been loaded yet, and `Some(None)` if it does
/// not exist.
pub(crate) type ChainEntryReader<'f> =
    dyn FnMut(Kind, &str) -> Option<Option<Arc<ParsedConfigEntry>>> + 'f;

/// Returns `true` if the protocol supports per-request routing.
pub(crate) fn is_http(protocol: &str) -> bool {
    matches!(protocol, "http" | "http2" | "grpc")
}

/// Returns the effective weight of a split nested in a parent split. All weights are in hundredths of a percent.
pub(crate) fn nested_weight(above: u64, below: u32) -> u32 {
    let product = above * u64::from(below);
    let part = u32::try_from(product / u64::from(ALL_REQUESTS)).unwrap_or(ALL_REQUESTS);
    // A small non-zero weight must not be rounded down to zero.
    part.max(u32::from(product > 0))
}

/// Returns the protocol of a service, or `None` if its config entries have not been loaded yet.
pub(crate) fn service_protocol(service: &str, fetch: &mut ChainEntryReader<'_>) -> Option<String> {
    let defaults = fetch(Kind::ServiceDefaults, service)?;
    if let Some(ConfigEntryBody::ServiceDefaults(defaults)) =
        defaults.as_deref().map(|entry| &entry.body)
        && !defaults.protocol.is_empty()
    {
        return Some(defaults.protocol.to_ascii_lowercase());
    }
    let defaults = fetch(Kind::ProxyDefaults, PROXY_DEFAULTS_ENTRY)?;
    let protocol = match defaults.as_deref().map(|entry| &entry.body) {
        Some(ConfigEntryBody::ProxyDefaults(defaults)) => defaults.protocol(),
        _ => String::new(),
    };
    Some(match protocol.as_str() {
        "" => "tcp".to_owned(),
        _ => protocol,
    })
}

/// A service or service subset, together with its datacenter or peer.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct TargetLocation {
    pub(crate) service: String,
    /// The subset's name; empty for all instances.
    pub(crate) subset: String,
    /// The datacenter. Empty if the service is in a peered cluster.
    pub(crate) datacenter: String,
    /// Name of the peered cluster. Empty for the local cluster.
    pub(crate) peer: String,
}

impl TargetLocation {
    pub(crate) fn new(service: &str, subset: &str, datacenter: &str) -> Self {
        Self {
            service: service.to_owned(),
            subset: subset.to_owned(),
            datacenter: datacenter.to_owned(),
            peer: String::new(),
        }
    }

    /// Returns the target of the redirect `to`. The service and datacenter are inherited unless the redirect overrides
    /// them.
    fn redirected(&self, to: &ServiceRedirect) -> Self {
        let or_own = |named: &String, own: &String| {
            if named.is_empty() {
                own.clone()
            } else {
                named.clone()
            }
        };
        Self {
            service: or_own(&to.service, &self.service),
            subset: to.service_subset.clone(),
            datacenter: if to.peer.is_empty() {
                or_own(&to.datacenter, &self.datacenter)
            } else {
                String::new()
            },
            peer: to.peer.clone(),
        }
    }

    /// Returns the location of the failover target `to`. The subset is inherited unless `to` names another service or
    /// subset.
    fn replaced_by(&self, to: &ServiceRedirect) -> Self {
        let mut target = self.redirected(to);
        if target.subset.is_empty() && target.service.eq_ignore_ascii_case(&self.service) {
            target.subset.clone_from(&self.subset);
        }
        target
    }

    /// Returns `true` if `self` and `other` are the same target. Service and datacenter names are compared
    /// case-insensitively.
    fn is_same(&self, other: &Self) -> bool {
        self.service.eq_ignore_ascii_case(&other.service)
            && self.subset == other.subset
            && self.datacenter.eq_ignore_ascii_case(&other.datacenter)
            && self.peer == other.peer
    }
}

/// A target after all redirects have been followed.
#[derive(Clone, Debug)]
pub(crate) struct FollowedTarget {
    pub(crate) location: TargetLocation,
    /// The resolver entry. Stored in an `Arc` because every failover target may resolve to the same large entry.
    entry: Option<Arc<ParsedConfigEntry>>,
}

impl FollowedTarget {
    /// Returns the `service-resolver` entry for this target, or the default resolver if there is no entry.
    pub(crate) fn resolver(&self) -> &ServiceResolver {
        static DEFAULT: LazyLock<ServiceResolver> = LazyLock::new(ServiceResolver::default);
        match self.entry.as_deref().map(|entry| &entry.body) {
            Some(ConfigEntryBody::Resolver(resolver)) => resolver,
            _ => &DEFAULT,
        }
    }

    /// Returns the resolver, or `None` if the target is in a peered cluster. A peer applies subsets and failover
    /// itself, so local entries only provide its connection settings.
    fn local_resolver(&self) -> Option<&ServiceResolver> {
        self.location.peer.is_empty().then(|| self.resolver())
    }

    /// Returns the definition of the target's subset. The default definition selects all instances.
    pub(crate) fn subset(&self) -> ServiceSubset {
        let resolver = self.local_resolver();
        let subset = resolver.and_then(|resolver| resolver.subsets.get(&self.location.subset));
        subset.cloned().unwrap_or_default()
    }

    /// Returns the failover settings for the target's subset.
    pub(crate) fn failover_settings(&self) -> Option<&ServiceFailover> {
        let entries = &self.local_resolver()?.failover;
        entries.get(&self.location.subset).or(entries.get("*"))
    }

    /// Returns the failover targets in order of preference, without following their redirects. They are used when this
    /// target has no available instance.
    pub(crate) fn failover(&self) -> Vec<TargetLocation> {
        let targets = self
            .failover_settings()
            .map(failover_targets)
            .unwrap_or_default();
        let targets = targets.iter().map(|to| self.location.replaced_by(to));
        targets
            .filter(|target| !target.is_same(&self.location))
            .collect()
    }

    /// Returns `true` if [`Self::failover`] omits targets because more than [`FAILOVER_TARGETS_MAX`] are configured.
    pub(crate) fn has_excess_failover(&self) -> bool {
        let count = |to: &ServiceFailover| to.targets.len().max(to.datacenters.len());
        self.failover_settings().map_or(0, count) > FAILOVER_TARGETS_MAX
    }
}

/// The reason why a target could not be resolved.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum TargetFault {
    /// A required config entry has not been loaded yet.
    Unknown,
    /// A resolver is misconfigured.
    Wrong(ProxyProblem),
}

/// Follows redirects, starting at `start`. `named_by` is the service with the config entry that references `start`.
pub(crate) fn follow(
    start: TargetLocation,
    named_by: &str,
    fetch: &mut ChainEntryReader<'_>,
) -> Result<FollowedTarget, TargetFault> {
    let wrong = |reason, detail: String| Err(TargetFault::Wrong(ProxyProblem::new(reason, detail)));
    let mut named_by = named_by.to_owned();
    let mut location = start;
    let mut seen: Vec<TargetLocation> = Vec::new();
    loop {
        if seen.len() >= LINKS_MAX || seen.iter().any(|known| known.is_same(&location)) {
            let why =
                format!("redirects of service-resolver {named_by} do not resolve to a service");
            return wrong("proxy.resolver_redirect", why);
        }
        seen.push(location.clone());
        let entry = fetch(Kind::ServiceResolver, &location.service).ok_or(TargetFault::Unknown)?;
        let mut followed = FollowedTarget { location, entry };
        let Some(resolver) = followed.local_resolver() else {
            return Ok(followed);
        };
        let at = &followed.location;
        // Ignore a redirect to the current target. This is valid, because the same entry may be used in all
        // datacenters.
        let next = resolver.redirect.as_ref().map(|to| at.redirected(to));
        if let Some(next) = next.filter(|next| !next.is_same(at)) {
            named_by = followed.location.service;
            location = next;
            continue;
        }
        let subset = if at.subset.is_empty() {
            &resolver.default_subset
        } else {
            &at.subset
        };
        if !subset.is_empty() && !resolver.subsets.contains_key(subset) {
            let why = format!("service-resolver {} has no subset {subset:?}", at.service);
            return wrong("proxy.resolver_subset", why);
        }
        followed.location.subset = subset.clone();
        return Ok(followed);
    }
}

/// Returns up to `FAILOVER_TARGETS_MAX` failover targets of a config entry, in order.
fn failover_targets(failover: &ServiceFailover) -> Vec<ServiceRedirect> {
    if !failover.targets.is_empty() {
        let targets = failover.targets.iter().take(FAILOVER_TARGETS_MAX);
        return targets.cloned().collect();
    }
    let target = ServiceRedirect {
        service: failover.service.clone(),
        service_subset: failover.service_subset.clone(),
        ..ServiceRedirect::default()
    };
    if failover.datacenters.is_empty() {
        return vec![target];
    }
    let datacenters = failover.datacenters.iter().take(FAILOVER_TARGETS_MAX);
    let to = datacenters.map(|datacenter| ServiceRedirect {
        datacenter: datacenter.clone(),
        ..target.clone()
    });
    to.collect()
}
