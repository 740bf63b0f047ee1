//! Operator requests for the Raft membership: listing and removing servers, transferring leadership, and leaving.
//!
//! Requests are forwarded to the leader, and errors distinguish a failed request from an unknown outcome. Automatic
//! membership changes are made by autopilot.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use parking_lot::Mutex;
use weft_base::saturating_millis;
use weft_proto::v1;
use weft_proto::v1::operate_request::Op;
use weft_raft::{ChangeError, RaftRole};

use crate::error::ServerError;
use crate::forward::PeerCallError;
use crate::leader::ServerHealth;
use crate::server_core::ServerCore;

/// Executes operator requests, forwarding them to the leader if necessary.
pub(crate) struct RaftOperator {
    server: Arc<ServerCore>,
    /// Health of all servers, as the leader sees it; empty on followers.
    health: Arc<Mutex<ServerHealth>>,
}

impl RaftOperator {
    pub(crate) fn new(server: Arc<ServerCore>, health: Arc<Mutex<ServerHealth>>) -> Self {
        Self { server, health }
    }

    /// Runs an operator request locally on the leader, or forwards it to the leader.
    pub(crate) async fn operate(&self, op: Op) -> Result<Option<v1::RaftPeers>, ServerError> {
        if self.server.status().role == RaftRole::Leader {
            return self.handle_operator_request(op).await;
        }
        let address = self.server.leader_address().ok_or(ServerError::NoLeader)?;
        let changes = !matches!(op, Op::Status(_));
        let request = v1::OperateRequest { op: Some(op) };
        let reply = self
            .server
            .forwarder
            .call(
                &address,
                Duration::from_secs(15),
                async move |mut client| client.operate(request).await,
            )
            .await
            .map_err(|cause| match cause {
                PeerCallError::NotSent(why) => {
                    tracing::debug!(leader.addr = %address, error = %why, "leader not reached");
                    ServerError::NoLeader
                }
                PeerCallError::Unknown(why) if changes => {
                    ServerError::Unknown(format!("the leader did not respond: {why}"))
                }
                PeerCallError::Unknown(why) => {
                    ServerError::Failed(format!("the leader did not respond: {why}"))
                }
            })?;
        match reply {
            v1::OperateReply {
                not_leader: true, ..
            } => Err(ServerError::NoLeader),
            v1::OperateReply { error, peers, .. } if error.is_empty() => Ok(peers),
            v1::OperateReply { error, .. } if error == ServerError::NoLeader.to_string() => {
                Err(ServerError::NoLeader)
            }
            v1::OperateReply { unknown, .. } if !unknown.is_empty() => {
                Err(ServerError::Unknown(unknown))
            }
            v1::OperateReply { error, .. } => Err(ServerError::Failed(error)),
        }
    }

    /// Handles a request from [`Self::operate`] on the leader.
    pub(crate) async fn handle_operator_request(
        &self,
        op: Op,
    ) -> Result<Option<v1::RaftPeers>, ServerError> {
        let raft = &self.server.raft;
        match op {
            Op::RemovePeer(which) => {
                let id = self.find_peer(&which)?;
                raft.remove(id).await.map_err(|cause| match cause {
                    // The joint configuration is already in the log, so the next leader may complete the removal.
                    ChangeError::NotLeader { .. } if raft.status().joint => {
                        ServerError::Unknown("the leader changed meanwhile".into())
                    }
                    other => change_error(other),
                })?;
                Ok(None)
            }
            Op::TransferLeader(to) => {
                let to = if to.raft_id.is_empty() {
                    None
                } else {
                    Some(parse_id(&to.raft_id)?)
                };
                raft.transfer_leader(to).await.map_err(change_error)?;
                Ok(None)
            }
            Op::Leave(node) => {
                let id = parse_id(&node.raft_id)?;
                if id == raft.status().id {
                    raft.transfer_leader(None).await.map_err(change_error)?;
                    return Err(ServerError::NoLeader);
                }
                raft.remove(id).await.map_err(change_error)?;
                Ok(None)
            }
            Op::FinalizeUpgrade(_) => self.server.finalize_upgrade().await.map(|()| None),
            Op::Status(v1::RaftStatus {}) => Ok(Some(self.raft_peers())),
        }
    }

    fn find_peer(&self, which: &v1::RemovePeer) -> Result<weft_raft::RaftId, ServerError> {
        let status = self.server.status();
        let matches = |m: &&weft_raft::RaftMember| {
            m.peer.id.to_string() == which.raft_id
                || (which.raft_id.is_empty()
                    && (m.peer.address == which.address
                        || self.server.transport.address_of(&m.peer) == which.address))
        };
        let found = status.members.iter().find(matches).ok_or_else(|| {
            let (what, value) = if which.raft_id.is_empty() {
                ("address", &which.address)
            } else {
                ("id", &which.raft_id)
            };
            ServerError::Invalid(format!(
                "{what} {value:?} was not found in the Raft configuration"
            ))
        })?;
        Ok(found.peer.id)
    }

    /// Returns this server's view of the Raft membership.
    pub(crate) fn raft_peers(&self) -> v1::RaftPeers {
        let status = self.server.status();
        let leader = status.leader.as_ref().map(|peer| peer.id);
        let health = self.health.lock();
        let peers = status.members.iter().map(|m| v1::RaftPeer {
            healthy: health.is_healthy(m.peer.id),
            stable_since_millis: health.stable_since(m.peer.id).get(),
            last_term: m.matched_term.unwrap_or(0),
            has_had_contact: m.peer.id == status.id || m.last_contact.is_some(),
            raft_id: m.peer.id.to_string(),
            node_name: m.peer.name.clone(),
            address: self.server.transport.address_of(&m.peer),
            leader: leader == Some(m.peer.id),
            voter: m.voter && !m.incoming,
            last_index: m.matched.unwrap_or(0),
            last_contact_millis: m.last_contact.map_or(0, saturating_millis),
        });
        v1::RaftPeers {
            index: status.membership_index,
            peers: peers.collect(),
        }
    }

    /// Leaves the cluster permanently. Gives up leadership, then requests this server's removal.
    pub(crate) async fn leave(&self) -> Result<(), ServerError> {
        self.server.leaving.store(true, Ordering::Relaxed);
        let status = self.server.raft.status();
        let me = status.id.to_string();
        if !status.other_members().any(|member| member.voter) {
            return Ok(());
        }
        for _ in 0..20 {
            match self
                .operate(Op::Leave(v1::Leave {
                    raft_id: me.clone(),
                }))
                .await
            {
                Ok(_) => return Ok(()),
                Err(ServerError::NoLeader) => tokio::time::sleep(Duration::from_millis(250)).await,
                Err(cause) => return Err(cause),
            }
        }
        Err(ServerError::NoLeader)
    }
}

/// Converts the error of a membership or leadership change, distinguishing definite failures from unknown outcomes.
fn change_error(cause: ChangeError) -> ServerError {
    match cause {
        ChangeError::NotLeader { .. } => ServerError::NoLeader,
        ChangeError::Refused(_) => ServerError::Failed(cause.to_string()),
        ChangeError::Unknown(why) | ChangeError::Stopped(why) => ServerError::Unknown(why),
    }
}

fn parse_id(text: &str) -> Result<weft_raft::RaftId, ServerError> {
    text.parse().map_err(|_| {
        ServerError::Invalid(format!(
            "{text:?} is not a Raft id (a UUID as `weft operator raft list-peers` shows it)"
        ))
    })
}
