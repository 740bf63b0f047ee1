//! gRPC service for the other servers.
//!
//! A follower rejects requests that are meant for the leader and may include the leader's address in its reply.
//! Requests are never forwarded a second time.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::future::join_all;
use prost::Message;
use tonic::{Request, Response, Status};
use weft_proto::ids::UnixMillis;
use weft_proto::v1;
use weft_raft::RaftRole;

use crate::ca::{CLOCK_METADATA_KEY, CertificateAuthority};
use crate::command_kinds::is_leader_only;
use crate::error::{ServerError, write_failure_reply};
use crate::membership::Membership;
use crate::observation_rounds::ObservationRounds;
use crate::operator::RaftOperator;
use crate::peering::ServerPeerings;
use crate::reads::follower_vote;
use crate::server_core::ServerCore;

/// Maximum time that a digest request waits for this server to apply the requested index.
const DIGEST_APPLY_TIMEOUT: Duration = Duration::from_secs(2);

/// The gRPC service on the server port.
pub(crate) struct ServerRpcService {
    pub(crate) core: Arc<ServerCore>,
    pub(crate) membership: Arc<Membership>,
    pub(crate) operator: Arc<RaftOperator>,
    pub(crate) ca: Arc<CertificateAuthority>,
    pub(crate) observations: Arc<ObservationRounds>,
    pub(crate) peerings: Arc<ServerPeerings>,
}

impl ServerRpcService {
    fn is_leader(&self) -> bool {
        self.core.status().role == RaftRole::Leader
    }

    async fn propose(&self, mut stamped: v1::Stamped) -> v1::WriteReply {
        // Send the commit index to followers immediately, because the forwarding server replies to its client only
        // after applying the write.
        self.core.raft.expedite_commits();
        let result = match self.core.propose_stamped(&mut stamped).await {
            Ok(outcome) => v1::write_reply::Result::Outcome(outcome.encode_to_vec().into()),
            Err(failure) => v1::write_reply::Result::Failure(write_failure_reply(&failure)),
        };
        v1::WriteReply {
            result: Some(result),
        }
    }
}

fn forwarded_command(encoded: Bytes) -> Result<v1::Stamped, Status> {
    let stamped = v1::Stamped::decode(encoded)
        .map_err(|cause| Status::invalid_argument(cause.to_string()))?;
    let command = stamped.command.as_ref().ok_or_else(|| {
        Status::invalid_argument("the command is of a kind this server does not know; upgrade it")
    })?;
    // Only the leader itself proposes these commands, so a server that forwards such a command is faulty or malicious.
    if is_leader_only(command) {
        return Err(Status::permission_denied(
            "this command is proposed by the leader itself only",
        ));
    }
    Ok(stamped)
}

#[tonic::async_trait]
impl v1::server_server::Server for ServerRpcService {
    async fn write(
        &self,
        request: Request<v1::WriteRequest>,
    ) -> Result<Response<v1::WriteReply>, Status> {
        let stamped = forwarded_command(request.into_inner().command)?;
        Ok(Response::new(self.propose(stamped).await))
    }

    async fn write_all(
        &self,
        request: Request<v1::WriteAllRequest>,
    ) -> Result<Response<v1::WriteAllReply>, Status> {
        let commands = request.into_inner().commands.into_iter();
        let all: Vec<_> = commands.map(forwarded_command).collect::<Result<_, _>>()?;
        let replies = join_all(all.into_iter().map(|stamped| self.propose(stamped))).await;
        Ok(Response::new(v1::WriteAllReply { replies }))
    }

    async fn read_index(
        &self,
        request: Request<v1::ReadIndexRequest>,
    ) -> Result<Response<v1::ReadIndexReply>, Status> {
        let raft = &self.core.raft;
        raft.expedite_commits();
        let index = match follower_vote(request.get_ref()) {
            Some((follower, vote)) => raft.read_index_for(follower, vote).await,
            None => raft.read_index().await,
        };
        let reply = match index {
            Ok(log_index) => v1::ReadIndexReply {
                leader: true,
                log_index,
                error: String::new(),
            },
            Err(cause) => v1::ReadIndexReply {
                leader: false,
                log_index: 0,
                error: cause.to_string(),
            },
        };
        Ok(Response::new(reply))
    }

    async fn hello(
        &self,
        request: Request<v1::HelloRequest>,
    ) -> Result<Response<v1::HelloReply>, Status> {
        let request = request.into_inner();
        let theirs = request.datacenter;
        let config = &self.core.config;
        if theirs != config.datacenter {
            return Err(Status::failed_precondition(format!(
                "this server belongs to datacenter {:?}, but the caller belongs to {theirs:?}",
                config.datacenter
            )));
        }
        Ok(Response::new(self.membership.hello(&request.raft_id)))
    }

    async fn digest(
        &self,
        request: Request<v1::DigestRequest>,
    ) -> Result<Response<v1::DigestReply>, Status> {
        let at_index = request.into_inner().at_index;
        let log_index = at_index.saturating_sub(self.core.published.load().base());
        // If this server does not catch up in time, reply that the hash is unknown.
        let applied = self
            .core
            .raft
            .wait_applied(log_index, DIGEST_APPLY_TIMEOUT)
            .await;
        let hash = applied.ok().and_then(|()| self.core.hashes.at(at_index));
        Ok(Response::new(v1::DigestReply {
            known: hash.is_some(),
            hash: hash.unwrap_or_default(),
            hash_form: weft_catalog::HASH_FORM,
        }))
    }

    async fn ca(&self, request: Request<v1::CaRequest>) -> Result<Response<v1::CaReply>, Status> {
        let clock = request.metadata().get(CLOCK_METADATA_KEY);
        let clock = clock.and_then(|millis| millis.to_str().ok()?.parse().ok());
        let op = request.into_inner().op.ok_or_else(|| {
            Status::invalid_argument(
                "this server does not know this kind of CA request; upgrade it",
            )
        })?;
        let reply = self
            .ca
            .handle_forwarded_ca_request(op, clock.map(UnixMillis))
            .await;
        Ok(Response::new(reply))
    }

    async fn observe(
        &self,
        request: Request<v1::ObserveRequest>,
    ) -> Result<Response<v1::ObserveReply>, Status> {
        self.observations.store.metrics.queried("server");
        let reply = self.observations.reply(request.into_inner()).await;
        reply.map(Response::new).map_err(|refusal| {
            Status::resource_exhausted(format!("{refusal} ({})", refusal.reason()))
        })
    }

    async fn peering_streams(
        &self,
        _request: Request<v1::PeeringStreamsRequest>,
    ) -> Result<Response<v1::PeeringStreamsReply>, Status> {
        Ok(Response::new(self.peerings.own_streams()))
    }

    async fn replication(
        &self,
        _request: Request<v1::ReplicationReportRequest>,
    ) -> Result<Response<v1::ReplicationReport>, Status> {
        Ok(Response::new(self.core.replication.lock().clone()))
    }

    async fn operate(
        &self,
        request: Request<v1::OperateRequest>,
    ) -> Result<Response<v1::OperateReply>, Status> {
        if !self.is_leader() {
            return Ok(Response::new(v1::OperateReply {
                not_leader: true,
                ..v1::OperateReply::default()
            }));
        }
        let Some(op) = request.into_inner().op else {
            return Err(Status::invalid_argument(
                "the operation is of a kind this server does not know; upgrade it",
            ));
        };
        let reply = match self.operator.handle_operator_request(op).await {
            Ok(peers) => v1::OperateReply {
                peers,
                ..v1::OperateReply::default()
            },
            Err(cause) => v1::OperateReply {
                error: cause.to_string(),
                unknown: match cause {
                    ServerError::Unknown(why) => why,
                    _ => String::new(),
                },
                ..v1::OperateReply::default()
            },
        };
        Ok(Response::new(reply))
    }

    async fn join(
        &self,
        request: Request<v1::JoinRequest>,
    ) -> Result<Response<v1::JoinReply>, Status> {
        if !self.is_leader() {
            let leader_address = self.core.leader_address().unwrap_or_default();
            return Ok(Response::new(v1::JoinReply {
                not_leader: true,
                leader_address,
                ..v1::JoinReply::default()
            }));
        }
        let cluster_id = self.core.published.load().cluster_id().to_owned();
        let error = match self.membership.admit(request.into_inner()).await {
            Ok(()) => String::new(),
            Err(cause) => cause.to_string(),
        };
        Ok(Response::new(v1::JoinReply {
            error,
            cluster_id,
            ..v1::JoinReply::default()
        }))
    }

    async fn reserve(
        &self,
        request: Request<v1::ReserveRequest>,
    ) -> Result<Response<v1::ReserveReply>, Status> {
        let reply = match self.membership.reserve(&request.into_inner()) {
            Ok(()) => v1::ReserveReply {
                granted: true,
                reason: String::new(),
            },
            Err(reason) => v1::ReserveReply {
                granted: false,
                reason,
            },
        };
        Ok(Response::new(reply))
    }
}
