//! Holds the deletion of a pod's network until its proxy has closed.
//!
//! Once the interface is gone, nothing can tell callers that their tunnels to the pod have ended, and their next calls would hang.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::time::Duration;

use weft_capture::{CaptureRules, NamespaceAddresses};
use weft_pod_records::node_files::PodSandbox;

use crate::plugin::PluginRequest;
use crate::protection::{NodeProtection, PodProtection};

/// The plugin waits no longer.
const CLOSING_MAX: Duration = Duration::from_secs(1);

#[derive(Default)]
pub(crate) struct PodEndings {
    /// The network namespaces of the sandboxes in the last round.
    running: BTreeSet<PathBuf>,
    /// Those that still exist without their sandbox.
    ended: BTreeSet<PathBuf>,
    closing: Vec<ClosingPod>,
    /// A plugin goes on when its request is dropped.
    pub(crate) requests: Vec<PluginRequest>,
}

struct ClosingPod {
    namespace: PathBuf,
    rules: CaptureRules,
    since: Duration,
}

impl PodEndings {
    /// Notes the sandboxes that are gone. Returns the `listed` namespaces without theirs.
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

    /// Lets the plugins go on if no proxy listens in the ended pods any more.
    pub(crate) async fn answer(&mut self, protection: &NodeProtection) {
        while let Some(pod) = self.closing.last().filter(|_| !self.requests.is_empty()) {
            // The helper accepts the rules only while a proxy listens.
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
