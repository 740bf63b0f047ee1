//! Public interface of the agent's local state.
//!
//! Operations wait until their changes are on disk. The table lock is never held across an `.await`.

mod check_status;
pub(crate) mod inner;
mod registrations;
mod service_updates;
mod sidecar_ports;

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use rand::SeedableRng;
use rand::rngs::StdRng;
use tokio::sync::{Notify, watch};
use weft_catalog::mesh;
use weft_config::definition::CheckStatus;
use weft_config::definition::{
    CheckDefinition, CheckKind, InPlaceUpdate, RegistrationSource, ScriptCheckPolicy,
    ServiceDefinition,
};
use weft_pod_records::NodeRevisions;
use weft_proto::clock::Clock;
use weft_proto::v1;

use self::inner::LocalStateInner;
use crate::check::runner::{CheckRunSettings, CheckRunner};
use crate::check::tcp::loopback_target;
use crate::config::LocalConfig;
use crate::error::{LocalError, OpenError};
use crate::ids::same_id;
use crate::metrics::LocalMetrics;
use crate::persisted::SavedCheckValidity;
use crate::registration::{
    InPlaceUpdateOptions, LocalCheck, LocalCounts, LocalService, RegisterOptions, ServiceHealth,
};
use crate::registration_tokens::RegistrationTokens;
use crate::service_sources::{ServiceSources, content_hash};
use crate::store::{RegistrationStore, SaveReceiver, completeness_marker};
use crate::table::{CheckEntry, LocalTable};
use crate::tags::TagOverrides;
use crate::unknown_entries::UnknownEntryPolicy;
use crate::wait_for_catalog::CatalogWriteSpeed;
use crate::{maintenance, persisted};

/// Handle to the services and checks registered on this agent. Cheap to clone; all clones share one table.
#[derive(Clone)]
pub struct LocalState {
    pub(crate) inner: Arc<LocalStateInner>,
}

impl LocalState {
    /// Loads the registrations saved in `data_dir`. Checks and catalog sync do not run until [`Self::start`] is called.
    ///
    /// Corrupt data is preserved in `*.corrupt` files and logged. In that case the agent does not remove unknown
    /// entries from the catalog, because they may be its own lost registrations (ADR 14).
    ///
    /// Returns [`OpenError`] if `data_dir` is unusable.
    pub fn open(config: LocalConfig, clock: Arc<dyn Clock>) -> Result<Self, OpenError> {
        let mut table = LocalTable::new(config.node.clone());
        let mut unknown_policy = UnknownEntryPolicy::Remove;
        let mut store = None;
        if let Some(root) = &config.data_dir {
            let (opened, found) = RegistrationStore::open(root, persisted::id_of, &config.sealing)?;
            let mut saved = persisted::read(root, &opened, found, clock.wall());
            if config.has_rebooted {
                saved.forget_results(&opened);
            }
            if saved.lost {
                let failed = |cause| OpenError::Io {
                    path: root.clone(),
                    cause,
                };
                completeness_marker::remove(root).map_err(failed)?;
                unknown_policy = UnknownEntryPolicy::KeepAll;
            }
            restore(&mut table, saved, config.script_checks, clock.monotonic());
            store = Some(opened);
        }
        let metrics = LocalMetrics::new();
        let runners = CheckRunner::new(CheckRunSettings {
            output_max: config.check_output_max_size,
            docker_host: config.docker_host.clone(),
            connector: config.connector.clone(),
            clock: Arc::clone(&clock),
            metrics: metrics.clone(),
        });
        let inner = LocalStateInner {
            rng: Mutex::new(StdRng::seed_from_u64(config.seed)),
            config,
            clock,
            table: Mutex::new(table),
            unknown_entry_policy: Mutex::new(unknown_policy),
            runners: Mutex::new(runners),
            store,
            metrics,
            services_changed: watch::channel(0).0,
            changed: watch::channel(0).0,
            write_speed: CatalogWriteSpeed::default(),
            sync_needed: Notify::new(),
            catalog_restored: Notify::new(),
            pods: Mutex::default(),
            applied_revisions: watch::Sender::default(),
            token_source: Mutex::new(Arc::new(RegistrationTokens::default)),
        };
        Ok(Self {
            inner: Arc::new(inner),
        })
    }

    /// Returns the node record that is registered in the catalog.
    #[must_use]
    pub fn node(&self) -> v1::Node {
        self.inner.table.lock().node.clone()
    }

    /// Replaces the node's addresses and metadata; its name and id do not change.
    pub fn set_node(&self, node: v1::Node) {
        let mut table = self.inner.table.lock();
        table.node = v1::Node {
            id: table.node.id.clone(),
            name: table.node.name.clone(),
            ..node
        };
        table.node_in_sync = false;
        table.node_blocked = false;
        self.inner.sync_needed.notify_one();
    }

    /// Returns the metrics. The caller must register them once with [`LocalMetrics::register`].
    #[must_use]
    pub fn metrics(&self) -> &LocalMetrics {
        &self.inner.metrics
    }

    /// Registers or replaces a service with its checks and its sidecar. Existing checks keep their status and output.
    ///
    /// Returns once the registration is saved. The catalog is updated in the background. If the last catalog write was
    /// fast, this method waits up to 10 ms for that update.
    ///
    /// Fails with [`LocalError::Full`], or with [`LocalError::Definition`] if no sidecar port is available. On
    /// [`LocalError::NotSaved`], the service is still registered.
    pub async fn register_service(
        &self,
        definition: ServiceDefinition,
        options: RegisterOptions,
    ) -> Result<(), LocalError> {
        let saved = self.inner.put_service(&definition, options)?;
        let shown = self.inner.catalog_wait(&definition.service.id);
        tokio::join!(wait_until_saved(saved), shown.wait_briefly()).0
    }

    /// Changes the tags, metadata and weights of a service, and of the sidecar that inherits them. Checks keep running.
    ///
    /// Waits like [`Self::register_service`]. Fails with [`LocalError::UnknownService`],
    /// [`LocalError::ServiceChanged`] or [`LocalError::Definition`]. On [`LocalError::NotSaved`], the update is still
    /// applied.
    pub async fn update_service(
        &self,
        id: &str,
        update: &InPlaceUpdate,
        options: InPlaceUpdateOptions<'_>,
    ) -> Result<ServiceSources, LocalError> {
        let result = self.inner.update_service(id, update, options);
        self.inner.metrics.count_update(match &result {
            Ok(_) => "applied",
            Err(LocalError::ServiceChanged(_)) => "conflict",
            Err(_) => "rejected",
        });
        let (sources, saved) = result?;
        let saved = wait_until_saved(Vec::from_iter(saved));
        let shown = self.inner.catalog_wait(id);
        tokio::join!(saved, shown.wait_briefly()).0?;
        Ok(sources)
    }

    /// Deregisters a service, its checks and its sidecar, first locally and then in the catalog.
    ///
    /// Fails with [`LocalError::UnknownService`] or [`LocalError::NotSaved`].
    pub async fn deregister_service(&self, id: &str) -> Result<(), LocalError> {
        let saved = self.inner.remove_service(id)?;
        let shown = self.inner.catalog_wait(id);
        tokio::join!(wait_until_saved(saved), shown.wait_briefly()).0
    }

    /// Registers or replaces a check for the node or for a registered service.
    ///
    /// Fails with [`LocalError::ServiceMissing`], [`LocalError::Full`] or [`LocalError::NotSaved`].
    pub async fn register_check(
        &self,
        check: CheckDefinition,
        source: RegistrationSource,
    ) -> Result<(), LocalError> {
        wait_until_saved(self.inner.put_check(&check, source)?).await
    }

    /// Deregisters a check.
    ///
    /// Fails with [`LocalError::UnknownCheck`] or [`LocalError::NotSaved`].
    pub async fn deregister_check(&self, id: &str) -> Result<(), LocalError> {
        wait_until_saved(self.inner.remove_check(id)?).await
    }

    /// Records the status that an application reports for its TTL check, and resets the TTL. Output that exceeds the
    /// check's limit is truncated, with a note.
    ///
    /// Once this method returns, the update survives an agent crash but not a power failure. After a power failure, the
    /// check would be critical until the next update.
    ///
    /// Fails with [`LocalError::UnknownCheck`], [`LocalError::NotTtl`] or [`LocalError::NotSaved`].
    pub async fn update_ttl(
        &self,
        id: &str,
        status: CheckStatus,
        output: &str,
    ) -> Result<(), LocalError> {
        wait_until_saved(self.inner.update_ttl(id, status, output)?).await
    }

    /// Replaces all registrations from configuration files. Called on startup and on reload. Registrations that are no
    /// longer in the files are removed, and the remaining registrations keep their status.
    ///
    /// Returns one error per invalid definition. Valid definitions are still applied.
    pub async fn replace_files(
        &self,
        services: Vec<ServiceDefinition>,
        checks: Vec<CheckDefinition>,
    ) -> Result<(), Vec<LocalError>> {
        let (gone_services, gone_checks) = self.inner.removed_from_files(&services, &checks);
        self.inner.table.lock().expect_file_tags(&services);
        let options = RegisterOptions {
            replace_existing_checks: false,
            source: RegistrationSource::File,
        };
        let mut results = Vec::new();
        // Removing a service also removes its sidecar, so the sidecar may be unknown by now.
        results.extend(
            gone_services
                .iter()
                .map(|id| match self.inner.remove_service(id) {
                    Err(LocalError::UnknownService(_)) => Ok(Vec::new()),
                    other => other,
                }),
        );
        results.extend(
            services
                .iter()
                .map(|service| self.inner.put_service(service, options)),
        );
        // Removing a service also removes its checks, so a check may be unknown by now.
        results.extend(
            gone_checks
                .iter()
                .map(|id| ignore_unknown(self.inner.remove_check(id))),
        );
        results.extend(
            checks
                .iter()
                .map(|check| self.inner.put_check(check, RegistrationSource::File)),
        );
        let orphans = std::mem::take(&mut self.inner.table.lock().orphans);
        for orphan in orphans {
            results.push(
                match self.inner.put_check(&orphan, RegistrationSource::Api) {
                    Err(LocalError::ServiceMissing(_)) => Ok(self.inner.forget_check(&orphan.id)),
                    other => other,
                },
            );
        }
        self.inner.forget_states();
        self.inner.forget_ports();
        self.inner.forget_tags();
        self.inner.forget_unused_overlays();
        let mut errors = Vec::new();
        for result in results {
            match result {
                Ok(saved) => errors.extend(wait_until_saved(saved).await.err()),
                Err(error) => errors.push(error),
            }
        }
        if errors.is_empty() {
            Ok(())
        } else {
            Err(errors)
        }
    }

    /// Returns all registered services, keyed by ID.
    #[must_use]
    pub fn services(&self) -> BTreeMap<String, Arc<LocalService>> {
        let table = self.inner.table.lock();
        table
            .services
            .values()
            .map(|entry| (entry.local.service.id.clone(), Arc::clone(&entry.local)))
            .collect()
    }

    /// Returns a service and its content hash (16 hex digits, stable over restarts).
    ///
    /// To wait for a change, call [`Self::services_changed`] first, compare the hash, then wait for the next change
    /// and compare again.
    #[must_use]
    pub fn service(&self, id: &str) -> Option<(Arc<LocalService>, String)> {
        let local = self.registration(id)?;
        let hash = content_hash(&local.service);
        Some((local, hash))
    }

    /// Returns a service with the sources of its tags, metadata and weights.
    #[must_use]
    pub fn service_sources(&self, id: &str) -> Option<ServiceSources> {
        self.inner.table.lock().sources(id)
    }

    /// Returns the service registration with this ID.
    #[must_use]
    pub fn registration(&self, id: &str) -> Option<Arc<LocalService>> {
        Some(Arc::clone(&self.inner.table.lock().services.get(id)?.local))
    }

    #[must_use]
    pub fn pods(&self) -> Arc<crate::NodePods> {
        self.inner.pods.lock().clone()
    }

    pub fn set_pods(&self, pods: crate::NodePods) {
        if *self.pods() != pods {
            *self.inner.pods.lock() = Arc::new(pods);
            self.inner.touch_services();
        }
    }

    /// Records which of the [`crate::NodePods::revisions`] the proxies have applied.
    pub fn set_applied_revisions(&self, applied: NodeRevisions) {
        if *self.inner.applied_revisions.borrow() != applied {
            self.inner.applied_revisions.send_replace(applied);
        }
    }

    /// Subscribes to the values of [`Self::set_applied_revisions`].
    #[must_use]
    pub fn applied_revisions(&self) -> watch::Receiver<NodeRevisions> {
        self.inner.applied_revisions.subscribe()
    }

    /// Like [`Self::services`], but also includes the services of pods.
    #[must_use]
    pub fn services_with_pods(&self) -> BTreeMap<String, Arc<LocalService>> {
        let mut services = self.services();
        services.extend(self.pods().services.clone());
        services
    }

    /// Like [`Self::registration`], but also searches the services of pods.
    #[must_use]
    pub fn registration_or_pod(&self, id: &str) -> Option<Arc<LocalService>> {
        self.pods()
            .services
            .get(id)
            .cloned()
            .or_else(|| self.registration(id))
    }

    /// Returns the ACL token secret to use for requests on behalf of a service. Prefers the token from the service's or
    /// its proxy's registration, and falls back to the agent's tokens. Returns an empty string if there is no token.
    #[must_use]
    pub fn service_token(&self, name: &str) -> Arc<str> {
        let pods = self.pods();
        let tokens = self.inner.registration_tokens();
        let table = self.inner.table.lock();
        let belongs = |service: &v1::Service| {
            same_id(&service.name, name)
                || mesh::destination(service).is_some_and(|proxied| same_id(&proxied, name))
        };
        let locals = table
            .services
            .values()
            .map(|entry| &entry.local)
            .chain(pods.services.values());
        let mut found: Vec<_> = locals.filter(|local| belongs(&local.service)).collect();
        // Prefer registrations that have their own token.
        found.sort_by_key(|local| local.token.is_empty());
        let first = found.first();
        first.map_or(tokens.default.clone(), |local| {
            tokens.for_service(local).secret
        })
    }

    /// Returns the token secrets used to register this node's services.
    #[must_use]
    pub fn service_tokens(&self) -> std::collections::BTreeSet<Arc<str>> {
        let pods = self.pods();
        let tokens = self.inner.registration_tokens();
        let table = self.inner.table.lock();
        table
            .services
            .values()
            .map(|entry| &entry.local)
            .chain(pods.services.values())
            .map(|local| tokens.for_service(local).secret)
            .collect()
    }

    /// Returns pairs of service name and the token secret used to write that service to the catalog. Sidecars are
    /// omitted.
    #[must_use]
    pub fn tokens_by_service(&self) -> std::collections::BTreeSet<(String, Arc<str>)> {
        let tokens = self.inner.registration_tokens();
        let table = self.inner.table.lock();
        let services = table
            .services
            .values()
            .filter(|entry| entry.local.service.kind != "connect-proxy");
        services
            .map(|entry| {
                (
                    entry.local.service.qualified_name().into_owned(),
                    tokens.for_service(&entry.local).secret,
                )
            })
            .collect()
    }

    /// Returns a receiver that is notified whenever a service is registered, changed or deregistered.
    #[must_use]
    pub fn services_changed(&self) -> watch::Receiver<u64> {
        self.inner.services_changed.subscribe()
    }

    /// Returns all registered checks, keyed by ID.
    #[must_use]
    pub fn checks(&self) -> BTreeMap<String, LocalCheck> {
        let table = self.inner.table.lock();
        table
            .checks
            .values()
            .map(|entry| (entry.definition.id.clone(), table.local_check(entry)))
            .collect()
    }

    /// Returns the service ID of each check that was registered within `period` and has never passed.
    #[must_use]
    pub fn starting_instances(&self, period: Duration) -> Vec<String> {
        let now = self.inner.clock.monotonic();
        let table = self.inner.table.lock();
        let starting = table.checks.values().filter(|entry| {
            entry
                .starting_since
                .is_some_and(|since| now < since + period)
        });
        starting
            .map(|entry| entry.definition.service_id.clone())
            .filter(|id| !id.is_empty())
            .collect()
    }

    /// Returns the check with this ID.
    #[must_use]
    pub fn check(&self, id: &str) -> Option<LocalCheck> {
        let table = self.inner.table.lock();
        table.checks.get(id).map(|entry| table.local_check(entry))
    }

    /// Runs the critical checks of a service immediately, for example because its proxy is now listening.
    pub fn rerun_critical_checks(&self, service: &str) {
        self.inner.rerun_critical_checks(service);
    }

    /// Returns the health of the service with this ID.
    #[must_use]
    pub fn health_by_id(&self, id: &str) -> Option<ServiceHealth> {
        self.inner.table.lock().health(id)
    }

    /// Returns the health of each local instance of a service, sorted by ID. The overall status of the service is the
    /// worst status among its instances.
    #[must_use]
    pub fn health_by_name(&self, name: &str) -> Vec<ServiceHealth> {
        let table = self.inner.table.lock();
        let ids = table
            .services
            .iter()
            .filter(|(_, entry)| entry.local.service.name == name)
            .map(|(id, _)| id);
        ids.filter_map(|id| table.health(id)).collect()
    }

    /// Puts the node into maintenance mode, which persists across restarts. An empty reason is replaced with Consul's
    /// default message.
    ///
    /// Fails with [`LocalError::Full`] or [`LocalError::NotSaved`].
    pub async fn enable_node_maintenance(&self, reason: &str) -> Result<(), LocalError> {
        self.register_check(maintenance::check("", "", reason), RegistrationSource::Api)
            .await
    }

    /// Takes the node out of maintenance mode, if enabled.
    ///
    /// Fails with [`LocalError::NotSaved`] if the change cannot be saved.
    pub async fn disable_node_maintenance(&self) -> Result<(), LocalError> {
        wait_until_saved(ignore_unknown(
            self.inner.remove_check(&maintenance::id("", "")),
        )?)
        .await
    }

    /// Puts a service into maintenance mode, which persists across restarts.
    ///
    /// Fails with [`LocalError::UnknownService`], [`LocalError::Full`] or [`LocalError::NotSaved`].
    pub async fn enable_service_maintenance(
        &self,
        id: &str,
        reason: &str,
    ) -> Result<(), LocalError> {
        let check = maintenance::check(&self.namespace_of(id)?, id, reason);
        match self.register_check(check, RegistrationSource::Api).await {
            Err(LocalError::ServiceMissing(id)) => Err(LocalError::UnknownService(id)),
            other => other,
        }
    }

    /// Takes a service out of maintenance mode, if enabled.
    ///
    /// Fails with [`LocalError::UnknownService`] or [`LocalError::NotSaved`].
    pub async fn disable_service_maintenance(&self, id: &str) -> Result<(), LocalError> {
        let check_id = maintenance::id(&self.namespace_of(id)?, id);
        wait_until_saved(ignore_unknown(self.inner.remove_check(&check_id))?).await
    }

    fn namespace_of(&self, service_id: &str) -> Result<String, LocalError> {
        let table = self.inner.table.lock();
        let entry = table.services.get(service_id);
        let namespace = entry.map(|entry| entry.local.service.namespace.clone());
        namespace.ok_or_else(|| LocalError::UnknownService(service_id.to_owned()))
    }

    /// Returns the loopback address targeted by a TCP check on this service's port, if there is such a check.
    #[must_use]
    pub fn checked_loopback_address(&self, service: &v1::Service) -> Option<IpAddr> {
        let table = self.inner.table.lock();
        let mut definitions = table.checks.values().map(|entry| &entry.definition);
        definitions.find_map(|check| {
            let address = loopback_target(check)?;
            (same_id(&check.service_id, &service.id) && u32::from(address.port()) == service.port)
                .then_some(address.ip())
        })
    }

    /// Returns the number of registrations by type and status.
    #[must_use]
    pub fn counts(&self) -> LocalCounts {
        let table = self.inner.table.lock();
        let count = |is: &dyn Fn(&CheckEntry) -> bool| {
            table.checks.values().filter(|entry| is(entry)).count()
        };
        let of = |status| count(&|entry| entry.status == status);
        LocalCounts {
            services: table.services.len(),
            checks: table.checks.len(),
            script_checks: count(&|entry| matches!(entry.definition.kind, CheckKind::Script(_))),
            ttl_checks: count(&|entry| matches!(entry.definition.kind, CheckKind::Ttl { .. })),
            passing: of(CheckStatus::Passing),
            warning: of(CheckStatus::Warning),
            critical: of(CheckStatus::Critical),
            overlays: table.overlays.len(),
            passing_tag_checks: table.tag_checks.all().filter(|it| it.is_passing()).count(),
            out_of_sync: table.out_of_sync(),
            kept_unknown: self.inner.unknown_entry_policy.lock().kept_entries(),
        }
    }

    /// Returns `true` if a sync has failed since the catalog was last fully in sync. If this is `false`, any
    /// out-of-sync entries are still being written.
    #[must_use]
    pub fn has_sync_failed(&self) -> bool {
        self.inner.table.lock().has_sync_failed
    }

    /// Allows this node's unknown catalog entries to be removed after the agent lost its saved registrations. The next
    /// full sync removes them.
    pub fn confirm_removals(&self) {
        *self.inner.unknown_entry_policy.lock() = UnknownEntryPolicy::Remove;
        self.inner.mark_registrations_complete();
    }
}

/// Adds the saved registrations to the table.
fn restore(
    table: &mut LocalTable,
    mut saved: persisted::PersistedRegistrations,
    scripts: ScriptCheckPolicy,
    now: Duration,
) {
    for (id, mut state) in saved.states {
        if let SavedCheckValidity::Until(left) = &mut state.validity {
            *left += now;
        }
        table.saved_states.insert(&id, state);
    }
    table.sidecar_ports = saved.sidecar_ports.into_iter().collect();
    table.tags = TagOverrides::restored(saved.tags, saved.inherited_tags);
    table.assume_tags_written(&saved.services);
    table.overlays = saved.overlays.into_iter().collect();
    for service in &mut saved.services {
        drop_forbidden_tag_checks(service, scripts);
        if let Err(error) = table.put_service(service, RegistrationSource::Api, false, now) {
            tracing::warn!(service.id = %service.service.id, %error, "a saved service was not restored");
        }
    }
    for check in saved.checks {
        let put = scripts
            .admit(&check, RegistrationSource::Api)
            .map_err(LocalError::from);
        match put.and_then(|()| table.put_check(&check, RegistrationSource::Api, now)) {
            Ok(()) => {}
            Err(LocalError::ServiceMissing(_)) => table.orphans.push(check),
            Err(error) => {
                tracing::warn!(check.id = %check.id, %error, "a saved check was not restored")
            }
        }
    }
}

/// Removes the tag checks that were saved under a more permissive script policy.
fn drop_forbidden_tag_checks(service: &mut ServiceDefinition, scripts: ScriptCheckPolicy) {
    for check in std::mem::take(&mut service.tag_checks) {
        match scripts.admit(check.check(), RegistrationSource::Api) {
            Ok(()) => service.tag_checks.push(check),
            Err(error) => {
                tracing::warn!(service.id = %service.service.id, tag.name = check.tag(), %error, "a saved tag check was not restored");
            }
        }
    }
}

/// Waits until all of these changes are on disk.
async fn wait_until_saved(waits: Vec<SaveReceiver>) -> Result<(), LocalError> {
    for wait in waits {
        match wait.await {
            Ok(Ok(())) => {}
            Ok(Err(error)) => return Err(LocalError::NotSaved(error)),
            Err(_) => {
                return Err(LocalError::NotSaved(
                    "the writer thread has stopped".to_owned(),
                ));
            }
        }
    }
    Ok(())
}

fn ignore_unknown(
    result: Result<Vec<SaveReceiver>, LocalError>,
) -> Result<Vec<SaveReceiver>, LocalError> {
    match result {
        Err(LocalError::UnknownCheck(_)) => Ok(Vec::new()),
        other => other,
    }
}
