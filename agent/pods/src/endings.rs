//! Delays the deletion of a pod's network until its proxy has shut down.
//!
//! Once the interface is removed, callers can no longer be notified that their tunnels to the pod have closed, and
//! their next calls would hang.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::time::Duration;

use weft_capture::{CaptureRules, NamespaceAddresses};
use weft_pod_records::node_files::PodSandbox;

use crate::plugin::PluginRequest;
use crate::protection::{NodeProtection, PodProtection};

/// Maximum time that the CNI plugin is made to wait for a pod's proxy to shut down.
const CLOSING_MAX: Duration = Duration::from_secs(1);

#[derive(Default)]
pub(crate) struct PodDeletions {
    /// Network namespaces of the sandboxes that existed in the previous pass.
    running: BTreeSet<PathBuf>,
    /// Network namespaces that still exist although their sandbox was removed.
    ended: BTreeSet<PathBuf>,
    closing: Vec<ClosingPod>,
    /// Pending deletion requests. Dropping a request lets the CNI plugin proceed.
    pub(crate) requests: Vec<PluginRequest>,
}

struct ClosingPod {
    namespace: PathBuf,
    rules: CaptureRules,
    since: Duration,
}

impl PodDeletions {
    /// Records which sandboxes have been removed. Returns the `listed` network namespaces, excluding the namespaces of
    /// removed sandboxes.
    pub(crate) fn update(
        &mut self,
        sandboxes: &BTreeMap<String, PodSandbox>,
        listed: Option<&NamespaceAddresses>,
        protection: &NodeProtection,
        now: Duration,
    ) -> Option<NamespaceAddresses> {
        let running: BTreeSet<_> = sandboxes
            .values()
            .map(|sandbox| sandbox.namespace.clone())
            .collect();
        let mut gone = &self.running - &running;
        gone.extend(
            self.requests
                .iter()
                .map(|request| PathBuf::from(&request.uid)),
        );
        self.requests.retain(|request| !request.answer.is_closed());
        self.running = running;
        self.closing.retain(|pod| now < pod.since + CLOSING_MAX);
        for namespace in &gone {
            if let Some(PodProtection::Captured(rules)) = protection.states.get(namespace) {
                self.closing.push(ClosingPod {
                    namespace: namespace.clone(),
                    rules: rules.clone(),
                    since: now,
                });
            }
        }
        let listed = listed?.iter().cloned();
        let (ended, others): (Vec<_>, _) =
            listed.partition(|(path, _)| gone.contains(path) || self.ended.contains(path));
        self.ended = ended.into_iter().map(|(path, _)| path).collect();
        Some(others)
    }

    /// Completes the pending deletion requests once no proxy is listening in any removed pod.
    pub(crate) async fn answer(&mut self, protection: &NodeProtection) {
        while let Some(pod) = self.closing.last().filter(|_| !self.requests.is_empty()) {
            // Use `capture` to test for the proxy, because the helper accepts the rules only while a proxy is
            // listening.
            if matches!(
                protection.helper.capture(&pod.namespace, &pod.rules).await,
                Ok(true)
            ) {
                return;
            }
            self.closing.pop();
        }
        self.requests.clear();
    }
}
