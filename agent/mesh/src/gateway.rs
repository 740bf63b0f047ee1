//! Compiles the plans of this node's gateways. API and ingress gateways route external requests into the mesh.
//! [`terminating`] gateways route to services outside the mesh, and a [`mesh_gateway`] routes to other clusters.
//!
//! This module defines which gateway kinds are supported, and decides when a gateway's data is complete enough to
//! replace its plan. Routes are bound to listeners by [`weft_catalog::gateway`], and the proxy handles sockets and
//! requests.
//!
//! See the Consul docs, "API gateway" and "Ingress gateway".

mod backends;
mod certificate_files;
mod certificates;
mod filters;
mod issued_certificates;
mod mesh_gateway;
mod ports;
mod reader;
pub(crate) mod request_routes;
mod settings;
mod terminating;
#[cfg(test)]
mod tests;

use std::cell::Cell;
use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::Notify;
use weft_base::ShellCommand;
use weft_catalog::config_entry::Kind;
use weft_catalog::gateway::GatewayCondition;
use weft_catalog::intention::CallingService;
use weft_catalog::intention::requests::RequestRules;
use weft_proto::clock::Clock;
use weft_proto::v1;
use weft_proxy::data_plane::SnapshotFault;
use weft_proxy::jwt::JwtProviderPlan;
use weft_proxy::plan::{LeafPlan, ProxySnapshot, ServicePlan, UpstreamPlan};

use self::certificate_files::CertificateFiles;
use self::certificates::GatewayCertificates;
use self::issued_certificates::IssuedCertificates;
pub(super) use self::mesh_gateway::{MeshGatewayCompiler, MeshGatewayInputs};
use self::ports::GatewayPortCompiler;
use self::reader::{GatewayBinding, GatewayReader};
use self::settings::GatewaySettings;
pub(super) use self::terminating::{LinkInputs, TerminatingGateway, TerminatingGatewayCompiler};
use super::problem::{ProblemSeverity, ProxyProblem};
use crate::chain::cluster_place::ClusterPlace;
use crate::compile::jwt_providers;
use crate::compile::opaque_settings::proxy_config;
use crate::compile::proxy::{NodeContext, OpaqueSettings};
use crate::inputs::pending_data::PendingData;
use crate::inputs::reader::CatalogInputReader;
use crate::leaf_certificates::LeafWithKey;
use crate::observe::{access_log, traces};
use crate::token_keys::keys::{KeyFetcher, ProviderKeys};

/// Reason ID reported when a gateway cannot listen on one of its ports. Other proxies on the node are not affected.
pub(super) const LISTEN: &str = "gateway.listen";

/// Returns the kind of config entry that defines a gateway's listeners. Returns `None` if the gateway kind has no such
/// entry or is not supported.
pub(super) fn entry_kind(service_kind: &str) -> Option<Kind> {
    let served = [Kind::ApiGateway, Kind::IngressGateway];
    served
        .into_iter()
        .find(|kind| kind.as_str() == service_kind)
}

/// Returns `true` if weft supports gateways of this service kind.
#[must_use]
pub fn is_served_gateway(service_kind: &str) -> bool {
    entry_kind(service_kind).is_some()
        || is_terminating(service_kind)
        || is_mesh_gateway(service_kind)
}

/// Returns `true` if the service kind is a mesh gateway, which connects clusters.
pub(super) fn is_mesh_gateway(service_kind: &str) -> bool {
    service_kind == mesh_gateway::MESH_GATEWAY
}

/// Returns `true` if the service kind is a terminating gateway, which routes traffic out of the mesh.
pub(super) fn is_terminating(service_kind: &str) -> bool {
    service_kind == Kind::TerminatingGateway.as_str()
}

/// Returns the listen addresses of a terminating or mesh gateway. `bind` is the default bind address of proxies.
pub(super) fn terminating_ports(
    service: &v1::Service,
    bind: IpAddr,
    problems: &mut Vec<ProxyProblem>,
) -> Vec<SocketAddr> {
    let port = u16::try_from(service.port).unwrap_or_default();
    if port == 0 {
        let what = "its registration has no port, so it does not listen";
        problems.push(ProxyProblem::new("gateway.port", what));
        return Vec::new();
    }
    let own: IpAddr = service.address.parse().unwrap_or(bind);
    // Callers in other networks use the port of the tagged address.
    let port_at = |ip: IpAddr| {
        let mut tagged = service.tagged_addresses.values();
        let tagged = tagged.find(|at| at.port != 0 && at.address.parse() == Ok(ip));
        let other = tagged.filter(|_| ip != own);
        let other = other.and_then(|at| u16::try_from(at.port).ok());
        other.unwrap_or(port)
    };
    let addresses = GatewaySettings::read(service, bind, problems).addresses;
    let ports = addresses.into_iter();
    ports.map(|ip| SocketAddr::new(ip, port_at(ip))).collect()
}

/// Returns the gateway's `connect_timeout_ms`. Nomad always sets this value.
pub(super) fn connect_timeout(service: &v1::Service) -> Option<Duration> {
    OpaqueSettings(&proxy_config(service))
        .time("connect_timeout_ms")
        .filter(|time| !time.is_zero())
}

/// Inputs for compiling the plan of a gateway.
pub(super) struct GatewayInputs<'a> {
    /// The registration, merged with config entries.
    pub(super) service: &'a v1::Service,
    /// The gateway's own mesh certificate.
    pub(super) leaf: Option<LeafPlan>,
    /// The mesh certificate together with the private keys of the certificates served to clients outside the mesh.
    pub(super) signed: Option<&'a LeafWithKey>,
    /// The currently active plan, if any.
    pub(super) before: Option<&'a Arc<ServicePlan>>,
    pub(super) catalog: &'a CatalogInputReader,
    pub(super) node: &'a NodeContext,
    /// Proxies that this agent runs, by id.
    pub(super) proxies: &'a BTreeMap<&'a str, &'a v1::Service>,
    pub(super) clock: &'a dyn Clock,
    /// Keys for verifying the JWTs in requests.
    pub(super) token_keys: &'a ProviderKeys,
    pub(super) key_fetcher: &'a KeyFetcher,
    /// Local ports that the gateway's `service-defaults` must not point to.
    pub(super) reserved_ports: &'a BTreeSet<u16>,
}

/// The compiled plan of a gateway.
pub(super) struct CompiledGateway {
    pub(super) plan: ServicePlan,
    pub(super) problems: Vec<ProxyProblem>,
    /// Highest catalog index of the data used to compile the plan.
    pub(super) index: u64,
    /// If set, the gateway needs a mesh certificate signed at this catalog index or later, so that the certificate
    /// includes its host names.
    pub(super) needs_leaf_since: Option<u64>,
    /// True if a required private key was not delivered with the latest mesh certificate.
    pub(super) lacks_keys: bool,
    /// True if the plan keeps the previous listeners and routes because data, such as a certificate file, is still
    /// loading.
    pub(super) is_waiting: bool,
}

/// Compiles the gateways of a node.
pub(super) struct GatewayCompiler {
    files: CertificateFiles,
    issued: IssuedCertificates,
    pending: PendingData,
}

impl GatewayCompiler {
    /// Creates a compiler that notifies `changed` when a certificate changes. `keys` fetches private keys from the
    /// servers.
    pub(super) fn new(
        changed: Arc<Notify>,
        keys: Arc<dyn super::leaf_certificates::GatewayKeySource>,
    ) -> Self {
        Self {
            files: CertificateFiles::new(changed.clone()),
            issued: IssuedCertificates::new(keys, changed),
            pending: PendingData::default(),
        }
    }

    /// Compiles the plan of a gateway. While data is still loading, the previous ports and upstreams remain active, so
    /// that configuration changes do not cause failed requests.
    pub(super) fn compile(&mut self, known: GatewayInputs<'_>) -> CompiledGateway {
        let GatewayInputs { service, node, .. } = known;
        let mut problems = Vec::new();
        let settings = GatewaySettings::read(service, node.bind, &mut problems);
        let certificates = GatewayCertificates {
            gateway: &service.name,
            files: &self.files,
            issued: &self.issued,
            before: known.before.map(|plan| &**plan),
            now: known.clock.wall(),
            leaf: known.signed,
            wanted: Cell::default(),
        };
        let mode = settings.mesh_gateways;
        let reader = GatewayReader::new(known.catalog, certificates, known.proxies, mode);
        let kind = entry_kind(&service.kind).unwrap_or(Kind::ApiGateway);
        let mut ports = GatewayPortCompiler {
            kind,
            reader: &reader,
            settings: &settings,
            node,
            leaf: known.leaf.as_ref(),
            lacks_host_name: false,
            upstreams: Vec::new(),
            problems,
        };
        let mut gateway_ports = Vec::new();
        let mut needs_leaf_since = None;
        let binding = reader.binding(kind, &service.name);
        match &binding {
            GatewayBinding::Unknown => {}
            GatewayBinding::Missing => {
                let name = &service.name;
                let what = format!(
                    "there is no {kind} entry with the name {name}, so the gateway has no listeners: write one with weft config write"
                );
                ports
                    .problems
                    .push(ProxyProblem::new("gateway.entry", what));
            }
            GatewayBinding::Bound(bound, changed) => {
                gateway_ports = ports.ports(&bound.listeners);
                needs_leaf_since = ports.lacks_host_name.then_some(*changed);
                let failed = bound.conditions.iter().filter_map(condition_problem);
                ports.problems.extend(failed);
                // An unserved route is only a warning, because the gateway still serves its other routes.
                let unserved = bound.unserved_routes.iter().map(|what| ProxyProblem {
                    severity: ProblemSeverity::Warning,
                    ..ProxyProblem::new("gateway.route", what)
                });
                ports.problems.extend(unserved);
                if gateway_ports.is_empty() && ports.problems.is_empty() {
                    let what = format!("its {kind} entry has no listeners");
                    ports
                        .problems
                        .push(ProxyProblem::new("gateway.entry", what));
                }
            }
        }
        let mut gateway_rates = filters::complete(&mut ports, service, known.reserved_ports);
        let mut upstreams = ports.upstreams;
        let mut problems = ports.problems;
        problems.extend(reader.certificate_problems());
        problems.extend(refusing_services(&known, &reader));
        let providers = token_providers(
            &upstreams,
            &reader,
            known.token_keys,
            known.key_fetcher,
            &mut problems,
        );
        for port in gateway_ports.iter_mut().filter(|port| port.http.is_some()) {
            port.jwt_providers.clone_from(&providers);
        }
        let log = access_log::plan(service, &mut problems);
        let tracing = traces::plan(service, &mut problems);
        let outage_timeout = OpaqueSettings(&settings.config).outage_timeout(&mut problems);

        let wanted = reader.wanted_keys();
        let needs_leaf_since = needs_leaf_since.max(Some(wanted.since).filter(|at| *at > 0));
        let now = known.clock.monotonic();
        let (overdue, is_waiting) = self.pending.update(&service.id, reader.unknown(), now);
        let is_unbound = matches!(binding, GatewayBinding::Unknown) || node.domain.is_none();
        if is_unbound || is_waiting {
            problems.clear();
            let before = known.before.map(|plan| &**plan);
            upstreams = before.map_or_else(Vec::new, |plan| plan.upstreams.clone());
            gateway_ports = before.map_or_else(Vec::new, |plan| plan.gateway_ports.clone());
            gateway_rates = before.map_or_else(Vec::new, |plan| plan.gateway_rates.clone());
        }
        problems.extend(missing_data_problem(&overdue));
        problems.sort();
        problems.dedup();
        CompiledGateway {
            index: reader.index(),
            needs_leaf_since,
            lacks_keys: wanted.are_missing,
            is_waiting,
            plan: ServicePlan {
                id: service.id.clone(),
                name: service.name.as_str().into(),
                leaf: known.leaf,
                upstreams,
                gateway_ports,
                gateway_rates,
                log,
                tracing,
                outage_timeout,
                ..ServicePlan::default()
            },
            problems,
        }
    }

    /// Releases the resources of deregistered gateways. Called at the end of each reconciliation.
    pub(super) fn release_unused(&mut self, is_registered: impl Fn(&str) -> bool) {
        self.files.stop_unused();
        self.issued.stop_unused();
        self.pending.retain(is_registered);
    }

    /// Returns the next monotonic time at which a gateway stops waiting for missing data.
    pub(super) fn next_deadline(&self, now: Duration) -> Option<Duration> {
        self.pending.next_deadline(now)
    }
}

/// Converts a failed status condition of a config entry into a problem. Returns `None` if the condition is met.
fn condition_problem(condition: &GatewayCondition) -> Option<ProxyProblem> {
    let expected = match condition.kind {
        "Conflicted" => "False",
        // Skip this condition, because the listener conditions report the invalid certificates in detail.
        "Accepted" if condition.reason == "InvalidCertificates" => condition.status,
        _ => "True",
    };
    let (kind, name, section) = &condition.resource;
    let place = [kind, name, section].map(String::as_str).join(" ");
    let what = format!(
        "{}: {} ({})",
        place.trim(),
        condition.message,
        condition.reason
    );
    (condition.status != expected).then(|| ProxyProblem::new("gateway.condition", what))
}

/// Returns the JWT providers required by the routes of `upstreams`.
fn token_providers(
    upstreams: &[UpstreamPlan],
    reader: &GatewayReader<'_>,
    keys: &ProviderKeys,
    fetcher: &KeyFetcher,
    problems: &mut Vec<ProxyProblem>,
) -> Vec<JwtProviderPlan> {
    let routes = upstreams.iter().flat_map(|upstream| &upstream.routes);
    let needed = routes.flat_map(|route| &route.tokens);
    let names = needed.flat_map(|jwt| &jwt.providers);
    let names = names.map(|provider| provider.name.to_ascii_lowercase());
    let mut missing = Vec::new();
    let entry = |name: &str| {
        let entry = reader.entry(Kind::JwtProvider, name)?;
        if entry.is_none() {
            let what = format!(
                "there is no jwt-provider {name}: requests to routes that need its tokens are refused"
            );
            missing.push(ProxyProblem::new("gateway.jwt", what));
        }
        entry
    };
    let plans = jwt_providers::plans_of(names.collect(), entry, keys, fetcher, problems);
    problems.extend(missing);
    plans
}

/// Builds the problem reported when data from the servers is overdue. Returns `None` if `overdue` is empty.
fn missing_data_problem(overdue: &BTreeSet<String>) -> Option<ProxyProblem> {
    let names: Vec<&str> = overdue.iter().map(String::as_str).collect();
    let what = format!(
        "no server has sent {} yet. With ACLs, the agent's token needs mesh = \"read\"",
        names.join(", ")
    );
    (!overdue.is_empty()).then(|| ProxyProblem::new("gateway.unknown", what))
}

/// Returns a problem for each backend service with intentions that deny all requests from the gateway.
fn refusing_services(known: &GatewayInputs<'_>, reader: &GatewayReader<'_>) -> Vec<ProxyProblem> {
    let gateway = known.service.name.as_str();
    let caller = CallingService::local(gateway);
    let endpoints = reader.endpoints();
    // Only check local services in the mesh. Other clusters have their own intentions, and a backend outside the mesh
    // has no proxy that enforces intentions.
    let services: BTreeSet<&str> = endpoints
        .keys()
        .filter(|target| target.place == ClusterPlace::Local)
        .filter_map(
            |target| match known.catalog.pods.gateway_backend(&target.service) {
                Some(backend) => backend.port.mesh_service.as_deref(),
                None => Some(target.service.as_str()),
            },
        )
        .collect();
    let refuses = |service: &&str| {
        let mut intentions = known.catalog.intentions(service);
        // The pods of an additional port may run on other nodes, where the port inherits its Service's intentions.
        if intentions.entries[0].is_none()
            && let Some(of_port) = known.catalog.pods.service_of_port(service)
        {
            intentions = known.catalog.intentions(of_port);
        }
        let rules = RequestRules::new(intentions.entries());
        // Use `may_allow`, because L7 intentions may allow some requests and deny the rest.
        let may_call = rules.may_allow(caller, intentions.default);
        let is_audited = || intentions.is_audited(&intentions.decide(caller));
        intentions.index.is_some() && !may_call && !is_audited()
    };
    let refusing = services.into_iter().filter(refuses);
    let problems = refusing.map(|service| {
        let what = format!(
            "{service} refuses requests of {gateway}: allow them with {}",
            ShellCommand::new("weft intention create")
                .arg(gateway)
                .arg(service)
        );
        ProxyProblem::new("gateway.intention", what)
    });
    problems.collect()
}

/// Assigns a gateway-specific reason ID to listener faults of gateways, and attributes faults of linked services to
/// their gateway.
pub(super) fn attribute_gateway_faults(
    faults: Vec<SnapshotFault>,
    snapshot: &ProxySnapshot,
) -> Vec<SnapshotFault> {
    let is_gateway = |id: &str| {
        let mut plans = snapshot.services.iter();
        plans.any(|plan| {
            let is_linked = plan.id != id && plan.registration() == id;
            is_linked || plan.id == id && plan.is_gateway()
        })
    };
    let named = faults.into_iter().map(|mut fault| {
        let mut plans = snapshot.services.iter();
        let linked = plans.find(|plan| plan.id == fault.service && plan.registration() != plan.id);
        if let Some(linked) = linked {
            fault.detail = format!("{}: {}", linked.name, fault.detail);
            fault.service = linked.registration().to_owned();
        }
        if fault.reason == "proxy.listen" && is_gateway(&fault.service) {
            SnapshotFault {
                reason: LISTEN,
                ..fault
            }
        } else {
            fault
        }
    });
    named.collect()
}
