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
    /// The destination service of a TCP route.
    TcpService {
        name: String = "Name" always,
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
        if self.services.len() > 1 {
            return Err(ConfigEntryError::invalid(
                "tcp-route currently only supports one service",
            ));
        }
        if self.services.iter().any(|service| service.name.is_empty()) {
            return Err(ConfigEntryError::invalid("Services[0].Name is required"));
        }
        self.services
            .iter()
            .try_for_each(|service| check_limits("Services[0].Limits", service.limits.as_ref()))
    }
}
