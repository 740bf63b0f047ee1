//! Maintains destination services, which represent hosts outside the mesh (`Destination` in `service-defaults`).
//!
//! This module updates the host index, and decides when a service needs a virtual IP because it is behind a terminating
//! gateway. The addresses are allocated by [`super`], in the same way as for other services.
//!
//! See the Consul docs, "Service defaults" (`Destination`) and "Terminating gateway".

use std::collections::BTreeSet;

use weft_proto::service_name::WILDCARD;

use super::StateChange;
use crate::config_entry::{ConfigEntryBody, Kind, ParsedConfigEntry};
use crate::keys::{self, FoldedName, NamePair, NamePairRef, NameTripleRef};
use crate::mesh::{CONNECT_SCOPE, is_wildcard, linked_services};
use crate::state::CatalogState;
use crate::topics::{TableTopic, WatchTopic};

/// Minimum cluster version in which services linked to a terminating gateway are assigned a virtual IP.
const GATEWAY_ADDRESS_MIN_VERSION: u32 = 4;

/// Normalizes a host name for comparison by lowercasing it and removing the trailing dot.
pub(crate) fn folded_host(host: &str) -> FoldedName {
    keys::name(host.trim_end_matches('.'))
}

/// Returns the normalized `Destination` addresses of a `service-defaults` entry.
fn hosts(entry: Option<&ParsedConfigEntry>) -> BTreeSet<FoldedName> {
    let destination = match entry.map(|entry| &entry.body) {
        Some(ConfigEntryBody::ServiceDefaults(defaults)) => defaults.destination.as_ref(),
        _ => None,
    };
    let hosts = destination.into_iter().flat_map(|to| &to.addresses);
    hosts.map(|host| folded_host(host)).collect()
}

impl CatalogState {
    /// Returns the case-folded names of the services that represent hosts outside the mesh.
    pub(crate) fn destination_services(&self) -> BTreeSet<FoldedName> {
        let hosts = self.destination_hosts.iter();
        hosts.map(|host| host.1.clone()).collect()
    }

    /// Returns `true` if the service needs a virtual IP because a terminating gateway is linked to it. A wildcard link
    /// matches every service in its namespace that has a `Destination`. `service` must be case-folded.
    pub(crate) fn is_behind_gateway(&self, service: &str) -> bool {
        let kind = Kind::TerminatingGateway.as_str();
        let is_linked = |name: &str| {
            let mut links = self.gateway_links.range(NameTripleRef(kind, name, "")..);
            let first = links.next();
            first.is_some_and(|link| *link.0 == *kind && *link.1 == *name)
        };
        let entry = NamePairRef(Kind::ServiceDefaults.as_str(), service);
        let is_covered = |entry: &ParsedConfigEntry| {
            is_linked(&entry.service_name().sibling(WILDCARD).key())
                && !hosts(Some(entry)).is_empty()
        };
        // Check the cluster version, because older servers do not assign these addresses and all replicas must agree.
        self.scalars.cluster_version >= GATEWAY_ADDRESS_MIN_VERSION
            && (is_linked(service)
                || self
                    .config
                    .get(&entry)
                    .is_some_and(|entry| is_covered(entry)))
    }
}

impl StateChange<'_> {
    /// Updates the host index and the virtual IPs after a config entry changes.
    pub(super) fn update_destinations(
        &mut self,
        before: Option<&ParsedConfigEntry>,
        now: Option<&ParsedConfigEntry>,
    ) {
        let Some(entry) = now.or(before) else { return };
        match entry.kind {
            Kind::ServiceDefaults => {
                let service = keys::name(&entry.name);
                let were = hosts(before);
                let are = hosts(now);
                for host in were.difference(&are) {
                    let host = NamePair(host.clone(), service.clone());
                    self.state.destination_hosts.remove(&host);
                }
                for host in are.difference(&were) {
                    let host = NamePair(host.clone(), service.clone());
                    self.state.destination_hosts.insert(host);
                }
                if were.is_empty() != are.is_empty() {
                    self.update_gateway_addresses([service]);
                }
            }
            Kind::TerminatingGateway => {
                let linked = |entry: Option<&ParsedConfigEntry>| {
                    entry.map(linked_services).unwrap_or_default()
                };
                let were = linked(before);
                let are = linked(now);
                let changed = were.symmetric_difference(&are).cloned();
                self.update_gateway_addresses(changed);
            }
            _ => {}
        }
    }

    /// Assigns virtual IPs to services that were linked to a terminating gateway before the cluster reached
    /// `GATEWAY_ADDRESS_MIN_VERSION`.
    pub(crate) fn assign_gateway_addresses(&mut self) {
        let kind = Kind::TerminatingGateway.as_str();
        let links = self
            .state
            .gateway_links
            .range(NameTripleRef(kind, "", "")..);
        let links = links.take_while(|link| *link.0 == *kind);
        let services: BTreeSet<FoldedName> = links.map(|link| link.1.clone()).collect();
        self.update_gateway_addresses(services);
        // Wake the watchers of `service-defaults`, because agents read virtual IPs together with the destinations.
        let kind = FoldedName::from(Kind::ServiceDefaults.as_str());
        self.touched.row(WatchTopic::ConfigKind(kind));
    }

    /// Assigns or releases virtual IPs for services after their gateway links have changed.
    fn update_gateway_addresses(&mut self, services: impl IntoIterator<Item = FoldedName>) {
        if self.state.scalars.cluster_version < GATEWAY_ADDRESS_MIN_VERSION {
            return;
        }
        let mut changed: BTreeSet<FoldedName> = services.into_iter().collect();
        if changed.iter().any(|name| is_wildcard(name)) {
            changed.retain(|name| !is_wildcard(name));
            changed.extend(self.state.destination_services());
        }
        for service in changed {
            let number = |state: &CatalogState| state.virtual_numbers.get(&service).copied();
            let before = number(self.state);
            self.update_virtual_address(&service);
            if number(self.state) != before {
                self.bump_mesh(CONNECT_SCOPE, service);
                // Lookups by virtual IP watch the services table, so wake those watchers too.
                self.touched.table(TableTopic::Services);
            }
        }
    }
}
