//! Determines when the listeners of a terminating gateway pod close.
//!
//! The node's proxy serves the pod's connections, and would keep them alive until the pod's network disappears under a
//! request. Closing the listeners earlier makes the proxy drain the connections while the pod's `preStop` hook waits.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use crate::objects::WatchedPod;
use crate::plan::gateway_api::{ACCEPT_PERIOD, GATEWAY_LABEL};
use crate::plan::gateway_pods::KIND_LABEL;

/// The monotonic time at which each terminating gateway pod stops accepting connections, keyed by UID.
#[derive(Default)]
pub(crate) struct TerminatingGateways(BTreeMap<String, Duration>);

impl TerminatingGateways {
    /// Records the pods that have begun to terminate, and returns the UIDs of the pods that must drain now.
    pub(crate) fn draining(&mut self, pods: &[Arc<WatchedPod>], now: Duration) -> BTreeSet<String> {
        let terminating = pods.iter().map(|pod| &pod.metadata).filter(|pod| {
            pod.deletion_timestamp.is_some()
                && [GATEWAY_LABEL, KIND_LABEL]
                    .iter()
                    .any(|label| pod.labels.contains_key(*label))
        });
        let deadlines = terminating.map(|pod| {
            let known = self.0.get(&pod.uid).copied();
            (pod.uid.clone(), known.unwrap_or(now + ACCEPT_PERIOD))
        });
        self.0 = deadlines.collect();
        let due = self.0.iter().filter(|(_, deadline)| **deadline <= now);
        due.map(|(uid, _)| uid.clone()).collect()
    }

    /// Returns the first time after `now` at which a pod must drain.
    pub(crate) fn next_deadline(&self, now: Duration) -> Option<Duration> {
        self.0.values().copied().filter(|at| *at > now).min()
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::plan::tests::object;

    #[test]
    fn terminating_gateway_pod_drains_after_the_accept_period() {
        let pod = |path, label: &str, deleted: Option<&str>| {
            let metadata = json!({"labels": {label: "edge"}, "deletionTimestamp": deleted});
            object(path, json!({"metadata": metadata}))
        };
        let pods = [
            pod("shop/old", GATEWAY_LABEL, Some("soon")),
            pod("shop/new", GATEWAY_LABEL, None),
            pod("shop/web", "app", Some("soon")),
        ];
        let mut gateways = TerminatingGateways::default();
        let second = Duration::from_secs(1);
        assert!(gateways.draining(&pods, Duration::ZERO).is_empty());
        assert!(gateways.draining(&pods, second).is_empty());
        assert_eq!(gateways.next_deadline(second), Some(ACCEPT_PERIOD));
        assert_eq!(
            gateways.draining(&pods, ACCEPT_PERIOD),
            ["shop-old".to_owned()].into()
        );
        assert_eq!(gateways.next_deadline(ACCEPT_PERIOD), None);
    }
}
