//! Assigns ports to sidecars that are registered without one.
//!
//! Owns: the choice of a port: the current one, else the previous one, else the lowest that no service on this
//! agent has.
//! Never: tests whether the port is free on the system. If another program uses it, the proxy's status shows that.
//! Source: Consul docs, "Deploy sidecar services".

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
        // Ports of sidecars from before a restart stay reserved: their services may be registered again soon.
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
    /// Returns the sidecar's definition with an assigned port, if it has none.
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

    /// Saves the assigned port of a sidecar from a configuration file, so that it stays the same after a restart.
    /// Sidecars registered by API are saved completely, including the port.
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

    /// Releases the ports of sidecars that were not registered again after a restart.
    pub(super) fn forget_ports(&self) {
        let mut table = self.table.lock();
        let ids: Vec<String> = table.sidecar_ports.keys().cloned().collect();
        for id in ids {
            if !table.services.contains_key(&id) {
                // Not waited for: if the removal is lost, the port is only reserved until the next start.
                drop(self.forget_port(&mut table, &id));
            }
        }
    }
}
