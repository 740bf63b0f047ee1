//! Names of services, to find names that lead nowhere.

use std::collections::BTreeMap;

use super::facts::{CheckFacts, ENTRIES, OVERVIEW};
use super::text::field_text;
use super::verdict::CheckVerdict;

/// Kinds of config entries that make a name known, also without instances.
const NAMING_KINDS: [&str; 4] = [
    "service-defaults",
    "service-resolver",
    "service-router",
    "service-splitter",
];

/// Services with instances, and names that config entries give to others.
pub(crate) struct KnownServices {
    /// By name in lower case.
    names: BTreeMap<String, String>,
}

impl KnownServices {
    /// Reads the names. The overview has all services, also those that the token may not read.
    pub(crate) fn read(facts: &CheckFacts) -> Result<Self, CheckVerdict> {
        let (overview, entries) = (facts.response(OVERVIEW), facts.rows(ENTRIES));
        let services = overview?["Services"].as_array().into_iter().flatten();
        let entries = entries?.into_iter();
        let entries =
            entries.filter(|entry| NAMING_KINDS.iter().any(|kind| entry["Kind"] == *kind));
        let names = services.chain(entries).map(|row| field_text(row, "Name"));
        Ok(Self {
            names: names
                .map(|name| (name.to_ascii_lowercase(), name))
                .collect(),
        })
    }

    pub(crate) fn contains(&self, name: &str) -> bool {
        self.names.contains_key(&name.to_ascii_lowercase())
    }

    /// The most similar name, if it is similar enough to be a plausible correction.
    pub(crate) fn most_similar(&self, name: &str) -> Option<&str> {
        let wanted = name.to_ascii_lowercase();
        weft_base::nearest_name(&wanted, &self.names, weft_base::likely_edits(name))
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
