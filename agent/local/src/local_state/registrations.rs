//! Registers and deregisters services and checks.
//!
//! Each operation updates the table, the saved files and the running checks in that order, and then notifies
//! anti-entropy. The methods are synchronous and return receivers for callers that must wait until a change is on disk.

use std::collections::BTreeSet;
use std::sync::Arc;

use weft_config::definition::{CheckDefinition, RegistrationSource, ServiceDefinition, sidecar};

use super::inner::LocalStateInner;
use crate::error::LocalError;
use crate::ids::lowercase_id;
use crate::persisted::{check_object, service_object};
use crate::registration::RegisterOptions;
use crate::store::{SaveReceiver, SavedObjectKind};
use crate::table::{DeregisteredEntry, LocalTable};

impl LocalStateInner {
    /// Registers a service, along with its sidecar if one is defined.
    pub(super) fn put_service(
        self: &Arc<Self>,
        definition: &ServiceDefinition,
        options: RegisterOptions,
    ) -> Result<Vec<SaveReceiver>, LocalError> {
        let mut table = self.table.lock();
        let sidecar = definition.sidecar.as_deref();
        let sidecar = sidecar.map(|sidecar| self.with_sidecar_port(&table, sidecar));
        let sidecar = sidecar.transpose()?;
        let both: Vec<_> = [definition].into_iter().chain(&sidecar).collect();
        for check in definition.all_checks() {
            self.config.script_checks.admit(check, options.source)?;
        }
        table.check_capacity(&both)?;
        let mut waits = Vec::new();
        for one in both {
            waits.extend(self.put_one(&mut table, one, options)?);
        }
        if let Some(sidecar) = &sidecar {
            waits.extend(self.save_sidecar_port(&mut table, &sidecar.service, options.source));
        }
        self.touch(&table);
        drop(table);
        tracing::debug!(service.id = %definition.service.id, service.name = %definition.service.name, "registered a service");
        self.touch_services();
        Ok(waits)
    }

    fn put_one(
        self: &Arc<Self>,
        table: &mut LocalTable,
        definition: &ServiceDefinition,
        options: RegisterOptions,
    ) -> Result<Vec<SaveReceiver>, LocalError> {
        let now = self.clock.monotonic();
        let id = &definition.service.id;
        let was_saved = table
            .services
            .get(id)
            .is_some_and(|entry| entry.local.source == RegistrationSource::Api);
        let respelled = replaced_spellings(table, definition);
        if options.source == RegistrationSource::Api {
            // An API registration always sets the tags, even if they match the previous registration, because they may
            // since have been changed in the catalog.
            table.tags.forget(id);
        }
        let saved_checks: Vec<&str> = definition
            .checks
            .iter()
            .filter(|check| {
                table
                    .checks
                    .get(&check.id)
                    .is_some_and(|entry| entry.source == RegistrationSource::Api)
            })
            .map(|check| check.id.as_str())
            .collect();
        let overlay_saved = self.adapt_overlay(table, definition, options.source);
        let removed = table.put_service(
            definition,
            options.source,
            options.replace_existing_checks,
            now,
        )?;
        // Save the tags first, so that a saved service always has its tags on disk.
        self.save_tags(table);
        let mut waits = Vec::from_iter(overlay_saved);
        waits.extend(
            respelled
                .service
                .and_then(|old| self.delete_saved(SavedObjectKind::Service, &old)),
        );
        for check in &respelled.checks {
            waits.extend(self.forget_check(check));
        }
        match options.source {
            RegistrationSource::Api => {
                waits
                    .extend(self.save(SavedObjectKind::Service, id, || service_object(definition)));
                for check in &definition.checks {
                    waits.extend(
                        self.save(SavedObjectKind::Check, &check.id, || check_object(check)),
                    );
                }
            }
            RegistrationSource::File => {
                waits.extend(
                    was_saved
                        .then(|| self.delete_saved(SavedObjectKind::Service, id))
                        .flatten(),
                );
                waits.extend(
                    saved_checks
                        .into_iter()
                        .filter_map(|check| self.delete_saved(SavedObjectKind::Check, check)),
                );
            }
        }
        for check in &removed {
            waits.extend(self.forget_check(check));
        }
        for check in &definition.checks {
            self.run_check(table, &check.id);
        }
        self.run_tag_checks(table, id);
        Ok(waits)
    }

    /// Deregisters a service and the sidecar that was registered with it.
    pub(crate) fn remove_service(
        self: &Arc<Self>,
        id: &str,
    ) -> Result<Vec<SaveReceiver>, LocalError> {
        let mut table = self.table.lock();
        let mut waits = self.remove_one(&mut table, id)?;
        let sidecar = sidecar::id_of(id);
        let registered = table.services.get(&sidecar);
        // An unrelated service may have been registered under the sidecar's id.
        if registered.is_some_and(|entry| entry.local.is_sidecar) {
            waits.extend(self.remove_one(&mut table, &sidecar)?);
        }
        self.touch(&table);
        drop(table);
        tracing::debug!(service.id = %id, "deregistered a service");
        self.touch_services();
        Ok(waits)
    }

    fn remove_one(
        self: &Arc<Self>,
        table: &mut LocalTable,
        id: &str,
    ) -> Result<Vec<SaveReceiver>, LocalError> {
        let written = table.services.get(id);
        let id = &written.map_or_else(|| id.to_owned(), |entry| entry.local.service.id.clone());
        let checks = match table.remove_service(id) {
            Err(LocalError::UnknownService(_))
                if self.unknown_entry_policy.lock().release_service(id) =>
            {
                let revision = table.next_revision();
                table
                    .deregistered_services
                    .insert(id, DeregisteredEntry::new(revision));
                Vec::new()
            }
            other => other?,
        };
        table.tags.forget(id);
        self.save_tags(table);
        let mut waits: Vec<SaveReceiver> = self
            .delete_saved(SavedObjectKind::Service, id)
            .into_iter()
            .collect();
        waits.extend(self.forget_port(table, id));
        waits.extend(self.forget_overlay(table, id));
        self.run_tag_checks(table, id);
        waits.extend(checks.iter().flat_map(|check| self.forget_check(check)));
        Ok(waits)
    }

    pub(super) fn put_check(
        self: &Arc<Self>,
        check: &CheckDefinition,
        source: RegistrationSource,
    ) -> Result<Vec<SaveReceiver>, LocalError> {
        self.config.script_checks.admit(check, source)?;
        let now = self.clock.monotonic();
        let mut table = self.table.lock();
        let was_saved = table
            .checks
            .get(&check.id)
            .is_some_and(|entry| entry.source == RegistrationSource::Api);
        let respelled = replaced_check_spelling(&table, check);
        table.put_check(check, source, now)?;
        let forgotten = respelled.map(|old| self.forget_check(&old));
        let wait = match source {
            RegistrationSource::Api => {
                self.save(SavedObjectKind::Check, &check.id, || check_object(check))
            }
            RegistrationSource::File if was_saved => {
                self.delete_saved(SavedObjectKind::Check, &check.id)
            }
            RegistrationSource::File => None,
        };
        self.run_check(&table, &check.id);
        self.touch(&table);
        // Notify service watchers, because a sidecar's listen address depends on loopback TCP checks.
        if crate::check::tcp::loopback_target(check).is_some() {
            self.touch_services();
        }
        Ok(wait
            .into_iter()
            .chain(forgotten.into_iter().flatten())
            .collect())
    }

    pub(super) fn remove_check(&self, id: &str) -> Result<Vec<SaveReceiver>, LocalError> {
        let mut table = self.table.lock();
        let written = table.checks.get(id);
        let id = &written.map_or_else(|| id.to_owned(), |entry| entry.definition.id.clone());
        match table.remove_check(id) {
            Err(LocalError::UnknownCheck(_))
                if self.unknown_entry_policy.lock().release_check(id) =>
            {
                let revision = table.next_revision();
                table
                    .deregistered_checks
                    .insert(id, DeregisteredEntry::new(revision));
            }
            other => other?,
        }
        let waits = self.forget_check(id);
        self.touch(&table);
        Ok(waits)
    }

    /// Returns the IDs of the services and checks that came from configuration files but are missing from the new
    /// files.
    pub(super) fn removed_from_files(
        &self,
        services: &[ServiceDefinition],
        checks: &[CheckDefinition],
    ) -> (Vec<String>, Vec<String>) {
        let sidecars = services.iter().filter_map(|one| one.sidecar.as_deref());
        let all: Vec<_> = services.iter().chain(sidecars).collect();
        let kept_services: BTreeSet<_> = all
            .iter()
            .map(|service| lowercase_id(&service.service.id))
            .collect();
        let kept_checks: BTreeSet<_> = all
            .iter()
            .flat_map(|service| &service.checks)
            .chain(checks)
            .map(|check| lowercase_id(&check.id))
            .collect();
        let table = self.table.lock();
        let file_services = table
            .services
            .iter()
            .filter(|(_, entry)| entry.local.source == RegistrationSource::File);
        let file_checks = table
            .checks
            .iter()
            .filter(|(_, entry)| entry.source == RegistrationSource::File);
        (
            file_services
                .map(|(id, _)| id.clone())
                .filter(|id| !kept_services.contains(id.as_str()))
                .collect(),
            file_checks
                .map(|(id, _)| id.clone())
                .filter(|id| !kept_checks.contains(id.as_str()))
                .collect(),
        )
    }
}

/// Existing IDs that a registration replaces with IDs that differ only in case. Objects are saved under their exact ID,
/// so the objects with the old IDs must be deleted.
struct ReplacedIdSpellings {
    service: Option<String>,
    checks: Vec<String>,
}

fn replaced_spellings(table: &LocalTable, definition: &ServiceDefinition) -> ReplacedIdSpellings {
    let id = &definition.service.id;
    let service = table.services.get(id).map(|entry| &entry.local.service.id);
    ReplacedIdSpellings {
        service: service.filter(|old| *old != id).cloned(),
        checks: definition
            .checks
            .iter()
            .filter_map(|check| replaced_check_spelling(table, check))
            .collect(),
    }
}

fn replaced_check_spelling(table: &LocalTable, check: &CheckDefinition) -> Option<String> {
    let old = &table.checks.get(&check.id)?.definition.id;
    (*old != check.id).then(|| old.clone())
}
