//! Special handling for services supervised by `weft run`.
//!
//! Check output is annotated when the program is starting or stopping, and a critical service remains registered while
//! it is supervised or in maintenance. All other services behave as in Consul.

use weft_config::definition::supervised::{RUN_CHECK, STARTING, STOPPING, is_drain_reason};
use weft_config::definition::{CheckKind, CheckStatus};

use crate::ids::same_id;
use crate::table::{CheckEntry, LocalTable};
use crate::{LocalError, LocalState, maintenance};

impl LocalState {
    /// Records a heartbeat from `weft run` for the service. This resets the `deregister_critical_service_after` timer
    /// and marks a worker's TTL check as passing.
    ///
    /// Fails with [`LocalError::UnknownService`] or [`LocalError::NotSaved`].
    pub async fn record_heartbeat(&self, id: &str) -> Result<(), LocalError> {
        let ttl_check = {
            let mut table = self.inner.table.lock();
            if !table.services.contains_key(id) {
                return Err(LocalError::UnknownService(id.to_owned()));
            }
            let mut checks = table.checks.values_mut();
            let Some(entry) = checks
                .find(|entry| entry.is_run_check() && same_id(&entry.definition.service_id, id))
            else {
                return Ok(());
            };
            if let Some(since) = &mut entry.critical_since {
                *since = self.inner.clock.monotonic();
            }
            matches!(entry.definition.kind, CheckKind::Ttl { .. })
                .then(|| entry.definition.id.clone())
        };
        match ttl_check {
            Some(check) => {
                self.update_ttl(&check, CheckStatus::Passing, "the program is running")
                    .await
            }
            None => Ok(()),
        }
    }

    /// Returns `true` if the service and all of its checks are in sync with the catalog.
    #[must_use]
    pub fn is_in_sync(&self, id: &str) -> bool {
        let table = self.inner.table.lock();
        let mut checks = table.checks.values();
        table.services.get(id).is_some_and(|entry| entry.in_sync)
            && checks.all(|entry| entry.in_sync || !same_id(&entry.definition.service_id, id))
    }
}

impl CheckEntry {
    fn is_run_check(&self) -> bool {
        self.definition.name == RUN_CHECK
    }

    pub(super) fn is_drain(&self) -> bool {
        self.definition.kind == CheckKind::Maintenance && is_drain_reason(&self.definition.notes)
    }
}

impl LocalTable {
    /// Prefixes the output of a check that fails because the program is starting or stopping, so that the failure is
    /// not mistaken for an outage.
    pub(super) fn with_program_phase(
        &self,
        id: &str,
        status: CheckStatus,
        output: String,
    ) -> String {
        let failing = self
            .checks
            .get(id)
            .filter(|entry| entry.is_run_check() && status == CheckStatus::Critical);
        // The output is empty with `discard_check_output`.
        let Some(entry) = failing.filter(|_| !output.is_empty()) else {
            return output;
        };
        if self.maintenance_of(entry).is_some_and(CheckEntry::is_drain) {
            format!("{STOPPING}: {output}")
        } else if entry.output.is_empty() || entry.output.starts_with(STARTING) {
            format!("{STARTING}: {output}")
        } else {
            output
        }
    }

    /// Returns `true` if the check belongs to a supervised service that an operator has put into maintenance.
    /// Deregistering the service would clear maintenance mode, so the program would receive traffic on its next start.
    pub(super) fn is_kept_for_maintenance(&self, entry: &CheckEntry) -> bool {
        entry.is_run_check()
            && self
                .maintenance_of(entry)
                .is_some_and(|check| !check.is_drain())
    }

    fn maintenance_of(&self, entry: &CheckEntry) -> Option<&CheckEntry> {
        let service = &self
            .services
            .get(&entry.definition.service_id)?
            .local
            .service;
        self.checks
            .get(&maintenance::id(&service.namespace, &service.id))
    }
}
