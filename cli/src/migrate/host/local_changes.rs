//! What was changed at weft's agent. Consul's agent does not know of it: it restarts as it was before the migration.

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

/// A PUT request that repeats a change at Consul's agent.
pub(super) struct RepeatedChange<'c> {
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

    /// The operator's reasons for maintenance, by the id of the service. That of the node has the empty id.
    pub(super) fn maintenance(&self) -> BTreeMap<&str, &str> {
        let checks = self
            .checks
            .values()
            .filter(|check| is_maintenance(check) && check.notes != UNDO_REASON);
        checks
            .map(|check| (&*check.service_id, &*check.notes))
            .collect()
    }

    /// The maintenance modes and deregistrations that `consul` lacks.
    pub(super) fn changes_for(&self, consul: &Self) -> Vec<RepeatedChange<'_>> {
        let wanted = self.maintenance();
        let present = consul.maintenance();
        let mut changes = Vec::new();
        // In reverse, a sidecar comes before its service, which would take it along.
        for id in [""]
            .into_iter()
            .chain(consul.services.keys().rev().map(String::as_str))
        {
            if !id.is_empty() && !self.services.contains_key(id) {
                changes.push(RepeatedChange {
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
                changes.push(RepeatedChange { path, query });
            }
        }
        changes
    }

    /// Ids of the services, and of the checks of the node, that `consul` lacks or has in another form. They cannot be repeated,
    /// because no API shows their tokens and the definitions of their checks.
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

    /// Services with their ports, and checks with their services.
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
    fn each_change_since_the_move_is_repeated_or_named() {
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
