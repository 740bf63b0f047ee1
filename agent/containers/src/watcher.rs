//! The reconciliation loop that watches the container engine.
//!
//! Each new container is held, registered, captured and finally admitted, in that order. The last known containers are
//! retained while the engine is unresponsive.

#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use futures::{FutureExt as _, StreamExt as _, stream};
use tokio::sync::watch;
use weft_capture::CaptureClient;
use weft_config::definition::{CheckStatus, RegistrationSource, ServiceDefinition};
use weft_local::{LocalState, RegisterOptions};
use weft_proto::clock::Clock;
use weft_proto::service_name::ServiceName;

use crate::api::AgentHttpApi;
use crate::container::{BridgeNetwork, Container, RunningContainer};
use crate::declarations::{DeclarationResults, DeclarationWriter};
use crate::engine::{ContainerEngine, ContainerSource, EngineEvent};
use crate::host_declarations::HostDeclarations;
use crate::instances::{InstancePlanner, PlannedContainer};
use crate::labels::requests_mesh;
use crate::permissions::OwnToken;
use crate::protection::{
    AllowedSenders, ContainerProtection, ProtectionState, RuleWriter, STARTING_MAX,
};
use crate::registration::{health_check_id, port_check_id};
use crate::shared_network;
use crate::status::{ContainerStatus, ContainerStatuses, project_container};

/// Interval between full resyncs with the engine, independent of events.
const FULL_READ_INTERVAL: Duration = Duration::from_secs(10);
/// Delay between passes while a new container waits for its proxy.
const STARTING_PAUSE: Duration = Duration::from_millis(25);
/// Delay between passes after a failure or while a problem persists.
const RETRY_PAUSE: Duration = Duration::from_millis(500);
/// Time after which a container that is still running despite its stop signal is returned to service.
const STOPPING_MAX: Duration = Duration::from_mins(2);
const PERMISSION_TIMEOUT: Duration = Duration::from_millis(100);
const INSPECTIONS_AT_ONCE: usize = 8;

/// Settings and dependencies of the watcher.
pub struct WatcherConfig {
    pub engine_socket: PathBuf,
    pub helper_socket: PathBuf,
    /// Returns the ACL token secret for registrations, which may change while the agent runs.
    pub token: Box<dyn Fn() -> Arc<str> + Send + Sync>,
    /// Starts the capture helper. Called whenever the helper is unreachable.
    pub start_helper: Box<dyn FnMut() + Send + Sync>,
    /// API client that authenticates with the registration token.
    pub api: Arc<dyn AgentHttpApi>,
    /// API client that authenticates with the agent's DNS token.
    pub dns_api: Arc<dyn AgentHttpApi>,
    /// True if each Compose project is mapped to its own namespace.
    pub mirrors_projects: bool,
    /// Scope of the projects' services that have no `weft.scope` label.
    pub default_scope: Option<weft_proto::service_scope::ServiceScope>,
    /// ACME settings for the built-in gateway. If `None`, routes require a gateway configured by an operator.
    pub acme: Option<weft_config::runtime::DockerAcmeConfig>,
    /// File that persists which project owns each service name.
    pub names_file: Option<PathBuf>,
    /// Maps a container's network namespace to the network namespaces of the callers that its intentions allow.
    pub senders: watch::Receiver<AllowedSenders>,
    pub local: LocalState,
    pub statuses: ContainerStatuses,
    pub clock: Arc<dyn Clock>,
}

/// Keeps registrations and capture rules in sync with the containers on this host.
pub struct ContainerWatcher {
    config: WatcherConfig,
    planner: InstancePlanner,
    protection: ContainerProtection,
    containers: Vec<Container>,
    bridges: Vec<BridgeNetwork>,
    /// Time of the last full read from the engine. `None` before the first read.
    read_at: Option<Duration>,
    engine_error: Option<String>,
    /// Time at which writing the UDP rules started failing.
    senders_failed_at: Option<Duration>,
    /// IDs of the containers mentioned in events since the last read.
    changed: BTreeSet<String>,
    /// Time at which each container was sent its stop signal, by container ID.
    stopping: BTreeMap<String, Duration>,
    registered: BTreeMap<String, RegisteredInstance>,
    declared: watch::Sender<Option<HostDeclarations>>,
    results: watch::Receiver<DeclarationResults>,
}

struct RegisteredInstance {
    definition: ServiceDefinition,
    since: Duration,
    /// The last reported health, and the time at which it was observed.
    health: Option<((CheckStatus, String), Duration)>,
}

impl ContainerWatcher {
    /// Runs until the future is dropped. Registrations and rules are left in place for the next agent process.
    pub fn run(config: WatcherConfig) -> BoxFuture<'static, ()> {
        Box::pin(async move {
            let (declared, to_write) = watch::channel(None);
            let (writer, results) = DeclarationWriter::new(
                config.api.clone(),
                config.dns_api.clone(),
                config.mirrors_projects,
                config.names_file.clone(),
            );
            let writer = writer.with_acme(config.acme.clone());
            let helper = Arc::new(CaptureClient(config.helper_socket.clone()));
            let mut watcher = Self::new(config, helper, declared, results);
            tokio::join!(writer.follow(to_write), async {
                loop {
                    let error = watcher.follow_engine().await;
                    watcher.engine_error = Some(format!(
                        "the container engine does not respond at {}: {error}",
                        watcher.config.engine_socket.display()
                    ));
                    watcher.apply().await;
                    tokio::time::sleep(RETRY_PAUSE).await;
                }
            });
        })
    }

    fn new(
        config: WatcherConfig,
        helper: Arc<dyn RuleWriter>,
        declared: watch::Sender<Option<HostDeclarations>>,
        results: watch::Receiver<DeclarationResults>,
    ) -> Self {
        let services = config.local.services();
        let registered = services
            .values()
            .filter(|local| !local.is_sidecar)
            .filter_map(|local| Some((&local.service, local.container.as_deref()?)));
        Self {
            planner: InstancePlanner::new(
                config.helper_socket.clone(),
                config.mirrors_projects,
                registered,
            )
            .with_default_scope(config.default_scope),
            protection: ContainerProtection::new(helper),
            config,
            containers: Vec::new(),
            bridges: Vec::new(),
            read_at: None,
            engine_error: None,
            senders_failed_at: None,
            changed: BTreeSet::new(),
            stopping: BTreeMap::new(),
            registered: BTreeMap::new(),
            declared,
            results,
        }
    }

    /// Watches the engine until the connection fails, and returns the error message.
    async fn follow_engine(&mut self) -> String {
        let engine = match ContainerEngine::connect(&self.config.engine_socket).await {
            Ok(engine) => engine,
            Err(error) => return with_cause(&error),
        };
        let mut events = std::pin::pin!(engine.events(self.config.clock.wall().get() / 1_000));
        let mut next_full_read = Duration::ZERO;
        loop {
            let now = self.config.clock.monotonic();
            let is_full = now >= next_full_read;
            if is_full || !self.changed.is_empty() {
                if let Err(error) = self.read(&engine, is_full).await {
                    return with_cause(&error);
                }
                if is_full {
                    self.read_at = Some(now);
                    self.engine_error = None;
                    next_full_read = now + FULL_READ_INTERVAL;
                }
            }
            let pause = self
                .apply()
                .await
                .min(next_full_read.saturating_sub(self.config.clock.monotonic()));
            let mut next = tokio::select! {
                event = events.next() => Some(event),
                _ = self.results.changed() => None,
                Ok(()) = self.config.senders.changed() => None,
                () = tokio::time::sleep(pause) => None,
            };
            while let Some(event) = next {
                match event {
                    Some(Ok(event)) => self.note(event),
                    Some(Err(error)) => return with_cause(&error),
                    None => return "it closed the event stream".to_owned(),
                }
                next = events.next().now_or_never();
            }
        }
    }

    /// Records an engine event. Stop signals and container exits take effect immediately, because the engine itself may
    /// be shutting down and unable to serve another read.
    fn note(&mut self, event: EngineEvent) {
        if let Some(container) = self
            .containers
            .iter_mut()
            .find(|container| container.id == event.container)
        {
            if let (Some(signal), Some(state)) = (&event.signal, &container.running)
                && state.is_stopped_by(signal)
            {
                self.stopping
                    .insert(container.id.clone(), self.config.clock.monotonic());
            }
            if event.has_died {
                self.stopping.remove(&container.id);
                container.running = None;
            }
        }
        self.changed.insert(event.container);
    }

    async fn read(
        &mut self,
        engine: &dyn ContainerSource,
        is_full: bool,
    ) -> Result<(), bollard::errors::Error> {
        let (listed, bridges) = tokio::try_join!(engine.containers(), engine.bridges())?;
        let changed = std::mem::take(&mut self.changed);
        let before: BTreeMap<_, _> = self
            .containers
            .iter()
            .filter_map(|container| Some((container.id.clone(), container.running.clone()?)))
            .collect();
        let reads: Vec<_> = listed
            .into_iter()
            .map(|(container, is_running)| {
                let was = before.get(&container.id).filter(|_| is_running).cloned();
                let is_stale =
                    is_running && (is_full || was.is_none() || changed.contains(&container.id));
                read_container(engine, container, was, is_stale)
            })
            .collect();
        self.containers = stream::iter(reads)
            .buffered(INSPECTIONS_AT_ONCE)
            .collect()
            .await;
        for state in self.containers.iter_mut().flat_map(|one| &mut one.running) {
            state.apply_isolation(&bridges);
        }
        self.bridges = bridges;
        let now = self.config.clock.monotonic();
        for container in &self.containers {
            let was = before.get(&container.id);
            let is = container.running.as_ref();
            if was.map(|state| &state.addresses) != is.map(|state| &state.addresses)
                || (is.is_some() && changed.contains(&container.id))
            {
                self.protection.forget_gate();
            }
            if was.map(|state| &state.namespace) != is.map(|state| &state.namespace) {
                self.stopping.remove(&container.id);
            }
        }
        self.stopping.retain(|_, since| now < *since + STOPPING_MAX);
        Ok(())
    }

    /// Reconciles registrations and rules with the known containers. Returns the delay until the next pass.
    async fn apply(&mut self) -> Duration {
        if self.read_at.is_none() {
            self.config
                .statuses
                .set(Vec::new(), self.engine_error.iter().cloned().collect());
            return RETRY_PAUSE;
        }
        let mut containers = shared_network::merged(&self.containers);
        for container in &mut containers {
            if let Some(state) = &mut container.running {
                state.is_stopping = self.stopping.contains_key(&container.id);
            }
        }
        let results = self.results.borrow_and_update().clone();
        let (mut planned, declared) =
            self.planner
                .plan(&containers, &results, &(self.config.token)());
        self.config
            .statuses
            .set_stopped_scopes(&declared.stopped_scopes);
        self.declared
            .send_if_modified(|was| was.replace(declared.clone()) != Some(declared));
        self.register(&mut planned).await;
        let now = self.config.clock.monotonic();
        let in_mesh = planned.iter().filter(|(.., one)| one.requests_mesh);
        let wanted = in_mesh
            .map(|(container, _, one)| (*container, one.capture.clone()))
            .collect();
        self.protection.protect(wanted, now).await;
        // Update the UDP rules before the gate admits a new container's first datagrams.
        let senders_problem = self.allow_datagrams(&containers, now).await;
        // While the engine is unreachable, new containers cannot be admitted. Let the gate's lease expire, because the
        // gate also holds traffic in networks outside the mesh.
        if self.engine_error.is_none() {
            self.protection.admit(&containers, &self.bridges, now).await;
        }
        for (_, state, one) in planned
            .iter()
            .filter(|(container, _, one)| one.refusal.is_none() && !container.is_one_off())
        {
            self.report_health(state, one, now).await;
        }
        let needs_helper = containers
            .iter()
            .any(|container| requests_mesh(&container.labels));
        let gate_error = self.protection.gate_error.as_ref();
        if gate_error.is_some_and(|error| error.kind() == std::io::ErrorKind::NotConnected) {
            (self.config.start_helper)();
        }
        let gate_error = gate_error
            .filter(|_| needs_helper)
            .map(|error| format!("new containers are not held until they are captured: {error}"));
        let problems: Vec<_> = self
            .engine_error
            .iter()
            .cloned()
            .chain(gate_error.or(senders_problem))
            .collect();
        let mut statuses = Vec::new();
        for (container, state, one) in &planned {
            statuses.extend(self.status(container, state, one, now).await);
        }
        let projects = planned
            .iter()
            .filter_map(|(container, state, one)| project_container(container, state, one));
        self.config.statuses.set_projects(projects.collect());
        let pause = match statuses.iter().any(|one| one.state == "starting") {
            true => STARTING_PAUSE,
            false
                if problems.is_empty()
                    && self.senders_failed_at.is_none()
                    && statuses.iter().all(|one| one.problems.is_empty()) =>
            {
                FULL_READ_INTERVAL
            }
            false => RETRY_PAUSE,
        };
        self.config.statuses.set(statuses, problems);
        pause
    }

    /// Updates the UDP rules. Returns a problem only if the error persists, because a stopping container's namespace
    /// disappears before its event arrives.
    async fn allow_datagrams(&mut self, containers: &[Container], now: Duration) -> Option<String> {
        let senders = self.config.senders.borrow_and_update().clone();
        let since = self.senders_failed_at.take().unwrap_or(now);
        let error = self
            .protection
            .allow_datagrams(containers, &senders)
            .await
            .err()?;
        self.senders_failed_at = Some(since);
        (now >= since + STARTING_MAX)
            .then(|| format!("the rules for UDP are not up to date: {error}"))
    }

    /// Registers the planned instances and then removes stale registrations. In this order, a stopped container's
    /// address routes to its replacement without a gap.
    async fn register(
        &mut self,
        planned: &mut [(&Container, &RunningContainer, PlannedContainer)],
    ) {
        let mut before = std::mem::take(&mut self.registered);
        for (.., one) in planned {
            for definition in &one.instances {
                let id = &definition.service.id;
                let registered = if self.registered.contains_key(id) {
                    Err(format!("another container has the instance id {id}"))
                } else {
                    self.register_one(definition, before.remove(id)).await
                };
                match registered {
                    Ok(instance) => _ = self.registered.insert(id.clone(), instance),
                    Err(why) => {
                        one.refusal = Some(why);
                        one.capture = None;
                    }
                }
            }
        }
        remove_registrations(&self.config.local, |id| !self.registered.contains_key(id)).await;
    }

    async fn register_one(
        &self,
        definition: &ServiceDefinition,
        was: Option<RegisteredInstance>,
    ) -> Result<RegisteredInstance, String> {
        let local = &self.config.local;
        let id = &definition.service.id;
        let existing = local.registration(id);
        let is_complete = existing
            .as_ref()
            .is_some_and(|local| local.container == definition.container)
            && definition.sidecar.iter().all(|sidecar| {
                local
                    .registration(&sidecar.service.id)
                    .is_some_and(|local| local.container.is_some())
            });
        Ok(
            match was.filter(|was| is_complete && was.definition == *definition) {
                Some(same) => same,
                None => {
                    let namespace =
                        |origin: &Option<Arc<weft_config::definition::ContainerOrigin>>| {
                            Some(origin.as_ref()?.network.as_ref()?.namespace.clone())
                        };
                    match existing {
                        Some(other) if other.container.is_none() => {
                            return Err(format!("another registration has the id {id}"));
                        }
                        // Deregister first, because the checks still run in the old network namespace and the sidecar
                        // may need to be removed.
                        Some(old)
                            if namespace(&old.container) != namespace(&definition.container) =>
                        {
                            local
                                .deregister_service(id)
                                .await
                                .map_err(|why| why.to_string())?
                        }
                        _ => {}
                    }
                    let options = RegisterOptions {
                        replace_existing_checks: true,
                        source: RegistrationSource::Api,
                    };
                    local
                        .register_service(definition.clone(), options)
                        .await
                        .map_err(|why| why.to_string())?;
                    local.rerun_critical_checks(id);
                    RegisteredInstance {
                        definition: definition.clone(),
                        since: self.config.clock.monotonic(),
                        health: None,
                    }
                }
            },
        )
    }

    /// Reports the health of a container's instances. A mesh instance is not healthy until its traffic is captured.
    async fn report_health(
        &mut self,
        state: &RunningContainer,
        planned: &PlannedContainer,
        now: Duration,
    ) {
        let mut health = state.health(planned.requests_mesh);
        let mut confirmed_at = self.read_at.unwrap_or_default();
        // With `live-restore`, the container keeps running without the engine, so keep it available to callers.
        if self.engine_error.is_some() && health.0 != CheckStatus::Critical && planned.requests_mesh
        {
            health = (
                CheckStatus::Warning,
                "the container engine does not respond".to_owned(),
            );
            confirmed_at =
                Duration::from_secs(now.as_secs().next_multiple_of(FULL_READ_INTERVAL.as_secs()));
        }
        match state
            .namespace
            .as_ref()
            .and_then(|namespace| self.protection.state(namespace))
            .filter(|_| health.0 != CheckStatus::Critical)
        {
            None | Some((ProtectionState::Captured(_), _)) => {}
            // Leave the status unchanged for now. A new instance is already critical, and an instance inherited from a
            // previous agent process is probably captured.
            Some((_, since)) if now < *since + STARTING_MAX => return,
            Some(_) => {
                health = (
                    CheckStatus::Critical,
                    "the container is not captured; weft containers shows why".to_owned(),
                )
            }
        }
        let report = Some((health.clone(), confirmed_at));
        for service in planned
            .instances
            .iter()
            .map(|definition| &definition.service)
        {
            let Some(instance) = self
                .registered
                .get_mut(&service.id)
                .filter(|instance| instance.health != report)
            else {
                continue;
            };
            // If the update fails, the next pass retries it.
            if self
                .config
                .local
                .update_ttl(&health_check_id(service), health.0, &health.1)
                .await
                .is_ok()
            {
                instance.health.clone_from(&report);
            }
        }
    }

    async fn cause_of_wait(&self, planned: &PlannedContainer) -> String {
        let Some(key) = planned
            .instances
            .first()
            .map(|instance| &instance.service.name)
        else {
            return "waiting for the servers to confirm that its name is available".to_owned();
        };
        // Use a timeout, because this request hangs while the servers are unreachable and must not delay other
        // containers.
        let service = ServiceName::parse(key);
        let checking = self.config.api.is_denied("write", service);
        if tokio::time::timeout(PERMISSION_TIMEOUT, checking).await == Ok(true) {
            let reading = OwnToken::read(&*self.config.api);
            let token = tokio::time::timeout(PERMISSION_TIMEOUT, reading).await;
            return token.unwrap_or_default().registration_problem(service);
        }
        "its proxy does not listen; weft proxy status shows why".to_owned()
    }

    /// Builds a container's status. Returns `None` if the container requests neither a registration nor the mesh.
    async fn status(
        &self,
        container: &Container,
        running: &RunningContainer,
        planned: &PlannedContainer,
        now: Duration,
    ) -> Option<ContainerStatus> {
        let mut problems: Vec<_> = planned
            .refusal
            .iter()
            .chain(&planned.warnings)
            .cloned()
            .collect();
        let protection = planned
            .namespace
            .as_ref()
            .and_then(|namespace| self.protection.state(namespace));
        let state = match protection {
            Some((ProtectionState::Captured(_), _)) => "captured",
            Some((ProtectionState::Held, _)) => "starting",
            Some((ProtectionState::Closed, _)) if planned.capture.is_none() => "closed",
            Some((ProtectionState::Closed, since)) if now < *since + STARTING_MAX => "starting",
            Some((ProtectionState::Closed, _)) => {
                problems.push(self.cause_of_wait(planned).await);
                "closed"
            }
            Some((ProtectionState::Unknown(why), _)) => {
                problems.push(why.clone());
                "unprotected"
            }
            None if planned.requests_mesh => "unprotected",
            None if planned.refusal.is_some() => "refused",
            None if planned.instances.is_empty() => return None,
            None => "registered",
        };
        for definition in &planned.instances {
            let is_new = self
                .registered
                .get(&definition.service.id)
                .is_none_or(|one| now < one.since + STARTING_MAX);
            if is_new
                || running
                    .ports
                    .keys()
                    .any(|port| u32::from(*port) == definition.service.port)
            {
                continue;
            }
            let check = self.config.local.check(&port_check_id(&definition.service));
            let failed = check.filter(|check| check.record.output.contains("refused"));
            problems.extend(failed.map(|_| {
                format!(
                    "nothing listens at its port {}; the image exposes {:?}",
                    definition.service.port,
                    running.ports.keys()
                )
            }));
        }
        problems.dedup();
        Some(ContainerStatus {
            id: container.id.clone(),
            name: container.name.clone(),
            services: planned
                .instances
                .iter()
                .map(|definition| definition.service.name.clone())
                .collect(),
            declared_service: planned.declared_service.clone(),
            state,
            problems,
        })
    }
}

/// Refreshes a container's runtime state if it is stale. If inspection fails, keeps the previous state `was`, so that
/// other containers are not blocked.
async fn read_container(
    engine: &dyn ContainerSource,
    mut container: Container,
    was: Option<RunningContainer>,
    is_stale: bool,
) -> Container {
    let mut running = was.clone();
    if is_stale {
        match engine.inspect(&container.id).await {
            Ok(inspected) => running = inspected,
            Err(error) => {
                tracing::warn!(reason = "container.inspect", container.name = %container.name, %error, "cannot inspect a container")
            }
        }
    }
    if let Some(state) = running
        .as_mut()
        .filter(|_| is_stale && requests_mesh(&container.labels))
    {
        state.resolver = match (
            was.filter(|was| was.namespace == state.namespace && was.resolver.is_some()),
            &state.namespace,
        ) {
            (Some(was), _) => was.resolver,
            (None, Some(namespace)) => engine.resolver(&container, namespace).await,
            (None, None) => None,
        };
    }
    container.running = running;
    container
}

/// Deregisters every container instance for which `should_remove` returns `true`, given the instance ID.
pub async fn remove_registrations(local: &LocalState, should_remove: impl Fn(&str) -> bool) {
    for (id, _) in local
        .services()
        .into_iter()
        .filter(|(id, one)| one.container.is_some() && !one.is_sidecar && should_remove(id))
    {
        if let Err(error) = local.deregister_service(&id).await {
            tracing::warn!(reason = "container.deregister", service.id = %id, %error, "cannot deregister the instance of a container");
        }
    }
}

/// Returns the message of the innermost error source, because the engine client's top-level error names only the failed
/// step.
fn with_cause(error: &(dyn std::error::Error + 'static)) -> String {
    std::iter::successors(Some(error), |error| error.source())
        .last()
        .unwrap_or(error)
        .to_string()
}
