//! Where the proxies run: on threads of the agent, or in a separate process.
//!
//! Owns: the common interface to both. Never: compiles snapshots.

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

/// How long open connections may go on when proxies inside the agent stop.
const DRAIN_HERE: Duration = Duration::from_secs(5);

/// The runtime of this node's proxies.
pub(crate) enum ProxyRuntime {
    InProcess(Box<DataPlane>),
    SeparateProcess(Box<ProxyProcessManager>),
}

impl ProxyRuntime {
    /// The snapshot that a process left by an earlier agent still runs with.
    pub(crate) async fn reconnect(&mut self) -> Option<InheritedState> {
        match self {
            Self::InProcess(_) => None,
            Self::SeparateProcess(apart) => apart.reconnect().await,
        }
    }

    /// Applies a snapshot. Returns the parts that could not be applied.
    pub(crate) async fn apply(
        &mut self,
        snapshot: &ProxySnapshot,
        beside: SnapshotMetadata,
    ) -> Vec<SnapshotFault> {
        match self {
            Self::InProcess(plane) => plane.apply(snapshot).await,
            Self::SeparateProcess(apart) => apart.apply(snapshot, beside).await,
        }
    }

    /// Whether the process is gone and needs the whole snapshot again.
    pub(crate) fn is_lost(&mut self) -> bool {
        match self {
            Self::InProcess(_) => false,
            Self::SeparateProcess(apart) => {
                apart.reap();
                apart.is_lost()
            }
        }
    }

    /// Telemetry since the proxies started; `None` if it cannot be fetched now.
    pub(crate) async fn telemetry(&mut self) -> Option<ProxyMetrics> {
        match self {
            Self::InProcess(plane) => Some(plane.counted().await),
            Self::SeparateProcess(apart) => apart.telemetry().await,
        }
    }

    pub(crate) fn process(&self) -> Option<ProxyProcess> {
        match self {
            Self::InProcess(_) => None,
            Self::SeparateProcess(apart) => apart.process(),
        }
    }

    /// Stops in-process proxies. A separate process keeps running unless `for_good`.
    pub(crate) async fn stop(self, for_good: bool) {
        match self {
            Self::InProcess(plane) => plane.drain(DRAIN_HERE).await,
            Self::SeparateProcess(mut apart) if for_good => apart.end().await,
            Self::SeparateProcess(_) => {}
        }
    }
}

/// Prepares the runtime of the proxies: a separate process, or threads of this agent.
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
        // That process would still occupy the ports.
        manager(process).end().await;
    }
    let plane = DataPlane::new(clock.clone(), config.seed);
    ProxyRuntime::InProcess(Box::new(plane.with_line_queue(records.clone())))
}
