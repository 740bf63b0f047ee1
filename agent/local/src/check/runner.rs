//! Runs health checks, with one task per check.
//!
//! This module enforces intervals, timeouts and concurrency limits. Results are reported to the local state, which
//! applies thresholds and stores the status.

use std::sync::{Arc, Weak};
use std::time::Duration;

use tokio::runtime::Handle;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::task::AbortHandle;
use weft_base::platform::PlatformFeature;
use weft_capture::NetworkNamespace;
use weft_cluster::Backend;
use weft_config::definition::CheckStatus;
use weft_config::definition::{CheckDefinition, CheckKind, ContainerNetwork};
use weft_proto::clock::Clock;

use super::connector::CheckConnector;
use super::http_url::without_password;
use super::output::output_limit;
use super::registry::CheckRegistry;
use super::run_result::RunResult;
use super::{alias, docker, grpc, h2ping, http, os_service, script, tcp, udp, windows_service};
use crate::ids::ById;
use crate::metrics::LocalMetrics;

/// Maximum number of concurrent network checks. Additional checks wait for a permit.
const CONCURRENT_RUNS_MAX: usize = 1_024;
/// Maximum number of concurrent check processes. This limit is separate so that stuck scripts delay only other scripts.
const CONCURRENT_PROCESSES_MAX: usize = 64;

/// Agent-wide settings that apply to every check run.
pub(crate) struct CheckRunSettings {
    /// Maximum bytes of output kept per check (`check_output_max_size`).
    pub(crate) output_max: usize,
    /// Value of `DOCKER_HOST`. If empty, the engine's default socket is used.
    pub(crate) docker_host: String,
    pub(crate) connector: CheckConnector,
    pub(crate) clock: Arc<dyn Clock>,
    pub(crate) metrics: LocalMetrics,
}

/// The running check tasks.
pub(crate) struct CheckRunner {
    settings: Arc<CheckRunSettings>,
    /// Runtime for the check tasks, or `None` until checks are enabled.
    runtime: Option<Handle>,
    /// Dedicated runtime for polled checks. If `None`, they run on `runtime`.
    probe_runtime: Option<Handle>,
    /// Catalog access for alias checks that target other nodes.
    backend: Option<Arc<dyn Backend>>,
    permits: Arc<Semaphore>,
    process_permits: Arc<Semaphore>,
    tasks: ById<RunningCheck>,
    /// The tasks of tag checks, keyed by service ID.
    tag_tasks: ById<Vec<RunningCheck>>,
}

type RunningCheck = (Arc<CheckDefinition>, AbortHandle);

/// What the results of a check decide.
#[derive(Clone, Copy)]
enum CheckPurpose {
    Health,
    Tag,
}

impl CheckRunner {
    pub(crate) fn new(settings: CheckRunSettings) -> Self {
        Self {
            settings: Arc::new(settings),
            runtime: None,
            probe_runtime: None,
            backend: None,
            permits: Arc::new(Semaphore::new(CONCURRENT_RUNS_MAX)),
            process_permits: Arc::new(Semaphore::new(CONCURRENT_PROCESSES_MAX)),
            tasks: ById::default(),
            tag_tasks: ById::default(),
        }
    }

    /// Enables checks and sets the runtime that they are spawned on.
    pub(crate) fn enable(&mut self, runtime: Handle, backend: Option<Arc<dyn Backend>>) {
        self.runtime = Some(runtime);
        self.backend = backend;
    }

    /// Sets the runtime for polled checks. Affects only checks started afterwards.
    pub(crate) fn probe_on(&mut self, runtime: Handle) {
        self.probe_runtime = Some(runtime);
    }

    /// Returns `true` if a check with the same ID but a different definition is running.
    pub(crate) fn runs_other_definition(&self, check: &CheckDefinition) -> bool {
        let running = self.tasks.get(&check.id);
        running.is_some_and(|(running, _)| **running != *check)
    }

    /// Starts a task for `check`, unless a task with the same definition is already running. `offset` is the delay
    /// before the first run. `container` is the network of the service's container, which is needed because the
    /// container's ports are not reachable from outside.
    pub(crate) fn start<R: CheckRegistry>(
        &mut self,
        registry: &Arc<R>,
        check: &Arc<CheckDefinition>,
        offset: Duration,
        container: Option<&ContainerNetwork>,
    ) {
        if self
            .tasks
            .get(&check.id)
            .is_some_and(|(running, _)| running == check)
        {
            return;
        }
        self.stop(&check.id);
        if check.kind == CheckKind::Maintenance {
            return;
        }
        if let Some(task) = self.spawn(registry, check, CheckPurpose::Health, offset, container) {
            self.tasks.insert(&check.id, task);
        }
    }

    /// Replaces the tag checks of a service. Tasks of unchanged checks continue. New checks run immediately, because
    /// their tags are absent or outdated until the first result.
    pub(crate) fn set_tag_checks<'a, R: CheckRegistry>(
        &mut self,
        registry: &Arc<R>,
        service_id: &str,
        checks: impl Iterator<Item = &'a Arc<CheckDefinition>>,
        container: Option<&ContainerNetwork>,
    ) {
        let mut old = self.tag_tasks.remove(service_id).unwrap_or_default();
        let tasks =
            checks.filter_map(
                |check| match old.iter().position(|(running, _)| running == check) {
                    Some(at) => Some(old.swap_remove(at)),
                    None => self.spawn(
                        registry,
                        check,
                        CheckPurpose::Tag,
                        Duration::ZERO,
                        container,
                    ),
                },
            );
        let tasks: Vec<_> = tasks.collect();
        for (_, task) in old {
            task.abort();
        }
        if !tasks.is_empty() {
            self.tag_tasks.insert(service_id, tasks);
        }
    }

    /// Spawns the task of a check. Returns `None` if checks are not enabled.
    fn spawn<R: CheckRegistry>(
        &self,
        registry: &Arc<R>,
        check: &Arc<CheckDefinition>,
        purpose: CheckPurpose,
        offset: Duration,
        container: Option<&ContainerNetwork>,
    ) -> Option<RunningCheck> {
        let runtime = self.runtime.as_ref()?;
        let registry: Weak<R> = Arc::downgrade(registry);
        let task = CheckTask {
            registry,
            purpose,
            settings: Arc::clone(&self.settings),
            connector: CheckConnector {
                namespace: container.map(|network| {
                    Arc::new(NetworkNamespace::new(
                        network.helper.clone(),
                        network.namespace.clone(),
                    ))
                }),
                ..self.settings.connector.clone()
            },
            check: Arc::clone(check),
            backend: self.backend.clone(),
            permits: Arc::clone(if check.kind.starts_process() {
                &self.process_permits
            } else {
                &self.permits
            }),
        };
        // TTL and alias checks depend on API requests and catalog updates. They run on the main runtime, so that they
        // are delayed equally when it is overloaded.
        let probes = !matches!(check.kind, CheckKind::Ttl { .. } | CheckKind::Alias(_));
        let own = self.probe_runtime.as_ref().filter(|_| probes);
        let handle = own
            .unwrap_or(runtime)
            .spawn(task.run(offset))
            .abort_handle();
        Some((Arc::clone(check), handle))
    }

    pub(crate) fn stop(&mut self, id: &str) {
        if let Some((_, task)) = self.tasks.remove(id) {
            task.abort();
        }
    }

    pub(crate) fn stop_all(&mut self) {
        let of_tags = std::mem::take(&mut self.tag_tasks);
        for (_, task) in std::mem::take(&mut self.tasks)
            .values()
            .chain(of_tags.values().flatten())
        {
            task.abort();
        }
        self.runtime = None;
        self.backend = None;
    }
}

impl Drop for CheckRunner {
    fn drop(&mut self) {
        self.stop_all();
    }
}

struct CheckTask {
    registry: Weak<dyn CheckRegistry>,
    purpose: CheckPurpose,
    settings: Arc<CheckRunSettings>,
    connector: CheckConnector,
    check: Arc<CheckDefinition>,
    backend: Option<Arc<dyn Backend>>,
    permits: Arc<Semaphore>,
}

impl CheckTask {
    async fn run(self, offset: Duration) {
        match &self.check.kind {
            CheckKind::Ttl { .. } => self.watch_ttl().await,
            CheckKind::Alias(target) => {
                let target = target.clone();
                alias::mirror_target(self.registry, self.check, target, self.backend).await;
            }
            CheckKind::Maintenance => {}
            _ => self.poll(offset).await,
        }
    }

    /// Marks the check as critical when its TTL expires. Each update from the application extends the deadline.
    async fn watch_ttl(&self) {
        loop {
            let Some(registry) = self.registry.upgrade() else {
                return;
            };
            let Some(wait) = registry.expire_ttl(&self.check.id) else {
                return;
            };
            drop(registry);
            tokio::time::sleep(wait).await;
        }
    }

    async fn poll(&self, offset: Duration) {
        let clock = &self.settings.clock;
        tokio::time::sleep(offset).await;
        loop {
            let waits = self.settings.metrics.check_waits();
            // Cannot fail: the semaphore is never closed.
            let Ok(permit) = self.permits.clone().acquire_owned().await else {
                return;
            };
            drop(waits);
            let began = clock.monotonic();
            let result = self.run_once(permit).await;
            let Some(registry) = self.registry.upgrade() else {
                return;
            };
            let took = clock.monotonic().saturating_sub(began);
            match self.purpose {
                CheckPurpose::Health => registry.record_run(&self.check, &result, took),
                CheckPurpose::Tag => registry.record_tag_run(&self.check, &result),
            }
            drop(registry);
            tokio::time::sleep(self.check.kind.interval()).await;
        }
    }

    /// Runs the check once. `permit` is released when the run completes or, if the check spawns a process, when that
    /// process exits.
    async fn run_once(&self, permit: OwnedSemaphorePermit) -> RunResult {
        let limit = self.check.kind.time_limit();
        let output_max = output_limit(&self.check, self.settings.output_max);
        // These check types enforce their own timeout.
        match &self.check.kind {
            CheckKind::Script(check) => {
                return script::run(check, limit, output_max, permit).await;
            }
            CheckKind::Udp(check) => {
                let (status, output) = udp::run(check, limit, &self.settings.connector).await;
                return RunResult::of(status, output);
            }
            CheckKind::OsService(check) if PlatformFeature::WindowsServices.is_supported() => {
                return windows_service::run(check, limit, permit).await;
            }
            CheckKind::OsService(check) => {
                let program = os_service::SYSTEMCTL;
                return os_service::run(check, program, limit, output_max, permit).await;
            }
            _ => {}
        }
        match tokio::time::timeout(limit, self.run_network_check(output_max)).await {
            Ok((status, output)) => RunResult::of(status, output),
            Err(_) => RunResult::timed_out(self.timed_out(limit)),
        }
    }

    async fn run_network_check(&self, output_max: usize) -> (CheckStatus, String) {
        let connector = &self.connector;
        let docker_host = &self.settings.docker_host;
        match &self.check.kind {
            CheckKind::Http(check) => http::run(check, output_max, connector).await,
            CheckKind::Tcp(check) => tcp::run(check, connector).await,
            CheckKind::Grpc(check) => grpc::run(check, connector).await,
            CheckKind::H2Ping(check) => h2ping::run(check, connector).await,
            CheckKind::Docker(check) => docker::run(check, docker_host, output_max).await,
            CheckKind::Script(_)
            | CheckKind::Udp(_)
            | CheckKind::OsService(_)
            | CheckKind::Ttl { .. }
            | CheckKind::Alias(_)
            | CheckKind::Maintenance => unreachable!("handled by the callers"),
        }
    }

    fn timed_out(&self, limit: Duration) -> String {
        let limit = weft_proto::duration::format(limit);
        let late = format!("no answer within the timeout of {limit}");
        match &self.check.kind {
            CheckKind::Http(check) => {
                format!("Get {:?}: {late}", without_password(&check.url))
            }
            CheckKind::Tcp(check) => {
                format!("dial tcp {}: i/o timeout after {limit}", check.address)
            }
            CheckKind::Grpc(check) => format!("gRPC check {}: {late}", check.target),
            CheckKind::H2Ping(check) => format!("HTTP2 ping of {}: {late}", check.address),
            CheckKind::Docker(check) => format!("docker exec in {}: {late}", check.container),
            _ => late,
        }
    }
}
