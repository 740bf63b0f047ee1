//! Finds the pods that were captured late: they asked for the mesh from their start, and the CNI plugin did not hold them.
//!
//! Never: does any IO, or counts a running pod that was labelled later.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use serde::{Deserialize, Serialize};
use weft_pod_records::node_files::PodSandbox;

use crate::pods::KnownPods;

/// After a reboot, a pod has its old address and a new sandbox for a moment before the plugin asks about it.
const SUSPECTED_MAX: Duration = Duration::from_secs(2);

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
enum PodStart {
    /// It asked for the mesh before it had a network.
    Expected,
    /// The plugin held it until it was captured.
    Held,
    Late,
}

/// How the pods of this node have started, by uid.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(transparent)]
pub(crate) struct PodStarts {
    known: BTreeMap<String, PodStart>,
    /// Since when each of these pods seems to be late.
    #[serde(skip)]
    suspected: BTreeMap<String, Duration>,
}

impl PodStarts {
    /// For the pods of an agent of version 0.1, which did not save how they started.
    pub(crate) fn assume_held(pods: &KnownPods) -> Self {
        let mut starts = Self::default();
        pods.networks.keys().for_each(|uid| starts.note_held(uid));
        starts
    }

    pub(crate) fn note_held(&mut self, uid: &str) {
        self.known.insert(uid.to_owned(), PodStart::Held);
    }

    /// `waiting`: the pods that the plugin holds now.
    pub(crate) fn update(
        &mut self,
        pods: &KnownPods,
        sandboxes: &BTreeMap<String, PodSandbox>,
        waiting: &BTreeSet<&str>,
        now: Duration,
    ) {
        self.known.retain(|uid, start| match pods.records.get(uid) {
            Some(pod) => pod.mesh.is_some() || *start == PodStart::Held,
            // After a restore, the records of newer pods are missing until the controller writes them again.
            None => *start == PodStart::Held && sandboxes.contains_key(uid),
        });
        let suspected = std::mem::take(&mut self.suspected);
        for (uid, pod) in &pods.records {
            let start = self.known.get(uid).copied();
            if pod.mesh.as_ref().is_none_or(|mesh| mesh.is_gateway)
                || matches!(start, Some(PodStart::Held | PodStart::Late))
            {
                continue;
            }
            let is_running = pod.address.is_some() && pods.networks.contains_key(uid);
            if waiting.contains(uid.as_str())
                || (pod.address.is_none() && !sandboxes.contains_key(uid))
            {
                self.known.insert(uid.clone(), PodStart::Expected);
            } else if is_running && (start.is_some() || pod.is_labelled_from_start) {
                let since = suspected.get(uid).copied().unwrap_or(now);
                if now < since + SUSPECTED_MAX {
                    self.suspected.insert(uid.clone(), since);
                } else {
                    self.known.insert(uid.clone(), PodStart::Late);
                }
            }
        }
    }

    /// Whether [`Self::update`] has to run again soon.
    pub(crate) fn has_suspects(&self) -> bool {
        !self.suspected.is_empty()
    }

    pub(crate) fn is_late(&self, uid: &str) -> bool {
        self.known.get(uid) == Some(&PodStart::Late)
    }

    pub(crate) fn late_uids(&self) -> Vec<String> {
        self.known
            .keys()
            .filter(|uid| self.is_late(uid))
            .cloned()
            .collect()
    }
}
