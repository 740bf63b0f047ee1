//! Dedicated thread and runtime for gossip and health check probes.
//!
//! Gossip and health checks treat a late response as a failure. On the API runtime, thousands of requests may be queued
//! ahead of a response that has already arrived, so an overloaded agent would report healthy machines and services as
//! failed.
//!
//! This runtime must not serve requests or open connections to servers, because other tasks would share those
//! connections.

use std::io;
use std::sync::Arc;

use tokio::runtime::{Builder, Handle, Runtime};
use weft_gossip::{Gossip, GossipDriverConfig, GossipError};
use weft_proto::clock::Clock;

pub(crate) fn start() -> io::Result<Runtime> {
    Builder::new_multi_thread()
        .worker_threads(1)
        .thread_name("weft-health")
        .enable_all()
        .build()
}

/// Like [`Gossip::start`], but runs the gossip sockets and tasks on the `health` runtime.
pub(crate) async fn start_gossip(
    health: &Handle,
    config: GossipDriverConfig,
    clock: Arc<dyn Clock>,
) -> Result<Gossip, GossipError> {
    let started = health.spawn(Gossip::start(config, clock)).await;
    // The runtime outlives the agent, so the task cannot be cancelled.
    started.unwrap_or_else(|failed| std::panic::resume_unwind(failed.into_panic()))
}
