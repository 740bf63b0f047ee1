//! Cluster formation with `-bootstrap` or `-bootstrap-expect=1`, where a single server forms a cluster after verifying
//! that no cluster exists.
//!
//! An unresponsive server is not proof that there is no cluster. A server that lost its data looks like a first start,
//! and a server listed in `-join` may belong to its old cluster. Forming a second cluster would take over the old
//! cluster's clients.

use std::collections::BTreeMap;

use weft_base::ShellCommand;
use weft_gossip::{GossipError, JoinOutcome};
use weft_proto::v1;
use weft_raft::RaftId;

use super::Membership;
use super::hello::HELLO_TIMEOUT;
use super::pool::{PoolServer, pool_servers};
use crate::forward::ServerRpcClient;

/// The next action of a bootstrapping server.
#[derive(Debug, PartialEq, Eq)]
enum BootstrapStep {
    /// Join the cluster of the server at this address.
    Join(String),
    /// No cluster exists. Contains the servers that must grant a reservation before this server forms the cluster.
    Form(Vec<String>),
    /// Wait, because it is not yet certain whether a cluster exists.
    Wait(String),
}

impl Membership {
    /// Forms a single-server cluster, or joins the cluster that the servers in `-join` belong to.
    pub(super) async fn form_alone_or_join(&self) -> Result<(), String> {
        let server = &self.server;
        let Some(join) = server.config.join.load_full() else {
            return Err(
                "formation.unsure: the addresses to join are still looked up; the log says why if \
                 that fails"
                    .into(),
            );
        };
        if !join.is_empty() {
            match self.check_for_existing_cluster(&join).await? {
                BootstrapStep::Join(address) => return self.join_through(&address).await,
                BootstrapStep::Wait(why) => return Err(why),
                BootstrapStep::Form(others) => self.reserve_all(&others).await?,
            }
        }
        let formed = server.raft.bootstrap(vec![server.own_peer()]).await;
        formed.map_err(|cause| cause.to_string())
    }

    async fn check_for_existing_cluster(&self, join: &[String]) -> Result<BootstrapStep, String> {
        let server = &self.server;
        let Some(gossip) = server.gossip.load_full() else {
            return Err("gossip is not up yet".into());
        };
        let result = gossip.join(join).await;
        if let Some(why) = unanswered_join(&result) {
            return Ok(BootstrapStep::Wait(why));
        }
        let pool = pool_servers(&gossip.servers(), &server.config.datacenter);
        let hellos = self.hello_all(&pool).await;
        let me = server.raft.status().id;
        Ok(next_bootstrap_step(
            me,
            &server.config.node_name,
            &pool,
            &hellos,
        ))
    }

    /// Reserves this server and the other servers in the pool, so that they cannot form another cluster concurrently
    /// (ADR 2).
    async fn reserve_all(&self, others: &[String]) -> Result<(), String> {
        let server = &self.server;
        let me = server.raft.status().id.to_string();
        let request = v1::ReserveRequest {
            coordinator_raft_id: me.clone(),
            raft_ids: vec![me],
            datacenter: server.config.datacenter.clone(),
        };
        self.reserve(&request)?;
        for address in others {
            let result = request.clone();
            let call = async move |mut client: ServerRpcClient| client.reserve(result).await;
            let answer = server.forwarder.call(address, HELLO_TIMEOUT, call).await;
            let reply = answer.map_err(|cause| format!("{address} does not respond: {cause:?}"))?;
            if !reply.granted {
                return Err(reply.reason);
            }
        }
        Ok(())
    }
}

/// Returns an error message if join addresses are configured but none of them responded. This server's own address is
/// ignored.
fn unanswered_join(result: &JoinOutcome) -> Option<String> {
    let silent =
        |(_, cause): &&(String, GossipError)| !matches!(cause, GossipError::Ourselves { .. });
    let (address, cause) = result.errors.iter().find(silent)?;
    (result.contacted == 0).then(|| {
        format!(
            "formation.unsure: -bootstrap with addresses to join, none of which answers \
             ({address}: {cause}): they may have a cluster already; start one of them, or omit \
             -join and -retry-join to form a new cluster in any case"
        )
    })
}

fn next_bootstrap_step(
    me: RaftId,
    name: &str,
    pool: &[PoolServer],
    hellos: &BTreeMap<RaftId, v1::HelloReply>,
) -> BootstrapStep {
    if let Some(member) = hellos.values().find(|hello| hello.initialized) {
        return BootstrapStep::Join(member.rpc_address.clone());
    }
    // A server that gossip lists as failed may return with an existing cluster. Ignore an entry with this server's
    // name, which is its own identity from before it lost its disk.
    let lost = |s: &&PoolServer| !s.alive && !s.left && s.raft_id != me && s.name != name;
    if let Some(lost) = pool.iter().find(lost) {
        return BootstrapStep::Wait(format!(
            "formation.unsure: {} ({}) is known to the pool and does not answer; it may have a cluster already: start it, or run `{}` if it is gone permanently",
            lost.name,
            lost.address,
            ShellCommand::new("weft force-leave").arg(&lost.name)
        ));
    }
    let mut others = Vec::new();
    for server in pool.iter().filter(|s| s.alive && s.raft_id != me) {
        let Some(hello) = hellos.get(&server.raft_id) else {
            return BootstrapStep::Wait(format!(
                "formation.unsure: {} ({}) does not answer on its server port; it may have a cluster already",
                server.name, server.address
            ));
        };
        // If two servers use `-bootstrap`, the server with the lower id forms the cluster, as with `-bootstrap-expect`.
        if hello.bootstrap_expect == 1 && server.raft_id < me {
            return BootstrapStep::Wait(format!(
                "{} forms the cluster; only one server should have -bootstrap",
                server.name
            ));
        }
        others.push(server.address.clone());
    }
    BootstrapStep::Form(others)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn id(n: u128) -> RaftId {
        RaftId(uuid::Uuid::from_u128(n))
    }

    fn server(n: u128) -> PoolServer {
        PoolServer {
            raft_id: id(n),
            name: format!("s{n}"),
            address: format!("127.0.0.{n}:8300"),
            expect: None,
            read_replica: false,
            alive: true,
            left: false,
        }
    }

    fn hello(n: u128, initialized: bool, bootstrap_expect: u32) -> (RaftId, v1::HelloReply) {
        let reply = v1::HelloReply {
            initialized,
            bootstrap_expect,
            rpc_address: format!("127.0.0.{n}:8300"),
            ..v1::HelloReply::default()
        };
        (id(n), reply)
    }

    #[test]
    fn cluster_is_formed_only_when_all_peers_report_no_cluster() {
        let pool = [server(1), server(2), server(3)];
        let address = |n| format!("127.0.0.{n}:8300");
        let step =
            |hellos: Vec<_>| next_bootstrap_step(id(2), "s2", &pool, &hellos.into_iter().collect());
        assert_eq!(
            step(vec![hello(1, false, 0), hello(3, true, 0)]),
            BootstrapStep::Join(address(3))
        );
        assert_eq!(
            step(vec![hello(1, false, 3), hello(3, false, 0)]),
            BootstrapStep::Form(vec![address(1), address(3)])
        );
        assert_eq!(
            step(vec![hello(1, false, 0), hello(3, false, 1)]),
            BootstrapStep::Form(vec![address(1), address(3)]),
            "the lower id forms it"
        );
        for unsure in [
            vec![hello(1, false, 0)],
            vec![hello(1, false, 1), hello(3, false, 0)],
        ] {
            assert!(matches!(step(unsure), BootstrapStep::Wait(_)));
        }
    }

    #[test]
    fn bootstrap_waits_for_failed_server_in_gossip_pool() {
        let pool = |alive, left, n| {
            [PoolServer {
                alive,
                left,
                ..server(n)
            }]
        };
        let step = |pool: &[PoolServer]| next_bootstrap_step(id(7), "s2", pool, &BTreeMap::new());
        let BootstrapStep::Wait(why) = step(&pool(false, false, 3)) else {
            panic!("it formed a second cluster");
        };
        assert!(why.contains("weft force-leave s3"), "{why}");
        for (gone, what) in [
            (pool(false, true, 3), "who said goodbye"),
            (pool(false, false, 2), "what this server was before"),
        ] {
            assert_eq!(step(&gone), BootstrapStep::Form(Vec::new()), "{what}");
        }
    }

    #[test]
    fn unanswered_join_blocks_bootstrap_except_for_own_address() {
        let refused = || GossipError::UnknownMember { name: "x".into() };
        let ourselves = || GossipError::Ourselves {
            peer: ([127, 0, 0, 1], 8301).into(),
        };
        let result = |contacted, errors: Vec<GossipError>| {
            unanswered_join(&JoinOutcome {
                contacted,
                errors: errors.into_iter().map(|e| ("s9".to_owned(), e)).collect(),
            })
        };
        assert_eq!(result(0, vec![ourselves()]), None);
        assert_eq!(result(1, vec![refused()]), None);
        let why = result(0, vec![ourselves(), refused()]).unwrap();
        assert!(
            why.contains("formation.unsure") && why.contains("s9"),
            "{why}"
        );
    }
}
