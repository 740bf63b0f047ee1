//! Assigns ports to sidecars that are registered without a port.
//!
//! A sidecar keeps its current or previous port if possible, and otherwise gets the lowest port not used by a service
//! on this agent. Availability on the system is not checked: a conflict with another program shows up in the proxy's
//! status.
//!
//! See the Consul docs, "Deploy sidecar services".

use std::collections::BTreeSet;

use weft_config::definition::{DefinitionError, ServiceDefinition};
use weft_config::definition::{RegistrationSource, SidecarPorts, sidecar};
use weft_proto::v1;

use super::inner::LocalStateInner;
use crate::ids::same_id;
use crate::persisted::port_object;
use crate::store::{SaveReceiver, SavedObjectKind};
use crate::table::LocalTable;

impl LocalTable {
    /// Returns the port to use for the sidecar `id`.
    pub(super) fn sidecar_port(
        &self,
        id: &str,
        range: &SidecarPorts,
    ) -> Result<u16, DefinitionError> {
        let none = |why: String| {
            let message =
                format!("Invalid SidecarService: no port provided for sidecar_service {why}");
            DefinitionError::invalid("service.sidecar.port", message)
        };
        let Some(range) = range else {
            return Err(none("and auto-assignment disabled in config".to_owned()));
        };
        let port_of = |port: u32| u16::try_from(port).ok().filter(|port| range.contains(port));
        let own = self.services.get(id);
        if let Some(port) = own.and_then(|entry| port_of(entry.local.service.port)) {
            return Ok(port);
        }
        let registered = self.services.values();
        let mut taken: BTreeSet<u16> = registered
            .filter_map(|entry| port_of(entry.local.service.port))
            .collect();
        let before = self.sidecar_ports.get(id).copied();
        if let Some(port) = before.filter(|port| range.contains(port) && !taken.contains(port)) {
            return Ok(port);
        }
        // Ports assigned before a restart remain reserved, because their services may be re-registered soon.
        let others = self.sidecar_ports.iter();
        taken.extend(
            others
                .filter(|(other, _)| !same_id(other, id))
                .map(|(_, port)| *port),
        );
        range
            .clone()
            .find(|port| !taken.contains(port))
            .ok_or_else(|| {
                let min = range.start();
                let max = range.end();
                none(format!(
                    "and none left in the configured range [{min}, {max}]"
                ))
            })
    }
}

impl LocalStateInner {
    /// Returns the sidecar's definition, assigning a port if the definition does not specify a port.
    pub(super) fn with_sidecar_port(
        &self,
        table: &LocalTable,
        sidecar: &ServiceDefinition,
    ) -> Result<ServiceDefinition, DefinitionError> {
        let service = &sidecar.service;
        let port = if sidecar::needs_port(service) {
            table.sidecar_port(&service.id, &self.config.sidecar_ports)?
        } else {
            u16::try_from(service.port).unwrap_or_default()
        };
        Ok(sidecar::on_port(sidecar, port, self.config.bind))
    }

    /// Saves the port assigned to a sidecar from a configuration file, so that the port is stable across restarts.
    /// Sidecars registered through the API are already saved with their port.
    pub(super) fn save_sidecar_port(
        &self,
        table: &mut LocalTable,
        sidecar: &v1::Service,
        source: RegistrationSource,
    ) -> Option<SaveReceiver> {
        let id = &sidecar.id;
        let port = u16::try_from(sidecar.port).ok()?;
        if source == RegistrationSource::Api {
            return self.forget_port(table, id);
        }
        let before = table.sidecar_ports.insert(id, port);
        if before == Some(port) {
            return None;
        }
        self.save(SavedObjectKind::SidecarPort, id, || port_object(id, port))
    }

    pub(super) fn forget_port(&self, table: &mut LocalTable, id: &str) -> Option<SaveReceiver> {
        table.sidecar_ports.remove(id)?;
        self.delete_saved(SavedObjectKind::SidecarPort, id)
    }

    /// Releases the ports of sidecars that were not re-registered after a restart.
    pub(super) fn forget_ports(&self) {
        let mut table = self.table.lock();
        let ids: Vec<String> = table.sidecar_ports.keys().cloned().collect();
        for id in ids {
            if !table.services.contains_key(&id) {
                // Do not wait for this write. If it is lost, the port merely remains reserved until the next startup.
                drop(self.forget_port(&mut table, &id));
            }
        }
    }
}
