//! Compiles the routes of this node's mesh gateways for the server names (SNI) that clients have sent.
//!
//! A server name resolves to the instances of a local service, the gateways of another cluster, or servers.
//! Authorization is left to the destination proxy.
//!
//! See the Consul docs, "Mesh gateways" and "Cluster peering".

use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use weft_catalog::config_entry::{ConfigEntryBody, Kind, ParsedConfigEntry};
use weft_catalog::exported_routes::is_routed;
use weft_catalog::mesh::CONNECT_PROXY;
use weft_catalog::mesh::registration::ProxyRegistration;
use weft_catalog::mesh::server_name::{MeshServerName, external_server_name, internal_server_name};
use weft_catalog::peering::instance_label;
use weft_catalog::view::ViewTopic;
use weft_catalog::{InstanceHealth, InstanceSet};
use weft_proto::service_name::ServiceName;
use weft_proto::v1;
use weft_proxy::plan::ServicePlan;
use weft_proxy::plan::passthrough::RoutedExportPlan;
use weft_proxy::plan::passthrough::{PassthroughPlan, PassthroughRoutePlan};
use weft_proxy::plan::{EndpointPlan, EndpointSet};

use crate::chain::cluster_place::ClusterPlace;
use crate::chain::entries::service_protocol;
use crate::chain::resolver::DiscoveryTarget;
use crate::compile::proxy;
use crate::compile::proxy::{NodeContext, is_gateway};
use crate::inputs::followed_instances::{EndpointUse, EvaluationContext, application_id};
use crate::inputs::hostnames::HostnameFollower;
use crate::inputs::pending_data::PendingData;
use crate::inputs::reader::CatalogInputReader;
use crate::problem::ProxyProblem;

/// Service kind of mesh gateways.
pub(crate) const MESH_GATEWAY: &str = "mesh-gateway";
/// Service name under which the servers are registered.
const SERVERS: &str = "consul";
/// Default port on which servers accept connections from other clusters. Can be overridden in the service metadata.
const PEERING_PORT: u16 = 8503;
/// Service metadata key that overrides `PEERING_PORT`.
const PEERING_PORT_META: &str = "grpc_tls_port";
/// Name of the tagged address for callers in other clusters.
const WAN: &str = "wan";
/// Maximum number of exported services for which routes are prepared before the first connection.
const PREPARED_MAX: usize = 256;

/// Maximum number of services in the plan of a gateway run by an external proxy.
const ADVANCE_SERVICES_MAX: usize = 16_384;

/// Compiles the mesh gateways of a node.
pub(crate) struct MeshGatewayCompiler {
    /// Resolves the addresses of remote gateways that are registered with a host name.
    hostnames: HostnameFollower,
    pending: PendingData,
}

/// Inputs for compiling the plan of a mesh gateway.
pub(crate) struct MeshGatewayInputs<'a> {
    /// The registration, merged with config entries.
    pub(crate) service: &'a v1::Service,
    /// Server names that clients have sent. `None` if the gateway is run by an external proxy, which needs all routes
    /// in advance.
    pub(crate) names: Option<&'a BTreeSet<String>>,
    /// The currently active plan, if any.
    pub(crate) before: Option<&'a ServicePlan>,
    pub(crate) catalog: &'a CatalogInputReader,
    pub(crate) node: &'a NodeContext,
    /// Current monotonic time.
    pub(crate) now: Duration,
}

/// The compiled plan of a mesh gateway.
pub(crate) struct CompiledMeshGateway {
    pub(crate) plan: ServicePlan,
    pub(crate) problems: Vec<ProxyProblem>,
    /// Highest catalog index of the data used to compile the plan.
    pub(crate) index: u64,
}

impl MeshGatewayCompiler {
    pub(crate) fn new(hostnames: HostnameFollower) -> Self {
        Self {
            hostnames,
            pending: PendingData::default(),
        }
    }

    /// Compiles the plan of a mesh gateway. If the data for a route is unavailable, the previous route is kept.
    pub(crate) fn compile(&mut self, known: &MeshGatewayInputs<'_>) -> CompiledMeshGateway {
        let service = known.service;
        let mut problems = Vec::new();
        let ports = super::terminating_ports(service, known.node.bind, &mut problems);
        let before = known.before.and_then(|plan| plan.passthrough.clone());
        let before = before.unwrap_or_default();
        let reader = ServerNameReader::new(self, known, &ports);
        let previous_route = |name: &str| {
            let mut routes = before.routes.iter();
            routes.find(|route| *route.server_name == *name).cloned()
        };
        let exported = reader.exported_names();
        let all = known.names.map_or_else(|| reader.all_names(), Clone::clone);
        let routes = all.union(&exported);
        let routes = routes.filter_map(|name| reader.route(name).or_else(|| previous_route(name)));
        let passthrough = PassthroughPlan {
            routes: routes.collect(),
            trust_domains: reader.trust_domains(&before),
            connect_timeout: super::connect_timeout(service),
            ports: ports.clone(),
        };
        let index = reader.index.get();
        let unknown = reader.unknown.take();
        let (overdue, _) = self.pending.update(&service.id, unknown, known.now);
        problems.extend(super::missing_data_problem(&overdue));
        CompiledMeshGateway {
            plan: ServicePlan {
                id: service.id.clone(),
                name: service.name.as_str().into(),
                passthrough: Some(passthrough),
                ..ServicePlan::default()
            },
            problems,
            index,
        }
    }

    /// Releases the resources of deregistered gateways. Called at the end of each reconciliation.
    pub(crate) fn release_unused(&mut self, is_registered: impl Fn(&str) -> bool) {
        self.hostnames.stop_unused();
        self.pending.retain(is_registered);
    }

    /// Returns the next monotonic time at which missing data becomes overdue and is reported.
    pub(crate) fn next_deadline(&self, now: Duration) -> Option<Duration> {
        self.pending.next_deadline(now)
    }
}

/// The destination that a server name identifies within its trust domain.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum CalledTarget<'a> {
    /// A service or subset, written as `service` or `subset.service`.
    Service {
        name: ServiceName<'a>,
        datacenter: &'a str,
    },
    /// A service exported to a peer. `peer` is the name that the exporting cluster uses for that peer.
    Exported {
        service: ServiceName<'a>,
        peer: &'a str,
    },
    /// The peering ports of a datacenter's servers.
    Servers { datacenter: &'a str },
}

impl<'a> CalledTarget<'a> {
    /// Parses a server name. Returns `None` if the format is not recognized or the name is not in `domain`.
    fn parse(server_name: &'a str, domain: &str) -> Option<Self> {
        let name = without_domain(server_name, domain)?;
        if let Some(servers) = name.strip_suffix(".peering") {
            return Some(Self::Servers {
                datacenter: servers.strip_prefix("server.")?,
            });
        }
        let name = MeshServerName::parse(server_name).filter(|name| name.domain == domain)?;
        Some(if name.is_external {
            Self::Exported {
                service: name.called,
                peer: name.place,
            }
        } else {
            Self::Service {
                name: name.called,
                datacenter: name.place,
            }
        })
    }

    /// Returns the destination's name for metrics. `place` is the destination's cluster.
    fn label(self, place: &ClusterPlace) -> Arc<str> {
        let name = match self {
            Self::Service { name, .. } => name.key(),
            Self::Exported { service, .. } => service.key(),
            Self::Servers { .. } => SERVERS.into(),
        };
        place.label(&name).into()
    }
}

/// A peered cluster.
struct KnownPeer {
    name: String,
    /// The name under which the peer refers to the local cluster.
    local_cluster_name: String,
    trust_domain: String,
    gateways: Vec<String>,
    servers: Vec<String>,
}

/// Resolves server names to routes for one gateway.
struct ServerNameReader<'a> {
    catalog: &'a CatalogInputReader,
    hostnames: &'a HostnameFollower,
    /// Trust domain of this cluster, or `None` if it has not been loaded yet.
    domain: Option<String>,
    /// The gateway's own listen addresses. The gateway must not connect to itself.
    own_ports: &'a [SocketAddr],
    /// The peered clusters, or `None` if they have not been loaded yet.
    peers: Option<Vec<KnownPeer>>,
    /// Highest catalog index of all data read.
    index: Cell<u64>,
    /// Data that no server has sent yet.
    unknown: RefCell<BTreeSet<String>>,
}

/// The endpoints for a server name, or `None` if the required data has not been loaded yet.
type FoundEndpoints = Option<EndpointSet>;

impl<'a> ServerNameReader<'a> {
    fn new(
        compiler: &'a MeshGatewayCompiler,
        known: &MeshGatewayInputs<'a>,
        own_ports: &'a [SocketAddr],
    ) -> Self {
        let catalog = &known.catalog.catalog;
        let peers = catalog.optionally(|catalog| {
            catalog.read(&ViewTopic::Peerings, |reader| {
                let peerings = reader.peerings();
                let rows = peerings.rows.into_iter();
                let current = rows.filter(|peering| {
                    let is_ending = matches!(
                        peering.stage(),
                        v1::PeeringStage::Deleting | v1::PeeringStage::Terminated
                    );
                    !is_ending && !peering.trust_domain.is_empty()
                });
                let peers = current.map(|peering| KnownPeer {
                    name: peering.name.clone(),
                    local_cluster_name: peering.name_there.to_ascii_lowercase(),
                    trust_domain: peering.trust_domain.to_ascii_lowercase(),
                    gateways: peering.gateways.clone(),
                    servers: peering.server_addresses.clone(),
                });
                (peerings.index.get(), peers.collect::<Vec<_>>())
            })
        });
        let domain = known.node.domain.as_ref();
        Self {
            catalog: known.catalog,
            hostnames: &compiler.hostnames,
            domain: domain.map(|domain| domain.to_string().to_ascii_lowercase()),
            own_ports,
            index: Cell::new(peers.as_ref().map_or(0, |(index, _)| *index)),
            peers: peers.map(|(_, peers)| peers),
            unknown: RefCell::default(),
        }
    }

    /// Returns the trust domains of all routable server names. If the peers have not been loaded yet, falls back to the
    /// active plan `before`.
    fn trust_domains(&self, before: &PassthroughPlan) -> Vec<String> {
        let mut domains: BTreeSet<String> = self.domain.iter().cloned().collect();
        match &self.peers {
            Some(peers) => domains.extend(peers.iter().map(|peer| peer.trust_domain.clone())),
            None => domains.extend(before.trust_domains.iter().cloned()),
        }
        domains.into_iter().collect()
    }

    /// Returns the server names that peers use for explicitly exported services. Routes for these names are prepared in
    /// advance, because the first connection may arrive while no server is reachable.
    fn exported_names(&self) -> BTreeSet<String> {
        let Some(domain) = &self.domain else {
            return BTreeSet::new();
        };
        let is_known = |name: &str| {
            let mut peers = self.peers.iter().flatten();
            peers.any(|peer| peer.name.eq_ignore_ascii_case(name))
        };
        let exports = self.catalog.named_exports().unwrap_or_default();
        let exports = exports.into_iter().filter(|(_, peer)| is_known(peer));
        let names = exports.map(|(service, peer)| external_server_name(&service, &peer, domain));
        names.take(PREPARED_MAX).collect()
    }

    /// Returns all routable server names. Names in other clusters start with a wildcard.
    fn all_names(&self) -> BTreeSet<String> {
        let (Some(domain), here) = (&self.domain, &self.catalog.config.datacenter) else {
            return BTreeSet::new();
        };
        let services = self.catalog.catalog.read(&ViewTopic::Services, |reader| {
            [reader.mesh_services().rows, reader.outside_services().rows].concat()
        });
        if services.is_none() {
            self.note_unknown("the list of services".to_owned());
        }
        let mut names = BTreeSet::from([format!("server.{here}.peering.{domain}")]);
        for service in services.iter().flatten().take(ADVANCE_SERVICES_MAX) {
            names.insert(internal_server_name(service, "", here, domain));
            if let Some(ConfigEntryBody::Resolver(resolver)) = self
                .entry(Kind::ServiceResolver, service)
                .flatten()
                .as_deref()
                .map(|entry| &entry.body)
            {
                names.extend(
                    resolver
                        .subsets
                        .keys()
                        .map(|subset| internal_server_name(service, subset, here, domain)),
                );
            }
            let peers = self.catalog.exported_to(service).unwrap_or_default();
            names.extend(
                peers
                    .iter()
                    .map(|peer| external_server_name(service, peer, domain)),
            );
        }
        let others = self
            .catalog
            .catalog
            .datacenters()
            .into_iter()
            .filter(|name| !name.eq_ignore_ascii_case(here));
        // The `default` namespace gets a separate route, so that it has separate statistics.
        for name in others {
            names.insert(internal_server_name("*", "", &name, domain));
            names.insert(format!("*.{name}.internal.{domain}"));
        }
        for KnownPeer {
            local_cluster_name,
            trust_domain,
            ..
        } in self.peers.iter().flatten()
        {
            names.insert(external_server_name("*", local_cluster_name, trust_domain));
            names.insert(format!(
                "*.default.{local_cluster_name}.external.{trust_domain}"
            ));
        }
        names.iter().map(|name| name.to_ascii_lowercase()).collect()
    }

    /// Returns the plan for routing requests from `peer` to `service` at the gateway. Returns `Some(None)` if the
    /// gateway does not route these requests, and `None` if data is still missing.
    fn routed_export(&self, service: &str, peer: &str) -> Option<Option<RoutedExportPlan>> {
        let mut consumers = self.catalog.exported_to(service)?.into_iter();
        let Some(peer) = consumers.find(|consumer| consumer.eq_ignore_ascii_case(peer)) else {
            return Some(None);
        };
        let protocol = service_protocol(service, &mut |kind, name| self.entry(kind, name))?;
        let mut is_known = true;
        let is_routed = is_routed(service, &protocol, &mut |kind, name| {
            let entry = self.entry(kind, name);
            is_known &= entry.is_some();
            entry.flatten()
        });
        is_known.then(|| {
            is_routed.then(|| RoutedExportPlan {
                upstream: format!("{service} for {peer}").into(),
                peer,
            })
        })
    }

    /// Returns the route for a server name, or `None` if data is still missing.
    fn route(&self, server_name: &str) -> Option<PassthroughRoutePlan> {
        let of_peers = self.peers.iter().flatten();
        let mut of_peers = of_peers
            .filter_map(|peer| Some((CalledTarget::parse(server_name, &peer.trust_domain)?, peer)));
        let domain = self.domain.as_deref()?;
        let called =
            without_domain(server_name, domain).map(|_| CalledTarget::parse(server_name, domain));
        let (destination, endpoints) = match called {
            Some(Some(called)) => self.own_target(called),
            Some(None) => (server_name.into(), Some(EndpointSet::default())),
            None => match of_peers.next() {
                Some((called, peer)) => {
                    let endpoints = match called {
                        CalledTarget::Exported { .. } => self.resolved(&peer.gateways),
                        CalledTarget::Servers { .. } => self.resolved(&peer.servers),
                        // Internal service names are only valid inside the peer's own cluster.
                        CalledTarget::Service { .. } => Some(EndpointSet::default()),
                    };
                    let place = ClusterPlace::Peer(peer.name.clone());
                    (called.label(&place), endpoints)
                }
                None if self.peers.is_none() => {
                    self.note_unknown("the peerings".to_owned());
                    return None;
                }
                None => (server_name.into(), Some(EndpointSet::default())),
            },
        };
        let routed = match called.flatten() {
            Some(CalledTarget::Exported { service, peer }) => {
                self.routed_export(&service.key(), peer)?
            }
            _ => None,
        };
        Some(PassthroughRoutePlan {
            routed,
            server_name: server_name.into(),
            destination,
            endpoints: endpoints?,
        })
    }

    /// Returns the label and endpoints for a name in the local trust domain, which is shared by all datacenters of this
    /// cluster.
    fn own_target(&self, called: CalledTarget<'_>) -> (Arc<str>, FoundEndpoints) {
        let here = &self.catalog.config.datacenter;
        let endpoints = match called {
            CalledTarget::Service { datacenter, .. } | CalledTarget::Servers { datacenter }
                if !datacenter.eq_ignore_ascii_case(here) =>
            {
                let place = ClusterPlace::Datacenter(datacenter.to_owned());
                return (called.label(&place), self.gateways(datacenter, &place));
            }
            CalledTarget::Service { name, .. } => {
                let target = self.target(name);
                target.and_then(|target| self.instances(&target))
            }
            CalledTarget::Exported { service, peer } => {
                self.exported_instances(&service.key(), peer)
            }
            CalledTarget::Servers { .. } => self.servers(),
        };
        (called.label(&ClusterPlace::Local), endpoints)
    }

    /// Returns the instances of `service`, or an empty set if the service is not exported to `peer`.
    fn exported_instances(&self, service: &str, peer: &str) -> FoundEndpoints {
        let consumers = self.catalog.exported_to(service);
        if consumers.is_none() {
            self.note_unknown("the exported services".to_owned());
        }
        let mut consumers = consumers?.into_iter();
        if consumers.any(|consumer| consumer.eq_ignore_ascii_case(peer)) {
            self.instances(&whole_service(service))
        } else {
            Some(EndpointSet::default())
        }
    }

    /// Returns the service or subset that `name` identifies, or `None` if the resolver has not been loaded yet.
    fn target(&self, name: ServiceName<'_>) -> Option<DiscoveryTarget> {
        let Some((subset, service)) = name.name().split_once('.') else {
            return Some(whole_service(&name.key()));
        };
        let service = &name.sibling(service).key();
        let entry = self.entry(Kind::ServiceResolver, service)?;
        let subsets = match entry.as_deref().map(|entry| &entry.body) {
            Some(ConfigEntryBody::Resolver(resolver)) => Some(&resolver.subsets),
            _ => None,
        };
        let mut subsets = subsets.into_iter().flatten();
        let found = subsets.find(|(known, _)| known.eq_ignore_ascii_case(subset));
        let Some((subset, definition)) = found else {
            // No subset matches, so the dot is part of the service name.
            return Some(whole_service(&name.key()));
        };
        let mut target = whole_service(service);
        target.subset.clone_from(subset);
        target.filter.clone_from(&definition.filter);
        target.only_passing = definition.only_passing;
        Some(target)
    }

    /// Returns the healthy proxies of a service in this datacenter. For a service outside the mesh, returns its
    /// terminating gateways.
    fn instances(&self, target: &DiscoveryTarget) -> FoundEndpoints {
        let service = &target.service;
        let topic = ViewTopic::connect(service);
        let found = self.catalog.catalog.read(&topic, |reader| {
            let applications = reader.service_instance_set(service);
            let context = EvaluationContext::Applications(&applications.rows);
            let evaluate = proxy::candidates(target, proxy::LocalProxies::NONE);
            let (index, endpoints) = self.catalog.instances.endpoints(
                &reader,
                target,
                EndpointUse::MeshGateway,
                &context,
                &|row| {
                    let mut endpoint = evaluate(row)?.endpoint;
                    endpoint.plan.instance = label(row, &applications.rows).map(Arc::from);
                    Some(proxy::EndpointCandidate {
                        endpoint,
                        is_last_resort: false,
                    })
                },
            );
            (index.max(applications.index.get()), endpoints.all())
        });
        if found.is_none() {
            self.note_unknown(format!("the instances of {service}"));
        }
        let (index, endpoints) = found?;
        self.note_index(index);
        Some(endpoints)
    }

    /// Returns the peering addresses of this datacenter's healthy servers.
    fn servers(&self) -> FoundEndpoints {
        let topic = ViewTopic::service(SERVERS);
        let found = self.catalog.catalog.read(&topic, |reader| {
            let servers = reader.health_service(SERVERS).rows;
            let addresses = servers.iter().filter(|row| is_healthy(row)).map(|row| {
                let port = row.service.meta.get(PEERING_PORT_META);
                let port = port.and_then(|port| port.parse().ok());
                let ip = row.node.address.parse().ok()?;
                Some(SocketAddr::new(ip, port.unwrap_or(PEERING_PORT)).to_string())
            });
            addresses.flatten().collect::<Vec<_>>()
        });
        if found.is_none() {
            self.note_unknown("the servers".to_owned());
        }
        self.resolved(&found?)
    }

    /// Returns the healthy mesh gateways of another datacenter, or an empty set if the datacenter does not exist.
    fn gateways(&self, datacenter: &str, place: &ClusterPlace) -> FoundEndpoints {
        if !self.catalog.catalog.knows_datacenter(datacenter) {
            return Some(EndpointSet::default());
        }
        let addresses = self.gateway_addresses(place);
        if addresses.is_none() {
            self.note_unknown(format!("the mesh gateways of datacenter {datacenter}"));
        }
        self.resolved(&addresses?)
    }

    /// Returns the WAN addresses of the healthy mesh gateways in `place`, as `host:port`.
    fn gateway_addresses(&self, place: &ClusterPlace) -> Option<Vec<String>> {
        let catalog = &self.catalog.catalog;
        let names = catalog.read_in(place, ViewTopic::Services, |reader| {
            let rows = reader.all_instances().rows.into_iter();
            let gateways = rows.filter(|row| row.service.kind == MESH_GATEWAY);
            let names = gateways.map(|row| row.service.name.clone());
            names.collect::<BTreeSet<String>>()
        });
        let mut addresses = Vec::new();
        for name in names? {
            let found = catalog.read_in(place, ViewTopic::service(&name), |reader| {
                let rows = reader.health_service(&name).rows;
                let healthy = rows.iter().filter(|row| is_healthy(row));
                healthy.map(wan_address).collect::<Vec<_>>()
            });
            addresses.extend(found?);
        }
        Some(addresses)
    }

    /// Resolves `host:port` addresses to endpoints. Returns `None` if there are no endpoints yet and a lookup is still
    /// pending.
    fn resolved(&self, addresses: &[String]) -> FoundEndpoints {
        let mut found = BTreeSet::new();
        let mut is_waiting = false;
        for address in addresses {
            if let Ok(address) = address.parse::<SocketAddr>() {
                found.insert(address);
                continue;
            }
            let Some((host, port)) = address.rsplit_once(':') else {
                continue;
            };
            let Ok(port) = port.parse::<u16>() else {
                continue;
            };
            match self.hostnames.find(host) {
                Some(known) => {
                    let ips = known.addresses.iter();
                    found.extend(ips.map(|ip| SocketAddr::new(*ip, port)));
                }
                None => is_waiting = true,
            }
        }
        if found.is_empty() && is_waiting {
            return None;
        }
        let others = found.into_iter();
        let others = others.filter(|address| !self.own_ports.contains(address));
        Some(others.map(EndpointPlan::at).collect())
    }

    /// Reads a config entry. Returns `None` if it has not been loaded yet, and `Some(None)` if it does not exist.
    fn entry(&self, kind: Kind, name: &str) -> Option<Option<Arc<ParsedConfigEntry>>> {
        let found = self.catalog.entry(kind, name);
        if found.is_none() {
            self.note_unknown(format!("{kind} {name}"));
        }
        let (index, entry) = found?;
        self.note_index(index);
        Some(entry)
    }

    fn note_index(&self, index: u64) {
        self.index.set(self.index.get().max(index));
    }

    fn note_unknown(&self, what: String) {
        self.unknown.borrow_mut().insert(what);
    }
}

fn whole_service(name: &str) -> DiscoveryTarget {
    DiscoveryTarget {
        service: name.to_owned(),
        ..DiscoveryTarget::default()
    }
}

fn is_healthy(row: &InstanceHealth<'_>) -> bool {
    !row.checks.iter().any(|check| check.status == "critical")
}

/// Returns the address at which other clusters reach a gateway.
fn wan_address(row: &InstanceHealth<'_>) -> String {
    let node = row.node;
    let service = row.service;
    let own = match service.address.as_str() {
        "" => node.address.as_str(),
        own => own,
    };
    let wan = service.tagged_addresses.get(WAN);
    let (host, port) = match wan.filter(|wan| !wan.address.is_empty()) {
        Some(wan) if wan.port != 0 => (wan.address.as_str(), wan.port),
        Some(wan) => (wan.address.as_str(), service.port),
        None => (own, service.port),
    };
    if host.contains(':') {
        format!("[{host}]:{port}")
    } else {
        format!("{host}:{port}")
    }
}

/// Strips the trust domain from a server name. Returns `None` if the name is not in `domain`.
fn without_domain<'a>(server_name: &'a str, domain: &str) -> Option<&'a str> {
    server_name.strip_suffix(domain)?.strip_suffix('.')
}

/// Returns the label of the application instance behind a proxy. Returns `None` for a terminating gateway, which is not
/// an instance of the service.
fn label(proxy: &InstanceHealth<'_>, applications: &InstanceSet) -> Option<String> {
    let node = &proxy.node.name;
    if is_gateway(proxy) {
        return None;
    }
    if proxy.service.kind != CONNECT_PROXY {
        return Some(instance_label(node, &proxy.service.id));
    }
    let registration = ProxyRegistration::from_service(proxy.service);
    let named = registration.map(|registration| registration.destination_id);
    let named = named.ok().filter(|id| !id.is_empty());
    // The destination ID is optional and defaults to the application instance on the same node.
    let id = named.or_else(|| application_id(applications, node))?;
    Some(instance_label(node, &id))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn server_name_is_parsed_into_destination() {
        let service = |key, datacenter| {
            Some(CalledTarget::Service {
                name: ServiceName::parse(key),
                datacenter,
            })
        };
        let exported = |key, peer| {
            Some(CalledTarget::Exported {
                service: ServiceName::parse(key),
                peer,
            })
        };
        for (name, expected) in [
            ("db.default.dc1.internal", service("db", "dc1")),
            ("v1.db.default.dc2.internal", service("v1.db", "dc2")),
            ("db.default.default.west.external", exported("db", "west")),
            (
                "server.dc1.peering",
                Some(CalledTarget::Servers { datacenter: "dc1" }),
            ),
            ("v1.db.shop.dc1.internal", service("shop/v1.db", "dc1")),
            ("db.shop.default.west.external", exported("shop/db", "west")),
            ("*.dc2.internal", service("*/*", "dc2")),
            ("*.default.west.external", exported("*/*", "west")),
            ("db.default.other.west.external", None),
            ("db.default.dc1", None),
            ("dc1.peering", None),
            ("", None),
        ] {
            let name = format!("{name}.1.consul");
            assert_eq!(CalledTarget::parse(&name, "1.consul"), expected, "{name}");
        }
        for (name, domain, expected) in [
            ("db.1.consul", "1.consul", Some("db")),
            ("db.11.consul", "1.consul", None),
            ("1.consul", "1.consul", None),
        ] {
            assert_eq!(without_domain(name, domain), expected, "{name}");
        }
    }
}
