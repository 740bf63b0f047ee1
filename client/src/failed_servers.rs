//! Probes the servers that gossip counts as failed. Gossip has ports and timers of its own, so such a server may work:
//! behind a firewall that drops gossip, or just after its restart.
//!
//! Owns: when these servers are probed.
//! Never: delays a call. Without a server that is alive or answers, calls fail at once.

use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;

use crate::config::{ReportedServers, ServerAddress};
use crate::pool::ServerPool;

const PROBE_INTERVAL: Duration = Duration::from_secs(1);
/// A connection that takes longer is still opened, and the next round uses it.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);

/// Keeps each failed server in the pool for as long as it answers. Never returns.
pub(crate) async fn probe_failed_servers(pool: &Arc<ServerPool>) {
    let mut changes = pool.reported.subscribe();
    loop {
        let reported = changes.borrow_and_update().clone();
        let round = async {
            let probes = reported.failed.iter().map(|server| async {
                let is_usable = is_needed(pool, &reported, server) && answers(pool, server).await;
                pool.set_failed_server_usable(server, is_usable);
            });
            join_all(probes).await;
            tokio::time::sleep(PROBE_INTERVAL).await;
        };
        tokio::select! {
            _ = changes.changed() => {}
            () = round, if !reported.failed.is_empty() => {}
        }
    }
}

/// An agent that has a live server opens no connection to a failed one. That may have failed from overload, and would get
/// a handshake from every agent.
fn is_needed(pool: &ServerPool, reported: &ReportedServers, server: &ServerAddress) -> bool {
    let is_connected = |server: &ServerAddress| pool.open_connection(&server.address).is_some();
    is_connected(server) || !reported.alive.iter().any(is_connected)
}

async fn answers(pool: &Arc<ServerPool>, server: &ServerAddress) -> bool {
    let connecting = tokio::time::timeout(CONNECT_TIMEOUT, pool.connection(&server.address));
    let Ok(Ok(connection)) = connecting.await else {
        return false;
    };
    // A busy server may miss one probe.
    let liveness = connection.pulse();
    liveness.probe().await || liveness.probe().await
}
