//! Compiles the discovery chain of a service into a graph of routers, splitters and resolvers, for programs that
//! configure third-party proxies (`/v1/discovery-chain`).
//!
//! This module builds and names the nodes and targets. Redirects and split weights are computed by [`super::entries`],
//! which is also used for weft's own proxies.
//!
//! See "Discovery chain" in the Consul docs and the Consul HTTP API.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use sha2::{Digest as _, Sha256};
use weft_catalog::config_entry::resolver::{LoadBalancer, ServiceResolver, ServiceSubset};
use weft_catalog::config_entry::routing::{
    HeaderModifiers, ServiceRoute, ServiceRouter, ServiceSplit,
};
use weft_catalog::config_entry::service::{EnvoyExtension, FailoverPolicy, PrioritizeByLocality};
use weft_catalog::config_entry::{ConfigEntryBody, Kind, ParsedConfigEntry};
use weft_identity::ca::TrustDomain;
use weft_proto::service_name::ServiceName;

use super::entries::{
    ChainEntryReader, FollowedTarget, LINKS_MAX, PROXY_DEFAULTS_ENTRY, SHARES_MAX, TargetFault,
    TargetLocation, follow, is_http, nested_weight, service_protocol,
};
use super::remote_cluster::server_name;
use super::resolver;
use super::resolver::DiscoveryTarget;
use crate::compile::proxy::CONNECT_TIMEOUT;
use crate::compile::route_fault::time;
use crate::problem::ProxyProblem;

/// Parameters for compiling a discovery chain.
#[derive(Clone, Copy, Debug)]
pub struct ChainRequest<'a> {
    pub service: &'a str,
    /// Default datacenter for targets, used unless a config entry specifies a different datacenter.
    pub datacenter: &'a str,
    pub trust_domain: &'a TrustDomain,
    pub overrides: &'a ChainOverrides,
}

/// Settings of an upstream that take precedence over config entries.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ChainOverrides {
    /// Mesh gateway mode. Empty if not overridden.
    pub mesh_gateway: String,
    /// Protocol of the service. Empty if not overridden.
    pub protocol: String,
    /// Timeout for connecting to an instance. Zero if not overridden.
    pub connect_timeout: Duration,
}

impl ChainOverrides {
    /// Returns a short hash of the overrides that is identical on all servers.
    #[must_use]
    pub fn hash(&self) -> String {
        let nanos = self.connect_timeout.as_nanos();
        let text = format!("{}/{}/{nanos}", self.mesh_gateway, self.protocol);
        hex::encode(&Sha256::digest(text)[..4])
    }
}

/// The discovery chain of a service as a graph.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ChainGraph {
    pub protocol: String,
    /// The overrides that changed the result.
    pub customized_by: ChainOverrides,
    /// `Meta` of the service's `service-defaults`.
    pub meta: BTreeMap<String, String>,
    /// Envoy extensions that apply to clients of the service.
    pub extensions: Vec<EnvoyExtension>,
    /// Name of the first node.
    pub start: String,
    /// Nodes by name. Each name is prefixed with the node type.
    pub nodes: BTreeMap<String, ChainNode>,
    /// Targets by id.
    pub targets: BTreeMap<String, GraphTarget>,
}

/// A node in the discovery chain graph.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ChainNode {
    Router(Vec<GraphRoute>),
    Splitter(Vec<GraphSplit>, Option<LoadBalancer>),
    Resolver(GraphResolver),
}

/// A route of a router, and the node that receives the matching requests.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct GraphRoute {
    /// The route definition. `None` for the default route, which receives all unmatched requests.
    pub definition: Option<ServiceRoute>,
    pub next: String,
}

/// A split of a splitter, and the node that receives its requests.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct GraphSplit {
    pub definition: ServiceSplit,
    /// Effective weight in hundredths of a percent. For a nested split, this is lower than the weight in `definition`.
    pub weight: u32,
    pub next: String,
}

/// A target with its timeouts and its failover targets.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct GraphResolver {
    /// True if no config entry customizes this resolver.
    pub is_default: bool,
    /// Id of the target.
    pub target: String,
    pub connect_timeout: Duration,
    /// Request timeout. Zero disables the timeout.
    pub request_timeout: Duration,
    /// IDs of the failover targets, in order of preference.
    pub failover: Vec<String>,
    pub failover_policy: Option<FailoverPolicy>,
    pub prioritize_by_locality: Option<PrioritizeByLocality>,
    pub load_balancer: Option<LoadBalancer>,
}

/// The instances of a service or subset, in a datacenter or a peered cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct GraphTarget {
    pub service: String,
    /// Name of the subset; empty for all instances.
    pub service_subset: String,
    /// The datacenter. Empty if the service is in a peered cluster.
    pub datacenter: String,
    pub peer: String,
    pub subset: ServiceSubset,
    /// Mesh gateway mode. Empty if not set.
    pub mesh_gateway: String,
    pub is_dialed_directly: bool,
    pub connect_timeout: Duration,
    /// Whether the service is outside the mesh (`ExternalSNI`).
    pub is_external: bool,
    /// Server name for the TLS handshake. Empty for a peered service, because the peer determines the name.
    pub sni: String,
    /// Like `sni`, but not overridden by `ExternalSNI`.
    pub name: String,
}

impl ChainGraph {
    /// Returns `true` if no config entry customizes the chain, so that requests are routed to all instances of
    /// `service`.
    #[must_use]
    pub fn is_default(&self, service: &str) -> bool {
        let Some(ChainNode::Resolver(resolver)) = self.nodes.get(&self.start) else {
            return false;
        };
        let target = self.targets.get(&resolver.target);
        resolver.is_default && target.is_some_and(|target| target.service == service)
    }
}

/// Compiles the discovery chain of a service. `fetch` reads config entries.
///
/// Returns an error if a config entry leaves requests without a destination. New entries with such a problem are
/// rejected.
pub fn compile_chain(
    request: &ChainRequest<'_>,
    fetch: &mut dyn FnMut(Kind, &str) -> Option<Arc<ParsedConfigEntry>>,
) -> Result<ChainGraph, ProxyProblem> {
    let mut fetch = |kind: Kind, name: &str| Some(fetch(kind, name));
    GraphCompiler {
        request,
        fetch: &mut fetch,
        graph: ChainGraph::default(),
        splits: BTreeMap::new(),
    }
    .run()
}

struct GraphCompiler<'a, 'f> {
    request: &'a ChainRequest<'a>,
    fetch: &'a mut ChainEntryReader<'f>,
    graph: ChainGraph,
    /// Cached splits by lowercase service name. Several routes and splitters may reference the same service.
    splits: BTreeMap<String, Vec<GraphSplit>>,
}

impl GraphCompiler<'_, '_> {
    fn run(mut self) -> Result<ChainGraph, ProxyProblem> {
        let service = self.request.service;
        let overrides = self.request.overrides;
        self.graph.protocol = service_protocol(service, self.fetch).unwrap_or_default();
        if !overrides.protocol.is_empty() && overrides.protocol != self.graph.protocol {
            self.graph.protocol.clone_from(&overrides.protocol);
            self.graph.customized_by.protocol = overrides.protocol.clone();
        }
        // Resolve the proxy's chain first to enforce its size limit. The graph is built from the same entries, so this
        // also bounds the graph.
        let chain = resolver::resolve(
            service,
            &self.graph.protocol,
            self.request.datacenter,
            self.fetch,
        );
        if let Some(problem) = chain.unreachable {
            return Err(problem);
        }
        if let Some(ConfigEntryBody::ProxyDefaults(defaults)) =
            self.body(Kind::ProxyDefaults, PROXY_DEFAULTS_ENTRY)
        {
            self.graph.extensions = defaults.envoy_extensions;
        }
        if let Some(ConfigEntryBody::ServiceDefaults(defaults)) =
            self.body(Kind::ServiceDefaults, service)
        {
            self.graph.extensions.extend(defaults.envoy_extensions);
            self.graph.meta = defaults.meta;
        }
        let router = self.http_entry(Kind::ServiceRouter, service);
        self.graph.start = match router {
            Some(ConfigEntryBody::Router(router)) => self.router(&router)?,
            _ => self.destination(service, "")?,
        };
        Ok(self.graph)
    }

    /// Returns the body of a config entry, if the entry exists.
    fn body(&mut self, kind: Kind, name: &str) -> Option<ConfigEntryBody> {
        let entry = (self.fetch)(kind, name).flatten()?;
        Some(entry.body.clone())
    }

    /// Returns the body of an HTTP-only config entry, or `None` if the entry does not exist or the protocol is not
    /// HTTP.
    fn http_entry(&mut self, kind: Kind, name: &str) -> Option<ConfigEntryBody> {
        if is_http(&self.graph.protocol) {
            self.body(kind, name)
        } else {
            None
        }
    }

    /// Adds the node of the service's router, and returns its name.
    fn router(&mut self, router: &ServiceRouter) -> Result<String, ProxyProblem> {
        let own = self.request.service;
        let mut routes = Vec::new();
        for route in &router.routes {
            let destination = route.destination.clone().unwrap_or_default();
            let service = named_or(&destination.service, own);
            routes.push(GraphRoute {
                next: self.destination(service, &destination.service_subset)?,
                definition: Some(route.clone()),
            });
        }
        routes.push(GraphRoute {
            definition: None,
            next: self.destination(own, "")?,
        });
        let name = format!("router:{}", scoped(own));
        let node = ChainNode::Router(routes);
        self.graph.nodes.insert(name.clone(), node);
        Ok(name)
    }

    /// Returns the name of the node that receives requests for a service or subset, adding the node if necessary.
    fn destination(&mut self, service: &str, subset: &str) -> Result<String, ProxyProblem> {
        let splits = if subset.is_empty() {
            self.splits(service, &mut Vec::new())?
        } else {
            None
        };
        let Some(splits) = splits else {
            return self.resolver(service, subset);
        };
        let name = format!("splitter:{}", scoped(service));
        let balancer = splits.iter().find_map(|split| self.hashing(split));
        let node = ChainNode::Splitter(splits, balancer);
        self.graph.nodes.insert(name.clone(), node);
        Ok(name)
    }

    /// Returns the load balancer of a split's target if it uses a hash-based policy.
    fn hashing(&self, split: &GraphSplit) -> Option<LoadBalancer> {
        let Some(ChainNode::Resolver(resolver)) = self.graph.nodes.get(&split.next) else {
            return None;
        };
        let balancer = resolver.load_balancer.clone();
        balancer.filter(|balancer| matches!(balancer.policy.as_str(), "ring_hash" | "maglev"))
    }

    /// Returns the splits of a service with nested splitters flattened, or `None` if the service has no splitter.
    /// `above` lists the parent splitters.
    fn splits(
        &mut self,
        service: &str,
        above: &mut Vec<String>,
    ) -> Result<Option<Vec<GraphSplit>>, ProxyProblem> {
        let name = service.to_ascii_lowercase();
        if above.len() >= LINKS_MAX || above.contains(&name) {
            return Ok(None);
        }
        if let Some(known) = self.splits.get(&name) {
            return Ok(Some(known.clone()));
        }
        let Some(ConfigEntryBody::Splitter(splitter)) =
            self.http_entry(Kind::ServiceSplitter, service)
        else {
            return Ok(None);
        };
        above.push(name.clone());
        let mut splits = Vec::new();
        for split in &splitter.splits {
            let to = named_or(&split.service, service);
            let weight = u32::try_from(split.weight.hundredths).unwrap_or_default();
            let below = if split.service_subset.is_empty() {
                self.splits(to, above)?
            } else {
                None
            };
            let Some(below) = below else {
                let next = self.resolver(to, &split.service_subset)?;
                add_split(&mut splits, split.clone(), weight, next);
                continue;
            };
            for inner in below {
                let weight = nested_weight(u64::from(weight), inner.weight);
                let definition = below_split(split, inner.definition);
                add_split(&mut splits, definition, weight, inner.next);
            }
        }
        above.pop();
        splits.truncate(SHARES_MAX);
        self.splits.insert(name, splits.clone());
        Ok(Some(splits))
    }

    /// Returns the name of the resolver node for a service or subset, adding the node if necessary.
    fn resolver(&mut self, service: &str, subset: &str) -> Result<String, ProxyProblem> {
        let start = TargetLocation::new(service, subset, self.request.datacenter);
        let followed = self.follow(start, service)?;
        let target = target_id(&followed.location);
        let name = format!("resolver:{target}");
        if self.graph.nodes.contains_key(&name) {
            return Ok(name);
        }
        let connect_timeout = self.add_target(&followed);
        let mut failover = Vec::new();
        for location in followed.failover() {
            let next = self.follow(location, service)?;
            let id = target_id(&next.location);
            if id != target && !failover.contains(&id) {
                self.add_target(&next);
                failover.push(id);
            }
        }
        let failover_policy = if failover.is_empty() {
            None
        } else {
            self.failover_policy(&followed)
        };
        let resolver = followed.resolver();
        let prioritize_by_locality = self.prioritize_by_locality(resolver);
        let node = GraphResolver {
            is_default: is_default(&followed),
            target,
            connect_timeout,
            request_timeout: time(resolver.request_timeout),
            failover,
            failover_policy,
            prioritize_by_locality,
            load_balancer: resolver.load_balancer.clone(),
        };
        let node = ChainNode::Resolver(node);
        self.graph.nodes.insert(name.clone(), node);
        Ok(name)
    }

    fn follow(
        &mut self,
        target: TargetLocation,
        named_by: &str,
    ) -> Result<FollowedTarget, ProxyProblem> {
        follow(target, named_by, self.fetch).map_err(|fault| match fault {
            TargetFault::Wrong(problem) => problem,
            TargetFault::Unknown => ProxyProblem::new(
                "proxy.endpoints_unknown",
                format!("the config entries of {named_by} are not known yet"),
            ),
        })
    }

    /// Returns the target's failover policy from its resolver, falling back to `proxy-defaults`.
    fn failover_policy(&mut self, target: &FollowedTarget) -> Option<FailoverPolicy> {
        let own = target
            .failover_settings()
            .and_then(|failover| failover.policy.clone());
        if own.as_ref().is_some_and(|policy| !policy.mode.is_empty()) {
            return own;
        }
        match self.body(Kind::ProxyDefaults, PROXY_DEFAULTS_ENTRY) {
            Some(ConfigEntryBody::ProxyDefaults(defaults)) => defaults.failover_policy,
            _ => None,
        }
    }

    /// Returns the `PrioritizeByLocality` setting of the resolver, falling back to `proxy-defaults`.
    fn prioritize_by_locality(
        &mut self,
        resolver: &ServiceResolver,
    ) -> Option<PrioritizeByLocality> {
        if resolver.prioritize_by_locality.is_some() {
            return resolver.prioritize_by_locality.clone();
        }
        match self.body(Kind::ProxyDefaults, PROXY_DEFAULTS_ENTRY) {
            Some(ConfigEntryBody::ProxyDefaults(defaults)) => defaults.prioritize_by_locality,
            _ => None,
        }
    }

    /// Adds a target to the graph if it is not already present, and returns its connect timeout.
    fn add_target(&mut self, followed: &FollowedTarget) -> Duration {
        let at = &followed.location;
        let resolver = followed.resolver();
        let overrides = self.request.overrides;
        let mut target = GraphTarget {
            service: at.service.clone(),
            service_subset: at.subset.clone(),
            datacenter: at.datacenter.clone(),
            peer: at.peer.clone(),
            subset: followed.subset(),
            connect_timeout: match time(resolver.connect_timeout) {
                Duration::ZERO => CONNECT_TIMEOUT,
                time => time,
            },
            ..GraphTarget::default()
        };
        if !overrides.connect_timeout.is_zero()
            && overrides.connect_timeout != target.connect_timeout
        {
            target.connect_timeout = overrides.connect_timeout;
            self.graph.customized_by.connect_timeout = overrides.connect_timeout;
        }
        if at.peer.is_empty() {
            let chain_target = DiscoveryTarget {
                service: at.service.clone(),
                subset: at.subset.clone(),
                ..DiscoveryTarget::default()
            };
            target.name = server_name(&chain_target, &at.datacenter, self.request.trust_domain);
            target.sni.clone_from(&target.name);
        }
        self.apply_defaults(&mut target);
        let connect_timeout = target.connect_timeout;
        let id = target_id(at);
        self.graph.targets.entry(id).or_insert(target);
        connect_timeout
    }

    /// Applies `service-defaults` and `proxy-defaults` to a target.
    fn apply_defaults(&mut self, target: &mut GraphTarget) {
        if let Some(ConfigEntryBody::ServiceDefaults(defaults)) =
            self.body(Kind::ServiceDefaults, &target.service)
        {
            if !defaults.external_sni.is_empty() {
                // Traffic to a service outside the mesh does not use mesh gateways.
                target.sni = defaults.external_sni;
                target.is_external = true;
                return;
            }
            target.mesh_gateway = defaults.mesh_gateway.mode;
            target.is_dialed_directly = defaults.transparent_proxy.dialed_directly;
        }
        if let Some(ConfigEntryBody::ProxyDefaults(defaults)) =
            self.body(Kind::ProxyDefaults, PROXY_DEFAULTS_ENTRY)
        {
            if target.mesh_gateway.is_empty() {
                target.mesh_gateway = defaults.mesh_gateway.mode;
            }
            target.is_dialed_directly |= defaults.transparent_proxy.dialed_directly;
        }
        let mode = &self.request.overrides.mesh_gateway;
        if !mode.is_empty() && *mode != target.mesh_gateway {
            target.mesh_gateway.clone_from(mode);
            self.graph.customized_by.mesh_gateway.clone_from(mode);
        }
    }
}

fn named_or<'a>(named: &'a str, own: &'a str) -> &'a str {
    match named {
        "" => own,
        other => other,
    }
}

/// Returns the service name qualified with its namespace and the `default` partition, as used in node and target names.
fn scoped(key: &str) -> String {
    let service = ServiceName::parse(key);
    format!("{}.{}.default", service.name(), service.namespace())
}

fn target_id(at: &TargetLocation) -> String {
    let service = scoped(&at.service);
    match (at.peer.as_str(), at.subset.as_str()) {
        ("", "") => format!("{service}.{}", at.datacenter),
        ("", subset) => format!("{subset}.{service}.{}", at.datacenter),
        (peer, _) => format!("{service}.external.{peer}"),
    }
}

/// Returns `true` if the resolver has no settings that affect the target.
fn is_default(target: &FollowedTarget) -> bool {
    let ServiceResolver {
        default_subset,
        subsets,
        redirect,
        failover,
        prioritize_by_locality,
        connect_timeout,
        request_timeout,
        load_balancer,
        meta: _,
    } = target.resolver();
    let selects_instances = target.location.peer.is_empty()
        && !(default_subset.is_empty() && subsets.is_empty() && failover.is_empty());
    !selects_instances
        && redirect.is_none()
        && prioritize_by_locality.is_none()
        && load_balancer.is_none()
        && (connect_timeout.nanos, request_timeout.nanos) == (0, 0)
}

/// Adds a split. If an equivalent split already exists, increases its weight instead.
fn add_split(splits: &mut Vec<GraphSplit>, definition: ServiceSplit, weight: u32, next: String) {
    let is_same = |other: &&mut GraphSplit| {
        let other_definition = ServiceSplit {
            weight: definition.weight,
            ..other.definition.clone()
        };
        other.next == next && other_definition == definition
    };
    match splits.iter_mut().find(is_same) {
        Some(other) => other.weight += weight,
        None => splits.push(GraphSplit {
            definition,
            weight,
            next,
        }),
    }
}

/// Returns the definition of a nested split with the header changes of both splits merged. On conflict, the inner split
/// wins.
fn below_split(outer: &ServiceSplit, inner: ServiceSplit) -> ServiceSplit {
    ServiceSplit {
        request_headers: merged_headers(&outer.request_headers, inner.request_headers),
        response_headers: merged_headers(&outer.response_headers, inner.response_headers),
        ..inner
    }
}

fn merged_headers(
    outer: &Option<HeaderModifiers>,
    inner: Option<HeaderModifiers>,
) -> Option<HeaderModifiers> {
    let Some(outer) = outer else {
        return inner;
    };
    let mut merged = outer.clone();
    let inner = inner.unwrap_or_default();
    merged.add.extend(inner.add);
    merged.set.extend(inner.set);
    for name in inner.remove {
        if !merged.remove.contains(&name) {
            merged.remove.push(name);
        }
    }
    Some(merged)
}

#[cfg(test)]
mod tests;
