//! The log of what keeps proxies from doing all that is configured.
//!
//! Owns: that each fault and problem is logged once.

use std::collections::BTreeMap;

use weft_proxy::data_plane::SnapshotFault;

use super::MeshReconciler;
use crate::problem::ProxyProblem;

impl MeshReconciler {
    /// Logs faults and problems that are new since the last round.
    pub(super) fn log_new_problems(
        &self,
        faults: &[SnapshotFault],
        problems: &BTreeMap<String, Vec<ProxyProblem>>,
    ) {
        let before = self.applied.as_ref();
        for fault in faults {
            let is_known = before.is_some_and(|(_, faults)| faults.contains(fault));
            // At startup the certificate and the roots take a moment to arrive: not worth a warning.
            let is_early = matches!(fault.reason, "proxy.leaf_unknown" | "proxy.roots_unknown");
            if !is_known && !is_early {
                tracing::warn!(proxy.id = %fault.service, reason = fault.reason, detail = %fault.detail, "proxy could not apply its configuration");
            }
        }
        for (id, found) in problems {
            for problem in found {
                let is_known = before.is_some_and(|(was, _)| {
                    was.problems
                        .get(id)
                        .is_some_and(|known| known.contains(problem))
                });
                if !is_known && problem.reason != super::warming::WARMING {
                    tracing::warn!(proxy.id = %id, reason = problem.reason, detail = %problem.detail, "proxy ignores part of its configuration");
                }
            }
        }
    }
}
