//! The thread that runs gossip and the probes of health checks.
//!
//! Both take a missing response for a failure. On the runtime that serves the API, thousands of requests may be ahead of
//! a response that has arrived, and an overloaded agent would report healthy machines and services as failed.
//!
//! Owns: the thread and its runtime.
//! Never: answers a request, or connects to a server: other tasks would share that connection.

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

/// Like [`Gossip::start`], with its sockets and tasks on the runtime `health`.
pub(crate) async fn start_gossip(
    health: &Handle,
    config: GossipDriverConfig,
    clock: Arc<dyn Clock>,
) -> Result<Gossip, GossipError> {
    let started = health.spawn(Gossip::start(config, clock)).await;
    // The runtime outlives the agent, so the task cannot be cancelled.
    started.unwrap_or_else(|failed| std::panic::resume_unwind(failed.into_panic()))
}
