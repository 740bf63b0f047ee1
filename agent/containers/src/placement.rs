//! Maps Compose projects to namespaces, and tracks whether each service is placed in its project's namespace or in
//! `default` (ADR 64).
//!
//! Also records which project on this host owns each name in `default`. Performs no I/O.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};
use sha2::{Digest as _, Sha256};
use weft_proto::service_name::{ServiceName, parse_namespace};

/// Maximum number of placements retained for removed projects.
const FORMER_PLACEMENTS_MAX: usize = 1_024;
/// Maximum number of characters of a project name that are kept before the hash suffix.
const READABLE_CHARS_MAX: usize = 40;
const HASH_BYTES: usize = 8;

/// Returns the namespace name for a project, or an empty string if `project` is empty.
///
/// The result is the name unchanged, the name with `_` replaced by `--`, or a shortened name followed by `---` and a
/// hash. These forms cannot collide, because their longest runs of hyphens differ.
pub(crate) fn namespace_of(project: &str) -> String {
    let has_single_separators = !project.split(['-', '_']).any(str::is_empty);
    let plain = project.replace('_', "--");
    if project.is_empty()
        || (has_single_separators && parse_namespace(&plain).as_ref() == Ok(&plain))
    {
        return plain;
    }
    let readable = project.chars().filter(char::is_ascii_alphanumeric);
    let readable: String = readable.take(READABLE_CHARS_MAX).collect();
    let readable = if readable.is_empty() {
        "project"
    } else {
        &readable
    };
    let hash = hex::encode(&Sha256::digest(project)[..HASH_BYTES]);
    format!("{}---{hash}", readable.to_ascii_lowercase())
}

/// The namespace in which a project's service is registered.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Placement {
    Default,
    Namespace,
    /// The service was in its project's namespace when the project was removed. It is placed there again unless the
    /// namespace has been deleted.
    FormerlyNamespace,
}

/// The placements on this host, keyed by `PROJECT/NAME`, where `PROJECT` is the project's namespace name.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Placements(BTreeMap<String, Placement>);

impl Placements {
    pub(crate) fn get(&self, service: ServiceName<'_>) -> Option<Placement> {
        self.0.get(&*service.key()).copied()
    }

    pub(crate) fn set(&mut self, service: ServiceName<'_>, placement: Placement) {
        self.0.insert(service.key().into_owned(), placement);
    }

    /// Returns the catalog key of a project's service, or `None` if the service has no placement.
    pub(crate) fn key(&self, service: ServiceName<'_>) -> Option<String> {
        match self.get(service)? {
            Placement::Default => Some(service.name().to_owned()),
            Placement::Namespace => Some(service.key().into_owned()),
            Placement::FormerlyNamespace => None,
        }
    }

    /// Returns the project that owns `name` in `default`.
    pub(crate) fn owner(&self, name: &str) -> Option<&str> {
        let owned = self.with(Placement::Default).find(|one| one.name() == name);
        owned.map(ServiceName::namespace)
    }

    /// Returns the names of a project's services that have the given placement.
    pub(crate) fn names(&self, project: &str, placement: Placement) -> impl Iterator<Item = &str> {
        let own = self.with(placement).filter(move |one| one.is_in(project));
        own.map(ServiceName::name)
    }

    fn with(&self, placement: Placement) -> impl Iterator<Item = ServiceName<'_>> {
        let all = self.0.iter().filter(move |(_, is)| **is == placement);
        all.map(|(service, _)| ServiceName::parse(service))
    }

    /// Releases the names of all projects that are not in `projects`. Names are held until the whole project is
    /// removed, because its remaining containers may have cached a name's address, and their intentions may still allow
    /// that name.
    pub(crate) fn keep_projects(&mut self, projects: &BTreeSet<String>) {
        let mut former = 0;
        self.0.retain(|service, placement| {
            if projects.contains(ServiceName::parse(service).namespace()) {
                return true;
            }
            if std::mem::replace(placement, Placement::FormerlyNamespace) == Placement::Default {
                return false;
            }
            former += 1;
            former <= FORMER_PLACEMENTS_MAX
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn namespace_name_preserves_project_name_where_possible() {
        for (project, namespace) in [
            ("", ""),
            ("my-shop-2", "my-shop-2"),
            ("my_shop", "my--shop"),
            ("default", "default---37a8eec1ce19687d"),
        ] {
            assert_eq!(namespace_of(project), namespace);
        }
    }

    #[test]
    fn distinct_projects_map_to_distinct_namespaces() {
        let mut projects = vec![String::new()];
        for _ in 0..5 {
            let longer = projects
                .iter()
                .flat_map(|short| "aA-_.".chars().map(move |last| format!("{short}{last}")));
            projects = longer.chain([String::new()]).collect();
        }
        projects.retain(|project| !project.is_empty());
        projects.extend([63, 64, 65].map(|length| "a".repeat(length)));
        projects.extend(["default", "Default", "é", "a/b", "*"].map(str::to_owned));
        projects.extend([namespace_of("default"), format!("{}_a", "a".repeat(61))]);
        let namespaces: BTreeSet<_> = projects.iter().map(|name| namespace_of(name)).collect();
        assert_eq!(namespaces.len(), projects.len());
        for namespace in namespaces {
            assert!(!namespace.is_empty());
            assert_eq!(parse_namespace(&namespace).unwrap(), namespace);
        }
    }
}
