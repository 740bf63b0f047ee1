//! Restricts the connections of agentless sidecars, and serves their leases (ADR 77).
//!
//! A sidecar has no certificate. Until its greeting contains a token that may write a service, it can only log in.
//! With such a token, it can make the requests that a proxy needs, and it can change only its own node.

use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use http::{HeaderValue, Method, Request, Response, StatusCode};
use http_body_util::{BodyExt as _, Full, Limited};
use hyper::body::Incoming;
use prost::Message as _;
use tonic::body::Body;
use weft_catalog::acl::{AclAccess, AclResource};
use weft_catalog::{CatalogState, ReadTrace};
use weft_cluster::sidecar_node;
use weft_proto::service_name::ServiceName;
use weft_proto::v1::{self, outcome, stamped::Command};

use super::{AgentEndpoint, REASON_HEADER};
use crate::error::{ReadFailure, WriteFailure};
use crate::sidecar_protocol::{
    ClusterPolicies, LEASE_PATH, LEASE_RANGE, LOGIN_PATH, LOGOUT_PATH, LeaseReply, LeaseRequest,
    SIDECAR_TOKEN_REASON,
};
use crate::token_permissions::TokenPermissions;

/// Maximum number of concurrent streams on a sidecar's connection.
pub(super) const STREAMS_MAX: u32 = 64;
/// Cluster version from which every leader removes the nodes of expired leases.
const SIDECARS_MIN_VERSION: u32 = 7;
/// Number of sessions at which no further lease is granted.
const SESSIONS_MAX: usize = 65_536;
const LEASE_REQUEST_MAX_BYTES: usize = 4_096;
/// Interval at which a connection without a sufficient token is closed. A login finishes within this time.
const TOKEN_CHECK_INTERVAL: Duration = Duration::from_secs(30);
/// Name of the session that represents a lease.
const LEASE_NAME: &str = "lease of a sidecar";

/// Paths that a sidecar with a token may request, in addition to its lease and [`SIGN_PREFIX`].
const PERMITTED_PATHS: [&str; 6] = [
    LOGOUT_PATH,
    "/weft.v1.Views/Subscribe",
    "/weft.v1.Agents/NodeRows",
    "/weft.v1.Agents/Sync",
    "/weft.v1.Agents/ResolveToken",
    "/weft.v1.Agents/Report",
];
const SIGN_PREFIX: &str = "/v1/internal/connect/ca/sign/";

/// The connection of a sidecar. The transport has verified that the sidecar owns the node.
pub(super) struct AgentlessConnection {
    pub(super) endpoint: Arc<AgentEndpoint>,
    pub(super) node_name: String,
    pub(super) node_id: String,
    /// Secret of the token in the greeting, or empty before a login.
    pub(super) token: String,
}

/// The reason that a sidecar's request failed.
struct SidecarRefusal {
    status: StatusCode,
    reason: String,
    text: String,
}

impl AgentlessConnection {
    /// Responds to a request that concerns the lease or is not permitted. Returns `None` if the request is served like
    /// the request of a client agent.
    pub(super) async fn intercept(
        &self,
        request: &mut Request<Incoming>,
    ) -> Option<Response<Body>> {
        if request.uri().path() == LOGIN_PATH {
            return None;
        }
        let answer = self.answer(request).await;
        answer.unwrap_or_else(|refusal| Some(refusal.into_response()))
    }

    async fn answer(
        &self,
        request: &mut Request<Incoming>,
    ) -> Result<Option<Response<Body>>, SidecarRefusal> {
        let path = request.uri().path();
        let is_lease = path == LEASE_PATH;
        if !is_lease && !PERMITTED_PATHS.contains(&path) && !path.starts_with(SIGN_PREFIX) {
            let text = "a sidecar cannot make this request; use the HTTP API of an agent";
            return Err(SidecarRefusal::new(
                StatusCode::NOT_FOUND,
                "sidecar.path",
                text,
            ));
        }
        let permissions = self.endpoint.access.permissions(&self.token).await?;
        if !permissions.may_write_any(AclResource::Service) {
            let text = match permissions {
                TokenPermissions::UnknownToken => "ACL not found",
                _ => "Permission denied: a sidecar needs a token that may write its service",
            };
            return Err(SidecarRefusal::denied(text));
        }
        if !is_lease {
            return Ok(None);
        }
        let body = if request.method() == Method::DELETE {
            self.release(&permissions).await?;
            Vec::new()
        } else {
            let body = Limited::new(request.body_mut(), LEASE_REQUEST_MAX_BYTES);
            let body = body.collect().await.map_err(SidecarRefusal::invalid)?;
            let wanted = LeaseRequest::decode(body.to_bytes()).map_err(SidecarRefusal::invalid)?;
            self.renew(&wanted, &permissions).await?.encode_to_vec()
        };
        Ok(Some(Response::new(Body::new(Full::from(body)))))
    }

    /// Resolves when the token in the greeting does not admit a sidecar.
    pub(super) async fn until_unauthorized(&self) {
        let tokens = &self.endpoint.server.tokens;
        loop {
            tokio::time::sleep(TOKEN_CHECK_INTERVAL).await;
            let permissions = tokens.permissions(&self.token);
            if !permissions.may_write_any(AclResource::Service) {
                return;
            }
        }
    }

    /// Renews the lease. If there is no lease, registers the sidecar's node and creates the lease.
    async fn renew(
        &self,
        wanted: &LeaseRequest,
        permissions: &TokenPermissions,
    ) -> Result<LeaseReply, SidecarRefusal> {
        let service = &wanted.service;
        if !permissions.allows(AclResource::Service, service, AclAccess::Write) {
            let why = permissions.refusal(AclResource::Service, service, AclAccess::Write);
            return Err(SidecarRefusal::denied(why));
        }
        let renew = Command::SessionRenew(v1::SessionRenew {
            id: self.node_id.clone(),
        });
        let renewed = self.endpoint.server.write(renew).await?;
        let is_new = !matches!(renewed.result, Some(outcome::Result::Session(_)));
        if is_new {
            self.acquire(wanted, permissions).await?;
        }
        let config = &self.endpoint.server.config;
        let policies = ClusterPolicies {
            are_acls_disabled: !config.acl.enabled,
            acls_allow_by_default: config.acl.defaults.allow,
            intentions_allow_by_default: config.intentions_allow_by_default,
        };
        Ok(LeaseReply { is_new, policies })
    }

    async fn acquire(
        &self,
        wanted: &LeaseRequest,
        permissions: &TokenPermissions,
    ) -> Result<(), SidecarRefusal> {
        let server = &self.endpoint.server;
        let node = sidecar_node::record(
            &self.node_id,
            &wanted.service,
            &wanted.address,
            &server.config.datacenter,
        );
        server.barrier().await?;
        check_new_lease(&server.state(), wanted, &node, &self.node_name)?;
        let register = Command::Register(v1::Register {
            node: Some(node),
            ..v1::Register::default()
        });
        self.write(register, permissions).await?;
        // A session expires after twice its TTL.
        let ttl_millis = wanted.lease_millis / 2;
        let session = Some(v1::Session {
            id: self.node_id.clone(),
            name: LEASE_NAME.to_owned(),
            node: self.node_name.clone(),
            ttl: weft_proto::duration::format(Duration::from_millis(ttl_millis)),
            ttl_millis,
            ..v1::Session::default()
        });
        let create = Command::SessionCreate(v1::SessionCreate { session });
        self.write(create, permissions).await?;
        server.metrics.sidecar_lease("acquired");
        tracing::info!(node.name = %self.node_name, service.name = %wanted.service, "a sidecar acquired its lease");
        Ok(())
    }

    /// Removes the sidecar's node, together with its instances and its lease.
    async fn release(&self, permissions: &TokenPermissions) -> Result<(), SidecarRefusal> {
        let deregister = Command::Deregister(v1::Deregister {
            node: self.node_name.clone(),
            expect_node_id: self.node_id.clone(),
            ..v1::Deregister::default()
        });
        let result = self.write(deregister, permissions).await?;
        if result == Some(outcome::Result::Applied(true)) {
            self.endpoint.server.metrics.sidecar_lease("released");
            tracing::info!(node.name = %self.node_name, "a sidecar released its lease");
        }
        Ok(())
    }

    async fn write(
        &self,
        command: Command,
        permissions: &TokenPermissions,
    ) -> Result<Option<outcome::Result>, SidecarRefusal> {
        let accessor = permissions.token().map_or("", |token| &token.accessor_id);
        match self
            .endpoint
            .server
            .write_as(command, accessor)
            .await?
            .result
        {
            Some(outcome::Result::Refusal(refusal)) => Err(refusal.into()),
            result => Ok(result),
        }
    }

    /// Restricts a registration or deregistration to the sidecar's own node. The node itself is written only together
    /// with a lease.
    pub(super) async fn confine(&self, mut command: Command) -> Result<Command, WriteFailure> {
        if node_of(&command) != self.node_name {
            return Err(WriteFailure::Denied(format!(
                "Permission denied: this sidecar can change only its own node {:?}",
                self.node_name
            )));
        }
        let server = &self.endpoint.server;
        if self.own_node(&server.state()).is_none() {
            server.barrier().await.map_err(WriteFailure::not_proposed)?;
        }
        let no_lease = || WriteFailure::Overloaded("this sidecar has no lease".to_owned());
        let node = self.own_node(&server.state()).ok_or_else(no_lease)?;
        if let Command::Register(register) = &mut command {
            register.node = Some(node);
            register.skip_node_update = true;
        }
        Ok(command)
    }

    fn own_node(&self, state: &CatalogState) -> Option<v1::Node> {
        let trace = ReadTrace::off();
        let node = state.read(&trace).node(&self.node_name).rows?;
        (node.id == self.node_id).then(|| v1::Node::clone(node))
    }
}

/// Rejects the registration or deregistration of a client agent if it changes a sidecar's node, unless the token may
/// write that node. Otherwise, all instances of a service could change each other.
pub(super) fn protect_sidecars(
    endpoint: &AgentEndpoint,
    command: Command,
    token: &str,
) -> Result<Command, WriteFailure> {
    let name = node_of(&command);
    if !sidecar_node::is_registered(&endpoint.server.state(), name) {
        return Ok(command);
    }
    let permissions = endpoint.server.tokens.permissions(token);
    if permissions.allows(AclResource::Node, name, AclAccess::Write) {
        return Ok(command);
    }
    let why = permissions.refusal(AclResource::Node, name, AclAccess::Write);
    Err(WriteFailure::Denied(why))
}

fn node_of(command: &Command) -> &str {
    match command {
        Command::Register(register) => register.node.as_ref().map_or("", |node| &node.name),
        Command::Deregister(deregister) => &deregister.node,
        _ => "",
    }
}

/// Checks that the sidecar with the node name `claimed` may register `node`.
fn check_new_lease(
    state: &CatalogState,
    wanted: &LeaseRequest,
    node: &v1::Node,
    claimed: &str,
) -> Result<(), SidecarRefusal> {
    if state.cluster_version() < SIDECARS_MIN_VERSION {
        let text = "sidecars need a finalized upgrade of the servers: run `weft operator upgrade finalize`";
        return Err(SidecarRefusal::unavailable("sidecar.not_ready", text));
    }
    if state.counts().sessions >= SESSIONS_MAX {
        let text = format!("no lease is granted while there are {SESSIONS_MAX} sessions");
        return Err(SidecarRefusal::unavailable("sidecar.not_ready", text));
    }
    if !LEASE_RANGE.contains(&Duration::from_millis(wanted.lease_millis)) {
        return Err(SidecarRefusal::invalid(format!(
            "a lease must last from {:?} to {:?}",
            LEASE_RANGE.start(),
            LEASE_RANGE.end()
        )));
    }
    if wanted.address.parse::<IpAddr>().is_err() {
        return Err(SidecarRefusal::invalid("the address is not an IP address"));
    }
    state.require_namespace(ServiceName::parse(&wanted.service).namespace())?;
    let trace = ReadTrace::off();
    let reader = state.read(&trace);
    // Registering the node would replace a node that has only the same name or only the same ID.
    let holders = [reader.node(claimed).rows, reader.node_by_id(&node.id).rows];
    let is_other = |holder: &&Arc<v1::Node>| holder.id != node.id || holder.name != node.name;
    if node.name != claimed || holders.iter().flatten().any(is_other) {
        return Err(SidecarRefusal::invalid(format!(
            "the node {claimed:?} does not belong to this sidecar"
        )));
    }
    Ok(())
}

impl SidecarRefusal {
    fn new(status: StatusCode, reason: &str, text: impl ToString) -> Self {
        Self {
            status,
            reason: reason.to_owned(),
            text: text.to_string(),
        }
    }

    fn denied(text: impl ToString) -> Self {
        Self::new(StatusCode::FORBIDDEN, SIDECAR_TOKEN_REASON, text)
    }

    fn invalid(text: impl ToString) -> Self {
        Self::new(StatusCode::BAD_REQUEST, "sidecar.lease", text)
    }

    fn unavailable(reason: &str, text: impl ToString) -> Self {
        Self::new(StatusCode::SERVICE_UNAVAILABLE, reason, text)
    }

    fn into_response(self) -> Response<Body> {
        let mut response = Response::new(Body::new(Full::from(self.text)));
        *response.status_mut() = self.status;
        if let Ok(reason) = HeaderValue::try_from(self.reason) {
            response.headers_mut().insert(REASON_HEADER, reason);
        }
        response
    }
}

impl From<v1::Refusal> for SidecarRefusal {
    fn from(refusal: v1::Refusal) -> Self {
        // The other kinds result from a race with a repeated request or with the leader's cleanup.
        let status = match refusal.kind() {
            v1::RefusalKind::Invalid | v1::RefusalKind::NotFound => StatusCode::BAD_REQUEST,
            _ => StatusCode::SERVICE_UNAVAILABLE,
        };
        Self::new(status, &refusal.reason, refusal.message)
    }
}

impl From<ReadFailure> for SidecarRefusal {
    fn from(failure: ReadFailure) -> Self {
        WriteFailure::not_proposed(failure).into()
    }
}

impl From<WriteFailure> for SidecarRefusal {
    fn from(failure: WriteFailure) -> Self {
        // The client role tries another server after each of the first three reasons.
        let reason = match failure {
            WriteFailure::NoLeader => "raft.no_leader",
            WriteFailure::Stopped(_) => "raft.stopped",
            WriteFailure::Unknown(_) => "raft.outcome_unknown",
            _ => "sidecar.not_ready",
        };
        Self::unavailable(reason, failure)
    }
}
