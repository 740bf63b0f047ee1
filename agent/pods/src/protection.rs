//! Installs redirect rules in mesh pods, and removes them from other pods.
//!
//! Tracks the rules that the helper has written in each network namespace, and the node-level rules for kubelet probes.

use std::collections::BTreeMap;
use std::io;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use weft_capture::{CaptureClient, CaptureRules, HelperGeneration, NamespaceAddresses};

/// Time allowed for a running pod's proxy to start listening. After that, the pod's traffic is blocked until the proxy
/// listens.
const STARTING_MAX: Duration = Duration::from_secs(5);
/// Interval for re-sending the probe rules request. The helper restores deleted rules on its own, so this only detects
/// when it fails to do so.
const PROBES_INTERVAL: Duration = Duration::from_secs(10);

/// The subset of [`CaptureClient`] operations used to protect pods.
#[async_trait]
pub(crate) trait PodRuleWriter: Send + Sync {
    fn generation(&self) -> Option<HelperGeneration>;
    async fn namespaces(&self) -> io::Result<NamespaceAddresses>;
    async fn set_probes(&self, targets: Vec<SocketAddr>) -> io::Result<()>;
    async fn capture(&self, namespace: &Path, rules: &CaptureRules) -> io::Result<bool>;
    async fn capture_without_proxy(&self, namespace: &Path, rules: &CaptureRules)
    -> io::Result<()>;
    async fn release(&self, namespace: &Path) -> io::Result<()>;
}

#[async_trait]
impl PodRuleWriter for CaptureClient {
    fn generation(&self) -> Option<HelperGeneration> {
        self.generation()
    }

    async fn namespaces(&self) -> io::Result<NamespaceAddresses> {
        self.namespaces().await
    }

    async fn set_probes(&self, targets: Vec<SocketAddr>) -> io::Result<()> {
        self.set_probes(targets).await
    }

    async fn capture(&self, namespace: &Path, rules: &CaptureRules) -> io::Result<bool> {
        self.capture(namespace, rules).await
    }

    async fn capture_without_proxy(
        &self,
        namespace: &Path,
        rules: &CaptureRules,
    ) -> io::Result<()> {
        self.capture_without_proxy(namespace, rules).await
    }

    async fn release(&self, namespace: &Path) -> io::Result<()> {
        self.release(namespace).await
    }
}

/// The current state of the rules in a pod's network namespace.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum PodProtection {
    Released,
    /// The pod has been waiting for its proxy since the given time.
    Starting(Duration),
    Captured(CaptureRules),
    /// The rules are in place but no proxy listens, so all calls are refused.
    Closed(CaptureRules),
    /// The helper request failed. Contains the error message.
    Unknown(String),
}

/// The desired state of the rules in a network namespace.
pub(crate) enum WantedProtection {
    Release,
    Capture(CaptureRules),
    Close(CaptureRules),
}

pub(crate) struct NodeProtection {
    pub(crate) helper: Arc<dyn PodRuleWriter>,
    /// Protection state, keyed by network namespace path.
    pub(crate) states: BTreeMap<PathBuf, PodProtection>,
    /// Generation of the helper process that wrote the current rules.
    generation: Option<HelperGeneration>,
    probes: Option<ConfirmedProbes>,
}

/// Probe targets for which the helper has confirmed that the node's rules are installed.
struct ConfirmedProbes {
    targets: Vec<SocketAddr>,
    at: Duration,
}

impl NodeProtection {
    pub(crate) fn new(helper: Arc<dyn PodRuleWriter>) -> Self {
        Self {
            helper,
            states: BTreeMap::new(),
            generation: None,
            probes: None,
        }
    }

    /// Forces all rules to be rewritten if the helper has restarted, because a new helper version may write different
    /// rules.
    pub(crate) fn notice_new_helper(&mut self) {
        let generation = self.helper.generation();
        if generation.is_some() && generation != self.generation {
            self.generation = generation;
            self.probes = None;
            self.states
                .retain(|_, state| *state == PodProtection::Released);
        }
    }

    /// Allows kubelet probes to reach `targets` without passing through the proxy.
    pub(crate) async fn set_probes(
        &mut self,
        targets: Vec<SocketAddr>,
        now: Duration,
    ) -> io::Result<()> {
        let is_confirmed = self.probes.as_ref().is_some_and(|known| {
            known.targets == targets && (targets.is_empty() || now < known.at + PROBES_INTERVAL)
        });
        if !is_confirmed {
            self.probes = None;
            self.helper
                .set_probes(targets.clone())
                .await
                .map_err(|error| match error.kind() {
                    // If the helper is merely unreachable, the existing rules are probably still in place.
                    io::ErrorKind::NotConnected => error,
                    _ => io::Error::other(format!(
                        "the rules that let the probes of pods pass cannot be written: {error}"
                    )),
                })?;
            self.probes = Some(ConfirmedProbes { targets, at: now });
        }
        Ok(())
    }

    /// Removes the rules from a captured namespace. On failure, [`Self::protect`] retries and records the error.
    pub(crate) async fn release_captured(&mut self, namespace: &Path) {
        if let Some(state @ PodProtection::Captured(_)) = self.states.get_mut(namespace)
            && self.helper.release(namespace).await.is_ok()
        {
            *state = PodProtection::Released;
        }
    }

    /// Applies the `wanted` state to each namespace. Namespaces missing from `wanted` keep their current rules.
    pub(crate) async fn protect(
        &mut self,
        wanted: BTreeMap<PathBuf, WantedProtection>,
        now: Duration,
    ) {
        let mut before = std::mem::take(&mut self.states);
        for (namespace, wanted) in wanted {
            let next = self
                .next_state(&namespace, wanted, before.remove(&namespace), now)
                .await;
            self.states.insert(
                namespace,
                next.unwrap_or_else(|error| PodProtection::Unknown(error.to_string())),
            );
        }
    }

    async fn next_state(
        &self,
        namespace: &Path,
        wanted: WantedProtection,
        was: Option<PodProtection>,
        now: Duration,
    ) -> io::Result<PodProtection> {
        let rules = match wanted {
            WantedProtection::Release => {
                if was != Some(PodProtection::Released) {
                    self.helper.release(namespace).await?;
                }
                return Ok(PodProtection::Released);
            }
            WantedProtection::Close(rules) => rules,
            WantedProtection::Capture(rules) => {
                if matches!(&was, Some(PodProtection::Captured(same)) if *same == rules)
                    || self.helper.capture(namespace, &rules).await?
                {
                    return Ok(PodProtection::Captured(rules));
                }
                match was {
                    Some(PodProtection::Starting(since)) if now < since + STARTING_MAX => {
                        return Ok(PodProtection::Starting(since));
                    }
                    None | Some(PodProtection::Released) => {
                        return Ok(PodProtection::Starting(now));
                    }
                    _ => rules,
                }
            }
        };
        if !matches!(&was, Some(PodProtection::Closed(same)) if *same == rules) {
            self.helper.capture_without_proxy(namespace, &rules).await?;
        }
        Ok(PodProtection::Closed(rules))
    }
}
