//! Builds the configuration of a proxy that runs outside an agent (`weft connect proxy`).
//!
//! A registered proxy receives its plan from a weft agent. In all other cases, this module builds a [`ProxySnapshot`]
//! from the JSON responses of Consul's HTTP API, using the agent's compiler (`compile`) but no config entries. It
//! performs no network I/O. Data that has not arrived yet is treated as unknown, and traffic that depends on it is
//! denied.
//!
//! See the Consul HTTP API, "Agent - Connect", "Health" and "Intentions - Connect". All of these endpoints have existed
//! since Consul 1.8.

mod plan_response;
mod records;

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr};
use std::sync::Arc;

use serde_json::{Map, Value, json};
use weft_catalog::InstanceHealth;
use weft_catalog::config_entry::ParsedConfigEntry;
use weft_catalog::intention::{DefaultPolicy, entry_names};
use weft_catalog::mesh::registration::{
    ProxyRegistration, ProxyRegistrationError, RegisteredUpstream,
};
use weft_identity::Secret;
use weft_identity::ca::{SpiffeId, TrustDomain};
use weft_proto::ids::UnixMillis;
use weft_proto::service_name::{ServiceName, key_in, parse_namespace};
use weft_proto::v1;
use weft_proxy::config::{DestinationIntentions, HttpSettings};

use weft_proxy::plan::{LeafPlan, MeshTrust, ProxySnapshot};

pub use self::plan_response::{compiled_plan, encode_plan_response};
pub use self::records::StandaloneRecords;
use super::problem::ProxyProblem;
use crate::chain::locality::KnownEndpoints;
use crate::chain::remote_cluster::unreachable_chain;
use crate::chain::resolver;
use crate::chain::resolver::{DiscoveryChain, DiscoveryTarget, NamedPorts};
use crate::compile::jwt_providers;
use crate::compile::proxy;
use crate::compile::proxy::{DiscoveryChains, NodeContext, ProxyInputs, TargetEndpoints};

/// Bind address used if neither the registration nor the agent sets an address. Matches the default of Consul's
/// built-in proxy.
const BIND: IpAddr = IpAddr::V4(Ipv4Addr::UNSPECIFIED);
/// Name prefix for a fictitious caller, used to discover the default policy for services that match no intention.
const UNMATCHED_CALLER: &str = "weft-nobody";

/// A response that does not have the expected content.
#[derive(Debug, thiserror::Error)]
pub enum AgentResponseError {
    /// The registration does not belong to a proxy, or is incomplete.
    #[error("the registration of {id:?}: {why}")]
    Registration {
        id: String,
        #[source]
        why: ProxyRegistrationError,
    },
    /// A required value is missing or has the wrong format.
    #[error("{what}: {why}")]
    Form {
        /// Human-readable name of the response type.
        what: &'static str,
        why: String,
    },
}

impl AgentResponseError {
    fn form(what: &'static str, why: &impl ToString) -> Self {
        let why = why.to_string();
        Self::Form { what, why }
    }
}

/// A standalone proxy's registration and the data received for it so far.
#[derive(Debug)]
pub struct StandaloneProxy {
    service: v1::Service,
    registration: ProxyRegistration,
    trust: Option<Arc<MeshTrust>>,
    leaf: Option<LeafPlan>,
    intentions: DestinationIntentions,
    /// The named ports of the application.
    application_ports: Vec<v1::NamedPort>,
    /// Endpoints of the upstreams, by name in lowercase.
    endpoints: BTreeMap<String, KnownEndpoints>,
    /// Named ports of the upstreams that specify a destination port, by lowercase service name.
    upstream_ports: BTreeMap<String, NamedPorts>,
    /// Lowercase names of the upstreams that prefer nearby instances.
    near_upstreams: BTreeSet<String>,
    index: u64,
    bind: IpAddr,
    /// Locality of the agent's node. Used if the registration has no locality.
    node_locality: Option<v1::Locality>,
}

impl StandaloneProxy {
    /// Creates a proxy from its registration, as returned by `/v1/agent/service/:id`.
    ///
    /// # Errors
    ///
    /// Returns an error if the registration does not describe a proxy.
    pub fn new(registration: &Value) -> Result<Self, AgentResponseError> {
        let (service, registration) = parse_registration(registration)?;
        Ok(Self {
            service,
            registration,
            trust: None,
            leaf: None,
            intentions: DestinationIntentions {
                entries: [None, None, None],
                default: DefaultPolicy::Deny,
                index: None,
                // Audit mode is not supported, because the proxy's token may not be allowed to read the `mesh` entry.
                audits_all: false,
            },
            application_ports: Vec::new(),
            endpoints: BTreeMap::new(),
            upstream_ports: BTreeMap::new(),
            near_upstreams: BTreeSet::new(),
            index: 0,
            bind: BIND,
            node_locality: None,
        })
    }

    /// Sets the bind address used if the registration does not specify an address.
    pub const fn set_default_bind(&mut self, address: IpAddr) {
        self.bind = address;
    }

    /// Sets the locality of the agent's node from an API response.
    pub fn set_node_locality(&mut self, answer: &Value) {
        self.node_locality = locality(answer);
    }

    /// Updates the registration.
    ///
    /// # Errors
    ///
    /// Returns an error if the registration does not describe a proxy. The previous registration then remains active.
    pub fn registration(&mut self, answer: &Value) -> Result<(), AgentResponseError> {
        let (service, registration) = parse_registration(answer)?;
        let before = &self.registration;
        let is_of_another_service = registration.destination_name != before.destination_name;
        if is_of_another_service || registration.destination_id != before.destination_id {
            self.application_ports.clear();
        }
        if is_of_another_service {
            // Discard the certificate and intentions, which belong to the previous service.
            self.leaf = None;
            self.intentions.index = None;
        }
        self.service = service;
        self.registration = registration;
        Ok(())
    }

    /// Updates the CA roots from `/v1/agent/connect/ca/roots`.
    ///
    /// # Errors
    ///
    /// Returns an error if the response has no valid trust domain.
    pub fn roots(&mut self, answer: &Value) -> Result<(), AgentResponseError> {
        let domain = TrustDomain::parse(&text(answer, "TrustDomain"))
            .map_err(|why| AgentResponseError::form("roots", &why))?;
        let roots = items(&answer["Roots"]).map(|root| text(root, "RootCert"));
        let cut_offs = items(&answer["CutOffs"]).filter_map(|cut| {
            let id = SpiffeId::parse(&text(cut, "SpiffeID")).ok()?;
            Some((id, UnixMillis(cut["NotIssuedBefore"].as_u64()?)))
        });
        let trust = MeshTrust {
            domain,
            roots: roots.collect(),
            cut_offs: cut_offs.collect(),
        };
        self.trust = Some(Arc::new(trust));
        Ok(())
    }

    /// Updates the leaf certificate from `/v1/agent/connect/ca/leaf/:service`.
    ///
    /// # Errors
    ///
    /// Returns an error if the response has no valid SPIFFE ID.
    pub fn leaf(&mut self, answer: &Value) -> Result<(), AgentResponseError> {
        let spiffe = SpiffeId::parse(&text(answer, "ServiceURI"))
            .map_err(|why| AgentResponseError::form("leaf", &why))?;
        self.leaf = Some(LeafPlan {
            spiffe,
            serial: text(answer, "SerialNumber"),
            chain: text(answer, "CertPEM"),
            key: Secret::new(text(answer, "PrivateKeyPEM")),
        });
        Ok(())
    }

    /// Updates the intentions from `/v1/connect/intentions/match?by=destination&name=`. `default` applies to callers
    /// that match no intention.
    ///
    /// # Errors
    ///
    /// Returns an error if the response is for another service or contains an invalid intention. The previous
    /// intentions then remain active, because a partial update could allow traffic that should be denied.
    pub fn intentions(
        &mut self,
        answer: &Value,
        default: DefaultPolicy,
    ) -> Result<(), AgentResponseError> {
        let service = self.registration.destination_name.as_str();
        if self.response_rows(answer).is_none() {
            let why = format!("the response is not about {service:?}");
            return Err(AgentResponseError::form("intentions", &why));
        }
        let rows: Vec<&Value> = self.matched(answer).collect();
        let index = rows.iter().filter_map(|row| row["ModifyIndex"].as_u64());
        let index = index.max().unwrap_or_default();
        let [own, of_namespace, of_all] = entry_names(service).map(|name| {
            let is_its =
                |row: &&Value| intention_key(row, "Destination").eq_ignore_ascii_case(&name);
            entry(
                &name,
                &Vec::from_iter(rows.iter().copied().filter(is_its)),
                index,
            )
        });
        self.intentions.entries = [own?, of_namespace?, of_all?];
        self.intentions.default = default;
        self.intentions.index = Some(index);
        self.index = self.index.max(index);
        Ok(())
    }

    /// Returns `true` if the proxy has its leaf certificate and the CA roots.
    #[must_use]
    pub const fn is_ready(&self) -> bool {
        self.trust.is_some() && self.leaf.is_some()
    }

    /// Returns `true` if the intentions and the instances of all upstreams have been received.
    #[must_use]
    pub fn is_warm(&self) -> bool {
        self.intentions.index.is_some()
            && self
                .upstreams()
                .iter()
                .all(|name| self.endpoints.contains_key(name))
            && self
                .upstreams_by_port()
                .iter()
                .all(|name| self.upstream_ports.contains_key(name))
    }

    /// Returns the SPIFFE ID of a fictitious service that matches no intention in the response. Authorizing this ID
    /// against the agent reveals the default policy.
    ///
    /// Returns `None` if intentions cover every caller in both the proxy's namespace and `default`, or if the proxy is
    /// not [ready](Self::is_ready) yet.
    #[must_use]
    pub fn unmatched_caller(&self, answer: &Value) -> Option<String> {
        // Ignore intentions for peered callers, because they never match local callers.
        let ours = self.matched(answer);
        let ours = ours.filter(|row| text(row, "SourcePeer").is_empty());
        let sources: BTreeSet<String> = ours
            .map(|row| intention_key(row, "Source").to_ascii_lowercase())
            .collect();
        let trust = self.trust.as_ref()?;
        let datacenter = self.datacenter()?;
        // Try the service's own namespace first. Agents without namespace support reject namespaced callers, so a
        // service in `default` must only probe `default`.
        let mut names = [ServiceName::parse(self.service()).namespace(), ""]
            .into_iter()
            .flat_map(|namespace| {
                (0..=sources.len())
                    .map(move |n| key_in(namespace, &format!("{UNMATCHED_CALLER}-{n}")))
            });
        let name = names.find(|name| {
            !entry_names(name)
                .iter()
                .any(|source| sources.contains(source))
        })?;
        let id = SpiffeId::service(&trust.domain, datacenter, &name).ok()?;
        Some(id.to_string())
    }

    /// Returns the proxy's datacenter, as stated in its certificate.
    fn datacenter(&self) -> Option<&str> {
        match &self.leaf.as_ref()?.spiffe {
            SpiffeId::Service { datacenter, .. } => Some(datacenter),
            _ => None,
        }
    }

    fn matched<'a>(&self, answer: &'a Value) -> impl Iterator<Item = &'a Value> {
        self.response_rows(answer).into_iter().flat_map(items)
    }

    fn response_rows<'a>(&self, answer: &'a Value) -> Option<&'a Value> {
        answer
            .get(self.intentions_name())
            .or_else(|| answer.get(self.service()))
    }

    /// Returns the `name` parameter for the intentions query. It includes the namespace, because weft only then returns
    /// the intentions for all callers.
    #[must_use]
    pub fn intentions_name(&self) -> String {
        let name = ServiceName::parse(self.service());
        format!("{}/{}", name.namespace(), name.name())
    }

    /// Returns the `/v1/agent/services` filter that selects the application's registration. Like the agent's own
    /// proxies, it matches by instance ID if the proxy specifies an ID, and by service name otherwise.
    #[must_use]
    pub fn application_filter(&self) -> String {
        let short = |key| ServiceName::from_key(&self.service.namespace, key).name();
        match self.registration.destination_id.as_str() {
            "" => format!("Service == {:?}", short(self.service())),
            id => format!("ID == {:?}", short(id)),
        }
    }

    /// Updates the application's named ports from `/v1/agent/services` with the [filter](Self::application_filter).
    pub fn application(&mut self, answer: &Value) {
        let application = answer.as_object().and_then(|found| found.values().next());
        self.application_ports = application.map(named_ports).unwrap_or_default();
    }

    /// Updates an upstream's endpoints from `/v1/health/connect/:service`. `index` is the index of the response.
    pub fn endpoints(&mut self, upstream: &str, answer: &Value, index: u64) {
        let records: Vec<_> = items(answer).map(InstanceRecord::of).collect();
        let rows: Vec<InstanceHealth<'_>> = records.iter().map(InstanceRecord::row).collect();
        let found = proxy::endpoints(&whole_service(upstream), &rows, proxy::LocalProxies::NONE);
        let found = KnownEndpoints {
            endpoints: found.into_iter().collect(),
            is_outside_mesh: !rows.is_empty() && rows.iter().all(proxy::is_gateway),
            ..KnownEndpoints::default()
        };
        self.endpoints.insert(upstream.to_ascii_lowercase(), found);
        self.index = self.index.max(index);
    }

    /// Updates an upstream's named ports from `/v1/health/service/:service`. Only needed for [upstreams with a named
    /// port](Self::upstreams_by_port).
    pub fn upstream_ports(&mut self, upstream: &str, answer: &Value) {
        let records: Vec<_> = items(answer).map(InstanceRecord::of).collect();
        let instances = records.iter().map(|record| &*record.service);
        let ports = proxy::ports_of_instances(instances);
        self.upstream_ports
            .insert(upstream.to_ascii_lowercase(), ports);
    }

    /// Updates whether an upstream prefers nearby instances, from `/v1/discovery-chain/:service`. All other chain
    /// settings are ignored.
    pub fn upstream_chain(&mut self, upstream: &str, answer: &Value) {
        let name = upstream.to_ascii_lowercase();
        let nodes = answer["Chain"]["Nodes"].as_object().into_iter();
        let mut resolvers = nodes.flat_map(Map::values).map(|node| &node["Resolver"]);
        let is_preferred = resolvers.any(|resolver| {
            // The target ID looks like `db.default.default.dc1`, or `v1.db.default.default.dc1` for a subset.
            let target = format!(".{}", text(resolver, "Target").to_ascii_lowercase());
            let own = ServiceName::parse(&name);
            let is_own = target.contains(&format!(".{}.{}.", own.name(), own.namespace()));
            is_own && resolver["PrioritizeByLocality"]["Mode"] == "failover"
        });
        if is_preferred {
            self.near_upstreams.insert(name)
        } else {
            self.near_upstreams.remove(&name)
        };
    }

    /// Returns the key of the proxied service.
    #[must_use]
    pub fn service(&self) -> &str {
        &self.registration.destination_name
    }

    /// Returns the lowercase names of the upstream services.
    #[must_use]
    pub fn upstreams(&self) -> BTreeSet<String> {
        let upstreams = self.registration.upstreams.iter();
        upstreams.map(|u| u.name.to_ascii_lowercase()).collect()
    }

    /// Returns the lowercase names of the upstream services that specify a named destination port.
    #[must_use]
    pub fn upstreams_by_port(&self) -> BTreeSet<String> {
        let upstreams = self.registration.upstreams.iter();
        let by_port = upstreams.filter(|upstream| !upstream.port.is_empty());
        by_port.map(|u| u.name.to_ascii_lowercase()).collect()
    }

    /// Builds the discovery chain of an upstream. It always targets the named service directly, because the proxy's ACL
    /// token may not be allowed to read a `service-resolver`.
    fn chain(&self, upstream: &RegisteredUpstream) -> DiscoveryChain {
        let name = upstream.name.to_ascii_lowercase();
        let of_default_port = || {
            let mut chain = resolver::direct_chain(&name);
            chain.is_of_default_port = true;
            for branch in &mut chain.branches {
                branch.prefers_near = self.near_upstreams.contains(&name);
            }
            chain
        };
        if upstream.port.is_empty() {
            of_default_port()
        } else if let Some(ports) = self.upstream_ports.get(&name) {
            resolver::named_port_chain(&name, &upstream.port, ports).unwrap_or_else(of_default_port)
        } else {
            // Route nothing until it is known whether the port is the default port.
            DiscoveryChain::default()
        }
    }

    /// Returns the proxy's configuration and its problems. Each problem is a stable reason ID with a human-readable
    /// explanation.
    #[must_use]
    pub fn snapshot(&self) -> (ProxySnapshot, PlanProblems) {
        let known = self.upstreams().into_iter().map(|name| {
            let found = self.endpoints.get(&name).cloned();
            (whole_service(&name), found)
        });
        let endpoints: TargetEndpoints = known.collect();
        let upstreams = self.registration.upstreams.iter();
        let datacenter = self.datacenter().unwrap_or_default();
        let chains = upstreams.map(|one| {
            let key = proxy::chain_key(one, datacenter);
            let chain = match key.place.unknown_problem() {
                None => self.chain(one),
                Some(problem) => remote_chain(problem.reason),
            };
            (key, chain)
        });
        let chains: DiscoveryChains = chains.collect();
        let own_locality = self.service.locality.as_ref();
        let service = v1::Service {
            locality: own_locality.or(self.node_locality.as_ref()).cloned(),
            ..self.service.clone()
        };
        let known = ProxyInputs {
            service: &service,
            registration: &self.registration,
            leaf: self.leaf.clone(),
            intentions: self.intentions.clone(),
            // Rate limits are not applied, because the proxy's token may not be allowed to read `service-defaults`.
            rates: None,
            chains: &chains,
            endpoints: &endpoints,
        };
        let place = NodeContext {
            bind: self.bind,
            datacenter: self.datacenter().unwrap_or_default().to_owned(),
            domain: self.trust.as_ref().map(|trust| trust.domain.clone()),
            http: HttpSettings::default(),
            resolves_virtual_addresses: false,
        };
        let (mut plan, mut problems) = proxy::plan_with_notices(known, &place);
        if let Some(inbound) = &mut plan.inbound {
            inbound.ports = proxy::named_ports(&self.registration, &self.application_ports);
        }
        if !jwt_providers::names(&self.intentions).is_empty() {
            let what = "requests that need a token are refused (503): only a proxy that an agent runs has the keys";
            problems.push(ProxyProblem::new("jwt.keys_unavailable", what));
        }
        let snapshot = ProxySnapshot {
            index: self.index,
            trust: self.trust.clone(),
            services: vec![Arc::new(plan)],
            taps: Arc::default(),
            gateway_pods: Default::default(),
            egress: None,
            peers: Vec::new(),
        };
        let problems = problems.into_iter().map(|p| (p.reason, p.detail));
        (snapshot, problems.collect())
    }
}

/// Stable reason ids, each with an explanation for the user.
pub type PlanProblems = Vec<(&'static str, String)>;

/// Returns a discovery target that selects all instances of a service.
fn whole_service(service: &str) -> DiscoveryTarget {
    DiscoveryTarget {
        service: service.to_owned(),
        ..DiscoveryTarget::default()
    }
}

/// Returns the unreachable chain for an upstream in another cluster, which a standalone proxy does not support.
fn remote_chain(reason: &'static str) -> DiscoveryChain {
    let what = "it is in another cluster, which only a proxy that an agent runs can call";
    unreachable_chain(ProxyProblem::new(reason, what))
}

fn parse_registration(
    answer: &Value,
) -> Result<(v1::Service, ProxyRegistration), AgentResponseError> {
    let port = answer["Port"].as_u64().unwrap_or_default();
    let mut service = v1::Service {
        id: text(answer, "ID"),
        name: text(answer, "Service"),
        kind: text(answer, "Kind"),
        address: text(answer, "Address"),
        port: u32::try_from(port).unwrap_or_default(),
        proxy_json: answer["Proxy"].to_string(),
        locality: locality(&answer["Locality"]),
        ..v1::Service::default()
    };
    parse_namespace(&text(answer, "Namespace"))
        .and_then(|namespace| service.move_to_namespace(&namespace))
        .map_err(|why| AgentResponseError::form("registration", &why))?;
    let registration = ProxyRegistration::from_service(&service);
    let registration = registration.map_err(|why| AgentResponseError::Registration {
        id: service.id.clone(),
        why,
    })?;
    Ok((service, registration))
}

/// Returns the service key of an intention's `Source` or `Destination`.
fn intention_key(row: &Value, side: &str) -> String {
    let [namespace, name] = ["NS", "Name"].map(|part| text(row, &format!("{side}{part}")));
    ServiceName::new(&namespace, &name).key().into_owned()
}

/// Rebuilds the `service-intentions` entry of a destination from its individual intentions.
fn entry(
    destination: &str,
    rows: &[&Value],
    index: u64,
) -> Result<Option<Arc<ParsedConfigEntry>>, AgentResponseError> {
    if rows.is_empty() {
        return Ok(None);
    }
    let sources = rows.iter().map(|row| {
        let mut source = Map::new();
        for (from, to) in [
            ("SourceNS", "Namespace"),
            ("SourceName", "Name"),
            ("SourcePeer", "Peer"),
            ("Action", "Action"),
            ("Permissions", "Permissions"),
        ] {
            // Consul sends an empty action if there are permissions.
            if let Some(value) = row.get(from).filter(|v| !v.is_null() && *v != "") {
                source.insert(to.to_owned(), value.clone());
            }
        }
        Value::Object(source)
    });
    let sources: Vec<Value> = sources.collect();
    let name = ServiceName::parse(destination);
    let mut body = json!({"Kind": "service-intentions", "Namespace": name.namespace(), "Name": name.name(), "Sources": sources});
    // `JWT` belongs to the config entry, but the API returns it with each intention.
    if let Some(jwt) = rows.iter().find_map(|row| row.get("JWT")) {
        body["JWT"] = jwt.clone();
    }
    let mut entry = ParsedConfigEntry::parse(&body)
        .map_err(|why| AgentResponseError::form("intentions", &why))?;
    entry.create_index = index;
    entry.modify_index = index;
    Ok(Some(Arc::new(entry)))
}

/// An instance from a health API response, converted to catalog records.
struct InstanceRecord {
    node: Arc<v1::Node>,
    service: Arc<v1::Service>,
    checks: Vec<Arc<v1::Check>>,
}

impl InstanceRecord {
    fn of(row: &Value) -> Self {
        let node = &row["Node"];
        let service = &row["Service"];
        let number = |value: &Value| u32::try_from(value.as_u64().unwrap_or_default());
        let weight = |name: &str| match &service["Weights"][name] {
            Value::Null => 1,
            value => number(value).unwrap_or(1),
        };
        let checks = items(&row["Checks"]).map(|check| {
            Arc::new(v1::Check {
                status: text(check, "Status"),
                ..v1::Check::default()
            })
        });
        Self {
            node: Arc::new(v1::Node {
                name: text(node, "Node"),
                address: text(node, "Address"),
                ..v1::Node::default()
            }),
            service: Arc::new(v1::Service {
                id: text(service, "ID"),
                // A health response also lists the terminating gateways linked to a service.
                kind: text(service, "Kind"),
                address: text(service, "Address"),
                port: number(&service["Port"]).unwrap_or_default(),
                ports: named_ports(service),
                weights: Some(v1::Weights {
                    passing: weight("Passing"),
                    warning: weight("Warning"),
                }),
                locality: locality(&service["Locality"]).or_else(|| locality(&node["Locality"])),
                ..v1::Service::default()
            }),
            checks: checks.collect(),
        }
    }

    fn row(&self) -> InstanceHealth<'_> {
        InstanceHealth {
            node: &self.node,
            service: &self.service,
            checks: self.checks.iter().collect(),
        }
    }
}

/// Parses the named ports of a service from an API response.
fn named_ports(service: &Value) -> Vec<v1::NamedPort> {
    let ports = items(&service["Ports"]).map(|port| {
        let number = port["Port"].as_u64().unwrap_or_default();
        v1::NamedPort {
            name: text(port, "Name"),
            port: u32::try_from(number).unwrap_or_default(),
            default: port["Default"] == true,
        }
    });
    ports.collect()
}

/// Parses a locality from an API response. Returns `None` if the region is empty.
fn locality(answer: &Value) -> Option<v1::Locality> {
    let locality = v1::Locality {
        region: text(answer, "Region"),
        zone: text(answer, "Zone"),
    };
    (!locality.region.is_empty()).then_some(locality)
}

fn text(value: &Value, name: &str) -> String {
    value[name].as_str().unwrap_or_default().to_owned()
}

fn items(value: &Value) -> impl Iterator<Item = &Value> {
    value.as_array().into_iter().flatten()
}

#[cfg(test)]
mod tests;
