//! Services of other clusters: those of peers, and those in other datacenters.
//!
//! Owns: how their instances are named in TLS handshakes, and through which mesh gateways they are called.
//! Never: reads a catalog; [`crate::inputs::reader`] does.
//! Source: Consul docs, "Mesh gateways", "Cluster peering".

use weft_catalog::exported_routes::ROUTING_GATEWAY;
use weft_catalog::mesh::registration::RegisteredUpstream;
use weft_catalog::mesh::server_name::external_server_name;
use weft_identity::ca::{SpiffeError, SpiffeId};

use super::cluster_place::{ClusterGateways, ClusterPlace, GatewayMode};
use super::locality::KnownEndpoints;
use super::located_endpoints::EndpointRoute;
use super::resolver::{DiscoveryChain, DiscoveryTarget};
use crate::compile::proxy::{NodeContext, server_name};
use crate::problem::ProxyProblem;

/// The service of an upstream, as metrics, logs and plans name it: those of other clusters have a suffix. `datacenter`: the
/// local one.
#[must_use]
pub fn upstream_label(upstream: &RegisteredUpstream, datacenter: &str) -> String {
    ClusterPlace::of_upstream(upstream, datacenter).label(&upstream.name)
}

/// The chain of an upstream that cannot be called, whatever happens to its instances.
pub(crate) fn unreachable_chain(problem: ProxyProblem) -> DiscoveryChain {
    DiscoveryChain {
        unreachable: Some(problem),
        ..DiscoveryChain::default()
    }
}

/// How a target is called.
pub(crate) struct TargetIdentity {
    /// SPIFFE ids of which its endpoints must prove one.
    pub(crate) expected: Vec<SpiffeId>,
    /// SNI of the TLS handshake.
    pub(crate) server_name: String,
}

impl TargetIdentity {
    /// `None`: the trust domain is not known yet.
    pub(crate) fn of(
        target: &DiscoveryTarget,
        known: &KnownEndpoints,
        node: &NodeContext,
    ) -> Result<Option<Self>, SpiffeError> {
        let service = target.service.as_str();
        let datacenter = match &target.place {
            ClusterPlace::Local => &node.datacenter,
            ClusterPlace::Datacenter(datacenter) => datacenter,
            ClusterPlace::Peer(_) => {
                let Some(peer) = &known.peer else {
                    return Ok(None);
                };
                // Peers have no names for subsets; the instances are chosen here.
                let name_there = &peer.name_there;
                let domain = &peer.domain;
                return Ok(Some(Self {
                    // A gateway of an earlier version passes the connection on to an instance.
                    expected: std::iter::once(service)
                        .chain(known.is_routed.then_some(ROUTING_GATEWAY))
                        .map(|name| SpiffeId::service(domain, &peer.datacenter, name))
                        .collect::<Result<_, _>>()?,
                    server_name: external_server_name(service, name_there, domain),
                }));
            }
        };
        let Some(domain) = &node.domain else {
            return Ok(None);
        };
        Ok(Some(Self {
            expected: vec![SpiffeId::service(domain, datacenter, service)?],
            server_name: server_name(target, datacenter, domain),
        }))
    }
}

/// The ways to the instances of a target, in order of preference.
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
