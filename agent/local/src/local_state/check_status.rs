//! Starts and stops check tasks and records their results.
//!
//! This module schedules a check's first run. For each result, it updates the table and the saved state, and decides
//! when new output is written to the catalog.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::watch;
use weft_base::saturating_millis;
use weft_config::definition::{AliasCheck, CheckDefinition, CheckStatus};
use weft_proto::ids::UnixMillis;

use super::inner::LocalStateInner;
use crate::check::alias::{mirrored_status, service_not_found};
use crate::check::output::{output_limit, truncate_output};
use crate::check::registry::CheckRegistry;
use crate::check::run_result::RunResult;
use crate::error::LocalError;
use crate::ids::same_id;
use crate::persisted::{SavedCheckValidity, result_object, state_object};
use crate::store::{SaveReceiver, SavedObjectKind};
use crate::table::LocalTable;

/// Maximum delay before the first run of a check after its status was restored from disk.
const CONFIRM_WITHIN: Duration = Duration::from_secs(10);
/// Maximum delay before the first run of a check after its definition changed. Until then, the status still reflects
/// the old definition.
const CHANGED_WITHIN: Duration = Duration::from_secs(1);

impl LocalTable {
    /// Returns the container network in which a service's checks run, or `None` to use the agent's network. A sidecar's
    /// checks always use the agent's network, because the sidecar listens there.
    fn container_network(
        &self,
        service: &str,
    ) -> Option<&weft_config::definition::ContainerNetwork> {
        let local = &self.services.get(service)?.local;
        local
            .container
            .as_ref()
            .filter(|_| !local.is_sidecar)?
            .network
            .as_ref()
    }
}

impl LocalStateInner {
    /// Starts the check's task, if checks are enabled.
    pub(crate) fn run_check(self: &Arc<Self>, table: &LocalTable, id: &str) {
        let Some(entry) = table.checks.get(id) else {
            return;
        };
        let mut spread = entry.definition.kind.interval();
        if entry.restored {
            spread = spread.min(CONFIRM_WITHIN);
        }
        let mut runners = self.runners.lock();
        if runners.runs_other_definition(&entry.definition) {
            spread = spread.min(CHANGED_WITHIN);
        }
        let offset = self.jitter(spread);
        runners.start(
            self,
            &entry.definition,
            offset,
            table.container_network(&entry.definition.service_id),
        );
    }

    /// Starts and stops tasks, so that they match the tag checks of a service.
    pub(crate) fn run_tag_checks(self: &Arc<Self>, table: &LocalTable, service: &str) {
        let states = table.tag_checks.of(service).iter();
        let checks = states.map(|state| state.definition.check());
        let network = table.container_network(service);
        self.runners
            .lock()
            .set_tag_checks(self, service, checks, network);
    }

    /// Runs the critical checks of a service immediately.
    pub(super) fn rerun_critical_checks(self: &Arc<Self>, service: &str) {
        let table = self.table.lock();
        let checks = table.checks.values().filter(|entry| {
            let kind = &entry.definition.kind;
            same_id(&entry.definition.service_id, service)
                && entry.status == CheckStatus::Critical
                && kind.schedule().is_some()
        });
        let mut runners = self.runners.lock();
        for entry in checks {
            runners.stop(&entry.definition.id);
            runners.start(
                self,
                &entry.definition,
                Duration::ZERO,
                table.container_network(service),
            );
        }
    }

    /// Stops a check's task and deletes its saved data.
    pub(super) fn forget_check(&self, id: &str) -> Vec<SaveReceiver> {
        self.runners.lock().stop(id);
        // Callers wait only for the removal of the check, not of its saved status.
        drop(self.delete_saved(SavedObjectKind::State, id));
        self.delete_saved(SavedObjectKind::Check, id)
            .into_iter()
            .collect()
    }

    /// Drops the saved status of checks that were not re-registered after a restart.
    pub(super) fn forget_states(&self) {
        let mut table = self.table.lock();
        let left = std::mem::take(&mut table.saved_states);
        for (id, state) in left.iter() {
            match state.validity {
                // The application may still register this TTL check again before the TTL expires.
                SavedCheckValidity::Until(_) => drop(table.saved_states.insert(id, state.clone())),
                SavedCheckValidity::SameDefinition(_) => {
                    drop(self.delete_saved(SavedObjectKind::State, id))
                }
            }
        }
    }

    /// Records the status that an application reports to its TTL check, and restarts the TTL.
    pub(crate) fn update_ttl(
        &self,
        id: &str,
        status: CheckStatus,
        output: &str,
    ) -> Result<Vec<SaveReceiver>, LocalError> {
        let now = self.clock.monotonic();
        let mut table = self.table.lock();
        let entry = table.checks.get(id);
        let most = self.config.check_output_max_size;
        let max = entry.map_or(0, |entry| output_limit(&entry.definition, most));
        let id = &entry.map_or_else(|| id.to_owned(), |entry| entry.definition.id.clone());
        let output = self.output_to_keep(&truncate_output(output, max, output.len()));
        let due = self.output_due(now);
        let before = table.checks.get(id).map(|entry| entry.status);
        let ttl = table.report_ttl(id, status, output.clone(), now, due)?;
        log_status_change(&table, id, before);
        let expires = UnixMillis(
            self.clock
                .wall()
                .get()
                .saturating_add(saturating_millis(ttl)),
        );
        let saved = self.save(SavedObjectKind::State, id, || {
            state_object(id, status, &output, expires)
        });
        self.touch(&table);
        Ok(saved.into_iter().collect())
    }

    /// Updates a check's status or output, logging and saving the status if it changed. Does nothing if the check's
    /// definition has changed in the meantime.
    fn update(
        &self,
        check: &CheckDefinition,
        change: impl FnOnce(&mut LocalTable, Duration, Duration),
    ) {
        let now = self.clock.monotonic();
        let due = self.output_due(now);
        let mut table = self.table.lock();
        let Some(before) = table
            .checks
            .get(&check.id)
            .filter(|entry| *entry.definition == *check)
            .map(|entry| entry.status)
        else {
            return;
        };
        change(&mut table, now, due);
        log_status_change(&table, &check.id, Some(before));
        if let Some(entry) = table.checks.get_mut(&check.id)
            && entry.saved_status != Some(entry.status)
        {
            entry.saved_status = Some(entry.status);
            // Do not wait for this write. Losing it only affects the status shown between a restart and the check's
            // first run.
            drop(self.save(SavedObjectKind::State, &check.id, || {
                result_object(check, entry.status, &entry.output)
            }));
        }
        self.touch(&table);
    }

    fn output_to_keep(&self, output: &str) -> String {
        if self.config.discard_check_output {
            String::new()
        } else {
            output.to_owned()
        }
    }

    /// Returns the earliest time at which an output-only change may be written to the catalog: a random 0.5 to 1.5
    /// times `check_update_interval` from now.
    fn output_due(&self, now: Duration) -> Duration {
        let interval = self.config.check_update_interval;
        if interval.is_zero() {
            now
        } else {
            now + interval / 2 + self.jitter(interval)
        }
    }
}

impl CheckRegistry for LocalStateInner {
    fn record_run(&self, check: &CheckDefinition, result: &RunResult, took: Duration) {
        self.metrics
            .record_check_run(check.kind.type_name(), result.outcome(), took);
        let output = self.output_to_keep(&result.output);
        self.update(check, |table, now, due| {
            table.record_result(&check.id, result.status, output, now, due);
        });
    }

    fn record_tag_run(&self, check: &CheckDefinition, result: &RunResult) {
        self.metrics.record_tag_check_run(result.outcome());
        let mut table = self.table.lock();
        let Some(state) = table.tag_checks.state_mut(check) else {
            return;
        };
        let had_tag = state.is_passing();
        state.record(result.status, self.output_to_keep(&result.output));
        if state.is_passing() == had_tag {
            return;
        }
        let change = if had_tag { "removed" } else { "added" };
        let service = &check.service_id;
        let tag = state.definition.tag();
        tracing::info!(service.id = %service, tag.name = %tag, tag.change = change, check.status = state.status_name(), "tag check changed a tag");
        self.metrics.count_tag_change(change);
        table.republish(service);
        self.touch(&table);
        self.touch_services();
    }

    fn set_status(&self, check: &CheckDefinition, status: CheckStatus, output: &str) {
        let max = output_limit(check, self.config.check_output_max_size);
        let output = self.output_to_keep(&truncate_output(output, max, output.len()));
        self.update(check, |table, now, due| {
            table.set_status(&check.id, status, output, now, due);
        });
    }

    fn expire_ttl(&self, id: &str) -> Option<Duration> {
        let now = self.clock.monotonic();
        let mut table = self.table.lock();
        let (expired, wait) = table.expire_ttl(id, now)?;
        if expired {
            tracing::warn!(check.id = %id, "TTL check was not refreshed in time");
            self.metrics.expired();
            self.touch(&table);
        }
        Some(wait)
    }

    fn alias_status(&self, check: &CheckDefinition, target: &AliasCheck) -> (CheckStatus, String) {
        let table = self.table.lock();
        let service = &target.service_id;
        let is_known = service.is_empty() || table.services.contains_key(service);
        let missing = (!is_known).then(|| service_not_found(service, &table.node.name));
        mirrored_status(table.mirrored_checks(service, &check.id), missing)
    }

    fn changes(&self) -> watch::Receiver<u64> {
        self.changed.subscribe()
    }
}

/// Logs a check's new status, if it changed.
fn log_status_change(table: &LocalTable, id: &str, before: Option<CheckStatus>) {
    let Some(entry) = table.checks.get(id) else {
        return;
    };
    let (Some(before), after) = (before, entry.status) else {
        return;
    };
    if before != after {
        let service = &entry.definition.service_id;
        tracing::info!(check.id = %id, service.id = %service, check.before = %before, check.status = %after, "check changed status");
    }
}
