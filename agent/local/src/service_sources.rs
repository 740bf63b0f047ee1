//! Computes the record that the agent publishes for a service from the sources of its tags, metadata and weights.
//!
//! The sources apply in this order: the definition, the parent service if this is a sidecar, the overlay, and the tag
//! checks. This module performs no I/O.

use std::sync::Arc;

use sha2::{Digest, Sha256};
use weft_config::definition::{DefinitionError, InPlaceUpdate, service_parse, sidecar};
use weft_proto::v1;

use super::error::LocalError;
use super::registration::LocalService;
use super::table::{LocalTable, ServiceEntry};
use super::tag_checks::TagCheckState;

/// A service, and where its tags, metadata and weights come from.
#[derive(Clone, Debug)]
pub struct ServiceSources {
    /// The service as it is published.
    pub current: Arc<LocalService>,
    /// Hash of `current`: 16 hex digits, stable over restarts.
    pub content_hash: String,
    /// The service as its definition describes it.
    pub registered: Arc<LocalService>,
    pub overlay: Option<InPlaceUpdate>,
    pub tag_checks: Vec<TagCheckState>,
    pub inherited: Option<InheritedFields>,
}

/// The fields in which a sidecar follows its service. These are the fields that were registered with equal values,
/// which is the default for a sidecar.
#[derive(Clone, Debug)]
pub struct InheritedFields {
    pub parent: Arc<LocalService>,
    tags: bool,
    meta: bool,
    weights: bool,
}

impl InheritedFields {
    /// Returns the names of the inherited fields, as in the API.
    pub fn names(&self) -> impl Iterator<Item = &'static str> {
        let all = [
            (self.tags, "Tags"),
            (self.meta, "Meta"),
            (self.weights, "Weights"),
        ];
        all.into_iter()
            .filter_map(|(is_inherited, name)| is_inherited.then_some(name))
    }

    fn apply_to(&self, sidecar: &mut v1::Service) {
        let parent = &self.parent.service;
        if self.tags {
            sidecar.tags.clone_from(&parent.tags);
        }
        if self.meta {
            sidecar.meta.clone_from(&parent.meta);
        }
        if self.weights {
            sidecar.weights = parent.weights;
        }
    }

    fn overlaps(&self, update: &InPlaceUpdate) -> bool {
        (self.tags && update.changes_tags())
            || (self.meta && update.changes_meta())
            || (self.weights && !update.weights.is_empty())
    }
}

impl LocalTable {
    pub(super) fn sources(&self, id: &str) -> Option<ServiceSources> {
        let entry = self.services.get(id)?;
        Some(ServiceSources {
            current: Arc::clone(&entry.local),
            content_hash: content_hash(&entry.local.service),
            registered: Arc::clone(&entry.registered),
            overlay: self.overlays.get(id).map(|overlay| overlay.changes.clone()),
            tag_checks: self.tag_checks.of(id).to_vec(),
            inherited: self.inherited_fields(&entry.registered),
        })
    }

    /// Returns the service to publish for a definition. Shares the definition's memory if the two are equal.
    pub(super) fn published(&self, registered: &Arc<LocalService>) -> Arc<LocalService> {
        let id = &registered.service.id;
        let mut local = LocalService::clone(registered);
        let service = &mut local.service;
        if let Some(inherited) = self.inherited_fields(registered) {
            inherited.apply_to(service);
        }
        if let Some(overlay) = self.overlays.get(id) {
            overlay.changes.apply_to(service);
        }
        for state in self.tag_checks.of(id) {
            let tag = state.definition.tag().to_owned();
            if state.is_passing() && !service.tags.contains(&tag) {
                service.tags.push(tag);
            }
        }
        if *service == registered.service {
            Arc::clone(registered)
        } else {
            Arc::new(local)
        }
    }

    /// Recomputes a service and its sidecar after one of their sources changed. Returns `true` if either changed.
    pub(super) fn republish(&mut self, id: &str) -> bool {
        let own = self.republish_one(id);
        self.republish_one(&sidecar::id_of(id)) || own
    }

    pub(super) fn republish_one(&mut self, id: &str) -> bool {
        let Some(entry) = self.services.get(id) else {
            return false;
        };
        let registered = Arc::clone(&entry.registered);
        let local = self.published(&registered);
        let has_changed = local.service != entry.local.service;
        if has_changed {
            let revision = self.next_revision();
            self.insert_service(registered, local, revision);
        }
        has_changed
    }

    fn inherited_fields(&self, registered: &LocalService) -> Option<InheritedFields> {
        let own = &registered.service;
        let parent_id = sidecar::parent_id_of(&own.id).filter(|_| registered.is_sidecar)?;
        let parent = self.services.get(parent_id)?;
        let theirs = &parent.registered.service;
        // With `EnableTagOverride`, each of the two takes its tags from its own record in the catalog.
        let has_override = own.enable_tag_override || theirs.enable_tag_override;
        let fields = InheritedFields {
            parent: Arc::clone(&parent.local),
            tags: own.tags == theirs.tags && !has_override,
            meta: own.meta == theirs.meta,
            weights: own.weights == theirs.weights,
        };
        (fields.tags || fields.meta || fields.weights).then_some(fields)
    }

    /// Returns an error if `update` changes a value that another source controls.
    pub(super) fn require_updatable(
        &self,
        entry: &ServiceEntry,
        update: &InPlaceUpdate,
    ) -> Result<(), LocalError> {
        let refuse =
            |reason, message: String| Err(DefinitionError::invalid(reason, message).into());
        let id = &entry.registered.service.id;
        if entry.registered.service.enable_tag_override && update.changes_tags() {
            return refuse(
                "service.update.tag_override",
                format!(
                    "AddTags and RemoveTags cannot change {id:?}, because it has EnableTagOverride: change its tags in the catalog, or register it without EnableTagOverride"
                ),
            );
        }
        let states = self.tag_checks.of(id);
        let mut tags = update.add_tags.iter().chain(&update.remove_tags);
        if let Some(tag) = tags.find(|tag| states.iter().any(|it| it.definition.controls(tag))) {
            return refuse(
                "service.update.tag_check",
                format!(
                    "AddTags and RemoveTags cannot change the tag {tag:?}, because it follows a check: change TagChecks in the definition of {id:?}"
                ),
            );
        }
        match self.inherited_fields(&entry.registered) {
            Some(inherited) if inherited.overlaps(update) => {
                let names = inherited.names().collect::<Vec<_>>().join(", ");
                let parent = &inherited.parent.service.id;
                refuse(
                    "service.update.inherited",
                    format!(
                        "the sidecar {id:?} inherits {names} from its service: update {parent:?} instead"
                    ),
                )
            }
            _ => Ok(()),
        }
    }
}

/// Hashes the service's JSON form, which has sorted keys. The record cannot be hashed directly, because its maps have
/// no stable order.
pub(super) fn content_hash(service: &v1::Service) -> String {
    let digest = Sha256::digest(service_parse::to_value(service, "").to_string());
    hex::encode(&digest[..8])
}
