//! Builds the policy for traffic from applications to hosts outside the mesh.
//!
//! The policy is derived from the `mesh` config entry and from services with a `Destination`. The proxies enforce it.
//!
//! See the Consul docs, "Mesh config entry", `MeshDestinationsOnly`.

use std::sync::Arc;

use weft_catalog::DestinationService;
use weft_catalog::config_entry::{ConfigEntryBody, ParsedConfigEntry};
use weft_catalog::view::ViewTopic;
use weft_proxy::egress::{EgressDestination, EgressPlan};

use crate::inputs::reader::CatalogInputReader;

impl CatalogInputReader {
    /// Returns the catalog index and the egress policy, or `None` if the data has not been loaded yet. `mesh` is the
    /// `mesh` config entry, if it exists.
    pub(crate) fn egress(
        &self,
        mesh: Option<&ParsedConfigEntry>,
    ) -> Option<(u64, Arc<EgressPlan>)> {
        let denies_others = match mesh.map(|entry| &entry.body) {
            Some(ConfigEntryBody::Mesh(mesh)) => mesh.transparent_proxy.mesh_destinations_only,
            _ => false,
        };
        self.catalog.read(&ViewTopic::Destinations, |reader| {
            let answer = reader.destinations();
            let plan = EgressPlan {
                denies_others,
                mesh_addresses: Vec::new(),
                mesh_ports: Default::default(),
                destinations: answer.rows.iter().map(destination).collect(),
            };
            (answer.index.get(), Arc::new(plan))
        })
    }
}

fn destination(service: &DestinationService<'_>) -> EgressDestination {
    EgressDestination {
        service: service.service.into(),
        hosts: service.hosts.to_vec(),
        port: service.port,
        address: service.address.map(Into::into),
    }
}
