//! Installs redirect rules in mesh pods, and removes them from other pods.
//!
//! Owns: the rules that the helper has written in each network namespace, and the node's rules for probes.

use std::collections::BTreeMap;
use std::io;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use weft_capture::{CaptureClient, CaptureRules, HelperGeneration, NamespaceAddresses};

/// Time for the proxy of a running pod to listen. After it, the pod is closed until it does.
const STARTING_MAX: Duration = Duration::from_secs(5);
/// The helper restores deleted probe rules by itself. The request is repeated at this interval to learn if it cannot.
const PROBES_INTERVAL: Duration = Duration::from_secs(10);

/// The requests of [`CaptureClient`] that protect pods.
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

/// The rules that a pod's network namespace has.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum PodProtection {
    Released,
    /// Waits for its proxy since this time.
    Starting(Duration),
    Captured(CaptureRules),
    /// The rules are in place but no proxy listens, so all calls are refused.
    Closed(CaptureRules),
    /// The helper has failed, for this reason.
    Unknown(String),
}

/// What a network namespace needs.
pub(crate) enum WantedProtection {
    Release,
    Capture(CaptureRules),
    Close(CaptureRules),
}

pub(crate) struct NodeProtection {
    pub(crate) helper: Arc<dyn PodRuleWriter>,
    /// By the path of the network namespace.
    pub(crate) states: BTreeMap<PathBuf, PodProtection>,
    /// The run of the helper that has written the rules.
    generation: Option<HelperGeneration>,
    probes: Option<ConfirmedProbes>,
}

/// The probe targets for which the helper has confirmed that the node has rules.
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

    /// Has all rules written again if another helper has started: a new version may write other ones.
    pub(crate) fn notice_new_helper(&mut self) {
        let generation = self.helper.generation();
        if generation.is_some() && generation != self.generation {
            self.generation = generation;
            self.probes = None;
            self.states
                .retain(|_, state| *state == PodProtection::Released);
        }
    }

    /// Lets the kubelet reach these addresses without the proxy.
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
                    // The rules are probably still there.
                    io::ErrorKind::NotConnected => error,
                    _ => io::Error::other(format!(
                        "the rules that let the probes of pods pass cannot be written: {error}"
                    )),
                })?;
            self.probes = Some(ConfirmedProbes { targets, at: now });
        }
        Ok(())
    }

    /// If it fails, [`Self::protect`] tries again and keeps the error.
    pub(crate) async fn release_captured(&mut self, namespace: &Path) {
        if let Some(state @ PodProtection::Captured(_)) = self.states.get_mut(namespace)
            && self.helper.release(namespace).await.is_ok()
        {
            *state = PodProtection::Released;
        }
    }

    /// Namespaces that are not `wanted` keep their rules.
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
