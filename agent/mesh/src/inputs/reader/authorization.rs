//! Reads the intentions and external authorizers that decide which callers may reach a service.

use std::sync::Arc;

use weft_catalog::config_entry::authorization::{ExtAuthz, SIDECARS};
use weft_catalog::config_entry::{Kind, ParsedConfigEntry};
use weft_catalog::intention::{entry_names, is_in_audit_mode};
use weft_client::views::{intentions_before_namespaces, is_migration_placeholder};
use weft_proxy::config::DestinationIntentions;

use super::{CatalogInputReader, MESH_ENTRY};
use crate::compile::authorizers;
use crate::problem::ProxyProblem;

impl CatalogInputReader {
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

    /// Returns `true` if the `mesh` entry enables audit mode. Intentions are enforced until the entry has been loaded.
    fn audits_all(&self) -> bool {
        let mesh = self.entry(Kind::Mesh, MESH_ENTRY);
        let mesh = mesh.and_then(|(_, entry)| entry);
        mesh.is_some_and(|entry| is_in_audit_mode(&entry))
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
}
