//! The set of known service names, used to detect references to nonexistent services.

use std::collections::{BTreeMap, BTreeSet};

use weft_proto::service_name::ServiceName;

use super::facts::CheckFacts;
use super::services::SIDECAR_SUFFIX;
use super::services::changes::{MISSING_TIME, change_age, removals};
use super::verdict::CheckVerdict;

/// Kinds of config entries that define a service name even if the service has no instances.
const NAMING_KINDS: [&str; 4] = [
    "service-defaults",
    "service-resolver",
    "service-router",
    "service-splitter",
];

/// Names of services that have instances, had instances in the last few minutes, or are defined by a config entry.
pub(crate) struct KnownServices {
    /// Service names in their original case, keyed by the lower-case name.
    names: BTreeMap<String, String>,
    /// Lower-case names of the services that have instances.
    with_instances: BTreeSet<String>,
}

impl KnownServices {
    /// Collects the known service names. The catalog overview lists all services, including services that the token may
    /// not read.
    pub(crate) fn read(facts: &CheckFacts) -> Result<Self, CheckVerdict> {
        let overview = facts.overview();
        let entries = facts.entries();
        let removed = removals(facts).unwrap_or_default().into_values();
        let removed = removed.filter(|removal| change_age(facts, removal) < MISSING_TIME);
        let services = overview?.services.iter();
        let entries = entries?.iter();
        let entries = entries.filter(|entry| NAMING_KINDS.contains(&entry.kind.as_str()));
        let services = services.flat_map(|service| with_owner(&service.name));
        let with_instances = services.clone().map(str::to_ascii_lowercase).collect();
        let names = services
            .chain(entries.map(|entry| entry.name.as_str()))
            .chain(removed.flat_map(|removal| with_owner(&removal.name)));
        Ok(Self {
            with_instances,
            names: names
                .map(|name| (name.to_ascii_lowercase(), name.to_owned()))
                .collect(),
        })
    }

    pub(crate) fn contains(&self, name: &str) -> bool {
        self.names.contains_key(&name.to_ascii_lowercase())
    }

    pub(crate) fn has_instances(&self, name: &str) -> bool {
        self.with_instances.contains(&name.to_ascii_lowercase())
    }

    /// Suggests a correction for `name`: the same name in another namespace, or a similar name in the same namespace.
    pub(crate) fn most_similar(&self, name: &str) -> Option<&str> {
        let wanted = name.to_ascii_lowercase();
        let wanted = ServiceName::parse(&wanted);
        let names = self
            .names
            .iter()
            .map(|(key, name)| (ServiceName::parse(key), name));
        let elsewhere = names
            .clone()
            .find(|(other, _)| other.name() == wanted.name());
        let siblings = names.filter(|(other, _)| other.is_in(wanted.namespace()));
        let siblings = siblings.map(|(other, name)| (other.name(), name));
        let edits = weft_base::likely_edits(wanted.name());
        let nearest = weft_base::nearest_name(wanted.name(), siblings, edits);
        elsewhere
            .map(|(_, name)| name)
            .or(nearest)
            .map(String::as_str)
    }

    /// Formats `name` for a message. If the service is unknown, appends a note such as `dbb (there is no such service;
    /// perhaps db)`.
    pub(crate) fn with_correction(&self, name: &str) -> String {
        match self.most_similar(name) {
            _ if self.contains(name) => name.to_owned(),
            None => format!("{name} (there is no such service)"),
            Some(similar) => format!("{name} (there is no such service; perhaps {similar})"),
        }
    }
}

/// Returns `name` both without and with its sidecar suffix. A sidecar implies that its service exists, because a
/// program without a port registers only the sidecar.
fn with_owner(name: &str) -> [&str; 2] {
    [name.trim_end_matches(SIDECAR_SUFFIX), name]
}
