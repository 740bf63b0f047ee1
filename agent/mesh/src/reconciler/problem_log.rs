//! Logs proxy faults and problems, each only once.

use std::collections::BTreeMap;
use std::time::Duration;

use weft_proxy::data_plane::SnapshotFault;

use super::MeshReconciler;
use crate::problem::ProxyProblem;

const UNKNOWN: &str = "proxy.endpoints_unknown";
/// Grace period before unknown endpoints are logged. A client agent needs a moment to fetch a service's instances on
/// first use.
const UNKNOWN_GRACE: Duration = Duration::from_secs(2);

impl MeshReconciler {
    /// Logs endpoints that have been unknown for longer than the grace period. Returns the time at which the next grace
    /// period ends.
    pub(super) fn log_unknown_endpoints(&mut self, now: Duration) -> Option<Duration> {
        let before = std::mem::take(&mut self.unknown_endpoints);
        for (id, found) in &self.applied.as_ref()?.0.problems {
            for problem in found.iter().filter(|problem| problem.reason == UNKNOWN) {
                let key = (id.clone(), problem.detail.clone());
                let mut due = *before.get(&key).unwrap_or(&Some(now + UNKNOWN_GRACE));
                if due.take_if(|due| *due <= now).is_some() {
                    tracing::warn!(proxy.id = %id, reason = UNKNOWN, detail = %problem.detail, "proxy ignores part of its configuration");
                }
                self.unknown_endpoints.insert(key, due);
            }
        }
        self.unknown_endpoints.values().flatten().min().copied()
    }

    /// Logs faults and problems that are new since the last reconciliation.
    pub(super) fn log_new_problems(
        &self,
        faults: &[SnapshotFault],
        problems: &BTreeMap<String, Vec<ProxyProblem>>,
    ) {
        let before = self.applied.as_ref();
        for fault in faults {
            let is_known = before.is_some_and(|(_, faults)| faults.contains(fault));
            // Do not warn about a missing certificate or roots, because they take a moment to arrive at startup.
            let is_early = matches!(fault.reason, "proxy.leaf_unknown" | "proxy.roots_unknown");
            if !is_known && !is_early {
                tracing::warn!(proxy.id = %fault.service, reason = fault.reason, detail = %fault.detail, "proxy could not apply its configuration");
            }
        }
        for (id, found) in problems {
            for problem in found {
                let is_known = before.is_some_and(|(previous, _)| {
                    previous
                        .problems
                        .get(id)
                        .is_some_and(|known| known.contains(problem))
                });
                if !is_known && ![super::warming::WARMING, UNKNOWN].contains(&problem.reason) {
                    tracing::warn!(proxy.id = %id, reason = problem.reason, detail = %problem.detail, "proxy ignores part of its configuration");
                }
            }
        }
    }
}
