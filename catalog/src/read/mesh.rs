//! Queries for the proxies and gateways through which a service is reachable in the mesh.
//!
//! Determines which gateways are linked to a service, and computes the result index. Instances outside the mesh are not
//! scanned.
//!
//! See the Consul HTTP API, "Catalog" and "Health".

use std::borrow::Cow;
use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv4Addr};
use std::sync::Arc;

use weft_proto::service_name::{ServiceName, WILDCARD};

use crate::config_entry::{ConfigEntryBody, Kind, ParsedConfigEntry};
use crate::keys::{self, FoldedName, NamePairRef, NameTripleRef};
use crate::mesh::{CONNECT_SCOPE, GatewayService, address, is_wildcard, stands_for};
use crate::read::{IndexedResult, StateReader};
use crate::service_instance::InstanceHealth;
use crate::state::InstanceRow;
use crate::topics::{TableTopic, WatchTopic};

impl<'a> StateReader<'a> {
    /// Returns the instances that accept mesh traffic for a service.
    ///
    /// Sidecar proxies and natively integrated instances are listed first, sorted by node name and ID, followed by the
    /// instances of linked terminating gateways. Blocking queries watch these instances and the gateway links.
    #[must_use]
    pub fn connect_instances(&self, service: &str) -> IndexedResult<Vec<InstanceHealth<'a>>> {
        let service = keys::fold(service);
        let mut index = self.note_mesh(CONNECT_SCOPE, &service);
        let offers = self.state.instances_by_mesh_service.get(service.as_ref());
        let mut rows: Vec<_> = offers
            .into_iter()
            .flat_map(|group| group.values())
            .map(|row| health(row))
            .collect();
        let kind = Kind::TerminatingGateway;
        rows.extend(self.instances_of_gateways(kind, &service, &mut index));
        self.answer(index, rows)
    }

    /// Returns the virtual IP of a service, if the service is reachable through the mesh. Blocking queries watch the
    /// same data as for [`StateReader::connect_instances`].
    #[must_use]
    pub fn virtual_address(&self, service: &str) -> IndexedResult<Option<Ipv4Addr>> {
        let service = keys::fold(service);
        let index = self.note_mesh(CONNECT_SCOPE, &service);
        let number = self.state.virtual_numbers.get(service.as_ref());
        self.answer(index, number.map(|number| address::of_number(*number)))
    }

    /// Returns the case-folded name of the service that has this virtual IP. Blocking queries watch the services table.
    #[must_use]
    pub fn virtual_service(&self, address: IpAddr) -> IndexedResult<Option<&'a str>> {
        self.trace.note_table(TableTopic::Services);
        let number = address::number(address);
        let service = number.and_then(|number| self.state.virtual_services.get(&number));
        let index = self.state.scalars.tables.services;
        self.answer(index, service.map(|service| &**service))
    }

    /// Returns the ingress gateway instances that accept requests for a service, sorted by gateway, node name and ID.
    /// Blocking queries watch these instances and the gateway links.
    #[must_use]
    pub fn ingress_instances(&self, service: &str) -> IndexedResult<Vec<InstanceHealth<'a>>> {
        let mut index = self.state.missing_row_index();
        let service = keys::fold(service);
        let rows = self.instances_of_gateways(Kind::IngressGateway, &service, &mut index);
        self.answer(index, rows)
    }

    /// Returns `true` if a service is reachable only through linked terminating gateways, even if those gateways have
    /// no registered instances. Blocking queries watch the same data as for [`StateReader::connect_instances`].
    #[must_use]
    pub fn is_outside_mesh(&self, service: &str) -> IndexedResult<bool> {
        let service = keys::fold(service);
        let mut index = self.note_mesh(CONNECT_SCOPE, &service);
        let gateways = self.gateways(Kind::TerminatingGateway, &service, &mut index);
        let is_in_mesh = self
            .state
            .instances_by_mesh_service
            .contains_key(service.as_ref());
        self.answer(index, !is_in_mesh && !gateways.is_empty())
    }

    /// Records the topics that [`StateReader::connect_instances`] depends on, and returns that query's index. `service`
    /// must be case-folded.
    pub(super) fn note_connect(&self, service: &str) -> u64 {
        let mut index = self.note_mesh(CONNECT_SCOPE, service);
        self.instances_of_gateways(Kind::TerminatingGateway, service, &mut index);
        index
    }

    fn instances_of_gateways(
        &self,
        kind: Kind,
        service: &str,
        index: &mut u64,
    ) -> Vec<InstanceHealth<'a>> {
        let mut rows = Vec::new();
        for gateway in self.gateways(kind, service, index) {
            *index = (*index).max(self.note_service(&gateway));
            let group = self.group(&gateway);
            rows.extend(
                group
                    .filter(|row| row.service.kind == kind.as_str())
                    .map(health),
            );
        }
        rows
    }

    /// Returns the case-folded names of the gateways linked to a service, either by name or through a namespace
    /// wildcard.
    fn gateways(&self, kind: Kind, service: &str, index: &mut u64) -> BTreeSet<FoldedName> {
        let mut found: BTreeSet<FoldedName> = self.linked(kind, service, index).collect();
        let wildcard = ServiceName::parse(service).sibling(WILDCARD).key();
        let mut to_all = self.linked(kind, &wildcard, index).peekable();
        if to_all.peek().is_some() {
            // A wildcard does not match every service, so the result also depends on the service's registrations.
            *index = (*index).max(self.note_service(service));
            *index = (*index).max(self.note_mesh(CONNECT_SCOPE, service));
            let is_registered = self.group(service).any(|row| row.service.kind.is_empty());
            // Views do not contain `Destination` settings, so detect a destination by its virtual IP. A service without
            // instances only has a virtual IP if it is behind a terminating gateway.
            let is_destination = || {
                kind == Kind::TerminatingGateway && self.state.virtual_numbers.contains_key(service)
            };
            if (is_registered || is_destination()) && self.is_linked_by_wildcard(kind, service) {
                found.extend(to_all);
            }
        }
        found
    }

    fn linked(
        &self,
        kind: Kind,
        service: &str,
        index: &mut u64,
    ) -> impl Iterator<Item = FoldedName> + use<'a> {
        *index = (*index).max(self.note_mesh(kind.as_str(), service));
        let service: FoldedName = service.into();
        let links = &self.state.gateway_links;
        links
            .range(NameTripleRef(kind.as_str(), &service, "")..)
            .take_while(move |key| *key.0 == *kind.as_str() && key.1 == service)
            .map(|key| key.2.clone())
    }

    /// Returns `true` if a gateway's wildcard matches an existing service. Ingress gateways match services inside the
    /// mesh, and terminating gateways match services outside the mesh. The `consul` service never matches.
    fn is_linked_by_wildcard(&self, kind: Kind, service: &str) -> bool {
        let is_in_mesh = self.state.instances_by_mesh_service.contains_key(service);
        service != "consul" && is_in_mesh == (kind == Kind::IngressGateway)
    }

    /// Returns the keys of the services that have regular instances and are part of the mesh. Ingress gateway wildcards
    /// match these services. Blocking queries watch the services table.
    #[must_use]
    pub fn mesh_services(&self) -> IndexedResult<Vec<String>> {
        self.services_of_wildcard(Kind::IngressGateway)
    }

    /// Returns the keys of the services that have regular instances but are not part of the mesh. Terminating gateway
    /// wildcards match these services, as well as [`StateReader::destinations`]. Blocking queries watch the services
    /// table.
    #[must_use]
    pub fn outside_services(&self) -> IndexedResult<Vec<String>> {
        self.services_of_wildcard(Kind::TerminatingGateway)
    }

    fn services_of_wildcard(&self, kind: Kind) -> IndexedResult<Vec<String>> {
        self.trace.note_table(TableTopic::Services);
        let groups = self.state.instances_by_service.iter();
        let names = groups.filter_map(|(name, group)| {
            let row = group.values().find(|row| row.service.kind.is_empty())?;
            let is_covered = self.is_linked_by_wildcard(kind, name);
            is_covered.then(|| row.service.name.clone())
        });
        self.answer(self.state.scalars.tables.services, names.collect())
    }

    fn note_mesh(&self, what: &str, service: &str) -> u64 {
        self.trace
            .note(|| WatchTopic::Mesh(FoldedName::from(what), keys::name(service)));
        let scope = self.state.mesh_scopes.get(&NamePairRef(what, service));
        scope.map_or(self.state.missing_row_index(), |index| *index)
    }

    /// Returns the services linked to a gateway, sorted by name and port.
    ///
    /// Blocking queries watch:
    ///
    /// - the gateway's config entries
    /// - the services table, if an entry contains a wildcard
    /// - the data read by [`StateReader::destinations`], for a terminating gateway with a wildcard
    /// - the entries that set the services' protocols, for an ingress gateway
    #[must_use]
    pub fn gateway_services(&self, gateway: &str) -> IndexedResult<Vec<GatewayService<'a>>> {
        let mut index = 0;
        let mut rows = Vec::new();
        for kind in [Kind::IngressGateway, Kind::TerminatingGateway] {
            let answer = self.config_entry(kind, gateway);
            // For a missing entry, the index is the last change to any entry of the same kind.
            index = index.max(answer.index.get());
            if let Some(entry) = answer.rows {
                self.links_of(kind, entry, &mut rows);
            }
        }
        if rows
            .iter()
            .any(|row: &GatewayService<'_>| is_wildcard(&row.service))
        {
            index = index.max(self.expand(&mut rows));
        }
        rows.retain(|row| {
            if row.kind != Kind::IngressGateway {
                return true;
            }
            let protocol = self.protocol(&row.service);
            index = index.max(protocol.index.get());
            protocol.rows == row.protocol
        });
        rows.sort_by(|a, b| (&a.service, a.port).cmp(&(&b.service, b.port)));
        self.answer(index, rows)
    }

    fn links_of(
        &self,
        kind: Kind,
        entry: &'a ParsedConfigEntry,
        rows: &mut Vec<GatewayService<'a>>,
    ) {
        let link = |service: &'a str| GatewayService {
            gateway: &entry.name,
            service: Cow::Borrowed(service),
            kind,
            port: 0,
            protocol: "",
            hosts: &[],
            tls: [""; 4],
            from_wildcard: false,
            create_index: entry.create_index,
            modify_index: entry.modify_index,
        };
        match &entry.body {
            ConfigEntryBody::TerminatingGateway(gateway) => {
                rows.extend(gateway.services.iter().map(|service| GatewayService {
                    tls: [
                        &service.ca_file,
                        &service.cert_file,
                        &service.key_file,
                        &service.sni,
                    ],
                    ..link(&service.name)
                }));
            }
            ConfigEntryBody::IngressGateway(gateway) => {
                for listener in &gateway.listeners {
                    rows.extend(listener.services.iter().map(|service| GatewayService {
                        port: listener.port,
                        protocol: &listener.protocol,
                        hosts: &service.hosts,
                        ..link(&service.name)
                    }));
                }
            }
            _ => {}
        }
    }

    /// Expands wildcard rows into one row per matching service, skipping services that are explicitly listed for the
    /// same port. Returns the highest index of the data read.
    fn expand(&self, rows: &mut Vec<GatewayService<'a>>) -> u64 {
        self.trace.note_table(TableTopic::Services);
        let wildcards: Vec<_> = rows
            .extract_if(.., |row| is_wildcard(&row.service))
            .collect();
        let named: BTreeSet<(String, u32, &str)> = rows
            .iter()
            .map(|row| {
                (
                    row.service.to_ascii_lowercase(),
                    row.port,
                    row.kind.as_str(),
                )
            })
            .collect();
        let mut cover = |name: &str, service: &'a str, wildcard: &GatewayService<'a>| {
            let at = (name.to_owned(), wildcard.port, wildcard.kind.as_str());
            if stands_for(&wildcard.service, name)
                && self.is_linked_by_wildcard(wildcard.kind, name)
                && !named.contains(&at)
            {
                rows.push(GatewayService {
                    service: Cow::Borrowed(service),
                    from_wildcard: true,
                    ..wildcard.clone()
                });
            }
        };
        for (name, group) in &self.state.instances_by_service {
            if let Some(row) = group.values().find(|row| row.service.kind.is_empty()) {
                for wildcard in &wildcards {
                    cover(name, &row.service.name, wildcard);
                }
            }
        }
        let mut index = self.state.scalars.tables.services;
        let wildcards = wildcards.iter();
        for wildcard in wildcards.filter(|row| row.kind == Kind::TerminatingGateway) {
            let destinations = self.destinations();
            index = index.max(destinations.index.get());
            for destination in destinations.rows {
                let name = keys::fold(destination.service);
                if !self.group(&name).any(|row| row.service.kind.is_empty()) {
                    cover(&name, destination.service, wildcard);
                }
            }
        }
        index
    }

    /// Returns a service's protocol from its `service-defaults`, falling back to `proxy-defaults` and then to `tcp`.
    #[must_use]
    pub fn protocol(&self, service: &str) -> IndexedResult<String> {
        let own = self.config_entry(Kind::ServiceDefaults, service);
        let all = self.config_entry(Kind::ProxyDefaults, "global");
        let index = own.index.max(all.index).get();
        let protocol = match (body(own.rows), body(all.rows)) {
            (Some(ConfigEntryBody::ServiceDefaults(defaults)), _)
                if !defaults.protocol.is_empty() =>
            {
                defaults.protocol.to_ascii_lowercase()
            }
            (_, Some(ConfigEntryBody::ProxyDefaults(defaults)))
                if !defaults.protocol().is_empty() =>
            {
                defaults.protocol()
            }
            _ => "tcp".to_owned(),
        };
        self.answer(index, protocol)
    }
}

fn body(entry: Option<&Arc<ParsedConfigEntry>>) -> Option<&ConfigEntryBody> {
    entry.map(|entry| &entry.body)
}

pub(super) fn health(row: &InstanceRow) -> InstanceHealth<'_> {
    InstanceHealth {
        node: &row.node,
        service: &row.service,
        checks: row.checks.iter().collect(),
    }
}
