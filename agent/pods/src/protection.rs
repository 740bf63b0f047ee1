//! Has the pods of the mesh captured, and the others released.
//!
//! Owns: what the helper has done for each network namespace.

use std::collections::BTreeMap;
use std::io;
use std::net::SocketAddrV4;
use std::path::{Path, PathBuf};
use std::time::Duration;

use weft_capture::{CaptureClient, CaptureRules};

/// Time for the proxy of a running pod to listen. After it, the pod is closed until it does.
const STARTING_MAX: Duration = Duration::from_secs(5);

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum PodProtection {
    Released,
    /// Waits for its proxy since this time.
    Starting(Duration),
    Captured(CaptureRules),
    /// It has the rules, and no proxy.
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
    pub(crate) helper: CaptureClient,
    pub(crate) states: BTreeMap<PathBuf, PodProtection>,
    probes: Option<Vec<SocketAddrV4>>,
}

impl NodeProtection {
    pub(crate) const fn new(helper: PathBuf) -> Self {
        Self {
            helper: CaptureClient(helper),
            states: BTreeMap::new(),
            probes: None,
        }
    }

    pub(crate) async fn set_probes(&mut self, targets: Vec<SocketAddrV4>) -> io::Result<()> {
        if self.probes.as_ref() != Some(&targets) {
            self.helper.set_probes(targets.clone()).await?;
            self.probes = Some(targets);
        }
        Ok(())
    }

    /// Namespaces that are not `wanted` keep their rules.
    pub(crate) async fn protect(
        &mut self,
        wanted: Vec<(PathBuf, WantedProtection)>,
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
