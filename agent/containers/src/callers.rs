//! Turns the names in `weft.allow` into keys of services.
//!
//! A name without a namespace means the own project's service, wherever that is placed. It leads on to `default` unless another
//! project has it there. A namespace also stands for what its project has in `default`.

use std::collections::{BTreeMap, BTreeSet};

use weft_proto::service_name::{ServiceName, WILDCARD};

use crate::api::AgentHttpApi;
use crate::declarations::HostDeclarations;
use crate::placement::{Placement, Placements};

/// Where the catalog has a name that a project uses.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum NameHolder {
    /// The project has it, with this placement.
    Own(Placement),
    /// It is in `default`, and of no project.
    Machine,
    OtherProject(String),
    Nobody,
}

/// Looks `PROJECT/NAME` up in the catalog.
pub(crate) async fn name_holder(
    api: &dyn AgentHttpApi,
    service: ServiceName<'_>,
) -> Result<NameHolder, String> {
    if !api.projects_of(&service.key()).await?.is_empty() {
        return Ok(NameHolder::Own(Placement::Namespace));
    }
    let mut projects = api.projects_of(service.name()).await?;
    if projects.contains(service.namespace()) {
        return Ok(NameHolder::Own(Placement::Default));
    }
    Ok(match projects.pop_last() {
        None => NameHolder::Nobody,
        Some(project) if project.is_empty() => NameHolder::Machine,
        Some(project) => NameHolder::OtherProject(project),
    })
}

/// Resolves names during one round.
pub(crate) struct CallerResolver<'a> {
    pub(crate) api: &'a dyn AgentHttpApi,
    pub(crate) host: &'a HostDeclarations,
    pub(crate) placements: &'a Placements,
    pub(crate) mirrors_projects: bool,
    /// What the previous round has found, by `PROJECT/NAME`. It counts while a service has no instance, or no server answers.
    pub(crate) before: BTreeMap<String, NameHolder>,
    pub(crate) found: BTreeMap<String, NameHolder>,
}

impl CallerResolver<'_> {
    /// The keys that `text` stands for in a label of `project` on the service `destination`, and a warning if it may be a mistake.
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
        let leads_on = is_bare && !(is_claimed && self.mirrors_projects);
        let holder = self.holder(service).await?;
        let mut keys = BTreeSet::new();
        // Without the setting, a namespace appears only when a service is in it.
        if self.mirrors_projects || !is_bare || holder == NameHolder::Own(Placement::Namespace) {
            keys.insert(own);
        }
        let mut warning = None;
        match holder {
            NameHolder::Own(Placement::Default) => _ = keys.insert(in_default),
            NameHolder::Machine if leads_on => _ = keys.insert(in_default),
            NameHolder::Nobody if keys.is_empty() => _ = keys.insert(in_default),
            NameHolder::OtherProject(other) if is_bare && !is_claimed => {
                warning = Some(format!(
                    "weft.allow: this project has no {text}; to allow the service of the project {other}, write default/{text}"
                ));
            }
            _ => {}
        }
        Ok((keys, warning))
    }

    /// The keys for `PROJECT/*`.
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

    async fn holder(&mut self, service: ServiceName<'_>) -> Result<NameHolder, String> {
        let key = service.key().into_owned();
        if let Some(holder) = self.found.get(&key) {
            return Ok(holder.clone());
        }
        let holder = match (name_holder(self.api, service).await, self.before.get(&key)) {
            (Ok(NameHolder::Nobody) | Err(_), Some(before)) => before.clone(),
            (holder, _) => holder?,
        };
        // This host knows its own projects before the catalog does.
        let holder = match self.placements.owner(service.name()) {
            Some(other) if holder != NameHolder::Own(Placement::Namespace) => {
                NameHolder::OtherProject(other.to_owned())
            }
            _ => holder,
        };
        self.found.insert(key, holder.clone());
        Ok(holder)
    }
}
