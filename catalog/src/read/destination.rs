//! Queries on destination services, which represent hosts outside the mesh.
//!
//! Maps a host to its service, and reports whether a terminating gateway can route to it. Host names are not resolved.
//!
//! See `Destination` in the Consul docs, "Service defaults".

use std::net::Ipv4Addr;

use crate::config_entry::{ConfigEntryBody, Kind};
use crate::keys::{FoldedName, NamePair, NamePairRef};
use crate::mesh::{address, is_destination_for};
use crate::read::{IndexedResult, StateReader};
use crate::rows::destination::folded_host;
use crate::topics::WatchTopic;

/// A service that represents hosts outside the mesh.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DestinationService<'a> {
    /// The service's name, as written in its `service-defaults`.
    pub service: &'a str,
    /// Host names and IP addresses.
    pub hosts: &'a [String],
    pub port: u16,
    /// The service's virtual IP, or `None` if no terminating gateway is linked to the service.
    pub address: Option<Ipv4Addr>,
}

impl<'a> StateReader<'a> {
    /// Returns all services that represent hosts outside the mesh, sorted by name. Blocking queries watch the
    /// `service-defaults` and `terminating-gateway` entries.
    #[must_use]
    pub fn destinations(&self) -> IndexedResult<Vec<DestinationService<'a>>> {
        let index = self.note_destinations();
        let services = self.state.destination_services();
        let rows = services.iter().filter_map(|name| self.destination(name));
        self.answer(index, rows.collect())
    }

    /// Returns the destination service that handles calls to `host`.
    ///
    /// Only services that are linked to a gateway and are in the `default` namespace are considered, because
    /// destinations in other namespaces do not apply to all callers. If several services match, returns the first by
    /// name. Blocking queries watch the same data as for [`StateReader::destinations`].
    #[must_use]
    pub fn destination_of_host(&self, host: &str) -> IndexedResult<Option<DestinationService<'a>>> {
        let index = self.note_destinations();
        let host = folded_host(host);
        let from = NamePair(host.clone(), FoldedName::from(""));
        let services = self.state.destination_hosts.range(from..);
        let services = services.take_while(|pair| pair.0 == host);
        let services = services.filter(|pair| is_destination_for(&pair.1, ""));
        let mut services = services.filter_map(|pair| self.destination(&pair.1));
        self.answer(index, services.find(|service| service.address.is_some()))
    }

    fn destination(&self, service: &str) -> Option<DestinationService<'a>> {
        let state = self.state;
        let key = NamePairRef(Kind::ServiceDefaults.as_str(), service);
        let entry = state.config.get(&key)?;
        let ConfigEntryBody::ServiceDefaults(defaults) = &entry.body else {
            return None;
        };
        let destination = defaults.destination.as_ref()?;
        // Views do not contain gateway links, but they only contain a destination's address if the destination is
        // behind a gateway.
        let has_gateway = state.is_view || state.is_behind_gateway(service);
        let number = state.virtual_numbers.get(service).filter(|_| has_gateway);
        Some(DestinationService {
            service: &entry.name,
            hosts: &destination.addresses,
            port: u16::try_from(destination.port).unwrap_or_default(),
            address: number.map(|number| address::of_number(*number)),
        })
    }

    fn note_destinations(&self) -> u64 {
        let kinds = [Kind::ServiceDefaults, Kind::TerminatingGateway];
        let indexes = kinds.map(|kind| {
            let kind = FoldedName::from(kind.as_str());
            let index = self.state.config_kinds.get(&kind).copied();
            self.trace.note(|| WatchTopic::ConfigKind(kind));
            index.unwrap_or_default()
        });
        indexes.into_iter().max().unwrap_or_default()
    }
}
