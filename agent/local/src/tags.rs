//! Tracks the tags of services with `EnableTagOverride`, which API clients may change directly in the catalog.
//!
//! Registering a service with this agent overwrites the tags in the catalog. Once the registered tags have been
//! written, any different tags in the catalog are a later change, which the agent adopts instead of reverting.
//!
//! This module records the registered tags and whether they have been written, and defines their on-disk format. The
//! catalog is read by anti-entropy.
//!
//! See the Consul docs, "Anti-Entropy", section "Enable tag override".

use std::collections::{BTreeMap, BTreeSet};

use serde_json::{Value, json};
use weft_config::consul_data::INHERITED_TAGS;
use weft_proto::v1;

use super::ids::{ById, lowercase_id};

/// `Kind` value of saved tag objects. They use the check state format, so that older versions treat them as the state
/// of a removed check and delete them.
const KIND: &str = "registered tags";

/// The tags of one registered service.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct RegisteredTags {
    tags: Vec<String>,
    /// True if the tags have been written to the catalog.
    is_written: bool,
}

/// The registered tags of all services with `EnableTagOverride`.
#[derive(Debug, Default)]
pub(super) struct TagOverrides {
    services: ById<RegisteredTags>,
    /// Lowercased IDs of the services with unsaved changes.
    unsaved: BTreeSet<String>,
    /// True once the configuration files have been read after startup.
    has_files: bool,
    /// Tags imported from Consul's catalog, kept until the service is registered.
    inherited: ById<Vec<String>>,
}

impl TagOverrides {
    /// Restores the data saved before a restart.
    pub(super) fn restored(
        saved: BTreeMap<String, RegisteredTags>,
        inherited: BTreeMap<String, Vec<String>>,
    ) -> Self {
        Self {
            inherited: inherited.into_iter().collect(),
            services: saved.into_iter().collect(),
            ..Self::default()
        }
    }

    /// Records a registration. Its tags must be written to the catalog, unless the same tags were registered
    /// before.
    pub(super) fn register(&mut self, service: &v1::Service) {
        if !service.enable_tag_override {
            return self.forget(&service.id);
        }
        let known = self.services.get(&service.id);
        if known.is_none_or(|known| known.tags != service.tags) {
            self.put(service, false);
        }
    }

    /// Records a registration from before the restart. Its tags are treated as already written, unless the saved data
    /// indicates otherwise.
    pub(super) fn assume_written(&mut self, service: &v1::Service) {
        if service.enable_tag_override && !self.services.contains_key(&service.id) {
            self.put(service, true);
        }
    }

    /// Removes and returns the tags imported from Consul, which a service initially uses instead of its registered
    /// tags.
    pub(super) fn take_inherited(&mut self, id: &str) -> Option<Vec<String>> {
        self.inherited.remove(id)
    }

    fn put(&mut self, service: &v1::Service, is_written: bool) {
        let tags = service.tags.clone();
        let registered = RegisteredTags { tags, is_written };
        self.services.insert(&service.id, registered);
        self.unsaved.insert(lowercase_id(&service.id).into_owned());
    }

    /// Returns `true` if the registered tags have been written to the catalog, after which the catalog's tags take
    /// precedence.
    pub(super) fn are_in_catalog(&self, id: &str) -> bool {
        self.services.get(id).is_some_and(|known| known.is_written)
    }

    /// Records that the service's registered tags have been written to the catalog.
    pub(super) fn written(&mut self, id: &str) {
        if let Some(known) = self.services.get_mut(id).filter(|known| !known.is_written) {
            known.is_written = true;
            self.unsaved.insert(lowercase_id(id).into_owned());
        }
    }

    /// Returns the registered tags of a service.
    pub(super) fn get(&self, id: &str) -> Option<&RegisteredTags> {
        self.services.get(id)
    }

    /// Returns the lowercased IDs of all services with registered tags.
    pub(super) fn service_ids(&self) -> impl Iterator<Item = &String> {
        self.services.keys()
    }

    /// Returns the IDs of services with tag changes since the last call. The caller must save these changes.
    pub(super) fn take_unsaved(&mut self) -> BTreeSet<String> {
        std::mem::take(&mut self.unsaved)
    }

    /// Records that the configuration files have been read. Returns whether they had been read before.
    pub(super) fn files_were_read(&mut self) -> bool {
        std::mem::replace(&mut self.has_files, true)
    }

    /// Removes a service's entry, so that its next registration always overwrites the tags.
    pub(super) fn forget(&mut self, id: &str) {
        if self.services.remove(id).is_some() {
            self.unsaved.insert(lowercase_id(id).into_owned());
        }
    }
}

/// Returns the store key for the tags of service `id`.
pub(super) fn key(id: &str) -> String {
    format!("_registered_tags:{id}")
}

/// Builds the object that saves `registered` under `key`.
pub(super) fn object(key: &str, registered: &RegisteredTags) -> Value {
    let status = if registered.is_written {
        "passing"
    } else {
        "critical"
    };
    json!({"CheckID": key, "Status": status, "Output": json!(registered.tags).to_string(), "Kind": KIND})
}

/// Parses a saved object into a service ID and its tags. Returns `None` if the object is an ordinary check state.
pub(super) fn read(object: &Value) -> Option<(String, RegisteredTags)> {
    if object["Kind"] != KIND {
        return None;
    }
    let id = object["CheckID"].as_str()?.strip_prefix(&key(""))?;
    let registered = RegisteredTags {
        tags: serde_json::from_str(object["Output"].as_str()?).ok()?,
        is_written: object["Status"] == "passing",
    };
    Some((id.to_owned(), registered))
}

/// Like [`read`], but for tags imported from Consul's catalog.
pub(super) fn read_inherited(object: &Value) -> Option<(String, Vec<String>)> {
    let id = object["ServiceID"]
        .as_str()
        .filter(|_| object["Kind"] == INHERITED_TAGS)?;
    Some((
        id.to_owned(),
        serde_json::from_value(object["Tags"].clone()).ok()?,
    ))
}
