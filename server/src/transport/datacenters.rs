//! Relays connections from agents of this datacenter to servers of other datacenters.
//!
//! Bytes are forwarded without being inspected, and only to servers in the WAN gossip pool.

use std::collections::BTreeMap;
use std::io;
use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use arc_swap::ArcSwap;
use tokio::io::copy_bidirectional;
use weft_proto::v1;

use super::connection_limit::PermittedConnection;
use super::{ServerPortConnection, ServerTransport, greeting, is_at};

/// Total timeout for all attempts to reach a datacenter. Slightly shorter than the agents' connect timeout.
const REACH_LIMIT: Duration = Duration::from_secs(4);
/// Maximum number of connections from one server of another datacenter, which relays for many agents.
const REMOTE_SERVER_CONNS_MAX: usize = 16_384;

/// Addresses (`host:port`) of another datacenter's servers, grouped by gossip status.
#[derive(Clone, Debug)]
pub struct DatacenterServers {
    pub alive: Vec<String>,
    /// Servers that gossip reports as failed. They are tried last, and may still work because gossip uses separate
    /// ports and timers.
    pub failed: Vec<String>,
}

/// Addresses of the servers of other datacenters, by datacenter.
#[derive(Default)]
pub(super) struct RemoteServers {
    addresses: ArcSwap<BTreeMap<String, DatacenterServers>>,
    /// Round-robin counter that spreads connections over the servers.
    turn: AtomicUsize,
}

impl RemoteServers {
    /// Returns a datacenter's servers in the order in which to try them, or `None` if the datacenter is unknown.
    fn of(&self, datacenter: &str) -> Option<Vec<String>> {
        let DatacenterServers { mut alive, failed } =
            self.addresses.load().get(datacenter)?.clone();
        if !alive.is_empty() {
            let first = self.turn.fetch_add(1, Ordering::Relaxed) % alive.len();
            alive.rotate_left(first);
        }
        Some([alive, failed].concat())
    }
}

impl ServerTransport {
    /// Replaces the known server addresses of other datacenters.
    pub(crate) fn set_remote_servers(&self, servers: BTreeMap<String, DatacenterServers>) {
        self.remote.addresses.store(Arc::new(servers));
    }

    /// Returns the connection limit for `ip`. This is `limit` unless the address belongs to a server of another
    /// datacenter.
    pub(super) fn connection_limit(&self, ip: IpAddr, limit: usize) -> usize {
        let remote = self.remote.addresses.load();
        let is_remote_server = remote
            .values()
            .flat_map(|servers| servers.alive.iter().chain(&servers.failed))
            .any(|at| is_at(at, ip));
        if is_remote_server {
            limit.max(REMOTE_SERVER_CONNS_MAX)
        } else {
            limit
        }
    }

    /// Connects to a server of `greeting.datacenter`.
    async fn reach_datacenter(
        &self,
        greeting: &v1::AgentGreeting,
    ) -> Result<(ServerPortConnection, v1::AgentWelcome), DatacenterRefusal> {
        let name = &greeting.datacenter;
        let mut forwarded = v1::AgentGreeting {
            forwarded: true,
            token: String::new(),
            ..greeting.clone()
        };
        if !greeting::fits(&forwarded) {
            tracing::warn!(reason = "dc.token_too_large", node.name = %greeting.node_name, datacenter = %name, "the machine's token has too many rules to find services in another datacenter; give its agent a global token");
            forwarded.delegated_token = None;
        }
        let greeting = &forwarded;
        let servers = self.remote.of(name).ok_or_else(|| DatacenterRefusal {
            reason: "dc.unknown",
            text: format!("No path to datacenter: this server knows no datacenter {name:?}"),
        })?;
        let mut why = "no server of it is known".to_owned();
        let attempts = async {
            for address in &servers {
                match self.dial_datacenter(address, greeting).await {
                    Ok(reached) => return Some(reached),
                    Err(cause) => why = format!("{address}: {cause}"),
                }
            }
            None
        };
        let reached = tokio::time::timeout(REACH_LIMIT, attempts).await;
        reached.ok().flatten().ok_or_else(|| DatacenterRefusal {
            reason: "dc.unreachable",
            text: format!("No path to datacenter {name:?}: {why}"),
        })
    }
}

/// Error returned when an agent cannot be connected to another datacenter.
struct DatacenterRefusal {
    reason: &'static str,
    text: String,
}

/// Connects an agent to the datacenter named in its greeting, and relays bytes until either side closes.
pub(super) async fn forward(
    transport: &ServerTransport,
    mut agent: PermittedConnection,
    greeting: v1::AgentGreeting,
) {
    let (mut server, welcome) = match transport.reach_datacenter(&greeting).await {
        Ok(reached) => reached,
        Err(refusal) => {
            tracing::debug!(peer.addr = %agent.from(), reason = refusal.reason, error = %refusal.text, "an agent cannot be connected to another datacenter");
            return greeting::refuse_greeting(&mut agent, refusal.reason, &refusal.text).await;
        }
    };
    let forwarding = async {
        greeting::send_welcome(&mut agent, &welcome).await?;
        copy_bidirectional(&mut agent, &mut server).await?;
        io::Result::Ok(())
    };
    if let Err(cause) = forwarding.await {
        tracing::debug!(datacenter = %greeting.datacenter, server.name = %welcome.node_name, error = %cause, "forwarding to another datacenter ended");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn remote_servers_use_round_robin_with_failed_servers_last() {
        let transport = ServerTransport::new(None, Duration::from_secs(1));
        let servers = ["10.0.0.1:8300", "10.0.0.2:8300"].map(str::to_owned);
        let remote = DatacenterServers {
            alive: servers.to_vec(),
            failed: vec!["10.0.0.4:8300".to_owned()],
        };
        transport.set_remote_servers([("dc2".to_owned(), remote)].into());
        assert_eq!(transport.remote.of("dc2").unwrap()[2], "10.0.0.4:8300");
        let first = |_| transport.remote.of("dc2").unwrap()[0].clone();
        let firsts: std::collections::BTreeSet<_> = (0..4).map(first).collect();
        assert_eq!(firsts, servers.into());
        assert_eq!(transport.remote.of("dc3"), None);
        let limit = |ip: [u8; 4]| transport.connection_limit(ip.into(), 100);
        assert_eq!(limit([10, 0, 0, 2]), REMOTE_SERVER_CONNS_MAX);
        assert_eq!(limit([10, 0, 0, 4]), REMOTE_SERVER_CONNS_MAX);
        assert_eq!(limit([10, 0, 0, 3]), 100);
    }
}
