//! Emits the log lines that test runners wait for when they start a server.
//!
//! The messages `cluster leadership acquired`, `New leader elected` and `Synced node info` match Consul's text exactly.
//! This module only observes elections and node registration.

use std::sync::Arc;

use tokio_util::sync::CancellationToken;
use weft_catalog::{ReadTrace, TopicSet};
use weft_raft::{RaftId, RaftNodeStatus, RaftRole};
use weft_server::{ReadFailure, Server};

/// Logs each new leader until `stop` is cancelled. Must be started after the HTTP API is listening, because programs
/// call the API as soon as they see these lines.
pub(crate) async fn log_leaders(server: Server, stop: CancellationToken) {
    tokio::select! {
        () = stop.cancelled() => {}
        () = log_each_leader(&server) => {}
    }
}

async fn log_each_leader(server: &Server) {
    let mut status = server.watch_status();
    let mut logged = None;
    loop {
        let is_new = |status: &Arc<RaftNodeStatus>| {
            let election = ElectionResult::of(status);
            election.is_some() && election != logged
        };
        if status.wait_for(is_new).await.is_err() {
            return;
        }
        // Wait until the new leader can commit; before that, a caller's request would fail.
        match server.barrier().await {
            Ok(_) => {}
            Err(ReadFailure::Stopped(_)) => return,
            Err(_) => continue,
        }
        let election = ElectionResult::of(&status.borrow());
        let Some(ElectionResult {
            name,
            is_local_leader,
            ..
        }) = &election
        else {
            continue;
        };
        if election == logged {
            continue;
        }
        if *is_local_leader {
            tracing::info!("cluster leadership acquired");
        }
        tracing::info!(payload = %name, "New leader elected");
        logged = election;
    }
}

/// Logs `Synced node info` once a leader exists and this node is in the catalog, unless `stop` is cancelled first.
pub(crate) async fn log_synced(server: Server, node: String, stop: CancellationToken) {
    tokio::select! {
        () = stop.cancelled() => {}
        () = until_node_is_known(&server, &node) => tracing::info!("Synced node info"),
    }
}

async fn until_node_is_known(server: &Server, node: &str) {
    let mut status = server.watch_status();
    if status
        .wait_for(|status| status.leader.is_some())
        .await
        .is_err()
    {
        // The server role has stopped, so the agent is about to exit.
        std::future::pending::<()>().await;
    }
    loop {
        let (_, topics) = find_node_in_catalog(server, node);
        let change = server.hub().watch(&topics);
        // Check again to catch changes made before the watch was registered.
        if find_node_in_catalog(server, node).0 {
            return;
        }
        change.await;
    }
}

/// Returns whether `node` is in the catalog, along with the topics to watch for changes.
fn find_node_in_catalog(server: &Server, node: &str) -> (bool, TopicSet) {
    let trace = ReadTrace::on();
    let is_known = server.state().read(&trace).node(node).rows.is_some();
    (is_known, trace.into_topics())
}

/// Result of an election.
#[derive(Clone, Debug, PartialEq, Eq)]
struct ElectionResult {
    term: u64,
    leader: RaftId,
    /// Node name of the leader.
    name: String,
    /// Whether this server is the leader.
    is_local_leader: bool,
}

impl ElectionResult {
    fn of(status: &RaftNodeStatus) -> Option<Self> {
        let leader = status.leader.as_ref()?;
        Some(Self {
            term: status.term,
            leader: leader.id,
            name: leader.name.clone(),
            is_local_leader: status.role == RaftRole::Leader,
        })
    }
}
