//! The `hello` RPC, with which servers identify each other before they are in the same Raft configuration.
//!
//! Builds this server's reply and calls all servers in the pool concurrently. Callers decide how to treat a missing
//! reply.

use std::collections::BTreeMap;
use std::time::Duration;

use weft_proto::v1;
use weft_raft::RaftId;

use super::Membership;
use super::pool::PoolServer;
use crate::config::BootstrapMode;

/// Timeout of a `hello` call to another server.
pub(crate) const HELLO_TIMEOUT: Duration = Duration::from_secs(2);

impl Membership {
    /// Builds the reply to a `hello` call from the server with Raft id `caller`.
    pub(crate) fn hello(&self, caller: &str) -> v1::HelloReply {
        let server = &self.server;
        let status = server.raft.status();
        let state = server.published.load();
        v1::HelloReply {
            raft_id: status.id.to_string(),
            node_name: server.config.node_name.clone(),
            node_id: server.config.node_id.clone(),
            datacenter: server.config.datacenter.clone(),
            cluster_id: state.cluster_id().to_owned(),
            bootstrap_expect: match server.config.bootstrap {
                BootstrapMode::Expect(n) => u32::try_from(n).unwrap_or(u32::MAX),
                BootstrapMode::Alone => 1,
                BootstrapMode::Join => 0,
            },
            last_log_index: status.last_log,
            initialized: server.raft.is_initialized(),
            public_key: server.public_key.clone(),
            rpc_address: server.config.rpc_advertise.to_string(),
            cluster_version_max: weft_catalog::CLUSTER_VERSION_MAX,
            recoveries: state.recoveries(),
            wall_millis: server.agreed_clock.own_wall().get(),
            disk_is_full: server.disk.check().is_err(),
            upgraded_millis: server.upgraded_millis(),
            member: status
                .members
                .iter()
                .any(|m| m.peer.id.to_string() == caller),
        }
    }

    /// Calls `hello` on every other live server. Servers that do not respond are omitted.
    pub(crate) async fn hello_all(&self, pool: &[PoolServer]) -> BTreeMap<RaftId, v1::HelloReply> {
        let server = &self.server;
        let me = server.raft.status().id;
        let calls = pool
            .iter()
            .filter(|s| s.alive && s.raft_id != me)
            .map(|s| async move {
                let request = v1::HelloRequest {
                    datacenter: server.config.datacenter.clone(),
                    raft_id: me.to_string(),
                };
                let answer = server
                    .forwarder
                    .call(&s.address, HELLO_TIMEOUT, async move |mut client| {
                        client.hello(request).await
                    })
                    .await;
                match answer {
                    Ok(hello) => Some((s.raft_id, hello)),
                    Err(cause) => {
                        tracing::debug!(
                            server.name = %s.name,
                            server.addr = %s.address,
                            error = ?cause,
                            "no hello"
                        );
                        None
                    }
                }
            });
        futures::future::join_all(calls)
            .await
            .into_iter()
            .flatten()
            .collect()
    }
}
