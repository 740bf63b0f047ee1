//! Probes servers that gossip reports as failed.
//!
//! Gossip uses separate ports and timers, so such a server may still be usable, for example behind a firewall that
//! drops gossip traffic or just after a restart. Probing never delays a call: calls fail immediately if no server is
//! alive or responding.

use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;

use crate::config::{ReportedServers, ServerAddress};
use crate::pool::ServerPool;

const PROBE_INTERVAL: Duration = Duration::from_secs(1);
/// Time that a probe waits for a connection. A slower connection attempt continues in the background and is used by the
/// next round of probes.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);

/// Probes the failed servers periodically and keeps the responsive servers in the pool. Never returns.
pub(crate) async fn probe_failed_servers(pool: &Arc<ServerPool>) {
    let mut changes = pool.reported.subscribe();
    loop {
        let reported = changes.borrow_and_update().clone();
        let round = async {
            let probes = reported.failed.iter().map(|server| async {
                let is_usable =
                    is_needed(pool, &reported, server) && responds_to_probe(pool, server).await;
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

/// Returns `true` if the failed `server` should be probed. An agent that is connected to a live server does not open
/// new connections to failed servers, because they may be overloaded and would receive a handshake from every agent.
fn is_needed(pool: &ServerPool, reported: &ReportedServers, server: &ServerAddress) -> bool {
    let is_connected = |server: &ServerAddress| pool.open_connection(&server.address).is_some();
    is_connected(server) || !reported.alive.iter().any(is_connected)
}

async fn responds_to_probe(pool: &Arc<ServerPool>, server: &ServerAddress) -> bool {
    let connecting = tokio::time::timeout(CONNECT_TIMEOUT, pool.connection(&server.address));
    let Ok(Ok(connection)) = connecting.await else {
        return false;
    };
    // A busy server may miss one probe.
    let liveness = connection.liveness_checker();
    liveness.probe().await || liveness.probe().await
}
