//! Support for services in peered clusters and other datacenters.
//!
//! Determines the names expected in TLS handshakes with their instances, and the mesh gateways used to reach them. The
//! catalog is read by [`crate::inputs::reader`].
//!
//! See the Consul docs, "Mesh gateways" and "Cluster peering".

use weft_catalog::exported_routes::ROUTING_GATEWAY;
use weft_catalog::mesh::registration::RegisteredUpstream;
use weft_catalog::mesh::server_name::{external_server_name, internal_server_name};
use weft_identity::ca::{SpiffeError, SpiffeId, TrustDomain};

use super::cluster_place::{ClusterGateways, ClusterPlace, GatewayMode};
use super::locality::KnownEndpoints;
use super::located_endpoints::EndpointRoute;
use super::resolver::{DiscoveryChain, DiscoveryTarget};
use crate::problem::ProxyProblem;

/// Returns the name of an upstream's service as used in metrics, logs and plans. Services in other clusters get a
/// suffix. `datacenter` is the local datacenter.
#[must_use]
pub fn upstream_label(upstream: &RegisteredUpstream, datacenter: &str) -> String {
    ClusterPlace::of_upstream(upstream, datacenter).label(&upstream.name)
}

/// Builds the chain of an upstream that is unreachable regardless of the state of its instances.
pub(crate) fn unreachable_chain(problem: ProxyProblem) -> DiscoveryChain {
    DiscoveryChain {
        unreachable: Some(problem),
        ..DiscoveryChain::default()
    }
}

/// The TLS identity and server name used to connect to a target.
pub(crate) struct TargetIdentity {
    /// Accepted SPIFFE IDs. An endpoint must present one of them.
    pub(crate) expected: Vec<SpiffeId>,
    /// SNI of the TLS handshake.
    pub(crate) server_name: String,
}

impl TargetIdentity {
    /// Builds the identity of `target`. Returns `None` if the trust domain is not available yet.
    pub(crate) fn of(
        target: &DiscoveryTarget,
        known: &KnownEndpoints,
        local_datacenter: &str,
        local_domain: Option<&TrustDomain>,
    ) -> Result<Option<Self>, SpiffeError> {
        let service = known.service(&target.service);
        let datacenter = match &target.place {
            ClusterPlace::Local => local_datacenter,
            ClusterPlace::Datacenter(datacenter) => datacenter,
            ClusterPlace::Peer(_) => {
                let Some(peer) = &known.peer else {
                    return Ok(None);
                };
                // Server names of peered services do not include a subset, so the instances are selected locally.
                let local_cluster_name = &peer.local_cluster_name;
                let domain = &peer.domain;
                return Ok(Some(Self {
                    // Also accept the service's own ID, because older gateways pass the connection through to an
                    // instance.
                    expected: std::iter::once(service)
                        .chain(known.is_routed.then_some(ROUTING_GATEWAY))
                        .map(|name| SpiffeId::service(domain, &peer.datacenter, name))
                        .collect::<Result<_, _>>()?,
                    server_name: external_server_name(service, local_cluster_name, domain),
                }));
            }
        };
        let Some(domain) = local_domain else {
            return Ok(None);
        };
        Ok(Some(Self {
            expected: vec![SpiffeId::service(domain, datacenter, service)?],
            server_name: internal_server_name(service, &target.subset, datacenter, domain),
        }))
    }
}

/// Returns the network paths to a target's instances, in order of preference.
pub(crate) fn endpoint_routes(
    target: &DiscoveryTarget,
    gateways: ClusterGateways,
    mode: Option<GatewayMode>,
) -> Vec<EndpointRoute> {
    let remote = EndpointRoute::Gateways(gateways.remote);
    match (&target.place, mode.unwrap_or(gateways.default_mode)) {
        (ClusterPlace::Local, _) => vec![EndpointRoute::Unchanged],
        (ClusterPlace::Peer(_), GatewayMode::Direct) | (_, GatewayMode::Remote) => vec![remote],
        (_, GatewayMode::Direct) => vec![EndpointRoute::Direct],
        (_, GatewayMode::Local) => vec![EndpointRoute::Gateways(gateways.own), remote],
    }
}

/// Returns the server name (SNI) for the TLS handshake, in Consul's format.
pub(crate) fn server_name(
    target: &DiscoveryTarget,
    datacenter: &str,
    domain: &TrustDomain,
) -> String {
    internal_server_name(&target.service, &target.subset, datacenter, domain)
}
