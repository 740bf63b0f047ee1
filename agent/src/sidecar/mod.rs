//! weft's proxy in the place of Envoy, as the sidecar task of a Nomad job (ADR 53).
//!
//! Owns: the start and the stop of the process. Never: calls the HTTP API: the bootstrap file and the agent's gRPC port are
//! all that it has.

mod agent_link;
mod bootstrap;
mod running;
mod status_ports;

use std::num::NonZeroUsize;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context as _;
use tokio::net::TcpListener;
use tokio::sync::mpsc;
use tokio::time::MissedTickBehavior;
use weft_base::platform::{Signal, SignalListener};
use weft_proto::clock::Clock;
use weft_proxy::data_plane::DataPlane;
use weft_proxy::observe::access_log::line_queue::LineQueue;

use self::agent_link::AgentLink;
use self::bootstrap::{AgentSocket, SidecarBootstrap};
use self::running::RunningSidecar;
use self::status_ports::SidecarStatus;

/// Interval at which counts are reported.
const REPORT_INTERVAL: Duration = Duration::from_secs(1);
/// Plans that wait to be applied.
const EVENTS_WAITING_MAX: usize = 4;

/// The command line of a sidecar task.
#[derive(Debug, PartialEq, Eq)]
pub struct SidecarOptions {
    /// Envoy's bootstrap file.
    pub bootstrap: PathBuf,
    /// The directory from which a relative path of the agent's socket starts, if not the working directory.
    pub task_dir: Option<PathBuf>,
    pub threads: NonZeroUsize,
    /// How long open connections may go on after a stop signal.
    pub drain_time: Duration,
}

/// Runs the proxy until a stop signal. Blocks.
///
/// Errors: the bootstrap file is not usable, or one of its ports is not free.
pub fn run(options: &SidecarOptions, clock: Arc<dyn Clock>) -> anyhow::Result<()> {
    let path = options.bootstrap.display();
    let text = std::fs::read_to_string(&options.bootstrap)
        .with_context(|| format!("cannot read {path}"))?;
    let invalid = || format!("{path} is not a file from `weft connect envoy -bootstrap`");
    let bootstrap = SidecarBootstrap::parse(&text).with_context(invalid)?;
    if let (AgentSocket::Unix(socket), Some(directory)) = (&bootstrap.agent, &options.task_dir) {
        reach_from(directory, socket)?;
    }
    let link = AgentLink::new(&bootstrap).with_context(invalid)?;
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()?;
    let ended = runtime.block_on(serve(options, bootstrap, link, clock));
    // A probe may still run.
    runtime.shutdown_background();
    ended
}

/// Changes to `directory` if a relative path starts there. The whole path could be too long for a socket.
fn reach_from(directory: &Path, socket: &Path) -> anyhow::Result<()> {
    if socket.is_absolute() || socket.parent().is_some_and(Path::exists) {
        return Ok(());
    }
    std::env::set_current_dir(directory)
        .with_context(|| format!("cannot change to {}", directory.display()))
}

async fn serve(
    options: &SidecarOptions,
    bootstrap: SidecarBootstrap,
    link: AgentLink,
    clock: Arc<dyn Clock>,
) -> anyhow::Result<()> {
    let mut interrupt = SignalListener::new(Signal::INT)?;
    let mut terminate = SignalListener::new(Signal::TERM)?;
    let status = Arc::new(SidecarStatus::new(&bootstrap.labels));
    for (address, paths) in bootstrap.status_ports {
        let listener = TcpListener::bind(address).await;
        let listener = listener
            .with_context(|| format!("cannot listen at {address} for {}", paths.join(", ")))?;
        tokio::spawn(status.clone().serve(listener, paths));
    }
    tracing::info!(proxy.id = %bootstrap.proxy_id, version = env!("CARGO_PKG_VERSION"), "weft's proxy starts as a sidecar task");
    let (sender, mut events) = mpsc::channel(EVENTS_WAITING_MAX);
    tokio::spawn(link.follow(sender));
    let lines = Arc::<LineQueue>::default();
    // The process ids of containers are all alike.
    let (seed, _) = uuid::Uuid::parse_str(&weft_proto::ids::new_uuid())?.as_u64_pair();
    let plane = DataPlane::new(clock.clone(), seed)
        .with_threads(options.threads)
        .with_line_queue(lines.clone());
    let mut sidecar = RunningSidecar::new(bootstrap.proxy_id, plane, status, clock);
    let mut ticks = tokio::time::interval(REPORT_INTERVAL);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        tokio::select! {
            Some(event) = events.recv() => sidecar.receive(event).await,
            batch = lines.next() => sidecar.take_lines(batch),
            _ = ticks.tick() => sidecar.tick().await,
            _ = interrupt.recv() => break,
            _ = terminate.recv() => break,
        }
    }
    tracing::info!("the proxy stops");
    sidecar.take_lines(lines.take());
    sidecar.tick().await;
    sidecar.plane.drain(options.drain_time).await;
    Ok(())
}
