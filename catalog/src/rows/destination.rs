//! Services that stand for hosts outside the mesh: `Destination` in their `service-defaults`.
//!
//! Owns: the index of these hosts, and when a service has a virtual address because a terminating gateway serves it.
//! Never: assigns a number itself; [`super`] does, for all services alike.
//! Source: Consul docs, "Service defaults", `Destination`; "Terminating gateway".

use std::collections::BTreeSet;

use weft_proto::service_name::WILDCARD;

use super::StateChange;
use crate::config_entry::{ConfigEntryBody, Kind, ParsedConfigEntry};
use crate::keys::{self, FoldedName, NamePair, NamePairRef, NameTripleRef};
use crate::mesh::{CONNECT_SCOPE, is_wildcard, linked_services};
use crate::state::CatalogState;
use crate::topics::{TableTopic, WatchTopic};

/// Lowest cluster version in which a service has a virtual address because a terminating gateway is linked to it.
const GATEWAY_ADDRESS_MIN_VERSION: u32 = 4;

/// The form in which host names are compared: in lower case, without the final dot.
pub(crate) fn folded_host(host: &str) -> FoldedName {
    keys::name(host.trim_end_matches('.'))
}

/// The hosts that the service of an entry stands for.
fn hosts(entry: Option<&ParsedConfigEntry>) -> BTreeSet<FoldedName> {
    let destination = match entry.map(|entry| &entry.body) {
        Some(ConfigEntryBody::ServiceDefaults(defaults)) => defaults.destination.as_ref(),
        _ => None,
    };
    let hosts = destination.into_iter().flat_map(|to| &to.addresses);
    hosts.map(|host| folded_host(host)).collect()
}

impl CatalogState {
    /// Folded names of the services that stand for hosts outside the mesh.
    pub(crate) fn destination_services(&self) -> BTreeSet<FoldedName> {
        let hosts = self.destination_hosts.iter();
        hosts.map(|host| host.1.clone()).collect()
    }

    /// Whether a service has a virtual address because a terminating gateway is linked to it. A wildcard stands for
    /// each service of its namespace that has a `Destination`. `service` is folded.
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
        // Servers of a lower version assign no such address, and all replicas must do the same.
        self.scalars.cluster_version >= GATEWAY_ADDRESS_MIN_VERSION
            && (is_linked(service)
                || self
                    .config
                    .get(&entry)
                    .is_some_and(|entry| is_covered(entry)))
    }
}

impl StateChange<'_> {
    /// Updates the index of hosts and the virtual addresses after a change of a config entry.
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

    /// Assigns the virtual addresses that exist from this cluster version on, to services that were configured before it.
    pub(crate) fn assign_gateway_addresses(&mut self) {
        let kind = Kind::TerminatingGateway.as_str();
        let links = self
            .state
            .gateway_links
            .range(NameTripleRef(kind, "", "")..);
        let links = links.take_while(|link| *link.0 == *kind);
        let services: BTreeSet<FoldedName> = links.map(|link| link.1.clone()).collect();
        self.update_gateway_addresses(services);
        // Agents read destinations together with their addresses.
        let kind = FoldedName::from(Kind::ServiceDefaults.as_str());
        self.touched.row(WatchTopic::ConfigKind(kind));
    }

    /// Assigns or releases the virtual addresses of services whose links to gateways have changed.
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
                // Who has looked up the address depends on this table.
                self.touched.table(TableTopic::Services);
            }
        }
    }
}
