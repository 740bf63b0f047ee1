//! Reads the data that proxies need about other clusters: the services of peers and other datacenters, and their mesh
//! gateways.
//!
//! Also determines which peers may call a service and which peer roots are trusted. [`crate::chain::remote_cluster`]
//! decides how to connect to a target.

use std::collections::{BTreeMap, BTreeSet};
use std::net::Ipv4Addr;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use serde_json::{Value, json};
use weft_catalog::config_entry::{ConfigEntryBody, Kind};
use weft_catalog::exported_routes::{is_routed_service_available, resolver_targets};
use weft_catalog::mesh::registration::ProxyRegistration;
use weft_catalog::mesh::{imported_address, is_wildcard, stands_for};
use weft_catalog::peering::instance_label;
use weft_catalog::view::ViewTopic;
use weft_catalog::{InstanceHealth, InstanceSet, StateReader};
use weft_identity::ca::TrustDomain;
use weft_proto::v1::{self, PeeringStage};
use weft_proxy::plan::EndpointPlan;
use weft_proxy::plan::{MeshTrust, PeerTrustPlan};

use super::{CatalogInputReader, cut_offs, with_entry_problems};
use crate::chain::cluster_place::{CalledPeer, ClusterGateways, ClusterPlace, GatewayMode};
use crate::chain::entries::{is_http, service_protocol};
use crate::chain::locality::KnownEndpoints;
use crate::chain::located_endpoints::{LocatedEndpoint, LocatedEndpoints};
use crate::chain::peer::{follow_into_peers, resolve_in_peer};
use crate::chain::remote_cluster::unreachable_chain;
use crate::chain::resolver;
use crate::chain::resolver::{DiscoveryChain, DiscoveryTarget};
use crate::compile::proxy;
use crate::compile::proxy::ChainKey;
use crate::inputs::followed_instances::{EndpointUse, EvaluationContext, application_id};
use crate::problem::ProxyProblem;

/// Service kind of mesh gateways.
const MESH_GATEWAY: &str = "mesh-gateway";
/// Service name under which the servers are registered. This service is never exported.
const SERVERS: &str = "consul";
/// The field that names the peer of an upstream.
const DESTINATION_PEER: &str = "DestinationPeer";
/// Name of the tagged address for callers in other clusters.
const WAN: &str = "wan";
/// Placeholder address and port for an instance that is only reachable through mesh gateways.
const BEHIND_GATEWAY: (&str, u32) = ("0.0.0.0", 1);

impl CatalogInputReader {
    /// Returns all peerings that are not deleted or terminated, or `None` if they have not been loaded yet.
    pub(super) fn peerings(&self) -> Option<Vec<Arc<v1::Peering>>> {
        let read = |reader: StateReader<'_>| {
            let rows = reader.peerings().rows.into_iter().cloned();
            let has_ended = |row: &Arc<v1::Peering>| {
                matches!(
                    row.stage(),
                    PeeringStage::Deleting | PeeringStage::Terminated
                )
            };
            rows.filter(|row| !has_ended(row)).collect()
        };
        let topic = ViewTopic::Peerings;
        self.catalog
            .optionally(|catalog| catalog.read(&topic, read))
    }

    /// Returns an upstream for each imported service, by virtual address, or `None` if the data has not been loaded
    /// yet. Services with colliding addresses are omitted, so that traffic never reaches the wrong service.
    pub(super) fn imported_upstreams(&self) -> Option<BTreeMap<IpAddr, Value>> {
        let mut upstreams = BTreeMap::new();
        let mut shared = Vec::new();
        for peering in self.peerings()? {
            let names = self.catalog.read(
                &ViewTopic::of_peer(&peering.name, ViewTopic::Services),
                |reader| {
                    // Strip the sidecar suffix, because the import may contain only a service's proxies.
                    let names = reader.services().rows.into_keys();
                    names
                        .map(|name| name.trim_end_matches("-sidecar-proxy").to_ascii_lowercase())
                        .collect::<BTreeSet<_>>()
                },
            )?;
            for name in names {
                let address = IpAddr::from(imported_address(&peering.name, &name));
                let upstream = json!({"DestinationName": name, "DestinationPeer": peering.name, "LocalBindAddress": address});
                shared.extend(upstreams.insert(address, upstream).map(|_| address));
            }
        }
        upstreams.retain(|address, _| !shared.contains(address));
        Some(upstreams)
    }

    /// Looks up a peering. Returns `None` if the peerings have not been loaded yet, and `Some(None)` if it does not
    /// exist.
    fn peering(&self, name: &str) -> Option<Option<Arc<v1::Peering>>> {
        let mut peerings = self.peerings()?.into_iter();
        Some(peerings.find(|row| row.name.eq_ignore_ascii_case(name)))
    }

    /// Returns the trusted roots of all peers, or `None` if the peerings have not been loaded yet.
    pub(crate) fn peer_trusts(&self) -> Option<Vec<Arc<PeerTrustPlan>>> {
        let mut peerings = self.peerings()?;
        // If two peers claim the same trust domain, the older peering wins.
        peerings.sort_by_key(|row| row.create_index);
        let trusts = peerings.into_iter().filter_map(|row| {
            let domain = TrustDomain::parse(&row.trust_domain).ok()?;
            let trust = MeshTrust {
                domain,
                roots: row.roots.clone(),
                cut_offs: cut_offs(&row.cut_offs),
            };
            (!row.roots.is_empty()).then(|| {
                Arc::new(PeerTrustPlan {
                    name: row.name.as_str().into(),
                    trust: Arc::new(trust),
                })
            })
        });
        Some(trusts.collect())
    }

    /// Returns the sorted names of the peers to which `service` is exported, or `None` if the data has not been loaded
    /// yet.
    pub(crate) fn exported_to(&self, service: &str) -> Option<Vec<Arc<str>>> {
        let peerings = self.peerings()?;
        if peerings.is_empty() || service.eq_ignore_ascii_case(SERVERS) {
            return Some(Vec::new());
        }
        let leading = self.services_routing_to(service);
        let topic = ViewTopic::config_kind(Kind::ExportedServices);
        let matches_service = |name: &str| {
            stands_for(name, service) || leading.iter().any(|other| stands_for(name, other))
        };
        let read = |reader: StateReader<'_>| {
            let services = reader
                .exported_services()
                .filter(|one| matches_service(&one.name));
            let consumers = services.flat_map(|one| &one.consumers);
            let names = consumers.map(|consumer| consumer.peer.to_ascii_lowercase());
            names.collect::<BTreeSet<_>>()
        };
        let consumers = self
            .catalog
            .optionally(|catalog| catalog.read(&topic, read))?;
        let names = peerings.iter().map(|row| row.name.as_str());
        let names = names.filter(|name| consumers.contains(&name.to_ascii_lowercase()));
        Some(names.map(Arc::from).collect())
    }

    /// Returns the lowercase names of the TCP services that redirect or fail over to `service`. Peers follow these
    /// redirects and failovers themselves.
    fn services_routing_to(&self, service: &str) -> BTreeSet<String> {
        let read = |reader: StateReader<'_>| {
            let entry = &mut |kind, name: &str| reader.config_entry(kind, name).rows.cloned();
            let names = reader
                .config_entries(Kind::ServiceResolver)
                .rows
                .into_iter()
                .map(|entry| entry.name.to_ascii_lowercase());
            let leads = |name: &String| {
                resolver_targets(name, entry)
                    .iter()
                    .any(|target| target.eq_ignore_ascii_case(service))
            };
            names.filter(leads).collect::<BTreeSet<_>>()
        };
        let topic = ViewTopic::config_kind(Kind::ServiceResolver);
        let leading = self
            .catalog
            .optionally(|catalog| catalog.read(&topic, read))
            .unwrap_or_default();
        let protocol =
            || service_protocol(service, &mut |kind, name| Some(self.entry(kind, name)?.1));
        if !leading.is_empty() && protocol().is_some_and(|protocol| !is_http(&protocol)) {
            leading
        } else {
            BTreeSet::new()
        }
    }

    /// Returns lowercase `(service, peer)` pairs for all exports that do not use a wildcard, or `None` if they have not
    /// been loaded yet.
    pub(crate) fn named_exports(&self) -> Option<BTreeSet<(String, String)>> {
        let topic = ViewTopic::config_kind(Kind::ExportedServices);
        let read = |reader: StateReader<'_>| {
            let mut names = BTreeSet::new();
            for service in reader
                .exported_services()
                .filter(|one| !is_wildcard(&one.name))
            {
                let name = service.name.to_ascii_lowercase();
                let consumers = service.consumers.iter();
                let peers = consumers.map(|consumer| consumer.peer.to_ascii_lowercase());
                names.extend(peers.map(|peer| (name.clone(), peer)));
            }
            names
        };
        self.catalog
            .optionally(|catalog| catalog.read(&topic, read))
    }

    /// Resolves the chain of an upstream in another cluster.
    pub(super) fn remote_chain(
        &self,
        service: &str,
        key: &ChainKey,
        index: &mut u64,
    ) -> DiscoveryChain {
        let is_known = match &key.place {
            ClusterPlace::Local => true,
            ClusterPlace::Peer(peer) => match self.peering(peer) {
                None => return DiscoveryChain::default(),
                Some(row) => row.is_some(),
            },
            ClusterPlace::Datacenter(datacenter) => self.catalog.knows_datacenter(datacenter),
        };
        if let Some(problem) = key.place.unknown_problem().filter(|_| !is_known) {
            return unreachable_chain(problem);
        }
        if !key.instance.is_empty() {
            let what = format!(
                "the instance {:?} cannot be selected in another cluster",
                key.instance
            );
            return unreachable_chain(ProxyProblem::new("proxy.upstream_instance", what));
        }
        if !key.port.is_empty() {
            let what = format!(
                "the port {:?} cannot be called in another cluster",
                key.port
            );
            return unreachable_chain(ProxyProblem::new("proxy.upstream_port", what));
        }
        let chain = match &key.place {
            ClusterPlace::Peer(peer) => self.chain_in_peer(peer, service, &key.protocol, index),
            ClusterPlace::Datacenter(datacenter) => {
                let own = self.config.datacenter.as_str();
                let mut fetch = |kind: Kind, name: &str| {
                    let (at, entry) = self.entry(kind, name)?;
                    *index = (*index).max(at);
                    Some(entry)
                };
                // Config entries are the same in all datacenters.
                let chain = with_entry_problems(&mut fetch, |fetch| {
                    resolver::resolve_at(service, &key.protocol, datacenter, own, fetch)
                });
                Some(self.with_peer_targets(chain, index))
            }
            ClusterPlace::Local => None,
        };
        DiscoveryChain {
            is_of_default_port: true,
            ..chain.unwrap_or_default()
        }
    }

    /// Resolves the chain of a peer's service from the peer's config entries. Returns `None` if the peering is unknown.
    fn chain_in_peer(
        &self,
        peer: &str,
        service: &str,
        protocol: &str,
        index: &mut u64,
    ) -> Option<DiscoveryChain> {
        let row = self.peering(peer)??;
        let place = ClusterPlace::Peer(peer.to_owned());
        let mut fetch = |kind: Kind, name: &str| {
            let topic = ViewTopic::config_entry(kind, name);
            self.catalog.read_in(&place, topic, |reader| {
                let answer = reader.config_entry(kind, name);
                *index = (*index).max(answer.index.get());
                answer.rows.cloned()
            })
        };
        Some(resolve_in_peer(
            service,
            protocol,
            peer,
            &row.peer_datacenter,
            &mut fetch,
        ))
    }

    /// Expands the peered targets in a local chain according to each peer's own redirects and failover.
    pub(crate) fn with_peer_targets(
        &self,
        mut chain: DiscoveryChain,
        index: &mut u64,
    ) -> DiscoveryChain {
        follow_into_peers(&mut chain, &mut |peer, service| {
            self.chain_in_peer(peer, service, "tcp", index)
        });
        chain
    }

    /// Returns the protocol that a peer has configured for its service, or `None` if it is unknown.
    pub(super) fn protocol_in_peer(&self, peer: &str, service: &str) -> Option<String> {
        let place = ClusterPlace::Peer(peer.to_ascii_lowercase());
        let topic = ViewTopic::config_entry(Kind::ServiceDefaults, service);
        let read = self.catalog.read_in(&place, topic, |reader| {
            let entry = reader.config_entry(Kind::ServiceDefaults, service).rows;
            match entry.map(|entry| &entry.body) {
                Some(ConfigEntryBody::ServiceDefaults(defaults)) => defaults.protocol.clone(),
                _ => String::new(),
            }
        });
        read.filter(|protocol| !protocol.is_empty())
    }

    /// Sets the protocol of each peered upstream to the protocol configured by the peer, unless the registration
    /// specifies a protocol.
    pub(super) fn with_peer_protocols(&self, mut service: v1::Service) -> v1::Service {
        if !service.proxy_json.contains(DESTINATION_PEER) {
            return service;
        }
        let proxy = serde_json::from_str(&service.proxy_json);
        let mut proxy: Value = proxy.unwrap_or_default();
        let upstreams = proxy["Upstreams"].as_array_mut();
        for upstream in upstreams.into_iter().flatten() {
            let peer = upstream[DESTINATION_PEER].as_str().unwrap_or_default();
            let name = upstream["DestinationName"].as_str().unwrap_or_default();
            let is_set = !upstream["Config"]["protocol"].is_null();
            if peer.is_empty() || is_set {
                continue;
            }
            if let Some(protocol) = self.protocol_in_peer(peer, name) {
                upstream["Config"]["protocol"] = protocol.into();
            }
        }
        service.proxy_json = proxy.to_string();
        service
    }

    /// Returns the catalog index and the endpoints of a target in another cluster, or `None` if they have not been
    /// loaded yet.
    pub(super) fn remote_endpoints(
        &self,
        target: &DiscoveryTarget,
    ) -> Option<(u64, KnownEndpoints)> {
        let (peer, datacenter) = match &target.place {
            ClusterPlace::Peer(peer) => (self.peering(peer)?, None),
            ClusterPlace::Datacenter(name) => (None, Some(name)),
            ClusterPlace::Local => return None,
        };
        let is_known = match datacenter {
            Some(name) => self.catalog.knows_datacenter(name),
            None => peer.is_some(),
        };
        if let Some(problem) = target.place.unknown_problem().filter(|_| !is_known) {
            let problem = ProxyProblem::new("proxy.resolver_datacenter", problem.detail);
            return Some((0, KnownEndpoints::without(problem)));
        }
        let service = target.service.as_str();
        let topic = ViewTopic::connect(service);
        let (index, endpoints) = self.catalog.read_in(&target.place, topic, |reader| {
            let applications = reader.service_instance_set(service).rows;
            let context = EvaluationContext::Applications(&applications);
            self.instances
                .endpoints(&reader, target, EndpointUse::Caller, &context, &|row| {
                    let endpoint = remote_instance(target, row, &applications)?;
                    Some(proxy::EndpointCandidate {
                        endpoint,
                        is_last_resort: false,
                    })
                })
        })?;
        let mut known = KnownEndpoints {
            endpoints,
            ..KnownEndpoints::default()
        };
        let Some(row) = peer else {
            // Return index 0, because the other datacenter has its own Raft log and its indexes are not comparable.
            return Some((0, known));
        };
        let name = row.name.as_str();
        let topic = ViewTopic::config_entry(Kind::ServiceDefaults, service);
        let defaults = self.catalog.read_in(&target.place, topic, |reader| {
            reader
                .config_entry(Kind::ServiceDefaults, service)
                .rows
                .cloned()
        })?;
        if let Some(is_available) = defaults
            .and_then(|entry| is_routed_service_available(&entry, !known.endpoints.is_empty()))
        {
            known.is_routed = true;
            // Use a single unlabeled placeholder endpoint, which is later replaced by the gateways.
            let plan = EndpointPlan {
                address: (Ipv4Addr::UNSPECIFIED, 0).into(),
                weight: 1,
                local_proxy_id: None,
                instance: None,
                is_plaintext: false,
            };
            known.endpoints =
                LocatedEndpoints::from_iter(is_available.then_some(LocatedEndpoint {
                    plan,
                    locality: None,
                }));
        }
        if known.endpoints.is_empty() && self.protocol_in_peer(name, service).is_none() {
            let what = format!(
                "peer {name} does not export {service} to this cluster: add it to its exported-services entry there"
            );
            known
                .faults
                .push(ProxyProblem::new("proxy.not_imported", what));
        }
        known.gateways.remote = row
            .gateways
            .iter()
            .filter_map(|at| at.parse().ok())
            .collect();
        if known.gateways.remote.is_empty() {
            let what = if row.gateways.is_empty() {
                format!("peer {name} has no healthy mesh gateway")
            } else {
                format!(
                    "the mesh gateways of peer {name} have host names: set IP addresses as their wan addresses"
                )
            };
            known
                .faults
                .push(ProxyProblem::new("proxy.no_mesh_gateway", what));
        }
        // The peer's gateways identify this cluster by a name that the peer only sends when it first connects.
        let has_connected = !row.name_there.is_empty();
        known.peer = TrustDomain::parse(&row.trust_domain)
            .ok()
            .filter(|_| has_connected)
            .map(|domain| CalledPeer {
                domain,
                datacenter: row.peer_datacenter.clone(),
                local_cluster_name: row.name_there.clone(),
            });
        Some((index, known))
    }

    /// Adds the local and remote-datacenter mesh gateways needed to reach `target`. Peer gateways are added elsewhere.
    /// `modes` lists the gateway modes of all upstreams. Returns `false` if the remote datacenter's gateways have not
    /// been loaded yet, in which case its instances are unreachable.
    pub(crate) fn add_gateways(
        &self,
        known: &mut KnownEndpoints,
        target: &DiscoveryTarget,
        modes: &[Option<GatewayMode>],
    ) -> bool {
        let place = &target.place;
        let ClusterGateways {
            own,
            remote,
            default_mode,
        } = &mut known.gateways;
        if *place != ClusterPlace::Local && modes.contains(&None) {
            // Local `service-defaults` do not apply to a service in a peered cluster.
            let called = match place {
                ClusterPlace::Datacenter(_) => {
                    self.gateway_mode(Kind::ServiceDefaults, &target.service)
                }
                _ => Some(String::new()),
            };
            let Some((called, global)) =
                called.zip(self.gateway_mode(Kind::ProxyDefaults, "global"))
            else {
                return false;
            };
            *default_mode = GatewayMode::parse(&called)
                .or_else(|| GatewayMode::parse(&global))
                .unwrap_or_default();
        }
        let modes: Vec<_> = modes
            .iter()
            .map(|mode| mode.unwrap_or(*default_mode))
            .collect();
        if *place != ClusterPlace::Local && modes.contains(&GatewayMode::Local) {
            let local = &ClusterPlace::Local;
            let found = self.catalog.optionally(|_| self.mesh_gateways(local));
            *own = found.unwrap_or_default();
        }
        let is_routed = modes.iter().any(|mode| *mode != GatewayMode::Direct);
        if !matches!(place, ClusterPlace::Datacenter(_)) || !is_routed || !known.faults.is_empty() {
            return true;
        }
        let found = self.mesh_gateways(place);
        let is_known = found.is_some();
        *remote = found.unwrap_or_default();
        is_known
    }

    /// Returns the `MeshGateway.Mode` of a config entry, or an empty string if it is unset. Returns `None` if the entry
    /// has not been loaded yet.
    pub(super) fn gateway_mode(&self, kind: Kind, name: &str) -> Option<String> {
        let (_, entry) = self.entry(kind, name)?;
        Some(match entry.as_deref().map(|entry| &entry.body) {
            Some(ConfigEntryBody::ServiceDefaults(defaults)) => defaults.mesh_gateway.mode.clone(),
            Some(ConfigEntryBody::ProxyDefaults(defaults)) => defaults.mesh_gateway.mode.clone(),
            _ => String::new(),
        })
    }

    /// Returns the addresses at which local callers reach the healthy mesh gateways of a cluster, or `None` if they
    /// have not been loaded yet.
    fn mesh_gateways(&self, place: &ClusterPlace) -> Option<Vec<SocketAddr>> {
        let topic = ViewTopic::Services;
        let names = self.catalog.read_in(place, topic, |reader| {
            let instances = reader.all_instances().rows.into_iter();
            let gateways = instances.filter(|one| one.service.kind == MESH_GATEWAY);
            let names = gateways.map(|one| one.service.name.clone());
            names.collect::<BTreeSet<String>>()
        });
        let mut addresses = BTreeSet::new();
        for name in names? {
            let found = self
                .catalog
                .read_in(place, ViewTopic::service(&name), |reader| {
                    let instances = reader.health_service(&name).rows;
                    let healthy = instances.iter().filter(|row| {
                        let mut checks = row.checks.iter();
                        row.service.kind == MESH_GATEWAY
                            && !checks.any(|check| check.status == "critical")
                    });
                    let addresses = healthy.filter_map(|row| {
                        let (address, port) = match place {
                            ClusterPlace::Local => own_address(row),
                            _ => wan_address(row),
                        };
                        socket_address(&address, port)
                    });
                    addresses.collect::<Vec<_>>()
                });
            addresses.extend(found?);
        }
        Some(addresses.into_iter().collect())
    }
}

/// Builds the labeled endpoint for an instance in another cluster. Returns `None` if the instance must not receive
/// traffic.
fn remote_instance(
    target: &DiscoveryTarget,
    row: &InstanceHealth<'_>,
    applications: &InstanceSet,
) -> Option<LocatedEndpoint> {
    let (mut address, mut port) = wan_address(row);
    if matches!(target.place, ClusterPlace::Peer(_)) {
        // Server names for peered services contain no subset, so the peer's terminating gateway cannot select a subset.
        if proxy::is_gateway(row) && !target.subset.is_empty() {
            return None;
        }
        // A peered instance is only reached through gateways, so its real address does not need to be valid here.
        address = BEHIND_GATEWAY.0.to_owned();
        port = BEHIND_GATEWAY.1;
    }
    let service = Arc::new(v1::Service {
        address,
        port,
        ..v1::Service::clone(row.service)
    });
    let row = InstanceHealth {
        service: &service,
        node: row.node,
        checks: row.checks.clone(),
    };
    let found = proxy::endpoints(
        target,
        std::slice::from_ref(&row),
        proxy::LocalProxies::NONE,
    )
    .pop();
    let mut found = found?;
    let application = ProxyRegistration::from_service(&service).ok();
    let id = match application {
        None => service.id.clone(),
        // The destination ID is optional and defaults to the application instance on the same node.
        Some(proxy) if proxy.destination_id.is_empty() => {
            application_id(applications, &row.node.name).unwrap_or(proxy.destination_name)
        }
        Some(proxy) => proxy.destination_id,
    };
    found.plan.instance = Some(instance_label(&row.node.name, &id).into());
    Some(found)
}

fn own_address(row: &InstanceHealth<'_>) -> (String, u32) {
    let address = match row.service.address.as_str() {
        "" => &row.node.address,
        _ => &row.service.address,
    };
    (address.clone(), row.service.port)
}

/// Returns the address for callers in other clusters. Prefers the tagged WAN address, then the instance's address, then
/// the node's address.
fn wan_address(row: &InstanceHealth<'_>) -> (String, u32) {
    let node = row.node;
    let service = row.service;
    let tagged = service.tagged_addresses.get(WAN);
    let tagged = tagged.filter(|wan| !wan.address.is_empty());
    if let Some(wan) = tagged {
        let port = if wan.port == 0 {
            service.port
        } else {
            wan.port
        };
        return (wan.address.clone(), port);
    }
    match node.tagged_addresses.get(WAN) {
        Some(wan) if service.address.is_empty() => (wan.clone(), service.port),
        _ => own_address(row),
    }
}

fn socket_address(address: &str, port: u32) -> Option<SocketAddr> {
    let port = u16::try_from(port).ok().filter(|port| *port != 0)?;
    Some(SocketAddr::new(address.parse::<IpAddr>().ok()?, port))
}
