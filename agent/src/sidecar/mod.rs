//! Runs weft's proxy as the sidecar task of a Nomad job, in place of Envoy (ADR 53).
//!
//! This module starts and stops the process. The sidecar uses only the bootstrap file and the agent's gRPC port, never
//! the HTTP API.

mod agent_link;
mod bootstrap;
mod running;
mod status_ports;

use std::num::NonZeroUsize;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context as _;
use tokio::sync::mpsc;
use tokio::time::MissedTickBehavior;
use weft_base::platform;
use weft_base::platform::{Signal, SignalListener};
use weft_proto::clock::Clock;
use weft_proxy::data_plane::DataPlane;
use weft_proxy::observe::access_log::line_queue::LineQueue;

use self::agent_link::AgentLink;
use self::bootstrap::{AgentSocket, SidecarBootstrap};
use self::running::RunningSidecar;
use self::status_ports::SidecarStatus;

/// Interval at which traffic counters are reported.
const REPORT_INTERVAL: Duration = Duration::from_secs(1);
/// Maximum number of queued agent events, such as plans waiting to be applied.
const EVENTS_WAITING_MAX: usize = 4;

/// Command-line options of a sidecar task.
#[derive(Debug, PartialEq, Eq)]
pub struct SidecarOptions {
    /// Envoy's bootstrap file.
    pub bootstrap: PathBuf,
    /// Base directory for a relative agent socket path, if different from the working directory.
    pub task_dir: Option<PathBuf>,
    pub threads: NonZeroUsize,
    /// Time allowed for open connections to drain after a stop signal.
    pub drain_time: Duration,
}

/// Runs the proxy, blocking until a stop signal is received.
///
/// Returns an error if the bootstrap file is invalid or a port that it lists is in use.
pub fn run(options: &SidecarOptions, clock: Arc<dyn Clock>) -> anyhow::Result<()> {
    let path = options.bootstrap.display();
    let text = std::fs::read_to_string(&options.bootstrap)
        .with_context(|| format!("cannot read {path}"))?;
    let invalid = || format!("{path} is not a file from `weft connect envoy -bootstrap`");
    let bootstrap = SidecarBootstrap::parse(&text).with_context(invalid)?;
    if let (AgentSocket::Unix(socket), Some(directory)) = (&bootstrap.agent, &options.task_dir) {
        change_dir_for_socket(directory, socket)?;
    }
    let link = AgentLink::new(&bootstrap).with_context(invalid)?;
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()?;
    let ended = runtime.block_on(serve(options, bootstrap, link, clock));
    // Do not wait for blocking tasks, because a probe may still be running.
    runtime.shutdown_background();
    ended
}

/// Changes the working directory to `directory` if needed to resolve a relative socket path. The absolute path could
/// exceed the length limit for Unix sockets.
fn change_dir_for_socket(directory: &Path, socket: &Path) -> anyhow::Result<()> {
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
        let listener = platform::listen_tcp(address);
        let listener = listener
            .with_context(|| format!("cannot listen at {address} for {}", paths.join(", ")))?;
        tokio::spawn(status.clone().serve(listener, paths));
    }
    tracing::info!(proxy.id = %bootstrap.proxy_id, version = env!("CARGO_PKG_VERSION"), "weft's proxy starts as a sidecar task");
    let (sender, mut events) = mpsc::channel(EVENTS_WAITING_MAX);
    tokio::spawn(link.follow(sender));
    let lines = Arc::<LineQueue>::default();
    // Seed from a random UUID, because process IDs are often identical across containers.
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
