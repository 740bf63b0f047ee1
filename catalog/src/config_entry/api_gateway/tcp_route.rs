//! Fields and validation of the `tcp-route` config entry.

use std::collections::BTreeMap;

use super::{ConfigEntryReference, GatewayLimits, check_limits, check_parents, fill_kind};
use crate::config_entry::ConfigEntryError;
use crate::config_entry::filters::{check_count, check_networks};
use crate::config_entry::form::{ComputedField, form};
use crate::config_entry::gateway::check_hostname;

form! {
    /// The config entry `tcp-route`.
    TcpRoute {
        parents: Vec<ConfigEntryReference> = "Parents" always,
        services: Vec<TcpService> = "Services" always,
        /// SNI host names to match on listeners with the `tls` protocol.
        hostnames: Vec<String> = "Hostnames",
        client_networks: Option<Vec<String>> = "AllowedClientNetworks",
        status: ComputedField = "Status",
        meta: BTreeMap<String, String> = "Meta",
    }
}

form! {
    /// A destination service of a TCP route.
    TcpService {
        name: String = "Name" always,
        /// Weight relative to the route's other services. Consul has no such field, and allows only one service.
        weight: Option<u32> = "Weight",
        limits: Option<GatewayLimits> = "Limits",
    }
}

impl TcpRoute {
    pub(crate) fn normalise(&mut self) {
        fill_kind(&mut self.parents, "api-gateway");
    }

    pub(crate) fn validate(&self) -> Result<(), ConfigEntryError> {
        check_parents(&self.parents)?;
        check_count("Hostnames", self.hostnames.len())?;
        check_networks("tcp-route", self.client_networks.as_deref())?;
        for hostname in &self.hostnames {
            check_hostname("host", hostname)?;
        }
        let services = &self.services;
        if services.len() > 1 && services.iter().any(|service| service.weight.is_none()) {
            return Err(ConfigEntryError::invalid(
                "tcp-route currently only supports one service, unless each service has a Weight",
            ));
        }
        check_count("Services", services.len())?;
        for (at, service) in services.iter().enumerate() {
            let refuse = |why| Err(ConfigEntryError::invalid(format!("Services[{at}].{why}")));
            if service.name.is_empty() {
                return refuse("Name is required");
            }
            if service.weight == Some(0) {
                return refuse("Weight must be at least 1: remove the service instead");
            }
            check_limits(&format!("Services[{at}].Limits"), service.limits.as_ref())?;
        }
        Ok(())
    }
}
