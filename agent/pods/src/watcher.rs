//! The loop that follows the controller and the CNI plugin.
//!
//! Owns: the order: a pod gets its proxies, then its probes pass, then it is captured, and only then may it start.
//! Never: forgets a pod because the servers do not answer.

use std::collections::BTreeSet;
use std::io;
use std::net::{IpAddr, SocketAddrV4};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use tokio::sync::mpsc;
use weft_capture::NamespaceAddresses;
use weft_containers::{ContainerStatus, ContainerStatuses};
use weft_local::LocalState;
use weft_pod_records::node_files::{MAY_START, MESH_NAMESPACES};
use weft_pod_records::{ClusterKeys, PodRecord};
use weft_proto::clock::Clock;

use crate::plugin::{self, PluginRequest};
use crate::pods::{KnownPods, capture_rules};
use crate::protection::{NodeProtection, PodProtection, WantedProtection};
use crate::records::{self, KeyReader, PodRecordChange};

/// Name of the file with the [`KnownPods`].
const KNOWN_PODS: &str = "known.json";
/// Name of the socket of `weft capture`.
const HELPER_SOCKET: &str = "helper.sock";
/// Interval at which the namespaces are listed again.
const LIST_INTERVAL: Duration = Duration::from_secs(10);
/// Pause while a pod waits for its proxy.
const STARTING_PAUSE: Duration = Duration::from_millis(10);
const RETRY_PAUSE: Duration = Duration::from_millis(500);
/// The plugin gets a reason before it gives up.
const WAITING_MAX: Duration = Duration::from_secs(9);
const QUEUE_LENGTH: usize = 64;

/// Settings and dependencies of the watcher.
pub struct PodWatcherConfig {
    pub cluster: String,
    pub node: String,
    /// The secret for the certificates of pods.
    pub token: String,
    /// The directories that it shares with the plugin.
    pub run_dir: PathBuf,
    pub state_dir: PathBuf,
    pub local: LocalState,
    pub statuses: ContainerStatuses,
    pub clock: Arc<dyn Clock>,
}

/// Keeps proxies and capture in line with the pods of this node.
pub struct PodWatcher {
    config: PodWatcherConfig,
    known: KnownPods,
    /// What the files and the proxies were made from.
    published: Option<KnownPods>,
    /// Whether the pods have been read since the start: an earlier agent's may lack a label.
    is_current: bool,
    read_error: Option<String>,
    protection: NodeProtection,
    /// With the time of the listing.
    namespaces: Option<(NamespaceAddresses, Duration)>,
    /// Pods of the mesh that were seen before they had a network.
    new_pods: BTreeSet<String>,
    /// Pods that have had a network. One that has lost it has ended, before the API says so.
    started: BTreeSet<String>,
    waiting: Vec<(PluginRequest, Duration)>,
}

impl PodWatcher {
    /// Declares the proxies that an earlier agent had. That must precede the first snapshot for the proxy process.
    #[must_use]
    pub fn restore(config: PodWatcherConfig) -> Self {
        let saved = std::fs::read(config.run_dir.join(KNOWN_PODS)).unwrap_or_default();
        let known: KnownPods = serde_json::from_slice(&saved).unwrap_or_default();
        let protection = NodeProtection::new(config.run_dir.join(HELPER_SOCKET));
        config
            .local
            .set_pods(known.proxies(&protection.helper.0, &config.token));
        Self {
            config,
            known,
            published: None,
            is_current: false,
            read_error: None,
            protection,
            namespaces: None,
            new_pods: BTreeSet::new(),
            started: BTreeSet::new(),
            waiting: Vec::new(),
        }
    }

    /// Runs until it is dropped. The rules stay, for the next agent.
    pub fn run(mut self, reader: Box<dyn KeyReader>) -> BoxFuture<'static, ()> {
        Box::pin(async move {
            let ((changed, mut changes), (requested, mut requests)) =
                (mpsc::channel(QUEUE_LENGTH), mpsc::channel(QUEUE_LENGTH));
            let (cluster, node, dir) = (
                self.config.cluster.clone(),
                self.config.node.clone(),
                self.config.run_dir.clone(),
            );
            let serving = async {
                if let Err(error) = plugin::serve(&dir, requested).await {
                    tracing::error!(reason = "container.host", %error, "cannot listen for the CNI plugin: new pods of the mesh will not start");
                }
            };
            tokio::join!(
                records::follow(&*reader, (ClusterKeys(&cluster), &node), &changed),
                serving,
                async {
                    loop {
                        let pause = self.apply().await;
                        tokio::select! {
                            Some(change) = changes.recv() => self.note(change),
                            Some(request) = requests.recv() => self.waiting.push((request, self.config.clock.monotonic())),
                            () = tokio::time::sleep(pause) => {}
                        }
                        while let Ok(change) = changes.try_recv() {
                            self.note(change);
                        }
                    }
                }
            );
        })
    }

    fn note(&mut self, change: PodRecordChange) {
        self.read_error = None;
        match change {
            PodRecordChange::Pods(records) => {
                (self.known.records, self.is_current) = (records, true)
            }
            PodRecordChange::Shared(settings, addresses) => {
                (self.known.settings, self.known.addresses) = (Some(settings), Arc::new(addresses))
            }
            PodRecordChange::Failed(why) => {
                self.read_error = Some(format!("the pods of this node cannot be read: {why}"))
            }
        }
    }

    /// Brings everything in line with the known pods. Returns when to do that again.
    async fn apply(&mut self) -> Duration {
        let now = self.config.clock.monotonic();
        let sandboxes = plugin::sandboxes(&self.config.run_dir);
        let listed = self.list_namespaces(now).await;
        self.known
            .assign_networks(&sandboxes, self.namespaces.as_ref().map(|(found, _)| found));
        self.new_pods
            .retain(|uid| self.known.records.contains_key(uid) && !sandboxes.contains_key(uid));
        self.started
            .retain(|uid| self.known.records.contains_key(uid));
        self.started.extend(self.known.networks.keys().cloned());
        let unborn = self.known.records.iter().filter(|(uid, pod)| {
            pod.mesh.is_some() && pod.address.is_none() && !sandboxes.contains_key(*uid)
        });
        self.new_pods.extend(unborn.map(|(uid, _)| uid.clone()));
        let (published, protected) = (self.publish(), self.protect(now).await);
        for ((uid, answer), since) in std::mem::take(&mut self.waiting) {
            match self.may_start(&uid) {
                _ if uid.is_empty() => {}
                Ok(()) => _ = answer.send(MAY_START.to_owned()),
                Err((why, is_final)) if is_final || now >= since + WAITING_MAX => {
                    _ = answer.send(why)
                }
                Err(_) => self.waiting.push(((uid, answer), since)),
            }
        }
        let errors = [listed, published, protected]
            .into_iter()
            .filter_map(|result| Some(result.err()?.to_string()));
        let problems: Vec<_> = errors
            .chain(self.read_error.clone())
            .collect::<BTreeSet<_>>()
            .into_iter()
            .collect();
        let statuses: Vec<_> = self
            .known
            .records
            .iter()
            .filter_map(|(uid, pod)| self.status(uid, pod))
            .collect();
        let has_failed = self
            .protection
            .states
            .values()
            .any(|state| matches!(state, PodProtection::Unknown(_) | PodProtection::Closed(_)));
        let pause = match self
            .protection
            .states
            .values()
            .any(|state| matches!(state, PodProtection::Starting(_)))
        {
            true => STARTING_PAUSE,
            false
                if has_failed
                    || !problems.is_empty()
                    || !self.waiting.is_empty()
                    || self.lacks_network() =>
            {
                RETRY_PAUSE
            }
            false => LIST_INTERVAL,
        };
        self.config.statuses.set(statuses, problems);
        pause
    }

    /// Whether a pod of the mesh runs in a network that was not found.
    fn lacks_network(&self) -> bool {
        self.known.records.iter().any(|(uid, pod)| {
            pod.mesh.is_some()
                && pod.address.is_some()
                && !pod.is_terminating
                && !self.known.networks.contains_key(uid)
        })
    }

    async fn list_namespaces(&mut self, now: Duration) -> io::Result<()> {
        let interval = if self.lacks_network() {
            RETRY_PAUSE
        } else {
            LIST_INTERVAL
        };
        if self
            .namespaces
            .as_ref()
            .is_none_or(|(_, at)| now >= *at + interval)
        {
            self.namespaces = None;
            self.namespaces = Some((self.protection.helper.namespaces().await?, now));
        }
        Ok(())
    }

    /// Gives what is known to the proxies, the next agent and the plugin.
    fn publish(&mut self) -> io::Result<()> {
        if self.published.as_ref() == Some(&self.known) {
            return Ok(());
        }
        self.config.local.set_pods(
            self.known
                .proxies(&self.protection.helper.0, &self.config.token),
        );
        weft_base::durable_file::write_unsynced(
            &self.config.run_dir.join(KNOWN_PODS),
            &serde_json::to_vec(&self.known)?,
        )?;
        if let Some(settings) = self.known.settings.as_ref().filter(|_| {
            self.published
                .as_ref()
                .is_none_or(|was| was.settings != self.known.settings)
        }) {
            let lines: String = settings
                .mesh_namespaces
                .iter()
                .flat_map(|name| [name, "\n"])
                .collect();
            weft_base::durable_file::write(
                &self.config.state_dir.join(MESH_NAMESPACES),
                lines.as_bytes(),
            )?;
        }
        self.published = Some(self.known.clone());
        Ok(())
    }

    async fn protect(&mut self, now: Duration) -> io::Result<()> {
        let Some(settings) = &self.known.settings else {
            return Ok(());
        };
        let (mut wanted, mut probes) = (Vec::new(), Vec::new());
        for (uid, (namespace, address)) in &self.known.networks {
            let mesh = self
                .known
                .records
                .get(uid)
                .and_then(|pod| pod.mesh.as_ref())
                .filter(|mesh| !mesh.is_gateway);
            if let (Some(mesh), IpAddr::V4(address)) = (mesh, address) {
                probes.extend(
                    mesh.exceptions
                        .probe_ports
                        .iter()
                        .map(|port| SocketAddrV4::new(*address, *port)),
                );
            }
            wanted.push((
                namespace.clone(),
                match mesh {
                    None => WantedProtection::Release,
                    Some(mesh) if mesh.refusal.is_some() => {
                        WantedProtection::Close(capture_rules(mesh, settings))
                    }
                    Some(mesh) => WantedProtection::Capture(capture_rules(mesh, settings)),
                },
            ));
        }
        let probed = self.protection.set_probes(probes).await;
        self.protection.protect(wanted, now).await;
        probed
    }

    fn protection_of(&self, uid: &str) -> Option<&PodProtection> {
        self.protection.states.get(&self.known.networks.get(uid)?.0)
    }

    /// Errors: why not, and whether waiting is of no use.
    fn may_start(&self, uid: &str) -> Result<(), (String, bool)> {
        let later = |why: &str| Err((why.to_owned(), false));
        let Some(pod) = self.known.records.get(uid).filter(|_| self.is_current) else {
            return later(
                self.read_error
                    .as_deref()
                    .unwrap_or("weft-controller has not reported this pod; see its log"),
            );
        };
        match (&pod.mesh, self.protection_of(uid)) {
            (None, _) | (_, Some(PodProtection::Captured(_))) => Ok(()),
            (Some(mesh), _) if mesh.is_gateway => Ok(()),
            (Some(mesh), _) if mesh.refusal.is_some() => {
                Err((mesh.refusal.clone().unwrap_or_default(), true))
            }
            (_, Some(PodProtection::Unknown(why))) => later(why),
            _ => later(
                "its proxy does not listen; weft proxy status in this node's weft-agent shows why",
            ),
        }
    }

    /// `None`: the pod does not ask for the mesh, or does not run.
    fn status(&self, uid: &str, pod: &PodRecord) -> Option<ContainerStatus> {
        let mesh = pod.mesh.as_ref()?;
        let (state, problem) = match self.protection_of(uid) {
            None if pod.address.is_none() || pod.is_terminating || self.started.contains(uid) => {
                return None;
            }
            Some(_) if mesh.is_gateway => ("registered", None),
            None | Some(PodProtection::Released) => (
                "unprotected",
                Some("its network namespace is not in /run/netns"),
            ),
            Some(PodProtection::Starting(_)) => ("starting", None),
            Some(PodProtection::Captured(_)) if self.new_pods.contains(uid) => (
                "captured",
                Some("it was captured late: the CNI plugin did not hold it"),
            ),
            Some(PodProtection::Captured(_)) => ("captured", None),
            Some(PodProtection::Closed(_)) => (
                "closed",
                mesh.refusal.as_deref().or(Some(
                    "its proxy does not listen; weft proxy status shows why",
                )),
            ),
            Some(PodProtection::Unknown(why)) => ("unprotected", Some(why.as_str())),
        };
        let services = mesh
            .services
            .iter()
            .map(|service| service.name.clone())
            .collect();
        Some(ContainerStatus {
            id: uid.to_owned(),
            name: pod.name.clone(),
            services,
            state,
            problems: problem.map(str::to_owned).into_iter().collect(),
        })
    }
}
