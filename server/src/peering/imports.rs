//! Writes what a peer exports to the replicated state.
//!
//! After any failure, and when the state differs from what was written here, a new round begins: the peer gets the hashes
//! of what is imported, and sends the rest again. So an import that another server has written late, or an old archive that
//! an operator has restored, is corrected.
//!
//! Owns: one write after the other, and finding out that a new round is needed.
//! Never: reads from the connection.

use std::collections::BTreeMap;

use weft_catalog::CatalogState;
use weft_catalog::peering::{imported_services, service_hash};
use weft_proto::v1;
use weft_proto::v1::peering_command::Change;

use super::ServerPeerings;
use super::import_check::valid_services;
use super::import_size::ImportSizeLimit;
use super::records::PeeringWriteError;
use crate::error::WriteFailure;

/// Lowest cluster version with namespaces.
const NAMESPACES_MIN_VERSION: u32 = 6;

/// The imports from one peer during one connection.
#[derive(Debug)]
pub(super) struct PeerImports {
    /// Name and id of the peering.
    name: String,
    id: String,
    round: u64,
    /// Hash of each service, as the state should have it.
    expected: BTreeMap<String, u64>,
    /// The last difference that led to a new round.
    difference: Option<BTreeMap<String, u64>>,
    size_limit: ImportSizeLimit,
    /// Whether this round accepts services outside `default`.
    has_namespaces: bool,
}

impl PeerImports {
    pub(super) fn new(peering: &v1::Peering, bytes_max: usize) -> Self {
        Self {
            name: peering.name.clone(),
            id: peering.id.clone(),
            round: 0,
            expected: BTreeMap::new(),
            difference: None,
            size_limit: ImportSizeLimit::new(bytes_max),
            has_namespaces: false,
        }
    }

    /// Begins a round with what `state` has.
    pub(super) fn begin_round(&mut self, state: &CatalogState) -> v1::PeerImported {
        self.round += 1;
        self.size_limit.reset();
        self.expected = imported_services(state, &self.name);
        self.has_namespaces = has_namespaces(state);
        v1::PeerImported {
            has_namespaces: self.has_namespaces,
            round: self.round,
            hashes: self.expected.clone(),
            leaves_routes_to_gateways: true,
        }
    }

    /// Whether `state` differs from what was written, or has room for refused services, so that a new round is needed.
    pub(super) fn needs_round(&mut self, state: &CatalogState) -> bool {
        if self.size_limit.has_room_again(state, &self.name)
            || self.has_namespaces != has_namespaces(state)
        {
            return true;
        }
        let current = imported_services(state, &self.name);
        if current == self.expected {
            self.difference = None;
            return false;
        }
        // Another round would not correct what the last one has not corrected.
        if self.difference.as_ref() == Some(&current) {
            return false;
        }
        self.difference = Some(current);
        true
    }

    /// Writes a message of the peer. Invalid services are omitted, and those for which there is no room.
    ///
    /// Errors: a new round has to begin.
    pub(super) async fn write(
        &mut self,
        peerings: &ServerPeerings,
        export: v1::PeerExport,
    ) -> Result<(), PeeringWriteError> {
        if export.round != self.round {
            return Ok(());
        }
        let mut services = valid_services(export.services, self.has_namespaces, |service, why| {
            tracing::warn!(peering.peer = %self.name, service.name = ?service, error = %why, "refused a service that a peer exports");
        });
        let refused = self
            .size_limit
            .admit(&peerings.core.state(), &self.name, &mut services);
        if let Some(first) = refused.first() {
            tracing::warn!(peering.peer = %self.name, reason = "peering.import.full", service.name = %first, services = refused.len(), "the import from a peer is full, so new and changed services are not imported; export less there");
        }
        if services.is_empty() && export.removed.is_empty() {
            return Ok(());
        }
        match self
            .write_import(peerings, &services, &export.removed)
            .await
        {
            // One of them is at fault: the others must not wait for it.
            Err(why) if is_refused(&why) => {
                if !export.removed.is_empty() {
                    self.write_import(peerings, &[], &export.removed).await?;
                }
                for service in &services {
                    self.write_alone(peerings, service).await?;
                }
                Ok(())
            }
            result => result,
        }
    }

    async fn write_alone(
        &mut self,
        peerings: &ServerPeerings,
        service: &v1::PeerService,
    ) -> Result<(), PeeringWriteError> {
        let written = self.write_import(peerings, std::slice::from_ref(service), &[]);
        match written.await {
            Err(why) if is_refused(&why) => {
                tracing::warn!(peering.peer = %self.name, service.name = %service.name, error = %why, "a service that a peer exports was not imported");
                Ok(())
            }
            result => result,
        }
    }

    async fn write_import(
        &mut self,
        peerings: &ServerPeerings,
        services: &[v1::PeerService],
        removed: &[String],
    ) -> Result<(), PeeringWriteError> {
        let import = v1::PeerImport {
            peer: self.name.clone(),
            id: self.id.clone(),
            services: services.to_vec(),
            removed: removed.to_vec(),
        };
        peerings.write(Change::Import(import), None).await?;
        for name in removed {
            self.expected.remove(name);
        }
        let written = services.iter();
        self.expected
            .extend(written.map(|service| (service.name.clone(), service_hash(service))));
        Ok(())
    }
}

/// Whether all servers store the namespace of an instance.
fn has_namespaces(state: &CatalogState) -> bool {
    state.cluster_version() >= NAMESPACES_MIN_VERSION
}

fn is_refused(why: &PeeringWriteError) -> bool {
    matches!(
        why,
        PeeringWriteError::Refused(_) | PeeringWriteError::NotWritten(WriteFailure::TooLarge(_))
    )
}
