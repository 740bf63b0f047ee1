//! Updates the tags, metadata and weights of a registered service in place, and saves the resulting overlay.

use weft_config::definition::{InPlaceUpdate, RegistrationSource, ServiceDefinition};

use super::inner::LocalStateInner;
use crate::error::LocalError;
use crate::overlays::{self, ServiceOverlay};
use crate::registration::InPlaceUpdateOptions;
use crate::service_sources::{ServiceSources, content_hash};
use crate::store::{SaveReceiver, SavedObjectKind};
use crate::table::LocalTable;

impl LocalStateInner {
    /// Applies an update atomically. Returns the service as the update left it.
    pub(super) fn update_service(
        &self,
        id: &str,
        update: &InPlaceUpdate,
        options: InPlaceUpdateOptions<'_>,
    ) -> Result<(ServiceSources, Option<SaveReceiver>), LocalError> {
        let mut table = self.table.lock();
        let overlay = updated_overlay(&table, id, update, options)?;
        let saved = self.set_overlay(&mut table, id, overlay);
        if table.republish(id) {
            self.touch(&table);
            self.touch_services();
            log_update(id, update, options.reset);
        }
        let sources = table.sources(id).expect("the table is still locked");
        Ok((sources, saved))
    }

    /// Prepares the overlay of a service for a new definition.
    ///
    /// A registration through the API states the client's whole intent, so it discards the overlay. The agent itself
    /// registers the services of files and containers again at every start, so these keep their overlay.
    pub(super) fn adapt_overlay(
        &self,
        table: &mut LocalTable,
        definition: &ServiceDefinition,
        source: RegistrationSource,
    ) -> Option<SaveReceiver> {
        let id = &definition.service.id;
        let old = table.overlays.get(id)?;
        let is_kept = source == RegistrationSource::File || definition.container.is_some();
        let new = is_kept.then(|| old.adapted_to(definition)).flatten();
        if new.as_ref() == Some(old) {
            return None;
        }
        tracing::info!(service.id = %id, overlay.remains = new.is_some(), "a new definition replaced updates of a service");
        self.set_overlay(table, id, new)
    }

    pub(super) fn forget_overlay(&self, table: &mut LocalTable, id: &str) -> Option<SaveReceiver> {
        table.overlays.get(id)?;
        self.set_overlay(table, id, None)
    }

    /// Drops the overlays of services that were not re-registered after a restart.
    pub(super) fn forget_unused_overlays(&self) {
        let mut table = self.table.lock();
        let ids = table.overlays.keys();
        let unused = ids.filter(|id| !table.services.contains_key(id));
        for id in unused.cloned().collect::<Vec<_>>() {
            // Do not wait for this write. If it is lost, it is repeated on the next startup.
            drop(self.set_overlay(&mut table, &id, None));
        }
    }

    fn set_overlay(
        &self,
        table: &mut LocalTable,
        id: &str,
        overlay: Option<ServiceOverlay>,
    ) -> Option<SaveReceiver> {
        let key = overlays::key(id);
        let object = overlay.as_ref().map(|overlay| overlay.object(&key));
        match overlay {
            Some(overlay) => table.overlays.insert(id, overlay),
            None => table.overlays.remove(id),
        };
        let store = self.store.as_ref()?;
        Some(store.write_synced(SavedObjectKind::State, &key, object.as_ref()))
    }
}

/// Validates an update, and returns the overlay that results from it.
fn updated_overlay(
    table: &LocalTable,
    id: &str,
    update: &InPlaceUpdate,
    options: InPlaceUpdateOptions<'_>,
) -> Result<Option<ServiceOverlay>, LocalError> {
    let entry = table.services.get(id);
    let entry = entry.ok_or_else(|| LocalError::UnknownService(id.to_owned()))?;
    if options
        .expected_hash
        .is_some_and(|expected| expected != content_hash(&entry.local.service))
    {
        return Err(LocalError::ServiceChanged(id.to_owned()));
    }
    table.require_updatable(entry, update)?;
    let registered = &entry.registered.service;
    let earlier = table.overlays.get(id).filter(|_| !options.reset);
    let mut changes = earlier.map(|it| it.changes.clone()).unwrap_or_default();
    changes.merge(update);
    changes.retain_differences(registered);
    changes.check_limits(registered)?;
    Ok((!changes.is_empty()).then(|| ServiceOverlay {
        service_name: registered.name.clone(),
        changes,
    }))
}

/// Logs an update. Metadata values are omitted, because they can be long.
fn log_update(id: &str, update: &InPlaceUpdate, reset: bool) {
    tracing::info!(
        service.id = %id,
        tags.added = comma_separated(&update.add_tags),
        tags.removed = comma_separated(&update.remove_tags),
        meta.set = comma_separated(update.set_meta.keys()),
        meta.removed = comma_separated(&update.remove_meta),
        weights.passing = update.weights.passing,
        weights.warning = update.weights.warning,
        reset,
        "updated a service"
    );
}

/// Returns `None` for an empty list, so that its field is not logged.
fn comma_separated<'a>(names: impl IntoIterator<Item = &'a String>) -> Option<String> {
    let names: Vec<_> = names.into_iter().map(String::as_str).collect();
    (!names.is_empty()).then(|| names.join(","))
}
