//! Serves HTTP/2 connections from client agents, which carry forwarded HTTP requests and the agents' gRPC calls.
//!
//! Forwarded requests are passed to the HTTP API ([`AgentApi`]), which the binary supplies. The API either responds
//! from this server's state or forwards the request to the datacenter it names, so forwarding loops cannot occur.

mod isolation;
mod rows;
mod shared_requests;
mod sidecar;
#[cfg(test)]
mod sidecar_tests;
#[cfg(test)]
mod tests;

use std::convert::Infallible;
use std::net::SocketAddr;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use futures::future::BoxFuture;
use http::{HeaderMap, HeaderName, HeaderValue, Request, Response, StatusCode};
use hyper::body::Incoming;
use hyper::server::conn::http2;
use hyper::service::service_fn;
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use prost::Message;
use tonic::body::Body;
use tonic::metadata::{MetadataMap, MetadataValue};
use tonic::{Code, Status};
use tower::ServiceExt as _;
use weft_catalog::ReadTrace;
use weft_catalog::acl::{AclAccess, AclResource, older_agents};
use weft_cluster::{NODE_HEADER, RelayBody, SHARED_WRITES_METADATA};
use weft_proto::v1;
use weft_proto::v1::agents_server::AgentsServer;
use weft_proto::v1::stamped::Command;
use weft_proto::v1::views_server::ViewsServer;

use crate::access::{AgentAccess, RegisteringAgent};
use crate::coordinates::{self, PendingCoordinates};
use crate::error::{ReadFailure, WriteFailure, write_failure_reply};
use crate::observation::ObservationStore;
use crate::server_core::{LEADER_WAIT_LIMIT, ServerCore};
use crate::subscribe::Subscriptions;
use crate::token_permissions::TokenDelegation;
use crate::transport::{AgentKind, PermittedConnection};
use isolation::IsolationMonitor;
use sidecar::AgentlessConnection;

/// Maximum number of concurrent streams per agent. The effective limits are `limits.rpc_max_calls` on the agent and
/// `limits.http_max_blocking_queries` on this server.
const STREAMS_MAX: u32 = 65_536;
/// HTTP/2 flow control window of a stream.
const STREAM_WINDOW_BYTES: u32 = 1 << 20;
/// HTTP/2 flow control window of a connection. Large enough that stalled readers do not block other streams in
/// practice.
const CONNECTION_WINDOW_BYTES: u32 = 1 << 30;
/// Maximum number of streams that may be reset at once. The limit is high because an agent or server legitimately
/// cancels many requests when its clients disconnect at the same time.
pub(crate) const RESETS_AT_ONCE_MAX: usize = 4_096;
/// HTTP/2 keep-alive interval and timeout. An idle connection with open streams is pinged after this time, and closed
/// if the agent does not reply within the same time.
const PING_AFTER: Duration = Duration::from_secs(20);
/// Grace period for in-flight requests during shutdown.
pub(crate) const DRAIN: Duration = Duration::from_secs(3);
const MESSAGE_MAX_BYTES: usize = 16 << 20;
/// Maximum size of the request headers. The HTTP API enforces a lower limit and rejects requests with a reason id.
const HEAD_MAX_BYTES: u32 = 1 << 20;

/// Request header that limits how long this server may wait for a leader, in milliseconds.
const HOLD_HEADER: HeaderName = HeaderName::from_static("x-weft-hold");
const REASON_HEADER: &str = "x-weft-reason";
/// Prefix of the routes with which agents request certificates.
const CA_PATHS: &str = "/v1/internal/connect/ca/";

/// The part of the HTTP API that handles forwarded requests.
pub trait AgentApi: Send + Sync + 'static {
    /// Handles a request forwarded by `agent` as if the client had sent it directly to this server.
    fn answer(
        &self,
        request: Request<RelayBody>,
        agent: SocketAddr,
    ) -> BoxFuture<'static, Response<Body>>;
}

/// The HTTP API, together with the monitor that aborts blocking queries when this server is isolated.
struct AttachedApi {
    api: Arc<dyn AgentApi>,
    isolation: IsolationMonitor,
}

/// Serves the connections of client agents.
pub(crate) struct AgentEndpoint {
    server: Arc<ServerCore>,
    coordinates: Arc<PendingCoordinates>,
    access: Arc<AgentAccess>,
    observations: Arc<ObservationStore>,
    /// Handles forwarded requests.
    api: OnceLock<AttachedApi>,
}

impl AgentEndpoint {
    pub(crate) fn new(
        server: Arc<ServerCore>,
        coordinates: Arc<PendingCoordinates>,
        access: Arc<AgentAccess>,
        observations: Arc<ObservationStore>,
    ) -> Self {
        Self {
            server,
            coordinates,
            access,
            observations,
            api: OnceLock::new(),
        }
    }

    /// Sets the API that handles forwarded requests. Forwarded requests are rejected until it is set.
    pub(crate) fn attach_api(&self, api: Arc<dyn AgentApi>) {
        let isolation = IsolationMonitor::watch(self.server.clone());
        // This is called only once, after the API has started, so `set` cannot fail.
        let _ = self.api.set(AttachedApi { api, isolation });
    }
}

/// Serves one client agent or sidecar until it disconnects or the server stops.
pub(crate) async fn serve(
    endpoint: Arc<AgentEndpoint>,
    views: Subscriptions,
    stream: PermittedConnection,
    greeting: v1::AgentGreeting,
    kind: AgentKind,
) {
    let from = stream.from();
    tracing::debug!(peer.addr = %from, node.name = %greeting.node_name, "a client agent connected");
    let _open = endpoint.server.metrics.agent_connected();
    let _serving = endpoint.server.serving.subscribe();
    let mut stopped = endpoint.server.stop.subscribe();
    let sidecar = (kind == AgentKind::Sidecar).then(|| {
        Arc::new(AgentlessConnection {
            endpoint: endpoint.clone(),
            node_name: greeting.node_name.clone(),
            node_id: greeting.node_id,
            token: greeting.token,
        })
    });
    let checked = sidecar.clone();
    let stop = async move {
        let stopped = async { drop(stopped.wait_for(|stopped| *stopped).await) };
        match checked {
            Some(sidecar) => {
                tokio::select! { () = stopped => {}, () = sidecar.until_unauthorized() => {} }
            }
            None => stopped.await,
        }
    };
    let streams_max = sidecar
        .as_ref()
        .map_or(STREAMS_MAX, |_| sidecar::STREAMS_MAX);
    let is_remote =
        !greeting.origin.is_empty() && greeting.origin != endpoint.server.config.datacenter;
    let delegation = greeting
        .delegated_token
        .filter(|_| is_remote)
        .map(|token| TokenDelegation {
            origin: greeting.origin,
            token,
        });
    let own_node = HeaderValue::from_str(&greeting.node_name)
        .ok()
        .filter(|_| !is_remote);
    let grpc = AgentsServer::new(AgentRpcService {
        endpoint: endpoint.clone(),
        node: greeting.node_name,
        address: from,
        sidecar: sidecar.clone(),
    })
    .max_decoding_message_size(MESSAGE_MAX_BYTES)
    .max_encoding_message_size(MESSAGE_MAX_BYTES);
    let views = ViewsServer::new(views.for_agent(from.ip(), delegation));
    let service = service_fn(move |mut request: Request<Incoming>| {
        let grpc = grpc.clone();
        let views = views.clone();
        let endpoint = endpoint.clone();
        let sidecar = sidecar.clone();
        let hold = take_hold_header(request.headers_mut());
        // The CA records the node that requested each leaf, so the node name must be the authenticated name.
        if let Some(node) = own_node
            .as_ref()
            .filter(|_| request.uri().path().starts_with(CA_PATHS))
        {
            request.headers_mut().insert(NODE_HEADER, node.clone());
        }
        LEADER_WAIT_LIMIT.scope(hold.unwrap_or(Duration::MAX), async move {
            if let Some(sidecar) = sidecar
                && let Some(response) = Box::pin(sidecar.intercept(&mut request)).await
            {
                return Ok(response);
            }
            if request.uri().path().starts_with("/weft.v1.Views/") {
                endpoint.server.metrics.agent_call("views");
                return views.oneshot(request).await;
            }
            if request.uri().path().starts_with("/weft.") {
                endpoint.server.metrics.agent_call("typed");
                return grpc.oneshot(request).await;
            }
            endpoint.server.metrics.agent_call("http");
            let Some(attached) = endpoint.api.get() else {
                return Ok::<_, Infallible>(starting());
            };
            let sleeps = hold.is_some() && waits_for_changes(&request);
            let answer = attached.api.answer(request.map(RelayBody::Streamed), from);
            Ok(tokio::select! {
                biased;
                answer = answer => answer,
                () = attached.isolation.until_isolated(), if sleeps => {
                    refused("raft.no_leader", "No cluster leader")
                }
            })
        })
    });
    let connection = http2::Builder::new(TokioExecutor::new())
        .timer(TokioTimer::new())
        .keep_alive_interval(PING_AFTER)
        .keep_alive_timeout(PING_AFTER)
        .max_concurrent_streams(streams_max)
        .max_pending_accept_reset_streams(RESETS_AT_ONCE_MAX)
        .initial_stream_window_size(STREAM_WINDOW_BYTES)
        .initial_connection_window_size(CONNECTION_WINDOW_BYTES)
        .max_header_list_size(HEAD_MAX_BYTES)
        .serve_connection(TokioIo::new(stream), service);
    tokio::pin!(connection);
    let ended = tokio::select! {
        ended = connection.as_mut() => ended,
        () = stop => {
            connection.as_mut().graceful_shutdown();
            tokio::time::timeout(DRAIN, connection).await.unwrap_or(Ok(()))
        }
    };
    if let Err(cause) = ended {
        tracing::debug!(peer.addr = %from, error = %cause, "the connection of a client agent failed");
    }
}

/// Removes and parses the header that limits how long this server may wait for a leader. Older agents do not fail over
/// to another server and do not send this header.
fn take_hold_header(headers: &mut HeaderMap) -> Option<Duration> {
    let millis = headers.remove(HOLD_HEADER)?;
    millis
        .to_str()
        .ok()?
        .parse()
        .ok()
        .map(Duration::from_millis)
}

/// Returns `true` if the request is a non-stale blocking query. An isolated server must abort such queries, because
/// they would miss changes.
fn waits_for_changes(request: &Request<Incoming>) -> bool {
    let query = request.uri().query().unwrap_or_default();
    let has = |name: &str| {
        let mut names = query
            .split('&')
            .map(|pair| pair.split('=').next().unwrap_or_default());
        names.any(|one| one == name)
    };
    request.method() == http::Method::GET && has("index") && !has("stale")
}

/// Builds the error response for a request that was not executed. The agent retries the request on another server.
fn refused(reason: &'static str, text: &'static str) -> Response<Body> {
    let mut response = Response::new(Body::new(http_body_util::Full::from(text)));
    *response.status_mut() = StatusCode::INTERNAL_SERVER_ERROR;
    response.headers_mut().insert(
        HeaderName::from_static(REASON_HEADER),
        HeaderValue::from_static(reason),
    );
    response
}

fn starting() -> Response<Body> {
    refused("server.starting", "the server is still starting")
}

/// Returns `true` if the calling agent retries failed requests on another server.
fn caller_retries_elsewhere() -> bool {
    LEADER_WAIT_LIMIT
        .try_with(|hold| *hold < Duration::MAX)
        .unwrap_or(false)
}

/// Builds a gRPC error status. The reason id is sent in the same header as for forwarded HTTP requests.
fn refused_call(code: Code, reason: &'static str, text: impl Into<String>) -> Status {
    let mut metadata = MetadataMap::new();
    metadata.insert(REASON_HEADER, MetadataValue::from_static(reason));
    Status::with_metadata(code, text, metadata)
}

fn unavailable(reason: &'static str, text: impl Into<String>) -> Status {
    refused_call(Code::Unavailable, reason, text)
}

fn no_leader() -> Status {
    unavailable("raft.no_leader", "No cluster leader")
}

fn read_failed(failure: ReadFailure) -> Status {
    match failure {
        ReadFailure::NoLeader => no_leader(),
        ReadFailure::Timeout(why) => unavailable("raft.read_timeout", why),
        ReadFailure::Stopped(why) => unavailable("raft.stopped", why),
    }
}

/// The gRPC service for client agents.
struct AgentRpcService {
    endpoint: Arc<AgentEndpoint>,
    /// Node name of the agent.
    node: String,
    address: SocketAddr,
    /// Set if the agent is an agentless sidecar.
    sidecar: Option<Arc<AgentlessConnection>>,
}

#[tonic::async_trait]
impl v1::agents_server::Agents for AgentRpcService {
    async fn node_rows(
        &self,
        request: tonic::Request<v1::NodeRowsRequest>,
    ) -> Result<tonic::Response<v1::NodeRowsReply>, Status> {
        let agent = self.address.ip();
        let rows = rows::node_rows(&self.endpoint, request.into_inner(), agent).await;
        rows.map(tonic::Response::new)
    }

    async fn sync(
        &self,
        request: tonic::Request<v1::SyncRequest>,
    ) -> Result<tonic::Response<v1::WriteReply>, Status> {
        let request = request.into_inner();
        let stamped = v1::Stamped::decode(request.command)
            .map_err(|cause| Status::invalid_argument(cause.to_string()))?;
        // Other commands must come through the HTTP API, which checks the user's permissions.
        let Some(command @ (Command::Register(_) | Command::Deregister(_))) = stamped.command
        else {
            return Err(Status::permission_denied(
                "agents can only register and deregister; use the HTTP API for other operations",
            ));
        };
        let agent = RegisteringAgent {
            node: &self.node,
            address: Some(self.address.ip()),
        };
        let registering = async {
            let command = match &self.sidecar {
                Some(sidecar) => sidecar.confine(command).await?,
                None => sidecar::protect_sidecars(&self.endpoint, command, &request.token)?,
            };
            let access = &self.endpoint.access;
            access.register(command, &request.token, agent).await
        };
        let result = match registering.await {
            Ok(outcome) => v1::write_reply::Result::Outcome(outcome.encode_to_vec().into()),
            // Registration is idempotent, so the agent can safely retry on another server.
            Err(WriteFailure::NoLeader) if caller_retries_elsewhere() => return Err(no_leader()),
            Err(WriteFailure::Unknown(why)) if caller_retries_elsewhere() => {
                return Err(unavailable("raft.outcome_unknown", why));
            }
            Err(failure) => v1::write_reply::Result::Failure(write_failure_reply(&failure)),
        };
        Ok(tonic::Response::new(v1::WriteReply {
            result: Some(result),
        }))
    }

    async fn report_coordinate(
        &self,
        request: tonic::Request<v1::ReportCoordinateRequest>,
    ) -> Result<tonic::Response<v1::ReportCoordinateReply>, Status> {
        let request = request.into_inner();
        let Some(coordinate) = request.coordinate else {
            return Err(Status::invalid_argument("no coordinate"));
        };
        let server = &self.endpoint.server;
        let pending = &self.endpoint.coordinates;
        // A token that has not been replicated to this server yet is denied. That is harmless, because the agent soon
        // reports its next coordinate.
        let permissions = server.tokens.permissions(&request.token);
        let node = &coordinate.node;
        let write = AclAccess::Write;
        let agent = Some(self.address.ip());
        let tokens = &server.tokens;
        tokens.note_default(&request.token, agent, write, |permissions| {
            let is_allowed = permissions.allows(AclResource::Node, node, write);
            (!is_allowed).then(|| (AclResource::Node, node.clone()))
        });
        let taken = if permissions.allows(AclResource::Node, node, write) {
            coordinates::report(server, pending, coordinate)
        } else {
            let why = permissions.refusal(AclResource::Node, node, write);
            Err(WriteFailure::Denied(why))
        };
        Ok(tonic::Response::new(v1::ReportCoordinateReply {
            failure: taken.err().map(|failure| write_failure_reply(&failure)),
        }))
    }

    async fn resolve_token(
        &self,
        request: tonic::Request<v1::ResolveTokenRequest>,
    ) -> Result<tonic::Response<v1::ResolveTokenReply>, Status> {
        let hash = request.into_inner().secret_hash;
        let token = self.endpoint.access.resolve_token(&hash).await;
        let mut token = token.map_err(read_failed)?;
        if let Some(token) = &mut token {
            older_agents::add_substitutes(token);
        }
        let state = self.endpoint.server.state();
        let id = (state.restore_epoch() == 0).then_some(state.cluster_id());
        Ok(tonic::Response::new(v1::ResolveTokenReply {
            token,
            unrestored_cluster_id: id.unwrap_or_default().to_owned(),
        }))
    }

    /// Stores a node report. No token is required, because reports are only displayed and an agent can only report for
    /// the node that owns the connection.
    async fn report(
        &self,
        request: tonic::Request<v1::NodeReport>,
    ) -> Result<tonic::Response<v1::ReportReply>, Status> {
        let report = v1::NodeReport {
            node_name: self.node.clone(),
            ..request.into_inner()
        };
        let state = self.endpoint.server.state();
        let is_known = state
            .read(&ReadTrace::off())
            .node(&self.node)
            .rows
            .is_some();
        if !is_known {
            // A new node appears in the catalog shortly, so request a complete report next time.
            let wants_complete = true;
            return Ok(tonic::Response::new(v1::ReportReply { wants_complete }));
        }
        let reply = self.endpoint.observations.report(report);
        reply.map(tonic::Response::new).map_err(|refusal| {
            refused_call(
                Code::ResourceExhausted,
                refusal.reason(),
                refusal.to_string(),
            )
        })
    }

    type RelayReadsStream = shared_requests::SharedReplies;

    async fn relay_reads(
        &self,
        request: tonic::Request<tonic::Streaming<v1::RelayedRequests>>,
    ) -> Result<tonic::Response<Self::RelayReadsStream>, Status> {
        let endpoint = Arc::clone(&self.endpoint);
        let messages = request.into_inner();
        let replies = shared_requests::serve(endpoint, self.address, messages);
        let mut response = tonic::Response::new(replies);
        let yes = tonic::metadata::MetadataValue::from_static("true");
        response.metadata_mut().insert(SHARED_WRITES_METADATA, yes);
        Ok(response)
    }
}
