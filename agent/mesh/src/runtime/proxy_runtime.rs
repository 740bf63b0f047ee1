//! A common interface for running the proxies, either on the agent's threads or in a separate process.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::Notify;
use weft_proto::clock::Clock;
use weft_proxy::data_plane::{DataPlane, SnapshotFault};
use weft_proxy::observe::access_log::line_queue::LineQueue;
use weft_proxy::observe::telemetry::ProxyMetrics;
use weft_proxy::plan::ProxySnapshot;
use weft_proxy::process::InheritedState;

use super::proxy_process::{ProxyProcess, ProxyProcessManager, SnapshotMetadata};
use crate::config::MeshConfig;
use crate::observe::metrics::ProxyProcessMetrics;
use crate::runtime::proxy_process::ProcessConfig;

/// Drain timeout for open connections when in-process proxies stop.
const IN_PROCESS_DRAIN_TIMEOUT: Duration = Duration::from_secs(5);

/// The runtime of this node's proxies.
pub(crate) enum ProxyRuntime {
    InProcess(Box<DataPlane>),
    SeparateProcess(Box<ProxyProcessManager>),
}

impl ProxyRuntime {
    /// Reconnects to a process left running by a previous agent, and returns the snapshot that it is running.
    pub(crate) async fn reconnect(&mut self) -> Option<InheritedState> {
        match self {
            Self::InProcess(_) => None,
            Self::SeparateProcess(separate) => separate.reconnect().await,
        }
    }

    /// Applies a snapshot. Returns the parts that could not be applied.
    pub(crate) async fn apply(
        &mut self,
        snapshot: &ProxySnapshot,
        metadata: SnapshotMetadata,
    ) -> Vec<SnapshotFault> {
        match self {
            Self::InProcess(plane) => plane.apply(snapshot).await,
            Self::SeparateProcess(separate) => separate.apply(snapshot, metadata).await,
        }
    }

    /// Returns `true` if the connection to the process was lost, so that the full snapshot must be sent again.
    pub(crate) fn is_lost(&mut self) -> bool {
        match self {
            Self::InProcess(_) => false,
            Self::SeparateProcess(separate) => {
                separate.reap();
                separate.is_lost()
            }
        }
    }

    /// Returns the cumulative telemetry since the proxies started, or `None` if it is currently unavailable.
    pub(crate) async fn telemetry(&mut self) -> Option<ProxyMetrics> {
        match self {
            Self::InProcess(plane) => Some(plane.metrics().await),
            Self::SeparateProcess(separate) => separate.telemetry().await,
        }
    }

    pub(crate) fn process(&self) -> Option<ProxyProcess> {
        match self {
            Self::InProcess(_) => None,
            Self::SeparateProcess(separate) => separate.process(),
        }
    }

    /// Stops in-process proxies. A separate process is only stopped if `is_permanent` is true.
    pub(crate) async fn stop(self, is_permanent: bool) {
        match self {
            Self::InProcess(plane) => plane.drain(IN_PROCESS_DRAIN_TIMEOUT).await,
            Self::SeparateProcess(mut separate) if is_permanent => separate.end().await,
            Self::SeparateProcess(_) => {}
        }
    }
}

/// Creates the proxy runtime, which uses either a separate process or threads of this agent.
pub(crate) async fn start_runtime(
    metrics: &ProxyProcessMetrics,
    records: &Arc<LineQueue>,
    config: &MeshConfig,
    clock: &Arc<dyn Clock>,
    woken: &Arc<Notify>,
) -> ProxyRuntime {
    let manager = |process: &ProcessConfig| {
        ProxyProcessManager::new(
            process.clone(),
            clock.clone(),
            woken.clone(),
            metrics.clone(),
            records.clone(),
        )
    };
    if let Some(process) = &config.process {
        return ProxyRuntime::SeparateProcess(Box::new(manager(process)));
    }
    if let Some(process) = &config.previous_process {
        // Stop the previous process, because it would still occupy the ports.
        manager(process).end().await;
    }
    let mut plane = DataPlane::new(clock.clone(), config.seed);
    if let Some(threads) = config.threads {
        plane = plane.with_threads(threads);
    }
    ProxyRuntime::InProcess(Box::new(plane.with_line_queue(records.clone())))
}
