//! Names of services, to find names that lead nowhere.

use std::collections::{BTreeMap, BTreeSet};

use weft_proto::service_name::ServiceName;

use super::facts::{CheckFacts, ENTRIES, OVERVIEW};
use super::services::SIDECAR_SUFFIX;
use super::services::changes::{MISSING_TIME, removals};
use super::text::field_text;
use super::verdict::CheckVerdict;

/// Kinds of config entries that make a name known, also without instances.
const NAMING_KINDS: [&str; 4] = [
    "service-defaults",
    "service-resolver",
    "service-router",
    "service-splitter",
];

/// Services that have instances or had some minutes ago, and names that config entries give to others.
pub(crate) struct KnownServices {
    /// By name in lower case.
    names: BTreeMap<String, String>,
    /// In lower case.
    with_instances: BTreeSet<String>,
}

impl KnownServices {
    /// Reads the names. The overview has all services, also those that the token may not read.
    pub(crate) fn read(facts: &CheckFacts) -> Result<Self, CheckVerdict> {
        let overview = facts.response(OVERVIEW);
        let entries = facts.rows(ENTRIES);
        let removed = removals(facts).unwrap_or_default().into_values();
        let removed = removed.filter(|removal| removal.age(facts) < MISSING_TIME);
        let services = overview?["Services"].as_array().into_iter().flatten();
        let entries = entries?.into_iter();
        let entries =
            entries.filter(|entry| NAMING_KINDS.iter().any(|kind| entry["Kind"] == *kind));
        let services = services
            .map(|row| field_text(row, "Name"))
            .flat_map(with_owner);
        let with_instances = services
            .clone()
            .map(|name| name.to_ascii_lowercase())
            .collect();
        let names = services
            .chain(entries.map(|row| field_text(row, "Name")))
            .chain(removed.flat_map(|removal| with_owner(removal.name)));
        Ok(Self {
            with_instances,
            names: names
                .map(|name| (name.to_ascii_lowercase(), name))
                .collect(),
        })
    }

    pub(crate) fn contains(&self, name: &str) -> bool {
        self.names.contains_key(&name.to_ascii_lowercase())
    }

    pub(crate) fn has_instances(&self, name: &str) -> bool {
        self.with_instances.contains(&name.to_ascii_lowercase())
    }

    /// A plausible correction: this name in another namespace, or a similar one in its own.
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

    /// The name and, if it is unknown, what may be meant: `dbb (there is no such service; perhaps db)`.
    pub(crate) fn with_correction(&self, name: &str) -> String {
        match self.most_similar(name) {
            _ if self.contains(name) => name.to_owned(),
            None => format!("{name} (there is no such service)"),
            Some(similar) => format!("{name} (there is no such service; perhaps {similar})"),
        }
    }
}

/// A name and, for a sidecar, that of its service. A program without a port registers only its sidecar.
fn with_owner(name: String) -> [String; 2] {
    [name.trim_end_matches(SIDECAR_SUFFIX).to_owned(), name]
}
