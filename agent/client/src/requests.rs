//! The agent's internal requests to the servers: a node's catalog rows, registrations, coordinates, observations and
//! token permissions.
//!
//! This module builds the typed requests and interprets their errors. It does not decide what to register or which
//! server to use.

use std::time::Duration;

use bytes::Bytes;
use prost::Message as _;
use tokio_util::sync::{CancellationToken, DropGuard};
use tonic::{Code, Status};
use weft_base::saturating_millis;
use weft_proto::v1;
use weft_proto::v1::agents_client::AgentsClient;
use weft_proto::v1::stamped::Command;

use crate::call::ResponseTimeout;
use crate::channel::ServerChannel;
use crate::error::ServerCallError;
use crate::node_cache::RowsError;
use crate::server_client::ServerClient;

const MESSAGE_MAX_BYTES: usize = 16 << 20;
/// Maximum time that a server blocks while waiting for a node's rows to change.
const FOLLOW_WAIT: Duration = Duration::from_mins(5);
/// Retry delay after a failure to fetch a node's rows.
const FOLLOW_RETRY: Duration = Duration::from_secs(3);

/// Error returned when a write to the catalog failed or its outcome is unknown.
#[derive(Clone, Debug, PartialEq, thiserror::Error)]
pub enum SyncError {
    /// No server responded.
    #[error(transparent)]
    Call(#[from] ServerCallError),
    /// A server reported that the write failed.
    #[error("{}", .0.message)]
    Write(v1::WriteFailure),
}

impl ServerClient {
    fn agents(&self, limit: ResponseTimeout) -> AgentsClient<ServerChannel> {
        agents_client(self.channel(limit))
    }

    /// Refreshes the rows of the local `node` in [`ServerClient::state`] using a linearizable read.
    pub async fn refresh(&self, node: &str) -> Result<(), RowsError> {
        self.inner.node_cache.keep_forever(node);
        self.rows(node, 0).await.map(drop)
    }

    async fn rows(&self, node: &str, after_index: u64) -> Result<u64, RowsError> {
        let (wait, limit) = match after_index {
            0 => (Duration::ZERO, ResponseTimeout::Ordinary),
            _ => (FOLLOW_WAIT, ResponseTimeout::Blocking(FOLLOW_WAIT)),
        };
        let request = v1::NodeRowsRequest {
            node: node.to_owned(),
            after_index,
            wait_millis: saturating_millis(wait),
            token: self.agent_token().to_string(),
        };
        let reply = self.agents(limit).node_rows(request).await;
        let reply = reply.map_err(|status| read_failed(&status))?.into_inner();
        let index = reply.index;
        self.inner.node_cache.take(node, reply);
        Ok(index)
    }

    /// Fetches the permissions of a token, identified by the SHA-256 hash of its secret. An empty hash selects the
    /// anonymous token.
    pub async fn resolve_token(
        &self,
        secret_hash: &[u8],
    ) -> Result<v1::ResolveTokenReply, RowsError> {
        let request = v1::ResolveTokenRequest {
            secret_hash: Bytes::copy_from_slice(secret_hash),
        };
        let mut agents = self.agents(ResponseTimeout::Ordinary);
        let reply = agents.resolve_token(request).await;
        let reply = reply.map_err(|status| read_failed(&status))?;
        Ok(reply.into_inner())
    }

    /// Fetches the rows of `node` and keeps them up to date until the returned guard is dropped.
    pub async fn follow(&self, node: &str) -> Result<DropGuard, RowsError> {
        let mut index = self.rows(node, 0).await?;
        self.inner.node_cache.add_user(node);
        let client = self.clone();
        let node = node.to_owned();
        let stop = CancellationToken::new();
        let stopped = stop.clone();
        tokio::spawn(async move {
            loop {
                let next = tokio::select! {
                    biased;
                    () = stopped.cancelled() => break,
                    next = client.rows(&node, index) => next,
                };
                match next {
                    Ok(next) => index = next,
                    Err(error) => {
                        tracing::debug!(node.name = %node, %error, "cannot fetch the catalog rows of a node; retrying");
                        tokio::select! {
                            () = stopped.cancelled() => break,
                            () = tokio::time::sleep(FOLLOW_RETRY) => {}
                        }
                    }
                }
            }
            client.inner.node_cache.remove_user(&node);
        });
        Ok(stop.drop_guard())
    }

    /// Sends a registration or deregistration to the catalog. The request is idempotent and is retried until a server
    /// responds.
    ///
    /// `token` is the secret of the ACL token that authorizes the write, or an empty string for the anonymous token.
    pub async fn sync(&self, command: Command, token: &str) -> Result<v1::Outcome, SyncError> {
        let stamped = v1::Stamped {
            command: Some(command),
            ..v1::Stamped::default()
        };
        let request = v1::SyncRequest {
            command: Bytes::from(stamped.encode_to_vec()),
            token: token.to_owned(),
        };
        let failed = |kind: v1::WriteFailureKind, message: String| {
            SyncError::Write(v1::WriteFailure {
                kind: kind.into(),
                message,
            })
        };
        let unknown = |text: String| failed(v1::WriteFailureKind::Unknown, text);
        let reply = self.agents(ResponseTimeout::Ordinary).sync(request).await;
        let reply = reply.map_err(|status| match call_error(&status) {
            Some(error) => SyncError::Call(error),
            None if has_no_leader(&status) => {
                failed(v1::WriteFailureKind::NoLeader, status.message().to_owned())
            }
            None => unknown(status.message().to_owned()),
        })?;
        match reply.into_inner().result {
            Some(v1::write_reply::Result::Outcome(bytes)) => v1::Outcome::decode(bytes)
                .map_err(|cause| unknown(format!("cannot decode the reply: {cause}"))),
            Some(v1::write_reply::Result::Failure(failure)) => Err(SyncError::Write(failure)),
            None => Err(unknown("the reply was empty".into())),
        }
    }

    /// Reports a network coordinate. A lost report is not resent, because the next coordinate update supersedes it.
    pub async fn report_coordinate(&self, coordinate: v1::Coordinate) -> Result<(), SyncError> {
        let request = v1::ReportCoordinateRequest {
            coordinate: Some(coordinate.clone()),
            token: self.agent_token().to_string(),
        };
        let reply = self
            .agents(ResponseTimeout::Ordinary)
            .report_coordinate(request)
            .await;
        let reply = reply.map_err(|status| SyncError::Call(call_failed(&status)))?;
        match reply.into_inner().failure {
            Some(failure) => Err(SyncError::Write(failure)),
            None => {
                self.inner.node_cache.reported(coordinate);
                Ok(())
            }
        }
    }

    /// Sends observations to the server named `server_name`, which requested them. The report is not retried, because
    /// the next report supersedes it.
    pub async fn report(
        &self,
        report: v1::NodeReport,
        server_name: &str,
    ) -> Result<v1::ReportReply, ServerCallError> {
        let channel = self.channel_to(server_name, ResponseTimeout::Ordinary);
        let reply = agents_client(channel).report(report).await;
        reply
            .map(tonic::Response::into_inner)
            .map_err(|status| call_failed(&status))
    }
}

fn agents_client(channel: ServerChannel) -> AgentsClient<ServerChannel> {
    AgentsClient::new(channel)
        .max_decoding_message_size(MESSAGE_MAX_BYTES)
        .max_encoding_message_size(MESSAGE_MAX_BYTES)
}

fn read_failed(status: &Status) -> RowsError {
    match call_error(status) {
        Some(error) => RowsError::Call(error),
        None => RowsError::Refused(status.message().to_owned()),
    }
}

fn call_failed(status: &Status) -> ServerCallError {
    let unanswered = || ServerCallError::Unanswered(status.message().to_owned());
    call_error(status).unwrap_or_else(unanswered)
}

/// Returns `true` if the write was not executed because no contacted server had a leader.
fn has_no_leader(status: &Status) -> bool {
    let reason = status.metadata().get("x-weft-reason");
    reason.is_some_and(|reason| reason.as_bytes() == b"raft.no_leader")
}

/// Extracts the client-side error from `status`, if the status did not originate from a server.
fn call_error(status: &Status) -> Option<ServerCallError> {
    let mut source = std::error::Error::source(status);
    while let Some(cause) = source {
        if let Some(error) = cause.downcast_ref::<ServerCallError>() {
            return Some(error.clone());
        }
        source = cause.source();
    }
    (status.code() == Code::Unimplemented).then(|| {
        ServerCallError::Unanswered("the server is older than this agent; upgrade it".into())
    })
}
