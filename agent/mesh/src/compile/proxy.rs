//! Pure functions that compile a proxy's registration and catalog data into the proxy's plan.
//!
//! Defines the default timeouts, limits and addresses. The caller passes in all catalog data.
//!
//! See the Consul docs, "Proxy configuration reference" and "Envoy proxy configuration".

mod http;
mod inbound;
mod upstream;

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::ops::RangeInclusive;
use std::time::Duration;

use serde_json::Value;
use weft_base::platform::PlatformFeature;
use weft_catalog::config_entry::service::RateLimits;
use weft_catalog::mesh::default_port;
use weft_catalog::mesh::registration::{LocalSocket, ProxyRegistration, RegisteredUpstream};
use weft_identity::ca::TrustDomain;
use weft_proto::v1;
use weft_proxy::config::{DestinationIntentions, HttpSettings};
use weft_proxy::plan::{LeafPlan, ServicePlan, UpstreamPlan};

pub(crate) use self::http::{head_bytes_max, http_of_protocol, streams_max, upstream_http};
use self::inbound::inbound;
pub(crate) use self::inbound::{named_ports, rates};
use self::upstream::upstream;
pub(crate) use self::upstream::{BranchSettings, branch_of};
pub(crate) use super::endpoints::{
    EndpointCandidate, LocalProxies, candidates, endpoints, is_gateway, is_in_mesh,
    no_gateway_problem, subset_filter,
};
use super::exposed;
pub(crate) use super::opaque_settings::OpaqueSettings;
use super::settings;
use crate::chain::cluster_place::ClusterPlace;
use crate::chain::locality::KnownEndpoints;
use crate::chain::remote_cluster::upstream_label;
use crate::chain::resolver::{DiscoveryChain, DiscoveryTarget, NamedPorts};
use crate::inputs::pod_addresses::ROUTED_SETTING;
use crate::observe::{access_log, traces};
use crate::problem::ProxyProblem;

/// Timeout for connecting to the application (`local_connect_timeout_ms`) and to an endpoint (`connect_timeout_ms`).
pub(crate) const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);

/// Default limit on concurrent connections to a service (`max_inbound_connections`) and to an upstream
/// (`limits.max_connections`). For HTTP, also the default limit on concurrent requests
/// (`limits.max_concurrent_requests`) and on requests waiting for a connection (`max_pending_requests`).
pub(crate) const CONNECTIONS_MAX: u32 = 16_384;
/// Base port on which transparent proxies receive redirected connections. Each proxy adds the offset of its sidecar
/// port. If proxies shared a port, one service's connections would use another service's identity.
const CAPTURED_PORT: u16 = 15_001;
/// Default port range for sidecar registrations (`SIDECAR_PORTS` in `agent/config`).
const SIDECAR_PORTS: RangeInclusive<u16> = 21_000..=21_255;

/// Endpoints by discovery target. The value is `None` if the endpoints have not been loaded yet.
pub(crate) type TargetEndpoints = BTreeMap<DiscoveryTarget, Option<KnownEndpoints>>;
/// Discovery chains by upstream.
pub(crate) type DiscoveryChains = BTreeMap<ChainKey, DiscoveryChain>;

/// The upstream settings that determine its discovery chain.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct ChainKey {
    /// The upstream's name in lowercase.
    pub(crate) service: String,
    /// The upstream's protocol. Defaults to `tcp`.
    pub(crate) protocol: String,
    /// Name of the destination port. Empty for the default port.
    pub(crate) port: String,
    /// Restricts the upstream to a single instance, by service ID or node name. Empty if any instance may be used.
    pub(crate) instance: String,
    pub(crate) place: ClusterPlace,
    /// The Kubernetes address that the upstream represents.
    pub(crate) called: Option<SocketAddr>,
}

/// Inputs for the plan of one proxy.
pub(crate) struct ProxyInputs<'a> {
    /// The proxy's registration, merged with config entries.
    pub(crate) service: &'a v1::Service,
    /// The parsed form of `service`.
    pub(crate) registration: &'a ProxyRegistration,
    /// Leaf certificate of the service that the proxy represents.
    pub(crate) leaf: Option<LeafPlan>,
    /// Intentions that have the proxied service as their destination.
    pub(crate) intentions: DestinationIntentions,
    /// Rate limits of inbound requests.
    pub(crate) rates: Option<&'a RateLimits>,
    /// Discovery chains of the upstreams.
    pub(crate) chains: &'a DiscoveryChains,
    /// Endpoints of the upstreams.
    pub(crate) endpoints: &'a TargetEndpoints,
}

/// Settings and state shared by all proxies on a node.
#[derive(Clone, Debug)]
pub(crate) struct NodeContext {
    /// Default bind address of proxies.
    pub(crate) bind: IpAddr,
    /// The local datacenter.
    pub(crate) datacenter: String,
    /// Trust domain of the mesh, or `None` if it has not been loaded yet.
    pub(crate) domain: Option<TrustDomain>,
    /// HTTP settings of the `mesh` config entry.
    pub(crate) http: HttpSettings,
    /// True if connections to virtual addresses can be resolved to upstreams.
    pub(crate) resolves_virtual_addresses: bool,
}

impl NodeContext {
    /// Returns the context for a sidecar with a health check that connects to the loopback address `checked`. If
    /// necessary, the bind address is widened to all interfaces, because checks saved by Consul expect sidecars to
    /// listen there. Sidecars without such a check are not exposed to the machine's other networks.
    pub(crate) fn for_check_at(&self, checked: Option<IpAddr>) -> Self {
        let bind = match checked {
            Some(checked) if checked != self.bind && !self.bind.is_unspecified() => {
                if checked.is_ipv4() && self.bind.is_ipv4() {
                    IpAddr::from([0; 4])
                } else {
                    IpAddr::from([0_u16; 8])
                }
            }
            _ => self.bind,
        };
        Self {
            bind,
            ..self.clone()
        }
    }
}

/// Like [`plan`], but also reports registration settings that have no effect.
pub(crate) fn plan_with_notices(
    known: ProxyInputs<'_>,
    place: &NodeContext,
) -> (ServicePlan, Vec<ProxyProblem>) {
    let ignored = settings::registration_problems(known.service, &place.datacenter);
    let (plan, mut problems) = plan(known, place);
    problems.extend(ignored);
    (plan, problems)
}

/// Compiles the plan of a proxy and returns it with any problems found. Parts with invalid settings are omitted.
pub(crate) fn plan(
    known: ProxyInputs<'_>,
    place: &NodeContext,
) -> (ServicePlan, Vec<ProxyProblem>) {
    let mut problems = Vec::new();
    let registration = known.registration;
    let settings = OpaqueSettings(&registration.config);
    // On unsupported platforms, registrations with transparent mode are rejected, but a config entry can still enable
    // the mode.
    let capture = PlatformFeature::TransparentCapture.require();
    if let (true, Err(error)) = (registration.is_transparent, capture) {
        let what = format!("Mode transparent has no effect: {error}; {}", error.hint());
        problems.push(ProxyProblem::new("proxy.transparent", what));
    } else if registration.is_transparent && !place.resolves_virtual_addresses {
        let what = "Mode transparent has no effect here: only calls to the local ports of upstreams go through the mesh; use a proxy that runs in the agent for it";
        problems.push(ProxyProblem::new("proxy.transparent", what));
    }
    let inbound = inbound(&known, settings, place, &mut problems);
    let mut upstreams: Vec<UpstreamPlan> = Vec::new();
    for wanted in &registration.upstreams {
        match upstream(wanted, &known, place, &mut problems) {
            Ok(mut plan) => {
                let twins = registration.upstreams.iter();
                let twins = twins.take_while(|other| !std::ptr::eq(*other, wanted));
                let is_twin = |other: &&RegisteredUpstream| {
                    // A label starts with the service name, so this cheap check avoids building the label for most
                    // upstreams.
                    plan.name.starts_with(&other.name)
                        && upstream_label(other, &place.datacenter) == *plan.name
                };
                let before = twins.filter(is_twin).count();
                if before > 0 {
                    plan.name = UpstreamPlan::numbered(&plan.name, before + 1);
                }
                upstreams.push(plan);
            }
            Err(problem) => problems.push(problem),
        }
    }
    let exposed = exposed::plans(known.service, inbound.as_ref(), &mut problems);
    let log = access_log::plan(known.service, &mut problems);
    let tracing = traces::plan(known.service, &mut problems);
    let plan = ServicePlan {
        id: known.service.id.clone(),
        name: registration.destination_name.as_str().into(),
        leaf: known.leaf,
        inbound,
        upstreams,
        captured: (registration.is_transparent
            && place.resolves_virtual_addresses
            && capture.is_ok())
        .then(|| {
            SocketAddr::new(
                Ipv4Addr::LOCALHOST.into(),
                captured_port(known.service, registration),
            )
        }),
        exposed,
        log,
        tracing,
        outage_timeout: settings.outage_timeout(&mut problems),
        ..ServicePlan::default()
    };
    (plan, problems)
}

/// Returns the port names of a service's instances. The value is true if the port is the default port of any instance.
pub(crate) fn ports_of_instances<'a>(
    instances: impl Iterator<Item = &'a v1::Service>,
) -> NamedPorts {
    let mut ports = NamedPorts::new();
    for instance in instances {
        let default = default_port(instance);
        for port in &instance.ports {
            *ports.entry(port.name.clone()).or_default() |= default == Some(port);
        }
    }
    ports
}

fn captured_port(service: &v1::Service, registration: &ProxyRegistration) -> u16 {
    let port = u16::try_from(service.port).ok();
    let port = port.filter(|port| SIDECAR_PORTS.contains(port));
    match registration.outbound_port {
        0 => CAPTURED_PORT + port.map_or(0, |port| port - SIDECAR_PORTS.start()),
        configured => configured,
    }
}

/// Returns the key of an upstream's discovery chain. `datacenter` is the local datacenter.
pub(crate) fn chain_key(upstream: &RegisteredUpstream, datacenter: &str) -> ChainKey {
    let protocol = OpaqueSettings(&upstream.config).text("protocol");
    ChainKey {
        service: upstream.name.to_ascii_lowercase(),
        protocol: protocol.unwrap_or("tcp").to_ascii_lowercase(),
        port: upstream.port.clone(),
        // Convert non-string values to strings. Ignoring them would select all instances.
        instance: match OpaqueSettings(&upstream.config).find("instance") {
            None | Some(Value::Null) => String::new(),
            Some(Value::String(id)) => id.clone(),
            Some(other) => other.to_string(),
        },
        place: ClusterPlace::of_upstream(upstream, datacenter),
        called: match &upstream.local_bind {
            LocalSocket::Tcp { address, port } if upstream.config.contains_key(ROUTED_SETTING) => {
                address
                    .parse()
                    .ok()
                    .map(|address| SocketAddr::new(address, *port))
            }
            _ => None,
        },
    }
}

fn clamped(number: u64) -> u32 {
    u32::try_from(number).unwrap_or(u32::MAX)
}
