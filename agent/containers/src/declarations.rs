//! Task that applies the declarations of this host's containers to the cluster: it places their services, creates
//! namespaces, and writes their config entries.
//!
//! Placements are persisted in a file. A new placement takes effect only after the intentions have been updated to
//! match.
//!
//! Nothing is removed when a container stops, because the service may still run on another host. Entries are written
//! only when the meaning of the local labels changes, so that two hosts do not keep overwriting each other.

use std::collections::{BTreeMap, BTreeSet};
use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::watch;
use weft_base::Backoff;
use weft_config::runtime::DockerAcmeConfig;
use weft_proto::service_name::ServiceName;

use crate::api::AgentHttpApi;
use crate::callers::{CallerResolver, NameOwner, name_owner};
use crate::entries::{self, WantedEntries};
use crate::host_declarations::{ContainerEntries, HostDeclarations};
use crate::https_gateway;
use crate::permissions::OwnToken;
use crate::placement::{Placement, Placements};

const RETRIES: Backoff = Backoff::new(Duration::from_millis(400), Duration::from_secs(5));
/// Interval at which callers that are not on this host are looked up in the catalog.
const CALLERS_INTERVAL: Duration = Duration::from_secs(5);
/// Interval at which the permission for running services is checked again. A restore or an operator can remove it.
const PERMISSIONS_INTERVAL: Duration = Duration::from_secs(30);

/// The outcome of applying the declarations.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct DeclarationResults {
    pub(crate) placements: Placements,
    /// Problem messages, keyed by `PROJECT/NAME`.
    pub(crate) problems: BTreeMap<String, Vec<String>>,
}

pub(crate) struct DeclarationWriter {
    api: Arc<dyn AgentHttpApi>,
    dns_api: Arc<dyn AgentHttpApi>,
    mirrors_projects: bool,
    file: Option<PathBuf>,
    /// The placements last saved to the file.
    saved: Placements,
    placements: Placements,
    /// Running services for which the namespace has been verified to exist and be usable.
    prepared: BTreeSet<String>,
    owners: BTreeMap<String, NameOwner>,
    /// Config entries that have been written, by service key.
    written: BTreeMap<String, WantedEntries>,
    /// Keys of the stopped services that are known not to be left in audit mode.
    enforced: BTreeSet<String>,
    acme: Option<DockerAcmeConfig>,
    /// True if the `acme` gateway's config entries are up to date with the written routes.
    is_gateway_written: bool,
    results: watch::Sender<DeclarationResults>,
}

impl DeclarationWriter {
    /// Creates a writer. `api` uses the token for containers, and `dns_api` uses the DNS token. Placements are
    /// persisted in `file`.
    pub(crate) fn new(
        api: Arc<dyn AgentHttpApi>,
        dns_api: Arc<dyn AgentHttpApi>,
        mirrors_projects: bool,
        file: Option<PathBuf>,
    ) -> (Self, watch::Receiver<DeclarationResults>) {
        let placements = file.as_deref().map(read_placements).unwrap_or_default();
        let (results, receiver) = watch::channel(DeclarationResults {
            placements: placements.clone(),
            problems: BTreeMap::new(),
        });
        let writer = Self {
            api,
            dns_api,
            mirrors_projects,
            file,
            saved: placements.clone(),
            placements,
            prepared: BTreeSet::new(),
            owners: BTreeMap::new(),
            written: BTreeMap::new(),
            enforced: BTreeSet::new(),
            acme: None,
            is_gateway_written: false,
            results,
        };
        (writer, receiver)
    }

    /// Sets the ACME configuration. If present, routes are attached to the agents' built-in gateway and receive
    /// certificates.
    pub(crate) fn with_acme(self, acme: Option<DockerAcmeConfig>) -> Self {
        Self { acme, ..self }
    }

    /// Applies the declarations whenever they change, retrying on problems. `declared` is `None` until the containers
    /// have been listed.
    pub(crate) async fn follow(mut self, mut declared: watch::Receiver<Option<HostDeclarations>>) {
        let mut retry = RETRIES;
        let mut permission_checks = tokio::time::interval(PERMISSIONS_INTERVAL);
        permission_checks.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
        loop {
            let host = declared.borrow_and_update().clone();
            if let Some(host) = host {
                self.apply(&host).await;
            }
            let has_problems = !self.results.borrow().problems.is_empty()
                || (self.acme.is_some() && !self.is_gateway_written);
            let pause = if has_problems {
                retry.fail()
            } else {
                retry.reset();
                CALLERS_INTERVAL
            };
            tokio::select! {
                changed = declared.changed() => if changed.is_err() { return },
                () = tokio::time::sleep(pause), if has_problems || !self.owners.is_empty() => {}
                _ = permission_checks.tick(), if !self.prepared.is_empty() => self.forget_denied().await,
            }
        }
    }

    /// Forgets the services that the token may no longer write, so that the next pass prepares them again or reports
    /// the cause.
    async fn forget_denied(&mut self) {
        for key in self.prepared.clone() {
            if self.api.is_denied("write", ServiceName::parse(&key)).await {
                self.prepared.remove(&key);
                self.written.remove(&key);
            }
        }
    }

    async fn apply(&mut self, host: &HostDeclarations) {
        self.placements.keep_projects(&host.projects);
        for claim in &host.claims {
            let service = ServiceName::parse(&claim.service);
            let is_free = |placement: &Placement| {
                *placement != Placement::Default || self.placements.owner(service.name()).is_none()
            };
            if let Some(placement) = claim.inherited.filter(is_free)
                && self.placements.key(service).is_none()
            {
                self.placements.set(service, placement);
            }
        }
        // Publish the placements found so far right away, because they do not depend on a server.
        self.results.send_if_modified(|results| {
            std::mem::replace(&mut results.placements, self.placements.clone()) != self.placements
        });
        let mut problems = BTreeMap::new();
        let mut running = BTreeSet::new();
        for claim in host.claims.iter().filter(|claim| claim.is_running) {
            if running.insert(&claim.service)
                && let Err(why) = self.place(ServiceName::parse(&claim.service)).await
            {
                problems.insert(claim.service.clone(), vec![why]);
            }
        }
        // Forget stopped services, because their namespace may be deleted once it has no instances.
        self.prepared.retain(|service| running.contains(service));
        self.save().await;
        self.write_entries(host, &mut problems).await;
        self.write_gateway(host, &mut problems).await;
        self.end_audits(host, &mut problems).await;
        let results = DeclarationResults {
            placements: self.placements.clone(),
            problems,
        };
        self.results
            .send_if_modified(|was| std::mem::replace(was, results.clone()) != results);
    }

    async fn place(&mut self, service: ServiceName<'_>) -> Result<(), String> {
        let key = service.key();
        let namespace = service.namespace();
        let name = service.name();
        if self.prepared.contains(&*key) {
            return Ok(());
        }
        let unknown = |why| format!("cannot determine whether the name {name} is free: {why}");
        let owner = match (self.placements.get(service), self.placements.owner(name)) {
            _ if self.mirrors_projects => NameOwner::Own(Placement::Namespace),
            (Some(placement @ (Placement::Default | Placement::Namespace)), _) => {
                NameOwner::Own(placement)
            }
            (_, Some(other)) => NameOwner::OtherProject(other.to_owned()),
            (Some(_), _) if self.api.has_namespace(namespace).await.map_err(unknown)? => {
                NameOwner::Own(Placement::Namespace)
            }
            _ => name_owner(&*self.api, service).await.map_err(unknown)?,
        };
        if let NameOwner::Own(Placement::Default) | NameOwner::Machine | NameOwner::Unclaimed =
            owner
        {
            self.placements.set(service, Placement::Default);
            return Ok(());
        }
        self.api
            .create_namespace(namespace)
            .await
            .map_err(|why| match owner {
                NameOwner::OtherProject(other) => {
                    format!("the name {name} belongs to the project {other}, and weft {why}")
                }
                _ => why,
            })?;
        if is_still_denied(&*self.api, "write", service).await {
            let token = OwnToken::read(&*self.api).await;
            // Without a placement, the containers of a Docker host stay closed and unregistered until the grant.
            if token.docker_host().is_none() {
                self.placements.set(service, Placement::Namespace);
            }
            return Err(token.registration_problem(service));
        }
        self.placements.set(service, Placement::Namespace);
        if is_still_denied(&*self.dns_api, "read", service).await {
            return Err(OwnToken::read(&*self.dns_api).await.dns_problem(namespace));
        }
        self.prepared.insert(key.into_owned());
        Ok(())
    }

    /// Saves the placements if they have changed. A failed write is retried in the next pass.
    async fn save(&mut self) {
        let Some(file) = self.file.clone().filter(|_| self.saved != self.placements) else {
            return;
        };
        let placements = self.placements.clone();
        let writing = tokio::task::spawn_blocking(move || {
            weft_base::durable_file::write(&file, &serde_json::to_vec(&placements)?)
        });
        match writing.await.unwrap_or_else(|error| Err(error.into())) {
            Ok(()) => self.saved.clone_from(&self.placements),
            Err(error) => {
                tracing::warn!(reason = "container.placement", %error, "cannot save which project each name belongs to");
            }
        }
    }

    async fn write_entries(
        &mut self,
        host: &HostDeclarations,
        problems: &mut BTreeMap<String, Vec<String>>,
    ) {
        let mut by_key = BTreeMap::<_, Vec<_>>::new();
        for container in &host.entries {
            let service = ServiceName::parse(&container.service);
            let key = if container.is_claimed {
                self.placements.key(service)
            } else {
                Some(service.name().to_owned())
            };
            if let Some(key) = key {
                by_key.entry(key).or_default().push(container);
            }
        }
        self.written.retain(|key, _| by_key.contains_key(key));
        let mut resolver = CallerResolver {
            api: &*self.api,
            host,
            placements: &self.placements,
            mirrors_projects: self.mirrors_projects,
            before: std::mem::take(&mut self.owners),
            found: BTreeMap::new(),
        };
        for (key, containers) in by_key {
            let mut findings = Vec::new();
            let writing = async {
                let wanted =
                    wanted_entries(&mut resolver, &key, &containers, &mut findings).await?;
                if self.written.get(&key) != Some(&wanted) {
                    self.written.remove(&key);
                    self.is_gateway_written = false;
                    entries::write(&*self.api, &key, &wanted, self.acme.as_ref()).await?;
                    self.written.insert(key.clone(), wanted);
                }
                Ok::<_, String>(())
            };
            if let Err(why) = writing.await {
                findings.push(format!(
                    "cannot write the config entries that its labels declare: {why}"
                ));
            }
            let services: BTreeSet<_> = containers.iter().map(|one| &one.service).collect();
            for service in services.into_iter().filter(|_| !findings.is_empty()) {
                problems
                    .entry(service.clone())
                    .or_default()
                    .extend(findings.clone());
            }
        }
        self.owners = resolver.found;
    }

    /// Ends the audit mode of the stopped services of each running project that has left audit mode. A job would
    /// otherwise stay audited until its next run.
    async fn end_audits(
        &mut self,
        host: &HostDeclarations,
        problems: &mut BTreeMap<String, Vec<String>>,
    ) {
        let running = host.entries.iter();
        let running: BTreeSet<_> = running.map(|one| one.service.as_str()).collect();
        let projects = running
            .iter()
            .map(|key| ServiceName::parse(key).namespace());
        let projects = projects.filter(|project| !host.audited.contains(*project));
        let mut enforced = BTreeSet::new();
        for project in BTreeSet::from_iter(projects) {
            let names = [Placement::Default, Placement::Namespace]
                .into_iter()
                .flat_map(|placement| self.placements.names(project, placement));
            let services: Vec<_> = names.map(|name| ServiceName::new(project, name)).collect();
            for service in services {
                let is_stopped = !running.contains(&*service.key());
                let Some(key) = self.placements.key(service).filter(|_| is_stopped) else {
                    continue;
                };
                if !self.enforced.contains(&key)
                    && let Err(why) = entries::end_unused_audit(&*self.api, &key).await
                {
                    let problem = format!("cannot end its audit mode: {why}");
                    problems
                        .entry(service.key().into_owned())
                        .or_default()
                        .push(problem);
                    continue;
                }
                enforced.insert(key);
            }
        }
        self.enforced = enforced;
    }

    async fn write_gateway(
        &mut self,
        host: &HostDeclarations,
        problems: &mut BTreeMap<String, Vec<String>>,
    ) {
        let Some(acme) = self.acme.as_ref().filter(|_| !self.is_gateway_written) else {
            return;
        };
        let routes = host
            .entries
            .iter()
            .filter_map(|one| Some((&one.service, &one.declared.route.as_ref()?.0)));
        let routes: BTreeMap<_, _> = routes.collect();
        let hostnames = routes.values().copied().cloned().collect();
        let written = https_gateway::write(&*self.api, acme, &hostnames).await;
        self.is_gateway_written = written.as_ref().is_ok_and(BTreeMap::is_empty);
        for (service, hostname) in routes {
            if let Some(why) = written
                .as_ref()
                .map_or_else(Some, |refused| refused.get(hostname))
            {
                problems
                    .entry(service.clone())
                    .or_default()
                    .push(format!("its route gets no HTTPS: {why}"));
            }
        }
    }
}

/// Returns `true` if the token's current permissions deny the access. The cached permissions may predate a grant.
async fn is_still_denied(api: &dyn AgentHttpApi, access: &str, service: ServiceName<'_>) -> bool {
    if !api.is_denied(access, service).await {
        return false;
    }
    api.refresh_permissions().await;
    api.is_denied(access, service).await
}

/// Computes the desired config entries for a service from its newest container. If several projects share the service,
/// the allowed caller names are resolved in each project.
async fn wanted_entries(
    resolver: &mut CallerResolver<'_>,
    key: &str,
    containers: &[&ContainerEntries],
    warnings: &mut Vec<String>,
) -> Result<WantedEntries, String> {
    let newest = containers.last().expect("a key is that of a container");
    let project_of = |container: &ContainerEntries| {
        let service = ServiceName::parse(&container.service);
        (!service.is_in_default()).then(|| service.namespace().to_owned())
    };
    let projects: BTreeSet<_> = containers.iter().map(|one| project_of(one)).collect();
    let mut declared = newest.declared.clone();
    if let Some(allowed) = &mut declared.allowed {
        let mut all = BTreeSet::new();
        for text in &*allowed {
            for project in &projects {
                let project = project.as_deref().unwrap_or_default();
                let (keys, warning) = resolver.keys(project, key, text).await?;
                all.extend(keys);
                warnings.extend(warning.filter(|_| projects.len() == 1));
            }
        }
        *allowed = all.into_iter().collect();
    }
    Ok(WantedEntries {
        declared,
        project: project_of(newest),
        is_shared: !newest.is_claimed,
    })
}

/// Reads the saved placements. Returns no placements if the file is missing or unreadable.
fn read_placements(file: &Path) -> Placements {
    let read = std::fs::read(file).and_then(|json| Ok(serde_json::from_slice(&json)?));
    match read {
        Ok(placements) => placements,
        Err(error) => {
            if error.kind() != ErrorKind::NotFound {
                tracing::warn!(reason = "container.placement", %error, "cannot read which project each name belongs to; registered services keep their names");
            }
            Placements::default()
        }
    }
}

#[cfg(test)]
mod tests;
