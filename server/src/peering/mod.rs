//! Peered clusters: two clusters that trust each other, and have what the other one exports.
//!
//! One cluster makes a token ([`operator`]); the other one trades its secret for a lasting one and then keeps a connection:
//! its leader dials ([`dialer`]), and any server of the first cluster accepts ([`port`], [`service`]). Both ends of the
//! connection run the same [`session`]. It sends what is exported ([`exports`]) and writes what arrives to the replicated
//! state, after a check ([`imports`]). What was imported stays while the peer is away.
//!
//! Owns: tokens, secrets and connections of peerings.
//! Never: decides what is exported, or keeps an import itself; the catalog does.

#[cfg(test)]
mod corpora;
mod diagnose;
mod dial;
pub(crate) mod dialer;
mod exports;
mod frozen_services;
#[cfg(any(test, fuzzing))]
#[path = "../../../fuzz/checks/peers.rs"]
pub mod fuzz_checks;
mod gateway_trade;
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

/// The peerings of this cluster, as one server handles them.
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

    /// The connections that this server has.
    pub(crate) fn own_streams(&self) -> v1::PeeringStreamsReply {
        self.streams.reply()
    }

    pub(crate) fn register_metrics(&self, registry: &mut Registry) {
        self.metrics.register(registry);
    }

    /// Sets what receives the connections of Envoys at the peering port. Call it once.
    pub(crate) fn attach_envoys(&self, envoys: EnvoyConnections) {
        self.port.attach_envoys(envoys);
    }

    /// Accepts peers and updates the metrics, until the role stops.
    pub(crate) async fn run(self: Arc<Self>) {
        tokio::join!(
            port::serve(&self),
            port::renew_certificate(&self),
            metrics::refresh(&self)
        );
    }

    /// The name of this cluster's peering port; `None`: the mesh has no CA yet.
    fn port_name(&self, state: &CatalogState) -> Option<PeeringPortName> {
        let trace = ReadTrace::off();
        let ca = state.read(&trace).mesh_ca().rows?;
        Some(PeeringPortName {
            datacenter: self.core.config.datacenter.clone(),
            trust_domain: TrustDomain::parse(&ca.trust_domain).ok()?,
        })
    }

    /// What this cluster tells a peer about itself.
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

    /// `host:port` at which peers reach the servers: their own peering ports, or mesh gateways that lead there.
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
        // In a fixed order, because a difference is sent to the peer.
        addresses.collect::<BTreeSet<_>>().into_iter().collect()
    }
}

/// Whether connections between the servers of peered clusters go through mesh gateways.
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

/// The mesh gateways for a peer. It would end the connection if it got more.
fn announced_gateways(state: &CatalogState) -> Vec<String> {
    let mut gateways = weft_catalog::peering::mesh_gateways(state);
    gateways.truncate(import_check::ADDRESSES_MAX);
    gateways
}
