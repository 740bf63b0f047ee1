//! Reads from config entries what every discovery chain needs: the protocol of a service, and the target behind its
//! redirects with the failover targets. Pure functions.
//!
//! Owns: [`TargetLocation`], and what a redirect or failover target inherits from the target that it replaces.
//! Never: decides which targets can be reached; [`super::resolver`] does for weft's proxies.
//! Source: Consul docs, "Service resolver".

use std::sync::{Arc, LazyLock};

use weft_catalog::config_entry::resolver::{
    ServiceFailover, ServiceRedirect, ServiceResolver, ServiceSubset,
};
use weft_catalog::config_entry::{ConfigEntryBody, Kind, ParsedConfigEntry};

use crate::problem::ProxyProblem;

/// Name of the `proxy-defaults` config entry; there is only one.
pub(crate) const PROXY_DEFAULTS_ENTRY: &str = "global";
/// Maximum number of redirects followed from one service, and of nested splitters.
pub(crate) const LINKS_MAX: usize = 32;
/// Maximum number of traffic shares of one route.
pub(crate) const SHARES_MAX: usize = 1_024;
/// Maximum number of failover targets of one target. Agents watch the instances of each.
pub(crate) const FAILOVER_TARGETS_MAX: usize = 128;
/// All requests of a route, in hundredths of a percent.
pub(crate) const ALL_REQUESTS: u32 = 10_000;

/// Reads a config entry, if it exists; outer `None`: not known yet.
pub(crate) type ChainEntryReader<'f> =
    dyn FnMut(Kind, &str) -> Option<Option<Arc<ParsedConfigEntry>>> + 'f;

/// Whether the protocol lets single requests be routed.
pub(crate) fn is_http(protocol: &str) -> bool {
    matches!(protocol, "http" | "http2" | "grpc")
}

/// The share of all requests that a split has below another one, both in hundredths of a percent.
pub(crate) fn nested_weight(above: u64, below: u32) -> u32 {
    let product = above * u64::from(below);
    let part = u32::try_from(product / u64::from(ALL_REQUESTS)).unwrap_or(ALL_REQUESTS);
    // Rounding down must not turn a small share into none.
    part.max(u32::from(product > 0))
}

/// The protocol of a service; `None`: not known yet.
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

/// A service or one of its subsets, and where it runs.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct TargetLocation {
    pub(crate) service: String,
    /// The subset's name; empty for all instances.
    pub(crate) subset: String,
    /// Empty for the service of a peered cluster.
    pub(crate) datacenter: String,
    /// The peered cluster; empty for this one.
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

    /// Where a redirect at this target leads. Service and datacenter stay the same unless it names others.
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

    /// A failover target of this target. Unless it names another service or subset, it uses the same subset.
    fn replaced_by(&self, to: &ServiceRedirect) -> Self {
        let mut target = self.redirected(to);
        if target.subset.is_empty() && target.service.eq_ignore_ascii_case(&self.service) {
            target.subset.clone_from(&self.subset);
        }
        target
    }

    /// Whether both are the same target; the case of services and datacenters does not matter.
    fn is_same(&self, other: &Self) -> bool {
        self.service.eq_ignore_ascii_case(&other.service)
            && self.subset == other.subset
            && self.datacenter.eq_ignore_ascii_case(&other.datacenter)
            && self.peer == other.peer
    }
}

/// A target behind all redirects.
#[derive(Clone, Debug)]
pub(crate) struct FollowedTarget {
    pub(crate) location: TargetLocation,
    /// Shared, not copied: every failover target may lead back to the same large entry.
    entry: Option<Arc<ParsedConfigEntry>>,
}

impl FollowedTarget {
    /// The `service-resolver` entry that applies to it; without one, the default.
    pub(crate) fn resolver(&self) -> &ServiceResolver {
        static DEFAULT: LazyLock<ServiceResolver> = LazyLock::new(ServiceResolver::default);
        match self.entry.as_deref().map(|entry| &entry.body) {
            Some(ConfigEntryBody::Resolver(resolver)) => resolver,
            _ => &DEFAULT,
        }
    }

    /// The resolver, if its subsets and failover apply. A peer resolves those itself: entries of this cluster only say
    /// how to connect.
    fn local_resolver(&self) -> Option<&ServiceResolver> {
        self.location.peer.is_empty().then(|| self.resolver())
    }

    /// The definition of its subset; the default selects all instances.
    pub(crate) fn subset(&self) -> ServiceSubset {
        let resolver = self.local_resolver();
        let subset = resolver.and_then(|resolver| resolver.subsets.get(&self.location.subset));
        subset.cloned().unwrap_or_default()
    }

    /// The failover settings of its subset.
    pub(crate) fn failover_settings(&self) -> Option<&ServiceFailover> {
        let entries = &self.local_resolver()?.failover;
        entries.get(&self.location.subset).or(entries.get("*"))
    }

    /// The targets that replace this one when no instance is available, in order; their redirects are not followed yet.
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

    /// Whether [`Self::failover`] leaves out targets, because there are more than [`FAILOVER_TARGETS_MAX`].
    pub(crate) fn has_excess_failover(&self) -> bool {
        let count = |to: &ServiceFailover| to.targets.len().max(to.datacenters.len());
        self.failover_settings().map_or(0, count) > FAILOVER_TARGETS_MAX
    }
}

/// Why a target leads to no instances.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum TargetFault {
    /// A config entry is not known yet.
    Unknown,
    /// A resolver is wrong.
    Wrong(ProxyProblem),
}

/// Follows the redirects from `start`, which an entry of the service `named_by` names.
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
        // The same entry may be used in all datacenters, so it may lead back to the same target.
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

/// The first failover targets of a config entry, in order.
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
