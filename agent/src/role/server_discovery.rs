//! Finds servers in the gossip pool.

use std::net::SocketAddr;

use weft_client::{ReportedServers, ServerAddress};
use weft_gossip::{Gossip, GossipMember, GossipMemberStatus};

/// Calls `take` with each live server of this cluster and its RPC address, and returns the results.
pub(crate) fn live_servers<T>(
    gossip: &Gossip,
    datacenter: &str,
    take: impl Fn(&GossipMember, SocketAddr) -> T,
) -> Vec<T> {
    let mut found = Vec::new();
    for_each_server(gossip, datacenter, |member, address| {
        if member.status == GossipMemberStatus::Alive {
            found.push(take(member, address));
        }
    });
    found
}

/// Returns the servers that requests can be sent to. Failed servers are included, because they may still respond on
/// their RPC address.
pub(crate) fn reported_servers(gossip: &Gossip, datacenter: &str) -> ReportedServers {
    let mut servers = ReportedServers::default();
    for_each_server(gossip, datacenter, |member, address| {
        let list = match member.status {
            GossipMemberStatus::Alive => &mut servers.alive,
            GossipMemberStatus::Failed => &mut servers.failed,
            GossipMemberStatus::Leaving | GossipMemberStatus::Left => return,
        };
        list.push(ServerAddress {
            address: address.to_string(),
            name: member.name.clone(),
        });
    });
    servers
}

fn for_each_server(
    gossip: &Gossip,
    datacenter: &str,
    mut visit: impl FnMut(&GossipMember, SocketAddr),
) {
    let own = gossip.local();
    for member in gossip.servers().iter() {
        if member.is_server()
            && member.tag("dc") == datacenter
            && !member.is_foreign_to(own.cluster())
            && let Ok(port) = member.tag("port").parse()
        {
            visit(member, SocketAddr::new(member.address, port));
        }
    }
}
