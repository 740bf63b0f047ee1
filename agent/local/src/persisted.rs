//! Defines the JSON formats of saved services, checks and check states, and converts them to and from the objects in
//! [`super::store`]. All writes go through the store.

use std::collections::BTreeMap;
use std::path::Path;
use std::time::Duration;

use serde_json::{Value, json};
use weft_config::definition::CheckStatus;
use weft_config::definition::check_json;
use weft_config::definition::check_parse::parse_check;
use weft_config::definition::{
    CheckDefinition, CheckKind, RegistrationSource, ScriptCheckPolicy, ServiceDefinition, TagCheck,
    UnknownKeys, service_parse,
};
use weft_proto::ids::UnixMillis;

use super::maintenance;
use super::overlays::ServiceOverlay;
use super::store::{
    RegistrationStore, SavedObjectKind, StoredRegistrations, completeness_marker, legacy_files,
};
use super::tags::{self, RegisteredTags};

/// All saved data that could be read.
#[derive(Default)]
pub(super) struct PersistedRegistrations {
    pub(super) services: Vec<ServiceDefinition>,
    pub(super) checks: Vec<CheckDefinition>,
    pub(super) states: BTreeMap<String, SavedCheckState>,
    pub(super) sidecar_ports: BTreeMap<String, u16>,
    pub(super) tags: BTreeMap<String, RegisteredTags>,
    pub(super) overlays: BTreeMap<String, ServiceOverlay>,
    /// Service tags imported from Consul's catalog. Set only on the first startup after migrating from Consul.
    pub(super) inherited_tags: BTreeMap<String, Vec<String>>,
    /// True if registrations may be missing, because the log was corrupted or deleted, or `data_dir` is new.
    pub(super) lost: bool,
}

impl PersistedRegistrations {
    /// Marks all saved checks as critical until their next result, even if their definition specifies a different
    /// initial status.
    pub(super) fn forget_results(&mut self, store: &RegistrationStore) {
        for (id, state) in &mut self.states {
            state.status = CheckStatus::Critical;
            "No result since the machine rebooted".clone_into(&mut state.output);
            // As with every change to a saved status, do not wait for the write.
            drop(store.remove(SavedObjectKind::State, id));
        }
    }
}

/// Status and output of a check when the agent stopped.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct SavedCheckState {
    pub(super) status: CheckStatus,
    pub(super) output: String,
    pub(super) validity: SavedCheckValidity,
}

/// Condition under which a saved status remains valid.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum SavedCheckValidity {
    /// Validity of a TTL check's status. Holds the remaining time when loaded, which is then converted to a deadline on
    /// the monotonic clock.
    Until(Duration),
    /// Validity of a polled check's status. The status is valid until the first result, provided that the check still
    /// has this `check_json::fingerprint`.
    SameDefinition(String),
}

pub(super) fn service_object(definition: &ServiceDefinition) -> Value {
    let mut service = service_parse::to_value(&definition.service, "");
    if !definition.tag_checks.is_empty() {
        service["TagChecks"] = definition
            .tag_checks
            .iter()
            .map(TagCheck::to_value)
            .collect();
    }
    let mut object = json!({"Token": definition.token, "Service": service, "LocallyRegisteredAsSidecar": definition.is_sidecar});
    if let Some(container) = &definition.container {
        object["Container"] = json!(container);
    }
    object
}

pub(super) fn check_object(check: &CheckDefinition) -> Value {
    json!({"Maintenance": check.kind == CheckKind::Maintenance, "Check": check_json::to_value(check)})
}

/// Builds the saved state object for a non-TTL check.
pub(super) fn result_object(check: &CheckDefinition, status: CheckStatus, output: &str) -> Value {
    json!({"CheckID": check.id, "Status": status.as_str(), "Output": output, "Kind": check_json::fingerprint(check)})
}

/// Builds the saved state object for a TTL check.
pub(super) fn state_object(
    id: &str,
    status: CheckStatus,
    output: &str,
    expires: UnixMillis,
) -> Value {
    json!({"CheckID": id, "Status": status.as_str(), "Output": output, "Expires": expires.get()})
}

/// Builds the saved object that records the port assigned to a sidecar from a configuration file.
pub(super) fn port_object(id: &str, port: u16) -> Value {
    json!({"ServiceID": id, "Port": port})
}

/// Returns the ID under which an object is saved, or an error message if the object is invalid.
pub(super) fn id_of(kind: SavedObjectKind, object: &Value) -> Result<String, String> {
    match kind {
        SavedObjectKind::Service => read_service(object).map(|service| service.service.id),
        SavedObjectKind::Check => read_check(object).map(|check| check.id),
        SavedObjectKind::State => {
            let id = object["CheckID"].as_str().ok_or("it has no CheckID")?;
            Ok(id.to_owned())
        }
        SavedObjectKind::SidecarPort => read_port(object).map(|(id, _)| id),
    }
}

/// Parses the saved objects, moving invalid objects to separate files. `now` is the wall-clock time.
pub(super) fn read(
    root: &Path,
    store: &RegistrationStore,
    found: StoredRegistrations,
    now: UnixMillis,
) -> PersistedRegistrations {
    let mut saved = PersistedRegistrations {
        lost: found.corrupt > 0 || found.is_incomplete || !completeness_marker::is_set(root),
        ..PersistedRegistrations::default()
    };
    for ((kind, id), object) in found.objects {
        if kind == SavedObjectKind::State
            && let Some(tags) = tags::read(&object)
        {
            saved.tags.extend([tags]);
            continue;
        }
        if let Some(overlay) = ServiceOverlay::read(&object) {
            saved.overlays.extend([overlay]);
            continue;
        }
        if let Some(tags) = tags::read_inherited(&object) {
            saved.inherited_tags.extend([tags]);
            // Inherited tags are needed only for this startup, because they are then written to the catalog.
            drop(store.remove(kind, &id));
            continue;
        }
        let outcome = match kind {
            SavedObjectKind::Service => {
                read_service(&object).map(|service| saved.services.push(service))
            }
            SavedObjectKind::Check => read_check(&object).map(|check| saved.checks.push(check)),
            SavedObjectKind::State => read_state(&object, now).map(|state| match state {
                Some((id, state)) => drop(saved.states.insert(id, state)),
                // Remove the expired state without waiting. If the removal is lost, it is repeated on the next startup.
                None => drop(store.remove(kind, &id)),
            }),
            SavedObjectKind::SidecarPort => {
                read_port(&object).map(|port| saved.sidecar_ports.extend([port]))
            }
        };
        if let Err(reason) = outcome {
            store.set_aside(kind, &id, &object, &reason);
            saved.lost |= matches!(kind, SavedObjectKind::Service | SavedObjectKind::Check);
        }
    }
    saved
}

/// Returns the services and checks in a Consul agent's data directory that this agent cannot run, each with the reason.
///
/// Returns an error if the directory cannot be read.
pub fn unusable_registrations(
    root: &Path,
    scripts: ScriptCheckPolicy,
) -> std::io::Result<Vec<String>> {
    let found = legacy_files::read(root, id_of)?.unwrap_or_default();
    let checks = found
        .objects
        .iter()
        .filter(|((kind, _), _)| *kind == SavedObjectKind::Check);
    let forbidden = checks.filter_map(|((_, id), text)| {
        let check = read_check(&serde_json::from_str(text).ok()?).ok()?;
        let why = scripts.admit(&check, RegistrationSource::Api).err()?;
        Some(format!("{id}: {why}"))
    });
    Ok(forbidden.chain(found.unreadable).collect())
}

fn read_service(object: &Value) -> Result<ServiceDefinition, String> {
    let mut service = object["Service"].clone();
    // Consul saves services in the catalog's format, in which the name has the key `Service`.
    if let Value::Object(map) = &mut service
        && let Some(name) = map.remove("Service")
    {
        map.insert("Name".to_owned(), name);
    }
    let mut definition = ServiceDefinition::parse(&service, UnknownKeys::Ignore)
        .map_err(|error| error.to_string())?;
    definition.token = object["Token"].as_str().unwrap_or_default().to_owned();
    definition.is_sidecar = object["LocallyRegisteredAsSidecar"] == Value::Bool(true);
    definition.container =
        serde_json::from_value(object["Container"].clone()).map_err(|error| error.to_string())?;
    Ok(definition)
}

fn read_check(object: &Value) -> Result<CheckDefinition, String> {
    let value = &object["Check"];
    if object["Maintenance"] == Value::Bool(true) {
        let text = |key: &str| value[key].as_str().unwrap_or_default();
        let namespace = maintenance::namespace_of(text("CheckID"));
        return Ok(maintenance::check(
            namespace,
            text("ServiceID"),
            text("Notes"),
        ));
    }
    let check = parse_check("", value, UnknownKeys::Ignore).map_err(|error| error.to_string())?;
    if check.id.is_empty() {
        Err("it has no CheckID".to_owned())
    } else {
        Ok(check)
    }
}

fn read_port(object: &Value) -> Result<(String, u16), String> {
    let id = object["ServiceID"].as_str().ok_or("it has no ServiceID")?;
    let port = object["Port"].as_u64();
    let port = port.and_then(|port| u16::try_from(port).ok());
    Ok((id.to_owned(), port.ok_or("its Port is invalid")?))
}

/// Parses a saved check state. Returns `None` if the state has expired.
fn read_state(
    object: &Value,
    now: UnixMillis,
) -> Result<Option<(String, SavedCheckState)>, String> {
    let text = |key: &str| {
        object[key]
            .as_str()
            .ok_or_else(|| format!("it has no {key}"))
    };
    let status = CheckStatus::parse(text("Status")?).ok_or("its status is unknown")?;
    let saved_validity = match object["Kind"].as_str() {
        Some(kind) => SavedCheckValidity::SameDefinition(kind.to_owned()),
        None => {
            let expires = object["Expires"].as_u64().ok_or("it has no Expires")?;
            SavedCheckValidity::Until(Duration::from_millis(expires.saturating_sub(now.get())))
        }
    };
    if saved_validity == SavedCheckValidity::Until(Duration::ZERO) {
        return Ok(None);
    }
    let state = SavedCheckState {
        status,
        output: text("Output")?.to_owned(),
        validity: saved_validity,
    };
    Ok(Some((text("CheckID")?.to_owned(), state)))
}

#[cfg(test)]
mod tests {
    use weft_config::definition::InPlaceUpdate;

    use super::*;

    /// After a rollback, weft 0.2 reads every object of the kind `State` with `read_state`. If that failed, it would
    /// report the object as corrupt.
    #[test]
    fn saved_overlay_is_a_valid_state_of_an_unknown_check() {
        let overlay = ServiceOverlay {
            service_name: "db".to_owned(),
            changes: InPlaceUpdate::parse(&json!({"AddTags": ["a"]})).unwrap(),
        };
        let key = crate::overlays::key("db");
        let object = overlay.object(&key);
        let (id, state) = read_state(&object, UnixMillis(0)).unwrap().unwrap();
        assert_eq!(id, key);
        assert!(matches!(
            state.validity,
            SavedCheckValidity::SameDefinition(_)
        ));
        assert_eq!(ServiceOverlay::read(&object), Some(("db".into(), overlay)));
        let colliding = json!({"ID": key, "Name": "a", "TTL": "1s"});
        let error = CheckDefinition::parse(&colliding, UnknownKeys::Ignore).unwrap_err();
        assert_eq!(error.reason(), "check.id.reserved");
    }
}
