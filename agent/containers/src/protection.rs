//! Installs network rules for containers that request the mesh, and admits all other containers through the host's
//! gate.
//!
//! Tracks the rules that the helper has installed in each network namespace. A mesh container is never admitted before
//! its traffic is captured.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use futures::{StreamExt as _, stream};
use weft_capture::{
    CaptureClient, CaptureRules, HeldNetwork, HelperGeneration, HostGate, NetworkHold,
};

use crate::container::{BridgeNetwork, Container, DEFAULT_NETWORK};
use crate::labels::requests_mesh;

/// Interval between renewals of the gate. Much shorter than the gate's lease.
const RENEWAL_INTERVAL: Duration = Duration::from_secs(8);
const REQUESTS_AT_ONCE: usize = 2;
/// Time allowed for a new container's proxy to start listening. After that, the container's traffic is blocked until
/// the proxy listens.
pub(crate) const STARTING_MAX: Duration = Duration::from_secs(5);

/// Maps a container's network namespace to the network namespaces of its allowed callers.
pub(crate) type AllowedSenders = BTreeMap<PathBuf, BTreeSet<PathBuf>>;

/// The subset of [`CaptureClient`] operations used to protect containers.
#[async_trait]
pub(crate) trait RuleWriter: Send + Sync {
    fn generation(&self) -> Option<HelperGeneration>;
    async fn capture(&self, namespace: &Path, rules: &CaptureRules) -> io::Result<bool>;
    async fn close(&self, namespace: &Path) -> io::Result<()>;
    async fn set_senders(&self, namespace: &Path, addresses: &[IpAddr]) -> io::Result<()>;
    async fn admit(&self, gate: &HostGate) -> io::Result<()>;
}

#[async_trait]
impl RuleWriter for CaptureClient {
    fn generation(&self) -> Option<HelperGeneration> {
        self.generation()
    }

    async fn capture(&self, namespace: &Path, rules: &CaptureRules) -> io::Result<bool> {
        self.capture(namespace, rules).await
    }

    async fn close(&self, namespace: &Path) -> io::Result<()> {
        self.close(namespace).await
    }

    async fn set_senders(&self, namespace: &Path, addresses: &[IpAddr]) -> io::Result<()> {
        self.set_senders(namespace, addresses).await
    }

    async fn admit(&self, gate: &HostGate) -> io::Result<()> {
        self.admit(gate).await
    }
}

/// Protection state of a container that requests the mesh.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum ProtectionState {
    Captured(Box<CaptureRules>),
    /// The container is held at the gate until its proxy listens. Unlike per-container rules, the gate preserves the
    /// container's first packets.
    Held,
    Closed,
    /// The helper failed to capture or block the container's traffic. Contains the error message.
    Unknown(String),
}

pub(crate) struct ContainerProtection {
    helper: Arc<dyn RuleWriter>,
    /// Generation of the helper process that wrote the current rules.
    generation: Option<HelperGeneration>,
    /// The addresses from which each container accepts datagrams.
    senders: BTreeMap<PathBuf, Vec<IpAddr>>,
    /// Networks in which the gate delays all connections of a container until that container is admitted.
    held_networks: BTreeSet<String>,
    /// State of each container and the time at which it was first seen, by network namespace.
    states: BTreeMap<PathBuf, (ProtectionState, Duration)>,
    /// The gate most recently confirmed by the helper, and the time of that confirmation.
    gate: Option<(HostGate, Duration)>,
    /// Error from the last attempt to set the gate.
    pub(crate) gate_error: Option<io::Error>,
}

impl ContainerProtection {
    pub(crate) fn new(helper: Arc<dyn RuleWriter>) -> Self {
        Self {
            helper,
            generation: None,
            senders: BTreeMap::new(),
            held_networks: BTreeSet::new(),
            states: BTreeMap::new(),
            gate: None,
            gate_error: None,
        }
    }

    pub(crate) fn state(&self, namespace: &Path) -> Option<&(ProtectionState, Duration)> {
        self.states.get(namespace)
    }

    /// Captures the traffic of each container in `wanted` once its proxy listens. Blocks containers that have no
    /// capture rules or no listening proxy.
    pub(crate) async fn protect(
        &mut self,
        wanted: Vec<(&Container, Option<CaptureRules>)>,
        now: Duration,
    ) {
        let mut before = std::mem::take(&mut self.states);
        if let Some(generation) = self.helper.generation()
            && self.generation.replace(generation) != Some(generation)
        {
            before.clear();
            self.senders.clear();
            self.held_networks.clear();
            self.forget_gate();
        }
        let mut changes = Vec::new();
        for (container, rules) in wanted {
            let Some(namespace) = container
                .running
                .as_ref()
                .and_then(|state| state.namespace.clone())
            else {
                continue;
            };
            let (was, since) = before
                .remove(&namespace)
                .map_or((None, now), |(state, since)| (Some(state), since));
            let may_wait = matches!(was, None | Some(ProtectionState::Held))
                && now < since + STARTING_MAX
                && container.networks.is_subset(&self.held_networks);
            let helper = self.helper.clone();
            changes.push(async move {
                let state = next_state(&*helper, &namespace, rules, was, may_wait).await;
                (
                    namespace,
                    (
                        state.unwrap_or_else(|error| ProtectionState::Unknown(error.to_string())),
                        since,
                    ),
                )
            });
        }
        self.states = stream::iter(changes)
            .buffer_unordered(REQUESTS_AT_ONCE)
            .collect()
            .await;
    }

    /// Allows each container to receive datagrams from its permitted neighbours. Containers missing from `allowed` keep
    /// their current rules. Returns the last error, if any.
    pub(crate) async fn allow_datagrams(
        &mut self,
        containers: &[Container],
        allowed: &AllowedSenders,
    ) -> io::Result<()> {
        let running = containers
            .iter()
            .filter_map(|container| container.running.as_ref());
        let running: BTreeMap<_, _> = running
            .filter_map(|state| Some((state.namespace.as_ref()?, state)))
            .collect();
        self.senders
            .retain(|namespace, _| running.contains_key(namespace));
        let mut result = Ok(());
        for (namespace, receiver) in &running {
            let Some(senders) = allowed.get(*namespace) else {
                continue;
            };
            // Include the container itself, because its own multicast and broadcast datagrams are looped back to it.
            let senders = senders
                .iter()
                .chain([*namespace])
                .filter_map(|sender| running.get(sender));
            let addresses: Vec<_> = senders
                .flat_map(|sender| sender.addresses.clone())
                .filter(|address| receiver.is_neighbour(*address))
                .collect();
            if self.senders.get(*namespace) != Some(&addresses) {
                match self.helper.set_senders(namespace, &addresses).await {
                    Ok(()) => _ = self.senders.insert((*namespace).clone(), addresses),
                    Err(error) => result = Err(error),
                }
            }
        }
        result
    }

    /// Updates the gate if its contents have changed or its lease is due for renewal.
    pub(crate) async fn admit(
        &mut self,
        containers: &[Container],
        bridges: &[BridgeNetwork],
        now: Duration,
    ) {
        let gate = self.gate(containers, bridges, now);
        if self
            .gate
            .as_ref()
            .is_some_and(|(was, at)| *was == gate && now < *at + RENEWAL_INTERVAL)
        {
            return;
        }
        self.gate_error = self.helper.admit(&gate).await.err();
        let is_held = |bridge: &&BridgeNetwork| {
            gate.networks
                .iter()
                .any(|held| held.bridge == bridge.interface && held.hold == NetworkHold::All)
        };
        self.held_networks = bridges
            .iter()
            .filter(|_| self.gate_error.is_none())
            .filter(is_held)
            .map(|bridge| bridge.name.clone())
            .collect();
        self.gate = self.gate_error.is_none().then_some((gate, now));
    }

    fn gate(&self, containers: &[Container], bridges: &[BridgeNetwork], now: Duration) -> HostGate {
        let mut in_mesh = BTreeSet::new();
        let mut admitted = Vec::new();
        for container in containers {
            let asks = requests_mesh(&container.labels);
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
        // Image builds use the default network and are never admitted. Delay their DNS queries only while a container
        // of the mesh is starting in that network.
        let is_default_starting = containers
            .iter()
            .any(|one| one.networks.contains(DEFAULT_NETWORK) && self.is_starting(one, now));
        let networks = bridges.iter().flat_map(|bridge| {
            let hold = match in_mesh.contains(&bridge.name) {
                false => NetworkHold::CallersWhileRenewed,
                true if bridge.name == DEFAULT_NETWORK => NetworkHold::MeshCalls,
                true => NetworkHold::All,
            };
            bridge.subnets.iter().map(move |subnet| HeldNetwork {
                subnet: *subnet,
                hold,
                bridge: bridge.interface.clone(),
                holds_lookups: hold == NetworkHold::All
                    || (hold == NetworkHold::MeshCalls && is_default_starting),
            })
        });
        HostGate {
            networks: networks.collect(),
            admitted,
        }
    }

    /// Returns `true` if a container requests the mesh, and is about to start or has just started without being captured.
    fn is_starting(&self, container: &Container, now: Duration) -> bool {
        let namespace = container
            .running
            .as_ref()
            .and_then(|state| state.namespace.as_ref());
        match namespace.and_then(|namespace| self.states.get(namespace)) {
            Some((ProtectionState::Captured(_), _)) => false,
            Some((_, since)) => now < *since + STARTING_MAX,
            None => container.is_new && requests_mesh(&container.labels),
        }
    }

    /// Forces the next [`Self::admit`] call to set the gate. This is needed because a container's interface can change
    /// while its namespace remains the same.
    pub(crate) fn forget_gate(&mut self) {
        self.gate = None;
    }
}

async fn next_state(
    helper: &dyn RuleWriter,
    namespace: &Path,
    rules: Option<CaptureRules>,
    was: Option<ProtectionState>,
    may_wait: bool,
) -> io::Result<ProtectionState> {
    if let Some(rules) = rules {
        let captured = ProtectionState::Captured(Box::new(rules.clone()));
        if was.as_ref() == Some(&captured) || helper.capture(namespace, &rules).await? {
            return Ok(captured);
        }
        if may_wait {
            return Ok(ProtectionState::Held);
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
    fn network_is_held_before_first_mesh_container_starts() {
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
            interface: name.to_owned(),
            isolates: false,
            subnets: vec!["10.0.0.0/24".parse().unwrap()],
        });
        let mut protection = ContainerProtection::new(Arc::new(CaptureClient(PathBuf::new())));
        protection.states.insert(
            "captured".into(),
            (ProtectionState::Captured(Box::default()), Duration::ZERO),
        );
        protection
            .states
            .insert("closed".into(), (ProtectionState::Closed, Duration::ZERO));
        let holds_lookups = |now| {
            let networks = protection.gate(&containers, &bridges, now).networks;
            Vec::from_iter(networks.iter().map(|network| network.holds_lookups))
        };
        assert_eq!(holds_lookups(Duration::ZERO), [true, true, false]);
        assert_eq!(holds_lookups(STARTING_MAX), [true, false, false]);
        let gate = protection.gate(&containers, &bridges, Duration::ZERO);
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
