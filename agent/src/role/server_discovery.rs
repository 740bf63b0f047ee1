//! Finds servers in the gossip pool.

use std::net::SocketAddr;

use weft_client::ServerAddress;
use weft_gossip::{Gossip, GossipMember, GossipMemberStatus};

/// The RPC address of a member, if it is a live server of `datacenter`.
pub(crate) fn server_port(member: &GossipMember, datacenter: &str) -> Option<SocketAddr> {
    let is_ours = member.is_server() && member.tag("dc") == datacenter;
    let port = member.tag("port").parse().ok()?;
    (is_ours && member.status == GossipMemberStatus::Alive)
        .then(|| SocketAddr::new(member.address, port))
}

/// Calls `take` with each live server of this cluster and its RPC address, and returns the results.
pub(crate) fn live_servers<T>(
    gossip: &Gossip,
    datacenter: &str,
    take: impl Fn(&GossipMember, SocketAddr) -> T,
) -> Vec<T> {
    let (members, own) = (gossip.servers(), gossip.local());
    let servers = members
        .iter()
        .filter(|member| !member.is_foreign_to(own.cluster()))
        .filter_map(|member| Some(take(member, server_port(member, datacenter)?)));
    servers.collect()
}

/// The live servers, for the client role.
pub(crate) fn server_addresses(gossip: &Gossip, datacenter: &str) -> Vec<ServerAddress> {
    live_servers(gossip, datacenter, |member, address| ServerAddress {
        address: address.to_string(),
        name: member.name.clone(),
    })
}
