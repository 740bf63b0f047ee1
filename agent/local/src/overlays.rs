//! The overlays of services, and their on-disk format.
//!
//! An overlay holds the differences between a service's definition and the result of its in-place updates. It is saved
//! separately from the definition, because a definition from a configuration file is not saved at all.

use serde_json::{Value, json};
use weft_config::definition::{InPlaceUpdate, OVERLAY_KEY_PREFIX, ServiceDefinition};

use super::ids::lowercase_id;

/// `Kind` value of saved overlays. They use the check state format, so that weft 0.2 treats them as the state of a
/// removed check and deletes them. An outdated overlay therefore cannot return after a rollback and a second upgrade.
const KIND: &str = "service overlay";

/// The accumulated updates of one service.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct ServiceOverlay {
    /// Name of the service. The updates were authorized for this name, so they do not apply to another service that
    /// later has the same ID.
    pub(super) service_name: String,
    pub(super) changes: InPlaceUpdate,
}

impl ServiceOverlay {
    /// Returns the part of the overlay that still applies to a new definition of its service, if any.
    pub(super) fn adapted_to(&self, definition: &ServiceDefinition) -> Option<Self> {
        let service = &definition.service;
        if self.service_name != service.name {
            return None;
        }
        let mut changes = self.changes.clone();
        changes.retain_differences(service);
        let has_check = |tag: &str| definition.tag_checks.iter().any(|it| it.controls(tag));
        changes.add_tags.retain(|tag| !has_check(tag));
        if service.enable_tag_override {
            changes.add_tags.clear();
            changes.remove_tags.clear();
        }
        if let Err(error) = changes.check_limits(service) {
            tracing::warn!(service.id = %service.id, reason = error.reason(), %error, "discarded the updated metadata of a service, because its new definition leaves no room for it");
            changes.set_meta.clear();
        }
        (!changes.is_empty()).then(|| Self {
            service_name: service.name.clone(),
            changes,
        })
    }

    /// Builds the object that saves the overlay under `key`.
    pub(super) fn object(&self, key: &str) -> Value {
        json!({
            "CheckID": key, "Status": "passing", "Output": "", "Kind": KIND,
            "ServiceName": self.service_name, "Overlay": self.changes,
        })
    }

    /// Parses a saved object into a service ID and its overlay. Returns `None` if the object is no overlay.
    pub(super) fn read(object: &Value) -> Option<(String, Self)> {
        if object["Kind"] != KIND {
            return None;
        }
        let id = object["CheckID"]
            .as_str()?
            .strip_prefix(OVERLAY_KEY_PREFIX)?;
        let overlay = Self {
            service_name: object["ServiceName"].as_str()?.to_owned(),
            changes: serde_json::from_value(object["Overlay"].clone()).ok()?,
        };
        Some((id.to_owned(), overlay))
    }
}

/// Returns the store key for the overlay of service `id`.
pub(super) fn key(id: &str) -> String {
    format!("{OVERLAY_KEY_PREFIX}{}", lowercase_id(id))
}
