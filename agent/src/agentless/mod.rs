//! The agentless sidecar (`weft sidecar`): a client agent for one service, without gossip, HTTP API or data directory
//! (ADR 77).
//!
//! This module orders the start and the shutdown. A lease replaces gossip: the servers keep the sidecar's node for as
//! long as the sidecar renews the lease.

mod components;
mod definition;
mod ecs;
mod lease;
mod login;
mod servers;
mod settings;
mod status;
mod variables;

use std::ffi::OsString;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context as _;
use weft_base::Backoff;
use weft_base::platform;
use weft_base::platform::{Signal, SignalListener};
use weft_cluster::sidecar_node;
use weft_discovery::{DiscoveryContext, EcsTask};
use weft_proto::clock::{Clock, SystemClock};
use weft_server::sidecar_protocol::node_id;

use self::components::{SidecarBase, SidecarComponents};
use self::definition::{ECS_CHECK, service_definition};
use self::ecs::WatchedContainers;
use self::lease::SidecarLease;
use self::login::cloud_failure;
use self::servers::{RequestFailure, ServerLink};
use self::settings::SidecarSettings;
use self::status::{ReadyProxy, SidecarHealth};
use self::variables::SidecarVariables;

const START_BACKOFF: Backoff = Backoff::new(Duration::from_millis(100), Duration::from_secs(2));
const READY_POLL_INTERVAL: Duration = Duration::from_millis(25);
/// Timeout for deregistering and logging out. The lease covers a failure.
const RELEASE_TIMEOUT: Duration = Duration::from_secs(4);

/// The reason that a sidecar did not start. The sidecar has removed what it had registered.
#[derive(Debug, thiserror::Error)]
pub enum SidecarError {
    /// One message for each invalid or unknown variable.
    #[error("{}", .0.join("\n"))]
    Settings(Vec<String>),
    /// The credential or the request was rejected, so a restart does not help.
    #[error("cannot {step}: {cause}")]
    Refused { step: &'static str, cause: String },
    /// The step did not succeed in time. A restart may help.
    #[error("cannot {step} within WEFT_SIDECAR_START_TIMEOUT: {cause}")]
    TimedOut { step: &'static str, cause: String },
    /// A local failure, such as a port that is in use.
    #[error("{0:#}")]
    Local(#[from] anyhow::Error),
}

/// Runs a sidecar with the variables in `environment`, blocking until it has stopped after a signal.
pub fn run(
    environment: impl IntoIterator<Item = (OsString, OsString)>,
) -> Result<(), SidecarError> {
    let settings = SidecarSettings::read(environment).map_err(SidecarError::Settings)?;
    login::check_file(&settings.credential)
        .map_err(|problem| SidecarError::Settings(vec![problem.to_string()]))?;
    let clock: Arc<dyn Clock> = Arc::new(SystemClock::new());
    crate::logging::start(&settings.log, clock.clone())?;
    // One thread suffices, because the proxy carries the traffic on a thread of its own.
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .context("cannot start the runtime")?;
    let cloud = crate::cloud_join::real_context(clock);
    let ended = runtime.block_on(Box::pin(serve(&settings, &cloud)));
    // Do not wait for blocking tasks, because a name lookup or a probe may still be running.
    runtime.shutdown_background();
    ended
}

/// Returns the address at which a local program reaches the status port of the sidecar with these variables.
pub fn status_address(
    environment: impl IntoIterator<Item = (OsString, OsString)>,
) -> Result<SocketAddr, SidecarError> {
    let own = environment.into_iter();
    let mut variables =
        SidecarVariables::new(own.filter(|(name, _)| name == "WEFT_SIDECAR_STATUS_ADDRESS"));
    let address = settings::status_address(&mut variables);
    if address.is_none() {
        variables.problem("STATUS_ADDRESS", "is off, so the sidecar cannot be queried");
    }
    match (address, variables.finish()) {
        (Some(mut address), problems) if problems.is_empty() => {
            if address.ip().is_unspecified() {
                address.set_ip(Ipv4Addr::LOCALHOST.into());
            }
            Ok(address)
        }
        (_, problems) => Err(SidecarError::Settings(problems)),
    }
}

async fn serve(settings: &SidecarSettings, cloud: &DiscoveryContext) -> Result<(), SidecarError> {
    let mut signals = StopSignals::listen().context("cannot listen for signals")?;
    let health = SidecarHealth::new();
    if let Some(address) = settings.status {
        let listener = platform::listen_tcp(address);
        let listener = listener
            .with_context(|| format!("WEFT_SIDECAR_STATUS_ADDRESS: cannot listen on {address}"))?;
        tokio::spawn(health.clone().serve(listener));
    }
    let start = SidecarStart {
        settings,
        cloud,
        health,
        deadline: cloud.clock.monotonic() + settings.start_timeout,
    };
    let identity = tokio::select! {
        identity = start.identify() => identity?,
        () = signals.next() => return Ok(()),
    };
    let link = identity.link.clone();
    let node = identity.node.clone();
    let mut lease = SidecarLease::new(settings, link, node, cloud, start.health.clone());
    let mut components = None;
    let ended = start.serve(&identity, &mut lease, &mut components, &mut signals);
    let ended = ended.await;
    let release = async {
        if tokio::time::timeout(RELEASE_TIMEOUT, lease.release())
            .await
            .is_err()
        {
            tracing::warn!(
                reason = "sidecar.release",
                "no server responds; the servers remove this sidecar when its lease expires"
            );
        }
    };
    match components {
        Some(components) => components.stop(release).await,
        None => release.await,
    }
    ended
}

/// The steps of a sidecar's start.
struct SidecarStart<'a> {
    settings: &'a SidecarSettings,
    cloud: &'a DiscoveryContext,
    health: Arc<SidecarHealth>,
    /// Monotonic time after which a failed step is not retried.
    deadline: Duration,
}

/// The facts that a sidecar determines before it contacts a server.
struct SidecarIdentity {
    link: ServerLink,
    node: weft_proto::v1::Node,
    address: IpAddr,
    seed: u64,
    /// The task and the sidecar's container, if the sidecar runs on ECS.
    ecs: Option<(EcsTask, String)>,
}

impl SidecarStart<'_> {
    async fn identify(&self) -> Result<SidecarIdentity, SidecarError> {
        let Self {
            settings, cloud, ..
        } = self;
        let secret = weft_proto::ids::new_uuid();
        let id = node_id(&secret);
        let seed = uuid::Uuid::parse_str(&id).map_or(0, |id| id.as_u64_pair().1);
        let service = settings.service.qualified_name();
        let name = sidecar_node::name(&id, &service);
        let link = ServerLink::new(settings, &name, secret, seed, cloud.clock.clone());
        let link = link.context("WEFT_SIDECAR_CA_CERT or WEFT_SIDECAR_CA_FILE")?;
        let read_task = async || {
            let task = weft_discovery::ecs_task(cloud)
                .await
                .map_err(cloud_failure)?;
            let own = weft_discovery::ecs_container_name(cloud).await;
            Ok(task.zip(own.map_err(cloud_failure)?))
        };
        let ecs = self.retry("read the ECS task", read_task).await?;
        if ecs.is_none() && !settings.ecs_containers.is_empty() {
            let text = "WEFT_SIDECAR_ECS_CONTAINERS has no effect, because ECS_CONTAINER_METADATA_URI_V4 is not set";
            return Err(SidecarError::Settings(vec![text.to_owned()]));
        }
        let server = self.retry("find the servers", async || link.resolve().await);
        let server = server.await?;
        tokio::spawn(link.clone().follow_names());
        let address = match settings
            .address
            .or(ecs.as_ref().and_then(|(task, _)| task.address))
        {
            Some(address) => address,
            None => servers::local_address(server).with_context(|| {
                format!("set WEFT_SIDECAR_ADDRESS, because there is no route to {server}")
            })?,
        };
        let node = sidecar_node::record(&id, &service, &address.to_string(), &settings.datacenter);
        tracing::info!(version = env!("CARGO_PKG_VERSION"), node.name = %node.name, service.name = %service, advertise.addr = %address, "weft sidecar starts");
        Ok(SidecarIdentity {
            link,
            node,
            address,
            seed,
            ecs,
        })
    }

    /// Acquires the lease, starts the components and serves until the drain after a signal has ended. The components
    /// are stored in `started`, so that the caller also stops them after a failure.
    async fn serve(
        &self,
        identity: &SidecarIdentity,
        lease: &mut SidecarLease<'_>,
        started: &mut Option<SidecarComponents>,
        signals: &mut StopSignals,
    ) -> Result<(), SidecarError> {
        let task = identity.ecs.as_ref().map(|(task, _)| task.id.as_str());
        let definition = service_definition(&self.settings.service, &identity.node.name, task);
        let definition = definition.context("the variables do not describe a valid service")?;
        let ecs_check = definition
            .checks
            .iter()
            .find(|check| check.name == ECS_CHECK);
        let ecs_check = ecs_check.map(|check| check.id.clone());
        let acquiring = async {
            self.retry("log in", async || lease.log_in().await).await?;
            self.retry("register", async || lease.renew().await).await
        };
        let policies = tokio::select! {
            acquired = acquiring => acquired?.policies,
            () = signals.next() => return Ok(()),
        };
        let base = SidecarBase {
            settings: self.settings,
            link: &identity.link,
            node: &identity.node,
            address: identity.address,
            policies,
            clock: &self.cloud.clock,
            seed: identity.seed,
        };
        let components = SidecarComponents::start(&base, definition, &self.health.registry);
        let components = &*started.insert(components.await?);
        let reporting_task = async {
            if let (Some(check), Some((_, own))) = (&ecs_check, &identity.ecs) {
                let watched = WatchedContainers {
                    own: own.clone(),
                    named: self.settings.ecs_containers.clone(),
                };
                watched.report(self.cloud, &components.local, check).await;
            }
        };
        let keeping = lease.keep(&components.local, &components.access, policies);
        tokio::select! {
            ended = self.until_drained(components, signals) => ended,
            // A lease is kept forever, so this branch does not complete.
            _ = futures::future::join(keeping, reporting_task) => Ok(()),
        }
    }

    async fn until_drained(
        &self,
        components: &SidecarComponents,
        signals: &mut StopSignals,
    ) -> Result<(), SidecarError> {
        tokio::select! {
            ready = self.until_ready(components) => {
                ready?;
                signals.next().await;
            }
            () = signals.next() => {}
        }
        tracing::info!("draining");
        tokio::select! {
            () = components.drain(self.settings) => {}
            () = signals.next() => tracing::warn!("a second signal ends the drain"),
        }
        Ok(())
    }

    async fn until_ready(&self, components: &SidecarComponents) -> Result<(), SidecarError> {
        while let Some(cause) = components.why_not_ready() {
            if self.cloud.clock.monotonic() >= self.deadline {
                let step = "start the proxy";
                return Err(SidecarError::TimedOut { step, cause });
            }
            tokio::time::sleep(READY_POLL_INTERVAL).await;
        }
        self.health.ready.get_or_init(|| ReadyProxy {
            id: components.proxy_id.clone(),
            local: components.local.clone(),
            mesh: components.mesh.clone(),
        });
        tracing::info!("the sidecar is ready");
        Ok(())
    }

    /// Repeats `attempt` until it succeeds, is refused, or fails after the deadline.
    async fn retry<T>(
        &self,
        step: &'static str,
        mut attempt: impl AsyncFnMut() -> Result<T, RequestFailure>,
    ) -> Result<T, SidecarError> {
        let mut backoff = START_BACKOFF;
        loop {
            match attempt().await {
                Ok(value) => return Ok(value),
                Err(RequestFailure::Refused(cause)) => {
                    return Err(SidecarError::Refused { step, cause });
                }
                Err(RequestFailure::Unavailable(cause)) => {
                    if self.cloud.clock.monotonic() >= self.deadline {
                        return Err(SidecarError::TimedOut { step, cause });
                    }
                    tracing::warn!(reason = "sidecar.starting", error = %cause, "cannot {step}; retrying");
                }
            }
            tokio::time::sleep(backoff.fail()).await;
        }
    }
}

/// The signals that stop a sidecar. They need handlers from the start, because PID 1 in a container ignores signals
/// without a handler.
struct StopSignals {
    interrupt: SignalListener,
    terminate: SignalListener,
}

impl StopSignals {
    fn listen() -> std::io::Result<Self> {
        Ok(Self {
            interrupt: SignalListener::new(Signal::INT)?,
            terminate: SignalListener::new(Signal::TERM)?,
        })
    }

    async fn next(&mut self) {
        tokio::select! {
            _ = self.interrupt.recv() => {}
            _ = self.terminate.recv() => {}
        }
    }
}
