//! Tracks which entries must be written to the catalog, and which output updates are delayed.
//!
//! Recording the changed IDs keeps the cost of a change independent of the number of registrations. Each entry's
//! `in_sync` flag remains the source of truth.

use std::collections::BTreeSet;
use std::time::Duration;

use super::ids::lowercase_id;

/// Lowercased IDs of entries that may be out of sync. The sets may contain entries that have since been removed or
/// synced, but never miss an out-of-sync entry.
#[derive(Default)]
pub(super) struct UnsyncedEntries {
    services: BTreeSet<String>,
    /// Pairs of service id and check id; the service id of a node's check is empty.
    checks: BTreeSet<(String, String)>,
    /// Check IDs, ordered by the time at which their delayed output update is due.
    outputs: BTreeSet<(Duration, String)>,
}

impl UnsyncedEntries {
    pub(super) fn service(&mut self, id: &str) {
        self.services.insert(lowercase_id(id).into_owned());
    }

    pub(super) fn check(&mut self, service: &str, id: &str) {
        let key = (
            lowercase_id(service).into_owned(),
            lowercase_id(id).into_owned(),
        );
        self.checks.insert(key);
    }

    pub(super) fn output(&mut self, due: Duration, id: &str) {
        self.outputs.insert((due, lowercase_id(id).into_owned()));
    }

    /// Clears services and checks, but keeps the delayed output updates.
    pub(super) fn clear(&mut self) {
        self.services.clear();
        self.checks.clear();
    }

    pub(super) fn services(&self) -> &BTreeSet<String> {
        &self.services
    }

    /// Returns pairs of service ID and check ID.
    pub(super) fn checks(&self) -> &BTreeSet<(String, String)> {
        &self.checks
    }

    pub(super) fn forget_service(&mut self, id: &str) {
        self.services.remove(id);
    }

    pub(super) fn forget_check(&mut self, key: &(String, String)) {
        self.checks.remove(key);
    }

    pub(super) fn checks_of(&self, service: &str) -> Vec<(String, String)> {
        let from = (service.to_owned(), String::new());
        let own = self.checks.range(from..);
        own.take_while(|(of, _)| of == service).cloned().collect()
    }

    /// Returns the due time and check ID of the next delayed output update.
    pub(super) fn next_output(&self) -> Option<(Duration, String)> {
        self.outputs.first().cloned()
    }

    pub(super) fn forget_output(&mut self, output: &(Duration, String)) {
        self.outputs.remove(output);
    }
}
