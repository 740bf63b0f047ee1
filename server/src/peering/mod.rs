//! Cluster peering, in which two clusters trust each other and import each other's exported services.
//!
//! The accepting cluster generates a token ([`operator`]). The dialing cluster exchanges the token's secret for a
//! long-lived secret and then maintains a connection. Its leader dials ([`dialer`]), and any server of the accepting
//! cluster serves the connection ([`port`], [`service`]).
//!
//! Both ends run the same [`session`], which sends exports ([`exports`]) and writes validated imports to the replicated
//! state ([`imports`]). Imports are retained while the peer is unreachable. The catalog decides what is exported and
//! stores the imports.

#[cfg(test)]
mod corpora;
mod diagnose;
mod dial;
pub(crate) mod dialer;
mod exports;
mod frozen_services;
#[cfg(any(test, fuzzing))]
#[path = "../../../tests/fuzz/checks/peers.rs"]
pub mod fuzz_checks;
mod gateway_exchange;
mod import_check;
mod import_size;
mod imports;
mod metrics;
mod operator;
mod port;
mod records;
mod service;
mod service_change;
mod service_update;
mod session;
mod status;
#[cfg(test)]
mod tests;
mod token;
#[cfg(test)]
mod transfer_tests;

use std::collections::BTreeSet;
use std::sync::Arc;

use prometheus_client::registry::Registry;
use weft_catalog::config_entry::{ConfigEntryBody, Kind};
use weft_catalog::{CatalogState, ReadTrace};
use weft_identity::ca::TrustDomain;
use weft_identity::peering::PeeringPortName;
use weft_proto::v1;

use crate::ca::CertificateAuthority;
use crate::server_core::ServerCore;
use metrics::PeeringMetrics;
pub use port::EnvoyConnections;
use port::PeeringPort;
use status::StreamStatuses;

/// Manages the cluster's peerings on this server.
pub(crate) struct ServerPeerings {
    core: Arc<ServerCore>,
    ca: Arc<CertificateAuthority>,
    port: PeeringPort,
    streams: StreamStatuses,
    metrics: PeeringMetrics,
}

impl ServerPeerings {
    pub(crate) fn new(core: Arc<ServerCore>, ca: Arc<CertificateAuthority>) -> Self {
        Self {
            port: PeeringPort::default(),
            streams: StreamStatuses::new(core.clock.clone()),
            metrics: PeeringMetrics::default(),
            core,
            ca,
        }
    }

    /// Returns the status of this server's peering connections.
    pub(crate) fn own_streams(&self) -> v1::PeeringStreamsReply {
        self.streams.reply()
    }

    pub(crate) fn register_metrics(&self, registry: &mut Registry) {
        self.metrics.register(registry);
    }

    /// Sets the handler for Envoy connections on the peering port. Must be called only once.
    pub(crate) fn attach_envoys(&self, envoys: EnvoyConnections) {
        self.port.attach_envoys(envoys);
    }

    /// Accepts peer connections and updates the metrics until the server stops.
    pub(crate) async fn run(self: Arc<Self>) {
        tokio::join!(
            port::serve(&self),
            port::renew_certificate(&self),
            metrics::refresh(&self)
        );
    }

    /// Returns the TLS server name of this cluster's peering port, or `None` if the mesh has no CA yet.
    fn port_name(&self, state: &CatalogState) -> Option<PeeringPortName> {
        let trace = ReadTrace::off();
        let ca = state.read(&trace).mesh_ca().rows?;
        Some(PeeringPortName {
            datacenter: self.core.config.datacenter.clone(),
            trust_domain: TrustDomain::parse(&ca.trust_domain).ok()?,
        })
    }

    /// Builds the metadata about this cluster that is sent to a peer.
    fn facts_for(&self, peer: &v1::Peering, state: &CatalogState) -> v1::PeerFacts {
        let trace = ReadTrace::off();
        let ca = state.read(&trace).mesh_ca().rows;
        let roots = ca.iter().flat_map(|ca| &ca.roots);
        v1::PeerFacts {
            name: peer.name.clone(),
            datacenter: self.core.config.datacenter.clone(),
            trust_domain: ca.map(|ca| ca.trust_domain.clone()).unwrap_or_default(),
            roots: roots.map(|root| root.certificate.clone()).collect(),
            server_addresses: if peer.dials {
                Vec::new()
            } else {
                self.server_addresses(state)
            },
            gateways: announced_gateways(state),
            cut_offs: ca.map(|ca| ca.cut_offs.clone()).unwrap_or_default(),
        }
    }

    /// Returns the `host:port` addresses that peers dial: either the servers' peering ports or the mesh gateways that
    /// route to them.
    fn server_addresses(&self, state: &CatalogState) -> Vec<String> {
        if is_through_gateways(state) {
            return announced_gateways(state);
        }
        let Some(port) = self.core.config.peering.first().map(|at| at.port()) else {
            return Vec::new();
        };
        let trace = ReadTrace::off();
        let reader = state.read(&trace);
        let status = self.core.status();
        let addresses = status.members.iter().filter_map(|member| {
            let node = reader.node(&member.peer.name).rows;
            let tagged = node.and_then(|node| node.tagged_addresses.get("wan"));
            let host = match tagged {
                Some(address) => address.parse::<std::net::IpAddr>().ok()?,
                None => member
                    .peer
                    .address
                    .parse::<std::net::SocketAddr>()
                    .ok()?
                    .ip(),
            };
            Some(std::net::SocketAddr::new(host, port).to_string())
        });
        // Sort the addresses, because any change to the list is sent to the peer.
        addresses.collect::<BTreeSet<_>>().into_iter().collect()
    }
}

/// Returns `true` if connections between the servers of peered clusters are routed through mesh gateways.
fn is_through_gateways(state: &CatalogState) -> bool {
    let trace = ReadTrace::off();
    let entry = state.read(&trace).config_entry(Kind::Mesh, "mesh").rows;
    match entry.map(|entry| &entry.body) {
        Some(ConfigEntryBody::Mesh(mesh)) => mesh
            .peering
            .as_ref()
            .is_some_and(|peering| peering.through_gateways),
        _ => false,
    }
}

/// Returns the mesh gateway addresses to announce to a peer. The list is truncated, because the peer closes the
/// connection if it is too long.
fn announced_gateways(state: &CatalogState) -> Vec<String> {
    let mut gateways = weft_catalog::peering::mesh_gateways(state);
    gateways.truncate(import_check::ADDRESSES_MAX);
    gateways
}
