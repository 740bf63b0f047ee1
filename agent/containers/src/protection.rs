//! Has the containers that ask for the mesh captured or closed, and lets all others through the host's gate.
//!
//! Owns: what the helper has done for each namespace. Never: admits a container that asks for the mesh before it is captured.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::time::Duration;

use futures::{StreamExt as _, stream};
use weft_capture::{CaptureClient, CaptureRules, HeldNetwork, HostGate, NetworkHold};

use crate::container::{BridgeNetwork, Container, DEFAULT_NETWORK};
use crate::labels::asks_for_mesh;

/// The gate is renewed well within its lease.
const RENEWAL_INTERVAL: Duration = Duration::from_secs(8);
const REQUESTS_AT_ONCE: usize = 2;

/// State of a container that asks for the mesh.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum ProtectionState {
    Captured(CaptureRules),
    Closed,
    /// The helper has not done either, for this reason.
    Unknown(String),
}

pub(crate) struct ContainerProtection {
    helper: CaptureClient,
    /// By namespace, with the time at which the container was first seen.
    states: BTreeMap<PathBuf, (ProtectionState, Duration)>,
    /// The last gate that the helper has confirmed, and when.
    gate: Option<(HostGate, Duration)>,
    /// Why the gate could not be set.
    pub(crate) gate_error: Option<std::io::Error>,
}

impl ContainerProtection {
    pub(crate) fn new(helper: PathBuf) -> Self {
        Self {
            helper: CaptureClient(helper),
            states: BTreeMap::new(),
            gate: None,
            gate_error: None,
        }
    }

    pub(crate) fn state(&self, namespace: &Path) -> Option<&(ProtectionState, Duration)> {
        self.states.get(namespace)
    }

    /// Captures each of these namespaces whose proxy listens, and closes the others and those without rules.
    pub(crate) async fn protect(
        &mut self,
        wanted: Vec<(PathBuf, Option<CaptureRules>)>,
        now: Duration,
    ) {
        let mut before = std::mem::take(&mut self.states);
        let changes: Vec<_> = wanted
            .into_iter()
            .map(|(namespace, rules)| {
                let (was, since) = before
                    .remove(&namespace)
                    .map_or((None, now), |(state, since)| (Some(state), since));
                let helper = self.helper.clone();
                async move {
                    let state = next_state(&helper, &namespace, rules, was).await;
                    (
                        namespace,
                        (
                            state.unwrap_or_else(|error| {
                                ProtectionState::Unknown(error.to_string())
                            }),
                            since,
                        ),
                    )
                }
            })
            .collect();
        self.states = stream::iter(changes)
            .buffer_unordered(REQUESTS_AT_ONCE)
            .collect()
            .await;
    }

    /// Sets the gate if it has changed, or has to be renewed.
    pub(crate) async fn admit(
        &mut self,
        containers: &[Container],
        bridges: &[BridgeNetwork],
        now: Duration,
    ) {
        let gate = self.gate(containers, bridges);
        if self
            .gate
            .as_ref()
            .is_some_and(|(was, at)| *was == gate && now < *at + RENEWAL_INTERVAL)
        {
            return;
        }
        self.gate_error = self.helper.admit(&gate).await.err();
        self.gate = self.gate_error.is_none().then_some((gate, now));
    }

    fn gate(&self, containers: &[Container], bridges: &[BridgeNetwork]) -> HostGate {
        let (mut in_mesh, mut admitted) = (BTreeSet::new(), Vec::new());
        for container in containers {
            let asks = asks_for_mesh(&container.labels);
            in_mesh.extend(container.networks.iter().filter(|_| asks));
            let namespace = container
                .running
                .as_ref()
                .and_then(|state| state.namespace.clone());
            admitted.extend(namespace.filter(|path| {
                !asks
                    || matches!(
                        self.states.get(path),
                        Some((ProtectionState::Captured(_), _))
                    )
            }));
        }
        admitted.sort();
        let networks = bridges.iter().flat_map(|bridge| {
            let hold = match in_mesh.contains(&bridge.name) {
                false => NetworkHold::CallersWhileRenewed,
                true if bridge.name == DEFAULT_NETWORK => NetworkHold::MeshCalls,
                true => NetworkHold::All,
            };
            bridge.subnets.iter().map(move |subnet| HeldNetwork {
                subnet: *subnet,
                hold,
            })
        });
        HostGate {
            networks: networks.collect(),
            admitted,
        }
    }

    /// Makes the next [`Self::admit`] set the gate: a container may have another interface in the same namespace.
    pub(crate) fn forget_gate(&mut self) {
        self.gate = None;
    }
}

async fn next_state(
    helper: &CaptureClient,
    namespace: &Path,
    rules: Option<CaptureRules>,
    was: Option<ProtectionState>,
) -> std::io::Result<ProtectionState> {
    if let Some(rules) = rules {
        let captured = ProtectionState::Captured(rules.clone());
        if was.as_ref() == Some(&captured) || helper.capture(namespace, &rules).await? {
            return Ok(captured);
        }
    }
    if was != Some(ProtectionState::Closed) {
        helper.close(namespace).await?;
    }
    Ok(ProtectionState::Closed)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::container::RunningContainer;
    use crate::labels::written;

    #[test]
    fn a_network_is_held_before_its_first_container_of_the_mesh_starts() {
        let container = |labels: &str, network: &str, namespace: Option<&str>| Container {
            labels: written(labels),
            networks: [network.to_owned()].into(),
            running: namespace.map(|path| RunningContainer {
                namespace: Some(path.into()),
                ..RunningContainer::default()
            }),
            ..Container::default()
        };
        let containers = [
            container("weft.mesh=true", "shop", None),
            container("weft.mesh=true", DEFAULT_NETWORK, Some("captured")),
            container("weft.mesh=true", DEFAULT_NETWORK, Some("closed")),
            container("weft.mseh=true", DEFAULT_NETWORK, Some("new")),
            container("weft.service=mail", "mail", Some("outside")),
        ];
        let bridges = ["shop", DEFAULT_NETWORK, "mail"].map(|name| BridgeNetwork {
            name: name.to_owned(),
            subnets: vec!["10.0.0.0/24".parse().unwrap()],
        });
        let mut protection = ContainerProtection::new(PathBuf::new());
        protection.states.insert(
            "captured".into(),
            (
                ProtectionState::Captured(CaptureRules::default()),
                Duration::ZERO,
            ),
        );
        protection
            .states
            .insert("closed".into(), (ProtectionState::Closed, Duration::ZERO));
        let gate = protection.gate(&containers, &bridges);
        assert_eq!(gate.admitted, ["captured", "outside"].map(PathBuf::from));
        let holds: Vec<_> = gate.networks.iter().map(|network| network.hold).collect();
        assert_eq!(
            holds,
            [
                NetworkHold::All,
                NetworkHold::MeshCalls,
                NetworkHold::CallersWhileRenewed
            ]
        );
    }
}
