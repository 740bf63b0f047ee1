//! Joining an existing cluster. A new server sends a join request to the leader, which adds it as a learner.
//!
//! [`super::admission`] decides whether a server may join, and autopilot later promotes it to a voter.

use std::sync::atomic::Ordering;
use std::time::Duration;

use weft_proto::v1;
use weft_raft::{Peer, RaftId, RaftRole};

use super::Membership;
use super::admission::{AdmissionDecision, ClusterSnapshot, SILENT_AFTER, decide_admission};
use super::pool::pool_servers;
use crate::error::ServerError;

/// Time without leader contact after which a server sends a new join request. Elections finish well within this time.
pub(super) const REJOIN_AFTER: Duration = Duration::from_secs(3);
/// Maximum time to wait for a membership change to appear in the local Raft status.
const MEMBERSHIP_UPDATE_TIMEOUT: Duration = Duration::from_secs(1);

impl Membership {
    /// Returns `true` if this server has had no leader contact for a long time. It may have been removed after leaving
    /// or being considered dead, and leaders do not replicate to non-members.
    pub(super) fn is_cut_off(&self) -> bool {
        let server = &self.server;
        let status = server.raft.status();
        let up = server.clock.monotonic().saturating_sub(server.started);
        status.role != RaftRole::Leader
            && status.last_contact.unwrap_or(up) >= REJOIN_AFTER
            && !server.leaving.load(Ordering::Relaxed)
    }

    /// Sends a new join request. This is a no-op if the server is still a member.
    pub(super) async fn rejoin(&self) -> Result<(), String> {
        let server = &self.server;
        let Some(gossip) = server.gossip.load_full() else {
            return Ok(());
        };
        let pool = pool_servers(&gossip.servers(), &server.config.datacenter);
        let hellos = self.hello_all(&pool).await;
        match hellos.values().find(|hello| hello.initialized) {
            Some(member) => self.join_through(&member.rpc_address).await,
            None => Err("no other server of it answers".into()),
        }
    }

    /// Sends a join request to the server at `address`, following redirects to the leader.
    pub(super) async fn join_through(&self, address: &str) -> Result<(), String> {
        let server = &self.server;
        let me = server.own_peer();
        let request = v1::JoinRequest {
            raft_id: me.id.to_string(),
            node_name: me.name,
            address: me.address,
            datacenter: server.config.datacenter.clone(),
            public_key: me.public_key,
            cluster_id: server.published.load().cluster_id().to_owned(),
            last_log_index: server.raft.status().last_log,
            cluster_version_max: weft_catalog::CLUSTER_VERSION_MAX,
            recoveries: server.published.load().recoveries(),
        };
        let mut at = address.to_owned();
        for _ in 0..3 {
            let query = request.clone();
            let reply = server
                .forwarder
                .call(&at, Duration::from_secs(10), async move |mut client| {
                    client.join(query).await
                })
                .await
                .map_err(|cause| format!("cannot send the join request to {at}: {cause:?}"))?;
            if !reply.not_leader {
                return if reply.error.is_empty() {
                    Ok(())
                } else {
                    Err(reply.error)
                };
            }
            if reply.leader_address.is_empty() {
                return Err(format!("{at} knows no leader yet"));
            }
            at = reply.leader_address;
        }
        Err("the leader keeps changing; trying again".into())
    }

    /// Adds a server as a learner, or updates its address. Runs on the leader.
    pub(crate) async fn admit(&self, request: v1::JoinRequest) -> Result<(), ServerError> {
        let server = &self.server;
        // Admit one server at a time, so that two new servers with the same name cannot both be admitted.
        let _one = self.admitting.lock().await;
        if server.state().is_revoked(&request.node_name, None) {
            return Err(ServerError::Invalid(format!(
                "join.revoked: the machine {:?} was revoked",
                request.node_name
            )));
        }
        let id: RaftId = request
            .raft_id
            .parse()
            .map_err(|_| ServerError::Invalid(format!("{:?} is not a Raft id", request.raft_id)))?;
        let replaced = match self
            .check_join_request(&request, id)
            .map_err(ServerError::Invalid)?
        {
            AdmissionDecision::SameAddress => return Ok(()),
            AdmissionDecision::NewAddress => {
                let moved = server.raft.update_address(id, request.address).await;
                return moved.map_err(change_failed);
            }
            AdmissionDecision::NewServer(replaced) => replaced,
        };
        for old in replaced {
            tracing::warn!(server.name = %request.node_name, raft.old_id = %old, raft.new_id = %id, "server came back without its log; replacing its old Raft id");
            server.raft.remove(old).await.map_err(change_failed)?;
        }
        let peer = Peer {
            id,
            name: request.node_name,
            address: request.address,
            public_key: request.public_key,
        };
        tracing::info!(server.name = %peer.name, server.addr = %peer.address, raft.id = %id, "adding server as learner");
        server.raft.add_learner(peer).await.map_err(change_failed)?;
        let mut status = server.raft.watch_status();
        let known = status.wait_for(|status| status.members.iter().any(|m| m.peer.id == id));
        // Ignore a timeout: the server was added even if the status does not show it yet.
        let _ = tokio::time::timeout(MEMBERSHIP_UPDATE_TIMEOUT, known).await;
        Ok(())
    }

    fn check_join_request(
        &self,
        request: &v1::JoinRequest,
        id: RaftId,
    ) -> Result<AdmissionDecision, String> {
        let server = &self.server;
        let status = server.raft.status();
        let state = server.published.load();
        let pool = server.gossip.load_full().map_or_else(Vec::new, |gossip| {
            pool_servers(&gossip.servers(), &server.config.datacenter)
        });
        let now = server.clock.monotonic();
        let seen = ClusterSnapshot {
            me: status.id,
            datacenter: &server.config.datacenter,
            cluster_id: state.cluster_id(),
            cluster_version: state.cluster_version(),
            recoveries: state.recoveries(),
            members: &status.members,
            pool: &pool,
            leading_for: (*server.leading_since.lock())
                .map_or(Duration::ZERO, |since| now.saturating_sub(since)),
            silent_after: SILENT_AFTER * server.config.raft_multiplier,
        };
        decide_admission(request, id, &seen)
    }
}

fn change_failed(cause: impl std::fmt::Display) -> ServerError {
    ServerError::Failed(cause.to_string())
}
