//! The table of registered services and checks, including each check's status and each entry's sync state.
//!
//! This module performs no I/O and reads no clock: the caller passes in the monotonic time as `now`.

use std::sync::Arc;
use std::time::Duration;

use weft_config::consul_data::INHERITED_STATUS;
use weft_config::definition::RegistrationSource;
use weft_config::definition::ResultStreak;
use weft_config::definition::ServiceDefinition;
use weft_config::definition::check_json::fingerprint;
use weft_config::definition::sidecar;
use weft_config::definition::{AggregateStatus, CheckStatus};
use weft_config::definition::{CheckDefinition, CheckKind};
use weft_proto::v1;

use super::check::alias::MirroredCheck;
use super::error::LocalError;
use super::ids::{ById, same_id};
use super::overlays::ServiceOverlay;
use super::persisted::{SavedCheckState, SavedCheckValidity};
use super::registration::{LocalCheck, LocalService, ServiceHealth};
use super::registration_tokens::RegistrationTokens;
use super::tag_checks::{TAG_CHECKS_MAX, TagCheckTable};
use super::tags::TagOverrides;
use super::unsynced_entries::UnsyncedEntries;
use super::wait_for_catalog::CatalogWaiters;

/// Maximum number of services per agent.
pub(super) const SERVICES_MAX: usize = 65_536;
/// Maximum number of checks per agent.
pub(super) const CHECKS_MAX: usize = 131_072;
/// A registered service and its sync state.
pub(super) struct ServiceEntry {
    /// The service as it is published, with its overlay and the tags of its passing tag checks.
    pub(super) local: Arc<LocalService>,
    /// The service as its definition describes it.
    pub(super) registered: Arc<LocalService>,
    pub(super) in_sync: bool,
    /// True if the catalog rejected the last write. The entry is not retried until the next full comparison.
    pub(super) blocked: bool,
    /// Table revision of the last change. A finished write marks the entry as in sync only if it contained this
    /// revision.
    pub(super) revision: u64,
    pub(super) waiters: CatalogWaiters,
}

/// A registered check, its status and its sync state.
pub(super) struct CheckEntry {
    pub(super) definition: Arc<CheckDefinition>,
    pub(super) source: RegistrationSource,
    pub(super) status: CheckStatus,
    pub(super) output: String,
    streak: ResultStreak,
    pub(super) critical_since: Option<Duration>,
    /// Time at which the check was registered. `None` once the check has passed, or if its status was restored from
    /// disk.
    pub(super) starting_since: Option<Duration>,
    /// Deadline at which a TTL check becomes critical unless it is updated. `None` once the TTL has expired.
    ttl_deadline: Option<Duration>,
    pub(super) in_sync: bool,
    /// See [`ServiceEntry::blocked`].
    pub(super) blocked: bool,
    /// Time at which a pending output-only change is written to the catalog.
    pub(super) output_due: Option<Duration>,
    pub(super) revision: u64,
    /// True if the status was restored from disk and has not been confirmed by a run yet.
    pub(super) restored: bool,
    /// The status saved on disk for the current definition.
    pub(super) saved_status: Option<CheckStatus>,
}

impl CheckEntry {
    /// Creates a new entry, with the status saved before a restart if that is still valid.
    fn new(
        definition: Arc<CheckDefinition>,
        source: RegistrationSource,
        saved: Option<SavedCheckState>,
        revision: u64,
        now: Duration,
    ) -> Self {
        let is_ttl = matches!(definition.kind, CheckKind::Ttl { .. });
        let saved = saved.filter(|saved| match &saved.validity {
            SavedCheckValidity::Until(_) => is_ttl,
            SavedCheckValidity::SameDefinition(kind) => {
                !is_ttl && (kind == INHERITED_STATUS || *kind == fingerprint(&definition))
            }
        });
        let ttl_deadline = saved.as_ref().and_then(|saved| match saved.validity {
            SavedCheckValidity::Until(deadline) => Some(deadline),
            SavedCheckValidity::SameDefinition(_) => None,
        });
        let restored = saved.is_some();
        // A status imported from Consul must be saved again, together with its definition's fingerprint.
        let is_inherited = saved.as_ref().is_some_and(|saved| {
            let validity = &saved.validity;
            matches!(validity, SavedCheckValidity::SameDefinition(kind) if kind == INHERITED_STATUS)
        });
        let streak = if restored {
            ResultStreak::default()
        } else {
            ResultStreak::unknown(&definition.thresholds)
        };
        let fresh = definition.status.unwrap_or(CheckStatus::Critical);
        let (status, output) = saved.map_or_else(
            || (fresh, String::new()),
            |saved| (saved.status, saved.output),
        );
        Self {
            definition,
            source,
            status,
            output,
            streak,
            critical_since: (status == CheckStatus::Critical).then_some(now),
            ttl_deadline,
            starting_since: (status != CheckStatus::Passing && !restored).then_some(now),
            in_sync: false,
            blocked: false,
            output_due: None,
            revision,
            restored,
            saved_status: (restored && !is_inherited).then_some(status),
        }
    }
}

/// A service or check that was deregistered on this agent and must still be removed from the catalog.
pub(super) struct DeregisteredEntry {
    pub(super) revision: u64,
    /// See [`ServiceEntry::blocked`].
    pub(super) blocked: bool,
    pub(super) waiters: CatalogWaiters,
}

impl DeregisteredEntry {
    pub(super) fn new(revision: u64) -> Self {
        Self {
            revision,
            blocked: false,
            waiters: CatalogWaiters::default(),
        }
    }
}

/// All registrations of this agent. See the module documentation.
pub(super) struct LocalTable {
    pub(super) node: v1::Node,
    pub(super) node_in_sync: bool,
    /// True if the catalog rejected the node record. The record is not retried until the next full comparison.
    pub(super) node_blocked: bool,
    /// True if the node record must be written separately, because a write that combined it with other entries was
    /// denied.
    pub(super) node_alone: bool,
    /// True if a write or comparison has failed since the catalog was last fully in sync.
    pub(super) has_sync_failed: bool,
    /// The agent's tokens, as of the last time that writes were planned.
    pub(super) tokens: RegistrationTokens,
    pub(super) services: ById<ServiceEntry>,
    pub(super) checks: ById<CheckEntry>,
    pub(super) deregistered_services: ById<DeregisteredEntry>,
    pub(super) deregistered_checks: ById<DeregisteredEntry>,
    /// Entries that are out of sync and not part of a write in progress.
    pub(super) unsynced: UnsyncedEntries,
    /// Saved states of checks that have not been re-registered since the restart. The remaining TTLs have been
    /// converted to deadlines.
    pub(super) saved_states: ById<SavedCheckState>,
    /// Saved checks of services that are not registered yet, because the configuration files have not been read.
    pub(super) orphans: Vec<CheckDefinition>,
    /// Ports assigned to sidecars from configuration files, keyed by sidecar ID. Includes ports saved before a restart.
    pub(super) sidecar_ports: ById<u16>,
    /// Tags of services with `EnableTagOverride`.
    pub(super) tags: TagOverrides,
    /// In-place updates, keyed by service ID. Includes overlays saved before a restart.
    pub(super) overlays: ById<ServiceOverlay>,
    pub(super) tag_checks: TagCheckTable,
    revision: u64,
}

impl LocalTable {
    pub(super) fn new(node: v1::Node) -> Self {
        Self {
            node,
            node_in_sync: false,
            node_blocked: false,
            node_alone: false,
            has_sync_failed: false,
            tokens: RegistrationTokens::default(),
            services: ById::default(),
            checks: ById::default(),
            deregistered_services: ById::default(),
            deregistered_checks: ById::default(),
            unsynced: UnsyncedEntries::default(),
            saved_states: ById::default(),
            orphans: Vec::new(),
            sidecar_ports: ById::default(),
            tags: TagOverrides::default(),
            overlays: ById::default(),
            tag_checks: TagCheckTable::default(),
            revision: 0,
        }
    }

    pub(super) fn next_revision(&mut self) -> u64 {
        self.revision += 1;
        self.revision
    }

    /// Returns an error if these services and their checks would exceed the limits.
    pub(super) fn check_capacity(
        &self,
        definitions: &[&ServiceDefinition],
    ) -> Result<(), LocalError> {
        let services = definitions
            .iter()
            .filter(|one| !self.services.contains_key(&one.service.id));
        let checks = definitions
            .iter()
            .flat_map(|one| &one.checks)
            .filter(|check| !self.checks.contains_key(&check.id));
        let added_tag_checks = definitions.iter().map(|one| {
            let had = self.tag_checks.of(&one.service.id).len();
            one.tag_checks.len().saturating_sub(had)
        });
        for (what, had, new, most) in [
            (
                "services",
                self.services.len(),
                services.count(),
                SERVICES_MAX,
            ),
            ("checks", self.checks.len(), checks.count(), CHECKS_MAX),
            (
                "tag checks",
                self.tag_checks.len(),
                added_tag_checks.sum(),
                TAG_CHECKS_MAX,
            ),
        ] {
            if new > 0 && had + new > most {
                return Err(LocalError::Full { what, count: most });
            }
        }
        Ok(())
    }

    /// Adds or replaces a service and its checks. Returns the ids of removed checks.
    pub(super) fn put_service(
        &mut self,
        definition: &ServiceDefinition,
        source: RegistrationSource,
        replace_existing_checks: bool,
        now: Duration,
    ) -> Result<Vec<String>, LocalError> {
        self.check_capacity(&[definition])?;
        let id = &definition.service.id;
        let revision = self.next_revision();
        let mut service = definition.service.clone();
        self.tags.register(&service);
        if let Some(old) = self
            .services
            .get(id)
            .filter(|_| self.tags.are_in_catalog(id))
        {
            service.tags.clone_from(&old.local.service.tags);
        } else if let Some(tags) = self.tags.take_inherited(id) {
            service.tags = tags;
        }
        let registered = Arc::new(LocalService {
            service,
            token: definition.token.clone(),
            source,
            is_sidecar: definition.is_sidecar,
            container: definition.container.clone(),
        });
        self.tag_checks.replace(id, &definition.tag_checks);
        let local = self.published(&registered);
        self.insert_service(registered, local, revision);
        self.republish_one(&sidecar::id_of(id));
        let mut removed = Vec::new();
        if replace_existing_checks {
            removed = self
                .checks
                .values()
                .filter(|entry| {
                    same_id(&entry.definition.service_id, id)
                        && entry.definition.kind != CheckKind::Maintenance
                })
                .map(|entry| entry.definition.id.clone())
                .filter(|check| {
                    !definition
                        .checks
                        .iter()
                        .any(|kept| same_id(&kept.id, check))
                })
                .collect();
            for check in &removed {
                self.drop_check(check);
            }
        }
        for check in &definition.checks {
            self.insert_check(Arc::new(check.clone()), source, now);
        }
        Ok(removed)
    }

    pub(super) fn insert_service(
        &mut self,
        registered: Arc<LocalService>,
        local: Arc<LocalService>,
        revision: u64,
    ) {
        let id = local.service.id.clone();
        self.deregistered_services.remove(&id);
        let renamed = self.services.get(&id).is_some_and(|old| {
            old.local.service.name != local.service.name
                || old.local.service.tags != local.service.tags
        });
        self.unsynced.service(&id);
        self.services.insert(
            &id,
            ServiceEntry {
                in_sync: local.is_local_only(),
                local,
                registered,
                blocked: false,
                revision,
                waiters: CatalogWaiters::default(),
            },
        );
        if renamed {
            // The catalog's check records contain the name and tags of the service.
            for entry in self
                .checks
                .values_mut()
                .filter(|entry| same_id(&entry.definition.service_id, &id))
            {
                entry.in_sync = false;
                entry.revision = revision;
                self.unsynced.check(&id, &entry.definition.id);
            }
        }
    }

    /// Adds or replaces one check. An existing check keeps its status and output, as in Consul.
    pub(super) fn put_check(
        &mut self,
        check: &CheckDefinition,
        source: RegistrationSource,
        now: Duration,
    ) -> Result<(), LocalError> {
        if !check.service_id.is_empty() && !self.services.contains_key(&check.service_id) {
            return Err(LocalError::ServiceMissing(check.service_id.clone()));
        }
        if !self.checks.contains_key(&check.id) && self.checks.len() >= CHECKS_MAX {
            return Err(LocalError::Full {
                what: "checks",
                count: CHECKS_MAX,
            });
        }
        self.insert_check(Arc::new(check.clone()), source, now);
        Ok(())
    }

    fn insert_check(
        &mut self,
        definition: Arc<CheckDefinition>,
        source: RegistrationSource,
        now: Duration,
    ) {
        let revision = self.next_revision();
        self.deregistered_checks.remove(&definition.id);
        let id = definition.id.clone();
        let mut entry = match self.checks.remove(&id) {
            Some(old) => CheckEntry {
                saved_status: old
                    .saved_status
                    .filter(|_| old.definition.kind == definition.kind),
                ttl_deadline: None,
                source,
                in_sync: false,
                blocked: false,
                output_due: None,
                revision,
                definition,
                ..old
            },
            None => {
                let saved = self.saved_states.remove(&id);
                CheckEntry::new(definition, source, saved, revision, now)
            }
        };
        if entry.is_drain() {
            // Copy the notes to the output, because alias checks and the change history expose only the output.
            entry.output.clone_from(&entry.definition.notes);
        } else if entry.definition.kind == CheckKind::Maintenance {
            entry.output.clear();
        }
        if let CheckKind::Ttl { ttl } = entry.definition.kind {
            entry.ttl_deadline.get_or_insert(now + ttl);
        }
        self.unsynced.check(&entry.definition.service_id, &id);
        self.checks.insert(&id, entry);
    }

    /// Removes a service and its checks. Returns the ids of the checks.
    pub(super) fn remove_service(&mut self, id: &str) -> Result<Vec<String>, LocalError> {
        if self.services.remove(id).is_none() {
            return Err(LocalError::UnknownService(id.to_owned()));
        }
        self.tag_checks.replace(id, &[]);
        let revision = self.next_revision();
        self.deregistered_services
            .insert(id, DeregisteredEntry::new(revision));
        let checks: Vec<String> = self
            .checks
            .values()
            .filter(|check| same_id(&check.definition.service_id, id))
            .map(|check| check.definition.id.clone())
            .collect();
        for check in &checks {
            // No removal is planned for the check, because the catalog removes a service together with its checks.
            self.checks.remove(check);
        }
        Ok(checks)
    }

    pub(super) fn remove_check(&mut self, id: &str) -> Result<(), LocalError> {
        if self.drop_check(id) {
            Ok(())
        } else {
            Err(LocalError::UnknownCheck(id.to_owned()))
        }
    }

    fn drop_check(&mut self, id: &str) -> bool {
        if self.checks.remove(id).is_none() {
            return false;
        }
        let revision = self.next_revision();
        self.deregistered_checks
            .insert(id, DeregisteredEntry::new(revision));
        true
    }

    /// Records the tags of saved services as written. Must be called before the services are registered again.
    pub(super) fn assume_tags_written<'a>(
        &mut self,
        services: impl IntoIterator<Item = &'a ServiceDefinition>,
    ) {
        for service in services {
            self.tags.assume_written(&service.service);
        }
    }

    /// Records the tags of services from configuration files. Must be called before the services are registered.
    ///
    /// On the first call after startup, the services are assumed to have been registered before the restart. Their tags
    /// are therefore treated as already written, unless the saved data indicates otherwise.
    pub(super) fn expect_file_tags(&mut self, services: &[ServiceDefinition]) {
        if !self.tags.files_were_read() {
            let sidecars = services.iter().filter_map(|one| one.sidecar.as_deref());
            self.assume_tags_written(services.iter().chain(sidecars));
        }
    }

    /// Applies the result of a polled check, subject to its thresholds.
    pub(super) fn record_result(
        &mut self,
        id: &str,
        result: CheckStatus,
        output: String,
        now: Duration,
        due: Duration,
    ) {
        let Some(entry) = self.checks.get_mut(id) else {
            return;
        };
        entry.restored = false;
        // Until the threshold is reached, keep the old output as well, because the new output would contradict the
        // status.
        if let Some(status) = entry.streak.step(result, &entry.definition.thresholds) {
            let output = self.with_program_phase(id, status, output);
            self.set_status(id, status, output, now, due);
        }
    }

    /// Sets the status and output without applying thresholds. `due` is the time at which an output-only change may be
    /// written to the catalog.
    pub(super) fn set_status(
        &mut self,
        id: &str,
        status: CheckStatus,
        output: String,
        now: Duration,
        due: Duration,
    ) {
        let revision = self.revision + 1;
        let Some(entry) = self.checks.get_mut(id) else {
            return;
        };
        let same_status = entry.status == status;
        if same_status && entry.output == output {
            return;
        }
        // Sync the first output immediately, because it explains why a new service is critical.
        let is_first = entry.output.is_empty();
        self.revision = revision;
        entry.status = status;
        if status == CheckStatus::Passing {
            entry.starting_since = None;
        }
        entry.output = output;
        entry.revision = revision;
        match (status, entry.critical_since) {
            (CheckStatus::Critical, None) => entry.critical_since = Some(now),
            (CheckStatus::Critical, Some(_)) => {}
            _ => entry.critical_since = None,
        }
        if !same_status || is_first || due <= now {
            entry.in_sync = false;
            entry.output_due = None;
            self.unsynced.check(&entry.definition.service_id, id);
        } else if entry.in_sync && entry.output_due.is_none() {
            entry.output_due = Some(due);
            self.unsynced.output(due, id);
        }
    }

    /// Applies the status that an application reports to its TTL check, and restarts the TTL. Returns the TTL.
    pub(super) fn report_ttl(
        &mut self,
        id: &str,
        status: CheckStatus,
        output: String,
        now: Duration,
        due: Duration,
    ) -> Result<Duration, LocalError> {
        let entry = self
            .checks
            .get_mut(id)
            .ok_or_else(|| LocalError::UnknownCheck(id.to_owned()))?;
        let CheckKind::Ttl { ttl } = entry.definition.kind else {
            return Err(LocalError::NotTtl(id.to_owned()));
        };
        entry.ttl_deadline = Some(now + ttl);
        self.set_status(id, status, output, now, due);
        Ok(ttl)
    }

    /// Marks a TTL check as critical if it has expired. Returns whether the check just expired, and the time until this
    /// method should be called again. Returns `None` if there is no such TTL check.
    pub(super) fn expire_ttl(&mut self, id: &str, now: Duration) -> Option<(bool, Duration)> {
        let entry = self.checks.get_mut(id)?;
        let CheckKind::Ttl { ttl } = entry.definition.kind else {
            return None;
        };
        match entry.ttl_deadline {
            None => Some((false, ttl)),
            Some(deadline) if deadline > now => Some((false, deadline - now)),
            Some(_) => {
                entry.ttl_deadline = None;
                let output = if entry.output.is_empty() {
                    "TTL expired".to_owned()
                } else {
                    format!(
                        "TTL expired (last output before timeout follows): {}",
                        entry.output
                    )
                };
                self.set_status(id, CheckStatus::Critical, output, now, now);
                Some((true, ttl))
            }
        }
    }

    /// Returns the number of entries that are out of sync with the catalog.
    pub(super) fn out_of_sync(&self) -> usize {
        usize::from(!self.node_in_sync)
            + self
                .services
                .values()
                .filter(|entry| !entry.in_sync)
                .count()
            + self.checks.values().filter(|entry| !entry.in_sync).count()
            + self.deregistered_services.len()
            + self.deregistered_checks.len()
    }

    /// Marks checks as out of sync when their delayed output update is due. Returns the time at which the next update
    /// is due.
    pub(super) fn release_outputs(&mut self, now: Duration) -> Option<Duration> {
        while let Some(output) = self.unsynced.next_output() {
            let (due, id) = &output;
            // The update is obsolete if the check was written or redefined in the meantime.
            let entry = self.checks.get_mut(id);
            let waiting = entry.filter(|entry| entry.output_due == Some(*due));
            if waiting.is_some() && *due > now {
                return Some(*due);
            }
            if let Some(entry) = waiting {
                entry.output_due = None;
                entry.in_sync = false;
                self.unsynced.check(&entry.definition.service_id, id);
            }
            self.unsynced.forget_output(&output);
        }
        None
    }

    /// Rebuilds the list of entries to write from the `in_sync` flags.
    pub(super) fn find_unsynced(&mut self) {
        self.unsynced.clear();
        for (id, _) in self.services.iter().filter(|(_, entry)| !entry.in_sync) {
            self.unsynced.service(id);
        }
        for (id, entry) in self.checks.iter().filter(|(_, entry)| !entry.in_sync) {
            self.unsynced.check(&entry.definition.service_id, id);
        }
    }

    /// Returns the service ID and check ID of each check that has been critical for longer than
    /// `deregister_critical_service_after`.
    pub(super) fn overdue_services(&self, now: Duration) -> Vec<(String, String)> {
        self.checks
            .values()
            .filter(|entry| {
                let limit = entry.definition.deregister_critical_service_after;
                let critical = entry.critical_since.map(|since| now.saturating_sub(since));
                matches!((limit, critical), (Some(limit), Some(critical)) if critical >= limit)
            })
            .filter(|entry| self.services.contains_key(&entry.definition.service_id))
            .filter(|entry| !self.is_kept_for_maintenance(entry))
            .map(|entry| {
                (
                    entry.definition.service_id.clone(),
                    entry.definition.id.clone(),
                )
            })
            .collect()
    }

    /// Returns the checks that an alias check mirrors: the node's checks and the checks of `service_id`, excluding the
    /// alias check `own_id` itself.
    pub(super) fn mirrored_checks<'a>(
        &'a self,
        service_id: &'a str,
        own_id: &'a str,
    ) -> impl Iterator<Item = MirroredCheck<'a>> {
        self.checks
            .values()
            .filter(move |entry| {
                let owner = &entry.definition.service_id;
                (owner.is_empty() || same_id(owner, service_id))
                    && !same_id(&entry.definition.id, own_id)
            })
            .map(|entry| MirroredCheck {
                name: &entry.definition.name,
                status: entry.status,
                output: &entry.output,
            })
    }

    /// Returns the revision of the last change.
    pub(super) fn revision(&self) -> u64 {
        self.revision
    }

    /// Builds the check's catalog record, with its Raft indexes set to 0.
    pub(super) fn check_record(&self, entry: &CheckEntry) -> v1::Check {
        let definition = &entry.definition;
        let service = self
            .services
            .get(&definition.service_id)
            .map(|service| &service.local.service);
        v1::Check {
            node: self.node.name.clone(),
            id: definition.id.clone(),
            name: definition.name.clone(),
            status: entry.status.as_str().to_owned(),
            notes: definition.notes.clone(),
            output: entry.output.clone(),
            service_id: definition.service_id.clone(),
            service_name: service
                .map(|service| service.name.clone())
                .unwrap_or_default(),
            namespace: service
                .map(|service| service.namespace.clone())
                .unwrap_or_default(),
            service_tags: service
                .map(|service| service.tags.clone())
                .unwrap_or_default(),
            r#type: definition.kind.type_name().to_owned(),
            interval: weft_proto::duration::format(definition.kind.interval()),
            timeout: weft_proto::duration::format(definition.kind.timeout()),
            ..v1::Check::default()
        }
    }

    pub(super) fn local_check(&self, entry: &CheckEntry) -> LocalCheck {
        LocalCheck {
            record: self.check_record(entry),
            definition: Arc::clone(&entry.definition),
            source: entry.source,
        }
    }

    /// Returns a service with its checks, the node's checks and their aggregate status.
    pub(super) fn health(&self, id: &str) -> Option<ServiceHealth> {
        let service = Arc::clone(&self.services.get(id)?.local);
        let mut status = AggregateStatus::Passing;
        let mut checks = Vec::new();
        for entry in self.checks.values() {
            let owner = &entry.definition.service_id;
            if owner.is_empty() || same_id(owner, id) {
                status = status.max(aggregate(entry));
                checks.push(self.check_record(entry));
            }
        }
        Some(ServiceHealth {
            status,
            service,
            checks,
        })
    }
}

fn aggregate(entry: &CheckEntry) -> AggregateStatus {
    match (&entry.definition.kind, entry.status) {
        (CheckKind::Maintenance, CheckStatus::Critical) => AggregateStatus::Maintenance,
        (_, status) => status.into(),
    }
}
