//! Defines the gossip tags of a server, and parses them to list the servers in the gossip pool.

use std::sync::Arc;

use weft_gossip::{GossipMember, GossipMemberStatus};
use weft_raft::RaftId;

/// Gossip tags of a server. Uses Consul's tag names where they exist.
pub(crate) mod tags {
    pub(crate) const ROLE: &str = "role";
    pub(crate) const SERVER_ROLE: &str = "consul";
    pub(crate) const DATACENTER: &str = "dc";
    pub(crate) const RPC_PORT: &str = "port";
    /// Value of `ports.grpc_tls`. Omitted for the default port.
    pub(crate) const PEERING_PORT: &str = "grpc_tls_port";
    pub(crate) const EXPECT: &str = "expect";
    pub(crate) const RAFT_ID: &str = "raft_id";
    pub(crate) const READ_REPLICA: &str = "read_replica";
}

/// A server in the gossip pool.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct PoolServer {
    pub(crate) raft_id: RaftId,
    pub(crate) name: String,
    pub(crate) address: String,
    pub(crate) expect: Option<usize>,
    /// True if the server is a read replica, which is never promoted to a voter.
    pub(crate) read_replica: bool,
    pub(crate) alive: bool,
    pub(crate) left: bool,
}

/// Returns the members that are servers in `datacenter`.
pub(crate) fn pool_servers(members: &[Arc<GossipMember>], datacenter: &str) -> Vec<PoolServer> {
    members
        .iter()
        .filter_map(|member| pool_server(member, datacenter))
        .collect()
}

fn pool_server(member: &GossipMember, datacenter: &str) -> Option<PoolServer> {
    let tag = |name: &str| member.tags.get(name).map(String::as_str);
    if tag(tags::ROLE) != Some(tags::SERVER_ROLE) || tag(tags::DATACENTER) != Some(datacenter) {
        return None;
    }
    let port: u16 = tag(tags::RPC_PORT)?.parse().ok()?;
    Some(PoolServer {
        raft_id: tag(tags::RAFT_ID)?.parse().ok()?,
        name: member.name.clone(),
        address: std::net::SocketAddr::new(member.address, port).to_string(),
        expect: tag(tags::EXPECT).and_then(|n| n.parse().ok()),
        read_replica: tag(tags::READ_REPLICA).is_some(),
        alive: member.status == GossipMemberStatus::Alive,
        left: member.status == GossipMemberStatus::Left,
    })
}
