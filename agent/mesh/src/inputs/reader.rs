//! Reads the inputs for this node's proxy plans: registrations merged with config entries, discovery chains, endpoints,
//! intentions and CA roots.
//!
//! Also tracks which inputs have not been confirmed by a server. Plans are compiled elsewhere.

mod pods;
mod remote;
#[cfg(test)]
mod tests;

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;

use serde_json::{Map, Value, json};
use weft_catalog::config_entry::authorization::{ExtAuthz, SIDECARS};
use weft_catalog::config_entry::form::same_name;
use weft_catalog::config_entry::{Kind, ParsedConfigEntry};
use weft_catalog::intention::{entry_names, is_in_audit_mode};
use weft_catalog::mesh::is_imported_address;
use weft_catalog::mesh::registration::ProxyRegistration;
use weft_catalog::mesh::{CONNECT_PROXY, is_transparent};
use weft_catalog::view::ViewTopic;
use weft_client::views::{intentions_before_namespaces, is_migration_placeholder};
use weft_identity::ca::{SpiffeId, TrustDomain};
use weft_proto::ids::UnixMillis;
use weft_proto::service_name::ServiceName;
use weft_proto::v1;
use weft_proxy::config::DestinationIntentions;
use weft_proxy::egress::{EgressPlan, is_virtual};
use weft_proxy::plan::MeshTrust;

use super::catalog_reader::CatalogReader;
use super::container_upstreams;
use super::followed_instances::{EndpointUse, EvaluationContext, FollowedInstances, PortSource};
use super::pod_addresses::{CallerPlace, PodRoutes};
use super::port_names::PortNames;
use super::virtual_upstreams::ADDRESSES_MAX;
use super::virtual_upstreams::RequestedVirtualAddresses;
use crate::central_config::CentralConfig;
use crate::chain::cluster_place::{ClusterPlace, GatewayMode};
use crate::chain::endpoint_budget::read_service_endpoints;
use crate::chain::entries::{ChainEntryReader, PROXY_DEFAULTS_ENTRY};
use crate::chain::locality::KnownEndpoints;
use crate::chain::resolver;
use crate::chain::resolver::{DiscoveryChain, DiscoveryTarget, NamedPorts};
use crate::compile::authorizers::{self, NO_LISTENER};
use crate::compile::opaque_settings::proxy_config;
use crate::compile::proxy::{ChainKey, DiscoveryChains, NodeContext, TargetEndpoints};
use crate::compile::{path_normalization, proxy, settings};
use crate::config::MeshConfig;
use crate::problem::ProxyProblem;

/// Name of the singleton `mesh` config entry.
const MESH_ENTRY: &str = "mesh";
/// Settings in a terminating gateway's registration that are inherited by each linked service.
const LINKED_SERVICE_SETTINGS: [&str; 15] = [
    "access_log_percent",
    "handshake_timeout_ms",
    "http2_max_streams",
    "local_connect_timeout_ms",
    "local_idle_timeout_ms",
    "local_keep_alive_timeout_ms",
    "local_request_timeout_ms",
    "max_inbound_connections",
    "max_request_headers_kb",
    "outage_timeout_ms",
    "tracing_ca",
    "tracing_endpoint",
    "tracing_headers",
    "tracing_percent",
    "tracing_protocol",
];

/// Catalog data for one reconciliation.
pub(crate) struct CatalogInputs {
    pub(crate) node: NodeContext,
    pub(crate) trust: Option<Arc<MeshTrust>>,
    pub(crate) index: u64,
    pub(crate) chains: DiscoveryChains,
    pub(crate) endpoints: TargetEndpoints,
    /// Problems with ineffective settings that apply to all proxies.
    pub(crate) problems: Vec<ProxyProblem>,
    /// Upstreams with endpoints that no server has confirmed since this agent started.
    pub(crate) unconfirmed_upstreams: BTreeSet<String>,
    /// Upstreams that depend on data that the servers have neither sent nor denied yet.
    pub(crate) pending_upstreams: BTreeSet<ChainKey>,
    /// True if any settings shared by all proxies are still pending.
    pub(crate) are_settings_pending: bool,
    /// True if no server has confirmed the CA roots since this agent started.
    pub(crate) is_trust_unconfirmed: bool,
    /// Policy for traffic to hosts outside the mesh. `None` if no proxy needs it or it has not been loaded yet.
    pub(crate) egress: Option<Arc<EgressPlan>>,
}

/// Reads the inputs of one node's proxies.
pub(crate) struct CatalogInputReader {
    pub(crate) catalog: CatalogReader,
    pub(crate) config: MeshConfig,
    pub(crate) pods: PodRoutes,
    pub(crate) port_names: PortNames,
    pub(crate) instances: FollowedInstances,
}

impl CatalogInputReader {
    /// Returns the registration merged with config entries.
    ///
    /// A transparent proxy also gets an upstream for each virtual address that its application has connected to.
    /// External proxies cannot report those addresses (`wanted` is `None`), so they get upstreams for all virtual
    /// addresses. For containers and pods, the destination port is preserved and an address remains mapped to its
    /// service.
    pub(crate) fn with_requested_upstreams(
        &self,
        service: &v1::Service,
        wanted: Option<&RequestedVirtualAddresses>,
        place: CallerPlace,
    ) -> v1::Service {
        let is_container = !matches!(place, CallerPlace::Host);
        let merged = self.with_central(service);
        if !is_transparent(&merged) {
            return merged;
        }
        let Some(wanted) = wanted else {
            return self.with_central(&with_upstreams(service, self.all_virtual_upstreams()));
        };
        let mut more = Vec::new();
        let mut imported = None;
        for (address, name) in wanted.addresses(&service.id) {
            if matches!(place, CallerPlace::Pod) && !is_virtual(address) {
                match self.pods.upstreams(address) {
                    Some(upstreams) => more.extend(upstreams),
                    None => wanted.set_service(&service.id, address, None),
                }
                continue;
            }
            if is_imported_address(address) {
                match imported
                    .get_or_insert_with(|| self.imported_upstreams())
                    .as_mut()
                    .map(|all| all.remove(&address))
                {
                    Some(None) => wanted.set_service(&service.id, address, None),
                    upstream => more.extend(upstream.flatten()),
                }
                continue;
            }
            let found = match &name {
                None => self.catalog.read(&ViewTopic::Address(address), |reader| {
                    reader.virtual_service(address).rows.map(str::to_owned)
                }),
                // Keep the existing mapping. Before cluster version 6, a service gets a new address when its last
                // instance is replaced, but applications keep using the address that they resolved earlier.
                Some(name) if is_container => Some(Some(name.clone())),
                // The name was resolved in an earlier reconciliation, so read only that service's view instead of the
                // view of all addresses.
                Some(name) => self.catalog.read(&ViewTopic::connect(name), |reader| {
                    let is_its = reader.virtual_address(name).rows.map(IpAddr::from);
                    (is_its == Some(address)).then(|| name.clone())
                }),
            };
            if let Some(found) = &found {
                wanted.set_service(&service.id, address, found.as_deref());
            }
            if let Some(name) = found.unwrap_or(name) {
                if is_container {
                    more.extend(self.container_upstreams(&name, address));
                } else {
                    more.push(json!({"DestinationName": name, "LocalBindAddress": address}));
                }
            }
        }
        if more.is_empty() {
            return merged;
        }
        self.with_central(&with_upstreams(service, more))
    }

    fn container_upstreams(&self, service: &str, address: IpAddr) -> Vec<Value> {
        let known = self.catalog.read(&ViewTopic::connect(service), |reader| {
            let instances =
                self.instances
                    .distinct_ports(&reader, service, PortSource::Applications);
            let instances: Vec<_> = instances.iter().map(Arc::as_ref).collect();
            container_upstreams::upstreams(service, address, &instances)
        });
        known.unwrap_or_else(|| container_upstreams::upstreams(service, address, &[]))
    }

    /// Returns an upstream for each service that has a virtual address.
    fn all_virtual_upstreams(&self) -> Vec<Value> {
        let names = self.catalog.read(&ViewTopic::Services, |reader| {
            [reader.mesh_services().rows, reader.outside_services().rows].concat()
        });
        let upstreams = names
            .into_iter()
            .flatten()
            .take(ADDRESSES_MAX)
            .filter_map(|name| {
                let address = self.catalog.read(&ViewTopic::connect(&name), |reader| {
                    reader.virtual_address(&name).rows
                })??;
                Some(json!({"DestinationName": name, "LocalBindAddress": IpAddr::from(address)}))
            });
        upstreams
            .chain(
                self.imported_upstreams()
                    .unwrap_or_default()
                    .into_values()
                    .take(ADDRESSES_MAX),
            )
            .collect()
    }

    /// Returns the external authorizers for requests to `service`, or `None` if they have not been loaded yet.
    pub(crate) fn authorizers(
        &self,
        service: &str,
        problems: &mut Vec<ProxyProblem>,
    ) -> Option<Vec<ExtAuthz>> {
        let mut fetch = |kind: Kind, name: &str| Some(self.entry(kind, name)?.1);
        let mut found = authorizers::of_service(service, SIDECARS, &mut fetch, problems)?;
        // A port that inherits its Service's intentions also inherits its authorizers, because the intentions alone
        // might be too permissive.
        if let Some(owner) = self.port_names.service_of(service) {
            let inherited = authorizers::of_service(owner, SIDECARS, &mut fetch, &mut Vec::new());
            if fetch(Kind::ServiceIntentions, service)?.is_none() {
                let mut inherited = inherited?;
                inherited.retain(|authorizer| !found.contains(authorizer));
                found.append(&mut inherited);
            }
        }
        Some(found)
    }

    /// Builds a synthetic sidecar registration with upstreams to `services`, which a mesh gateway uses to route
    /// requests.
    pub(crate) fn routing_gateway(
        &self,
        gateway: &v1::Service,
        services: &BTreeSet<String>,
    ) -> v1::Service {
        let proxy = json!({"DestinationServiceName": gateway.name, "Mode": "direct", "Config": proxy_config(gateway), "Upstreams": own_upstreams(services)});
        let service = v1::Service {
            kind: CONNECT_PROXY.to_owned(),
            proxy_json: proxy.to_string(),
            port: 0,
            ..gateway.clone()
        };
        self.merged(&service)
    }

    /// Returns the registration merged with config entries, with added upstreams for its authorization services.
    fn with_central(&self, service: &v1::Service) -> v1::Service {
        let name = weft_catalog::mesh::destination(service).unwrap_or_default();
        let authorizer_services =
            authorizers::services(&self.authorizers(&name, &mut Vec::new()).unwrap_or_default());
        if authorizer_services.is_empty() {
            self.merged(service)
        } else {
            self.merged(&with_upstreams(
                service,
                own_upstreams(&authorizer_services),
            ))
        }
    }

    fn merged(&self, service: &v1::Service) -> v1::Service {
        let mut fetch = |kind: Kind, name: &str| self.entry(kind, name).unwrap_or_default();
        let service = without_operator_settings(service);
        let central = CentralConfig::read(std::iter::once(&*service), &mut fetch);
        let merged = central.merged(&service);
        self.with_peer_protocols(merged.unwrap_or_else(|| service.into_owned()))
    }

    /// Returns a gateway's registration merged with config entries, treating the gateway as the sidecar of a service
    /// with the same name.
    pub(crate) fn merged_gateway(&self, gateway: &v1::Service) -> v1::Service {
        let proxy = serde_json::from_str(&gateway.proxy_json);
        let mut proxy: Map<String, Value> = proxy.unwrap_or_default();
        let registered = proxy
            .get("MeshGateway")
            .and_then(|gateways| gateways["Mode"].as_str());
        let mode = registered
            .filter(|mode| !mode.is_empty())
            .map(str::to_owned)
            .or_else(|| self.gateway_mode(Kind::ServiceDefaults, &gateway.name));
        let name = json!(gateway.name);
        proxy.insert("DestinationServiceName".to_owned(), name);
        let merged = self.merged(&v1::Service {
            kind: CONNECT_PROXY.to_owned(),
            proxy_json: Value::Object(proxy).to_string(),
            ..gateway.clone()
        });
        // Discard the mode merged in from `proxy-defaults`, because each destination service's mode takes precedence
        // over it.
        let mut proxy: Map<String, Value> =
            serde_json::from_str(&merged.proxy_json).unwrap_or_default();
        proxy.insert(
            "MeshGateway".to_owned(),
            json!({"Mode": mode.unwrap_or_default()}),
        );
        v1::Service {
            kind: gateway.kind.clone(),
            proxy_json: Value::Object(proxy).to_string(),
            ..merged
        }
    }

    /// Builds a synthetic sidecar registration for a service linked to a terminating gateway, and merges it with config
    /// entries.
    pub(crate) fn linked_service(&self, gateway: &v1::Service, service: &str) -> v1::Service {
        let registered: Value = serde_json::from_str(&gateway.proxy_json).unwrap_or_default();
        let mut config = registered["Config"]
            .as_object()
            .cloned()
            .unwrap_or_default();
        config.retain(|key, _| {
            LINKED_SERVICE_SETTINGS
                .iter()
                .any(|name| same_name(key, name))
        });
        let proxy = json!({
            "Config": config,
            "DestinationServiceName": service,
            // The port is a placeholder, because a linked service has external instances instead of a local
            // application.
            "LocalServicePort": 1,
            "Mode": "direct", });
        self.with_central(&v1::Service {
            // Replace slashes in the service key, because a second slash in the ID denotes a subset.
            id: format!("{}/{}", gateway.id, service.replace('/', ":")),
            name: gateway.name.clone(),
            namespace: ServiceName::parse(service).namespace().to_owned(),
            kind: CONNECT_PROXY.to_owned(),
            address: gateway.address.clone(),
            port: gateway.port,
            proxy_json: proxy.to_string(),
            ..v1::Service::default()
        })
    }

    /// Reads the catalog data for the proxies in `read`. `proxies` contains all proxies that this agent runs, by ID.
    pub(crate) fn read_catalog(
        &self,
        read: &[(v1::Service, ProxyRegistration)],
        proxies: &BTreeMap<&str, &v1::Service>,
    ) -> CatalogInputs {
        let mut index = 0;
        self.prepare_first_calls();
        self.catalog.take_unconfirmed();
        let ca = self.catalog.read(&ViewTopic::MeshCa, |reader| {
            let answer = reader.mesh_ca();
            (answer.index.get(), answer.rows.cloned())
        });
        let trust = ca.and_then(|(at, row)| {
            index = index.max(at);
            trust_bundle(&*row?)
        });
        let trust_unconfirmed = self.catalog.take_unconfirmed() || trust.is_none();
        let (mesh, is_mesh_pending) = self
            .catalog
            .with_pending(|| self.entry(Kind::Mesh, MESH_ENTRY));
        let is_mesh_known = mesh.is_some();
        let mesh = mesh.and_then(|(_, entry)| entry);
        let (all, are_defaults_pending) = self
            .catalog
            .with_pending(|| self.entry(Kind::ProxyDefaults, PROXY_DEFAULTS_ENTRY));
        let all = all.and_then(|(_, entry)| entry);
        self.catalog.take_unconfirmed();
        let mut unconfirmed = BTreeSet::new();
        let mut pending_upstreams = BTreeSet::new();
        let mut chains = DiscoveryChains::new();
        let upstreams = read
            .iter()
            .flat_map(|(_, registration)| &registration.upstreams);
        for upstream in upstreams {
            let key = proxy::chain_key(upstream, &self.config.datacenter);
            if chains.contains_key(&key) {
                continue;
            }
            let (chain, is_pending) = self.catalog.with_pending(|| {
                // Read `service-defaults` to track it as a dependency, because it determines the protocol in `key`.
                self.entry(Kind::ServiceDefaults, &key.service);
                self.chain(&upstream.name, &key, &mut index)
            });
            pending_upstreams.extend(is_pending.then(|| key.clone()));
            if self.catalog.take_unconfirmed() {
                unconfirmed.insert(key.service.clone());
            }
            chains.insert(key, chain);
        }
        let modes: Vec<Option<GatewayMode>> = read
            .iter()
            .flat_map(|(_, registration)| &registration.upstreams)
            .map(|upstream| GatewayMode::parse(&upstream.mesh_gateway))
            .collect();
        let mut endpoints = TargetEndpoints::new();
        for (key, chain) in &mut chains {
            // Re-read targets shared with other chains, to determine whether this chain is also unconfirmed.
            let mut own = TargetEndpoints::new();
            let mut read = |target: &DiscoveryTarget| {
                let found = self.endpoints(target, proxies);
                if self.catalog.take_unconfirmed() {
                    unconfirmed.insert(key.service.clone());
                }
                let (at, mut endpoints) = found?;
                index = index.max(at);
                let is_complete = self.add_gateways(&mut endpoints, target, &modes);
                is_complete.then_some(endpoints)
            };
            let mut pending = BTreeSet::new();
            read_service_endpoints(chain, &key.service, &mut own, &mut |target| {
                let (found, is_pending) = self.catalog.with_pending(|| read(target));
                pending.extend(is_pending.then(|| target.clone()));
                found
            });
            if calls_any(chain, &pending, &own) {
                pending_upstreams.insert(key.clone());
            }
            endpoints.extend(own);
        }
        let needs_egress = read.iter().any(|(_, proxy)| proxy.is_transparent) && is_mesh_known;
        let (egress, is_egress_pending) = self
            .catalog
            .with_pending(|| needs_egress.then(|| self.egress(mesh.as_deref())).flatten());
        let egress = egress.map(|(at, plan)| {
            index = index.max(at);
            plan
        });
        // Clear the flag, because an unconfirmed egress policy does not affect the proxies' own data.
        self.catalog.take_unconfirmed();
        CatalogInputs {
            node: NodeContext {
                bind: self.config.bind,
                datacenter: self.config.datacenter.clone(),
                domain: trust.as_ref().map(|trust| trust.domain.clone()),
                http: path_normalization::http_settings(mesh.as_deref()),
                resolves_virtual_addresses: true,
            },
            trust,
            index,
            chains,
            endpoints,
            problems: mesh
                .iter()
                .chain(&all)
                .flat_map(|entry| settings::entry_problems(entry))
                .collect(),
            unconfirmed_upstreams: unconfirmed,
            pending_upstreams,
            are_settings_pending: is_mesh_pending || are_defaults_pending || is_egress_pending,
            is_trust_unconfirmed: trust_unconfirmed,
            egress,
        }
    }

    /// Resolves the discovery chain of an upstream.
    fn chain(&self, service: &str, key: &ChainKey, index: &mut u64) -> DiscoveryChain {
        if key.place != ClusterPlace::Local {
            return self.remote_chain(service, key, index);
        }
        if let Some(called) = key.called {
            return self.routed_chain(service, called, || {
                self.default_port_chain(service, key, index)
            });
        }
        if !key.instance.is_empty() {
            // Skip routes, subsets and failover, because they could select a different instance.
            let mut chain = resolver::direct_chain(service);
            chain.branches[0].targets[0]
                .instance
                .clone_from(&key.instance);
            return chain;
        }
        if !key.port.is_empty() {
            // Route nothing until the named ports are loaded. Mistaking a named port for the default port would send
            // requests to the wrong port.
            let Some(ports) = self.named_ports(service) else {
                return DiscoveryChain::default();
            };
            if let Some(chain) = resolver::named_port_chain(service, &key.port, &ports) {
                return DiscoveryChain {
                    protocol: self.port_protocol(service, &key.port),
                    problems: chain.problems,
                    ..resolver::port_chain(service, &key.port)
                };
            }
        }
        self.default_port_chain(service, key, index)
    }

    fn default_port_chain(&self, service: &str, key: &ChainKey, index: &mut u64) -> DiscoveryChain {
        let datacenter = &self.config.datacenter;
        let mut fetch = |kind: Kind, name: &str| {
            let (at, entry) = self.entry(kind, name)?;
            *index = (*index).max(at);
            Some(entry)
        };
        let chain = with_entry_problems(&mut fetch, |fetch| {
            resolver::resolve(service, &key.protocol, datacenter, fetch)
        });
        DiscoveryChain {
            is_of_default_port: true,
            ..self.with_peer_targets(chain, index)
        }
    }

    /// Returns the named ports of a service's instances, or `None` if they have not been loaded yet.
    fn named_ports(&self, service: &str) -> Option<NamedPorts> {
        let topic = ViewTopic::connect(&service.to_ascii_lowercase());
        self.catalog.read(&topic, |reader| {
            let instances =
                self.instances
                    .distinct_ports(&reader, service, PortSource::Applications);
            proxy::ports_of_instances(instances.iter().map(Arc::as_ref))
        })
    }

    /// Returns the catalog index and the endpoints of a target, or `None` if they have not been loaded yet.
    pub(crate) fn endpoints(
        &self,
        target: &DiscoveryTarget,
        proxies: &BTreeMap<&str, &v1::Service>,
    ) -> Option<(u64, KnownEndpoints)> {
        if target.place != ClusterPlace::Local {
            return self.remote_endpoints(target);
        }
        if let Some(called) = target.called {
            return Some((0, self.routed_endpoints(target, called)?));
        }
        let is_ours = |id: &str| proxies.contains_key(id);
        let topic = ViewTopic::connect(&target.service.to_ascii_lowercase());
        self.catalog.read(&topic, |reader| {
            let node = self.config.node_name.as_str();
            let evaluate = proxy::candidates(target, (node, &is_ours));
            let (index, endpoints) = self.instances.endpoints(
                &reader,
                target,
                EndpointUse::Caller,
                &EvaluationContext::OwnNode(node),
                &evaluate,
            );
            let outside = reader.is_outside_mesh(&target.service);
            let found = KnownEndpoints {
                endpoints,
                is_outside_mesh: outside.rows,
                ..KnownEndpoints::default()
            };
            (index.max(outside.index.get()), found)
        })
    }

    /// Returns the catalog index and the config entry, if the entry exists. Returns `None` if the data has not been
    /// loaded yet.
    pub(crate) fn entry(
        &self,
        kind: Kind,
        name: &str,
    ) -> Option<(u64, Option<Arc<ParsedConfigEntry>>)> {
        let topic = self.entry_topic(kind, name);
        self.catalog.read(&topic, |reader| {
            let answer = reader.config_entry(kind, name);
            (answer.index.get(), answer.rows.cloned())
        })
    }

    /// Returns the intentions for `destination`. A service that represents a port inherits the intentions of its
    /// Kubernetes Service, unless it has its own entry.
    pub(crate) fn intentions(&self, destination: &str) -> DestinationIntentions {
        let own = self.written_intentions(destination);
        let Some(service) = self.port_names.service_of(destination) else {
            return own;
        };
        // Always read the inherited intentions, so that they are already loaded if the port's own entry is deleted.
        let inherited = self.written_intentions(service);
        if own.entries[0].is_some() {
            return own;
        }
        DestinationIntentions {
            index: (own.index.zip(inherited.index)).map(|(own, other)| own.max(other)),
            ..inherited
        }
    }

    fn written_intentions(&self, destination: &str) -> DestinationIntentions {
        let found = entry_names(destination).map(|name| self.entry(Kind::ServiceIntentions, &name));
        // The index is `None` until all entries have been loaded.
        let index = found
            .iter()
            .try_fold(0, |index, entry| Some(entry.as_ref()?.0.max(index)));
        let [own, of_namespace, of_all] = found.map(|entry| entry?.1);
        let of_all = of_all.and_then(|entry| self.without_placeholder(entry));
        DestinationIntentions {
            entries: [own, of_namespace, of_all],
            default: self.config.default_policy,
            index,
            audits_all: self.audits_all(),
        }
    }

    /// Returns the intentions to enforce for the stored wildcard entry that covers all namespaces. A migration
    /// placeholder is replaced using the current default policy. The stored placeholder denies every caller, because
    /// the default policy may change after it is written.
    fn without_placeholder(&self, entry: Arc<ParsedConfigEntry>) -> Option<Arc<ParsedConfigEntry>> {
        if !is_migration_placeholder(&entry) {
            return Some(entry);
        }
        let peerings = self.peerings().unwrap_or_default();
        let peers = peerings.iter().map(|row| row.name.as_str());
        intentions_before_namespaces(self.config.default_policy, peers)
            .map_or(Some(entry), |found| found.map(Arc::new))
    }

    /// Returns a problem for each view that a proxy needs but that the servers have denied.
    pub(crate) fn refused_views(&self, proxy: &ProxyRegistration) -> Vec<ProxyProblem> {
        let intentions = entry_names(&proxy.destination_name).into_iter();
        let mut intentions =
            intentions.map(|name| ViewTopic::config_entry(Kind::ServiceIntentions, &name));
        let intentions = intentions.find(|topic| self.catalog.refusal(topic).is_some());
        let upstreams = proxy.upstreams.iter().map(|upstream| {
            (
                format!("the instances of {}", upstream.name),
                ViewTopic::connect(&upstream.name),
            )
        });
        let topics = upstreams.chain(intentions.map(|topic| {
            (
                "the intentions, so all callers are refused".to_owned(),
                topic,
            )
        }));
        let refused = topics.filter_map(|(what, topic)| {
            let why = self.catalog.refusal(&topic)?;
            Some(ProxyProblem::new(
                "proxy.view_refused",
                format!("no token on this machine may read {what}: {why}"),
            ))
        });
        refused.collect()
    }

    /// Returns `true` if the `mesh` entry enables audit mode. Intentions are enforced until the entry has been loaded.
    fn audits_all(&self) -> bool {
        let mesh = self.entry(Kind::Mesh, MESH_ENTRY);
        let mesh = mesh.and_then(|(_, entry)| entry);
        mesh.is_some_and(|entry| is_in_audit_mode(&entry))
    }
}

fn with_upstreams(service: &v1::Service, more: Vec<Value>) -> v1::Service {
    let mut proxy: Value = serde_json::from_str(&service.proxy_json).unwrap_or_default();
    match &mut proxy["Upstreams"] {
        Value::Array(upstreams) => upstreams.extend(more),
        none => *none = Value::Array(more),
    }
    v1::Service {
        proxy_json: proxy.to_string(),
        ..service.clone()
    }
}

/// Builds upstreams without listeners, for use by the proxy itself.
fn own_upstreams(services: &BTreeSet<String>) -> Vec<Value> {
    services
        .iter()
        .map(|name| json!({"DestinationName": name, "LocalBindAddress": NO_LISTENER}))
        .collect()
}

/// Runs `resolve`, and adds the problems of every config entry that it reads to the resulting chain.
pub(crate) fn with_entry_problems(
    fetch: &mut ChainEntryReader<'_>,
    resolve: impl FnOnce(&mut ChainEntryReader<'_>) -> DiscoveryChain,
) -> DiscoveryChain {
    let mut ignored = BTreeMap::new();
    let mut chain = resolve(&mut |kind, name| {
        let entry = fetch(kind, name)?;
        if let Some(entry) = &entry
            && resolver::is_part_of_chains(kind)
        {
            let problems = settings::entry_problems(entry);
            ignored.insert((kind, entry.name.clone()), problems);
        }
        Some(entry)
    });
    chain.problems.extend(ignored.into_values().flatten());
    chain
}

/// Removes the settings that only config entries may set from a registration: the access log destination and the mutual
/// TLS mode.
pub(crate) fn without_operator_settings(service: &v1::Service) -> Cow<'_, v1::Service> {
    let proxy = serde_json::from_str(&service.proxy_json);
    let Ok(Value::Object(mut proxy)) = proxy else {
        return Cow::Borrowed(service);
    };
    let taken = ["AccessLogs", "MutualTLSMode"].map(|name| proxy.remove(name));
    if taken.iter().all(Option::is_none) {
        return Cow::Borrowed(service);
    }
    Cow::Owned(v1::Service {
        proxy_json: Value::Object(proxy).to_string(),
        ..service.clone()
    })
}

/// Returns `true` if traffic would reach any of `targets`. A failover target is not reached if an earlier target has
/// endpoints.
fn calls_any(
    chain: &DiscoveryChain,
    targets: &BTreeSet<DiscoveryTarget>,
    endpoints: &TargetEndpoints,
) -> bool {
    let has_endpoints =
        |target| matches!(endpoints.get(target), Some(Some(known)) if !known.endpoints.is_empty());
    chain.branches.iter().any(|branch| {
        let mut in_order = branch.targets.iter();
        let called = in_order.find(|target| targets.contains(target) || has_endpoints(*target));
        called.is_some_and(|target| targets.contains(target))
    })
}

/// Builds the trust bundle from a CA row. Returns `None` if the row cannot be parsed.
fn trust_bundle(row: &v1::MeshCa) -> Option<Arc<MeshTrust>> {
    let domain = TrustDomain::parse(&row.trust_domain).ok()?;
    Some(Arc::new(MeshTrust {
        domain,
        roots: row
            .roots
            .iter()
            .map(|root| root.certificate.clone())
            .collect(),
        cut_offs: cut_offs(&row.cut_offs),
    }))
}

/// Parses certificate cut-offs. Certificates for an identity are rejected if they were issued before its cut-off time.
fn cut_offs(rows: &[v1::MeshCutOff]) -> Vec<(SpiffeId, UnixMillis)> {
    let valid = rows.iter().filter_map(|cut| {
        let id = SpiffeId::parse(&cut.spiffe_id).ok()?;
        Some((id, UnixMillis(cut.not_issued_before_millis)))
    });
    valid.collect()
}
