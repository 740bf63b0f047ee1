//! Resolves the names in the `weft.allow` label to service keys.
//!
//! An unqualified name refers to the service in the same project, wherever that service is placed. It falls back to the
//! service in `default`, unless another project owns that name there. A namespace-qualified name also matches a service
//! that the corresponding project has placed in `default`.

use std::collections::{BTreeMap, BTreeSet};

use weft_proto::service_name::{ServiceName, WILDCARD};

use crate::api::AgentHttpApi;
use crate::host_declarations::HostDeclarations;
use crate::placement::{Placement, Placements};

/// The current owner, according to the catalog, of a service name that a project uses.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum NameOwner {
    /// The project itself owns the name, with the given placement.
    Own(Placement),
    /// The name is registered in `default` by a service that belongs to no project.
    Machine,
    OtherProject(String),
    Unclaimed,
}

/// Looks up the owner of `PROJECT/NAME` in the catalog.
pub(crate) async fn name_owner(
    api: &dyn AgentHttpApi,
    service: ServiceName<'_>,
) -> Result<NameOwner, String> {
    if !api.projects_of(&service.key()).await?.is_empty() {
        return Ok(NameOwner::Own(Placement::Namespace));
    }
    let mut projects = api.projects_of(service.name()).await?;
    if projects.contains(service.namespace()) {
        return Ok(NameOwner::Own(Placement::Default));
    }
    Ok(match projects.pop_last() {
        None => NameOwner::Unclaimed,
        Some(project) if project.is_empty() => NameOwner::Machine,
        Some(project) => NameOwner::OtherProject(project),
    })
}

/// Resolves caller names during one reconciliation pass.
pub(crate) struct CallerResolver<'a> {
    pub(crate) api: &'a dyn AgentHttpApi,
    pub(crate) host: &'a HostDeclarations,
    pub(crate) placements: &'a Placements,
    pub(crate) mirrors_projects: bool,
    /// Results of the previous pass, keyed by `PROJECT/NAME`. Used as a fallback while a service has no instances or
    /// the servers are unreachable.
    pub(crate) before: BTreeMap<String, NameOwner>,
    pub(crate) found: BTreeMap<String, NameOwner>,
}

impl CallerResolver<'_> {
    /// Resolves `text`, from a label of `project` on the service `destination`, to service keys. Also returns a warning
    /// if the name looks like a mistake.
    pub(crate) async fn keys(
        &mut self,
        project: &str,
        destination: &str,
        text: &str,
    ) -> Result<(BTreeSet<String>, Option<String>), String> {
        let service = ServiceName::parse_in(project, text);
        let own = service.key().into_owned();
        let in_default = service.name().to_owned();
        let is_bare = text == in_default;
        if service.is_in_default() || service.namespace() == WILDCARD {
            return Ok(([own].into(), None));
        }
        if in_default == WILDCARD {
            let with_default = is_bare && ServiceName::parse(destination).is_in_default();
            return Ok((self.all_of(service, with_default), None));
        }
        if let Some(key) = self.placements.key(service) {
            return Ok(([key].into(), None));
        }
        if self.host.shared.contains(&own) {
            return Ok(([in_default].into(), None));
        }
        let is_claimed = self.host.claims.iter().any(|claim| claim.service == own);
        let falls_back_to_default = is_bare && !(is_claimed && self.mirrors_projects);
        let owner = self.owner(service).await?;
        let mut keys = BTreeSet::new();
        // Unless projects are mirrored to namespaces, a project's namespace exists only if a service was placed in it.
        if self.mirrors_projects || !is_bare || owner == NameOwner::Own(Placement::Namespace) {
            keys.insert(own);
        }
        let mut warning = None;
        match owner {
            NameOwner::Own(Placement::Default) => _ = keys.insert(in_default),
            NameOwner::Machine if falls_back_to_default => _ = keys.insert(in_default),
            NameOwner::Unclaimed if keys.is_empty() => _ = keys.insert(in_default),
            NameOwner::OtherProject(other) if is_bare && !is_claimed => {
                warning = Some(format!(
                    "weft.allow: this project has no {text}; to allow the service of the project {other}, write default/{text}"
                ));
            }
            _ => {}
        }
        Ok((keys, warning))
    }

    /// Returns the keys that match `PROJECT/*`.
    fn all_of(&self, wildcard: ServiceName<'_>, with_default: bool) -> BTreeSet<String> {
        let names = |placement| self.placements.names(wildcard.namespace(), placement);
        let own = wildcard.key().into_owned();
        if !with_default {
            return names(Placement::Default)
                .map(str::to_owned)
                .chain([own])
                .collect();
        }
        let uses_namespace = self.mirrors_projects || names(Placement::Namespace).next().is_some();
        uses_namespace
            .then_some(own)
            .into_iter()
            .chain([WILDCARD.to_owned()])
            .collect()
    }

    async fn owner(&mut self, service: ServiceName<'_>) -> Result<NameOwner, String> {
        let key = service.key().into_owned();
        if let Some(owner) = self.found.get(&key) {
            return Ok(owner.clone());
        }
        let owner = match (name_owner(self.api, service).await, self.before.get(&key)) {
            (Ok(NameOwner::Unclaimed) | Err(_), Some(before)) => before.clone(),
            (owner, _) => owner?,
        };
        // Prefer this host's placements, which may not have reached the catalog yet.
        let owner = match self.placements.owner(service.name()) {
            Some(other) if owner != NameOwner::Own(Placement::Namespace) => {
                NameOwner::OtherProject(other.to_owned())
            }
            _ => owner,
        };
        self.found.insert(key, owner.clone());
        Ok(owner)
    }
}
