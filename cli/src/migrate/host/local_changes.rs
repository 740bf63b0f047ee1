//! Finds changes made through weft's agent that must be replayed after a rollback. Consul's agent restarts with its
//! pre-migration state, which lacks these changes.

use std::collections::{BTreeMap, BTreeSet};

use super::readiness::local_checks;
use crate::client::AgentHttpClient;
use crate::failure::CliFailure;
use crate::migrate::api::get;
use crate::migrate::responses::{ListedCheck, ListedService};
use crate::migrate::state::UNDO_REASON;

/// The services and checks of an agent, by id.
pub(super) struct AgentContents {
    pub(super) services: BTreeMap<String, ListedService>,
    pub(super) checks: BTreeMap<String, ListedCheck>,
}

/// A PUT request that replays a change on Consul's agent.
pub(super) struct ReplayedChange<'c> {
    pub(super) path: String,
    pub(super) query: Vec<(&'static str, &'c str)>,
}

impl AgentContents {
    pub(super) async fn read(agent: &AgentHttpClient) -> Result<Self, CliFailure> {
        Ok(Self {
            services: get(agent, "/v1/agent/services", &[]).await?,
            checks: local_checks(agent).await?,
        })
    }

    /// Returns the maintenance reasons set by the operator, keyed by service ID. Node maintenance uses the empty string
    /// as its key.
    pub(super) fn maintenance(&self) -> BTreeMap<&str, &str> {
        let checks = self
            .checks
            .values()
            .filter(|check| is_maintenance(check) && check.notes != UNDO_REASON);
        checks
            .map(|check| (&*check.service_id, &*check.notes))
            .collect()
    }

    /// Returns the maintenance changes and deregistrations that must be replayed on `consul`.
    pub(super) fn changes_for(&self, consul: &Self) -> Vec<ReplayedChange<'_>> {
        let wanted = self.maintenance();
        let present = consul.maintenance();
        let mut changes = Vec::new();
        // Iterate in reverse so that a sidecar is deregistered before its service. Deregistering the service would also
        // remove the sidecar.
        for id in [""]
            .into_iter()
            .chain(consul.services.keys().rev().map(String::as_str))
        {
            if !id.is_empty() && !self.services.contains_key(id) {
                changes.push(ReplayedChange {
                    path: format!("/v1/agent/service/deregister/{id}"),
                    query: Vec::new(),
                });
            } else if wanted.contains_key(id) != present.contains_key(id) {
                let path = if id.is_empty() {
                    "/v1/agent/maintenance".to_owned()
                } else {
                    format!("/v1/agent/service/maintenance/{id}")
                };
                let query = wanted.get(id).map_or(vec![("enable", "false")], |reason| {
                    vec![("enable", "true"), ("reason", reason)]
                });
                changes.push(ReplayedChange { path, query });
            }
        }
        changes
    }

    /// Returns the IDs of the services and node checks that are missing or different in `consul`. These registrations
    /// cannot be replayed, because no API exposes their tokens or check definitions.
    pub(super) fn lost_in(&self, consul: &Self) -> BTreeSet<String> {
        let is_same = |ours: &ListedService, theirs: &ListedService| {
            (&ours.address, ours.port, &ours.meta) == (&theirs.address, theirs.port, &theirs.meta)
                && (ours.enable_tag_override || ours.tags == theirs.tags)
        };
        let services = self.services.iter().filter(|(id, ours)| {
            !consul
                .services
                .get(*id)
                .is_some_and(|theirs| is_same(ours, theirs))
        });
        let checks = self
            .checks
            .values()
            .filter(|check| !is_maintenance(check) && !consul.checks.contains_key(&check.id));
        let owners = checks.map(|check| {
            if check.service_id.is_empty() {
                &check.id
            } else {
                &check.service_id
            }
        });
        services.map(|(id, _)| id).chain(owners).cloned().collect()
    }
}

fn is_maintenance(check: &ListedCheck) -> bool {
    check.id == "_node_maintenance" || check.id.starts_with("_service_maintenance:")
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Builds agent state from `(service ID, port)` and `(check ID, service ID)` pairs.
    fn contents(services: &[(&str, u32)], checks: &[(&str, &str)]) -> AgentContents {
        let service = |port| serde_json::from_value(serde_json::json!({"Port": port})).unwrap();
        let check = |id: &str, service: &str| ListedCheck {
            id: id.into(),
            service_id: service.into(),
            ..ListedCheck::default()
        };
        AgentContents {
            services: services
                .iter()
                .map(|(id, port)| ((*id).to_owned(), service(port)))
                .collect(),
            checks: checks
                .iter()
                .map(|(id, service)| ((*id).to_owned(), check(id, service)))
                .collect(),
        }
    }

    #[test]
    fn changes_since_migration_are_replayed_or_reported_as_lost() {
        let consul = contents(
            &[("old", 1), ("repaired", 2), ("web", 80)],
            &[("_service_maintenance:repaired", "repaired")],
        );
        let weft = contents(
            &[("new", 1), ("repaired", 2), ("web", 81)],
            &[("_node_maintenance", ""), ("disk", "")],
        );
        let changes = weft.changes_for(&consul);
        let changes: Vec<_> = changes
            .iter()
            .map(|change| (&*change.path, change.query.first().map(|(_, value)| *value)))
            .collect();
        assert_eq!(
            changes,
            [
                ("/v1/agent/maintenance", Some("true")),
                ("/v1/agent/service/maintenance/repaired", Some("false")),
                ("/v1/agent/service/deregister/old", None)
            ]
        );
        assert_eq!(
            Vec::from_iter(weft.lost_in(&consul)),
            ["disk", "new", "web"]
        );
        assert!(weft.changes_for(&weft).is_empty() && weft.lost_in(&weft).is_empty());
    }
}
