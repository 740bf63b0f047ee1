//! Cluster formation with `-bootstrap-expect`, where the first servers that discover each other form the cluster.
//!
//! Selects the initial members and a coordinator. The coordinator forms the cluster once every member has granted it a
//! reservation. After that, only the leader changes the membership.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use weft_proto::v1;
use weft_raft::{Peer, RaftId};

use super::Membership;
use super::hello::HELLO_TIMEOUT;
use super::pool::PoolServer;

/// Time limit for the coordinator to form the cluster. Well below the reservation TTL.
const FORM_WITHIN: Duration = Duration::from_secs(3);

/// Returns the initial members if this server should form the cluster now. Returns `None` if servers are missing or
/// another server is the coordinator.
pub(super) fn first_membership(
    pool: &[PoolServer],
    me: RaftId,
    expect: usize,
) -> Option<Vec<PoolServer>> {
    let mut ready: Vec<_> = pool
        .iter()
        .filter(|s| s.alive && s.expect == Some(expect))
        .cloned()
        .collect();
    if ready.len() < expect {
        return None;
    }
    // All servers sort the pool the same way and the lowest id is the coordinator, so normally only one server acts.
    ready.sort_by_key(|s| s.raft_id);
    ready.truncate(expect);
    (ready.first()?.raft_id == me).then_some(ready)
}

impl Membership {
    /// Forms a cluster from `set`, which includes this server. `hellos` contains the other servers' replies.
    pub(super) async fn form(
        &self,
        set: &[PoolServer],
        hellos: &BTreeMap<RaftId, v1::HelloReply>,
    ) -> Result<(), String> {
        let server = &self.server;
        let begun = server.clock.monotonic();
        let request = v1::ReserveRequest {
            coordinator_raft_id: server.raft.status().id.to_string(),
            raft_ids: set.iter().map(|s| s.raft_id.to_string()).collect(),
            datacenter: server.config.datacenter.clone(),
        };
        self.reserve(&request)?;
        let mut peers = vec![server.own_peer()];
        for other in set.iter().filter(|s| s.raft_id != server.raft.status().id) {
            let hello = hellos.get(&other.raft_id).ok_or_else(|| {
                format!(
                    "{} ({}) does not respond on its server port",
                    other.name, other.address
                )
            })?;
            let query = request.clone();
            let reply = server
                .forwarder
                .call(&other.address, HELLO_TIMEOUT, async move |mut client| {
                    client.reserve(query).await
                })
                .await
                .map_err(|cause| format!("{} did not respond: {cause:?}", other.name))?;
            if !reply.granted {
                return Err(reply.reason);
            }
            peers.push(Peer {
                id: other.raft_id,
                name: other.name.clone(),
                address: other.address.clone(),
                public_key: Bytes::clone(&hello.public_key),
            });
        }
        if server.clock.monotonic() > begun + FORM_WITHIN {
            return Err("forming the first membership took too long; trying again".into());
        }
        let names: Vec<_> = peers.iter().map(|p| p.name.clone()).collect();
        server
            .raft
            .bootstrap(peers)
            .await
            .map_err(|cause| cause.to_string())?;
        tracing::info!(raft.peers = ?names, "cluster formed");
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn server(n: u128, expect: Option<usize>, alive: bool) -> PoolServer {
        PoolServer {
            raft_id: RaftId(uuid::Uuid::from_u128(n)),
            name: format!("s{n}"),
            address: format!("127.0.0.{n}:8300"),
            expect,
            read_replica: false,
            alive,
            left: false,
        }
    }

    fn id(n: u128) -> RaftId {
        RaftId(uuid::Uuid::from_u128(n))
    }

    #[test]
    fn lowest_id_coordinates_once_enough_servers_are_present() {
        let pool = [
            server(3, Some(3), true),
            server(1, Some(3), true),
            server(2, Some(3), true),
        ];
        let names = |me| {
            first_membership(&pool, id(me), 3)
                .map(|set| set.into_iter().map(|s| s.name).collect::<Vec<_>>())
        };
        assert_eq!(names(1), Some(vec!["s1".into(), "s2".into(), "s3".into()]));
        assert_eq!(names(2), None);
        assert_eq!(first_membership(&pool[..2], id(1), 3), None);
    }

    #[test]
    fn dead_servers_and_mismatched_expect_values_are_ignored() {
        let pool = [
            server(1, Some(3), true),
            server(2, Some(3), false),
            server(3, Some(5), true),
            server(4, None, true),
        ];
        assert_eq!(first_membership(&pool, id(1), 3), None);
    }
}
