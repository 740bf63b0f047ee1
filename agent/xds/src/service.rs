//! The gRPC service from which Envoy receives its configuration.
//!
//! Authorizes each Envoy for its proxy and manages the stream's lifecycle. While an Envoy is connected, it holds the
//! claim on its proxy, and the agent does not run that proxy itself. Plans are converted in `convert`, and resources
//! are ordered in `delta`.
//!
//! See "xDS REST and gRPC protocol" in the Envoy documentation and "Envoy proxy configuration" in the Consul
//! documentation.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use envoy_types::pb::envoy::config::core::v3::Node;
use envoy_types::pb::envoy::config::core::v3::node::UserAgentVersionType;
use envoy_types::pb::envoy::service::discovery::v3::aggregated_discovery_service_server::AggregatedDiscoveryService;
use envoy_types::pb::envoy::service::discovery::v3::{
    DeltaDiscoveryRequest, DeltaDiscoveryResponse, DiscoveryRequest, DiscoveryResponse,
};
use envoy_types::pb::google::protobuf::value::Kind;
use tokio::sync::{mpsc, watch};
use tokio::time::MissedTickBehavior;
use tokio_stream::wrappers::ReceiverStream;
use tokio_util::sync::CancellationToken;
use tonic::{Code, Request, Response, Status, Streaming};
use weft_acl::{AccessControl, TokenError, TokenSlot};
use weft_catalog::acl::Authorizer;
use weft_catalog::acl::{AclAccess, AclResource};
use weft_local::LocalState;
use weft_mesh::{
    ENVOY_REJECTED, EnvoyConnection, ExternalPlan, ExternalPlans, NodeMesh, ProblemSeverity,
    ProxyProblem,
};
use weft_mesh::{ProxyPermissions, visible_plan};
use weft_proto::service_name::key_in;
use weft_proxy::plan::ProxySnapshot;

use super::convert::envoy_resources;
use super::delta::{DeltaSession, ResourceKind};
use super::metrics::XdsMetrics;

/// gRPC metadata key that carries the ACL token, as in Consul.
const TOKEN: &str = "x-consul-token";
/// Timeout for Envoy's first request on a new stream.
pub(super) const FIRST_REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
/// Interval at which the token is re-authorized and the session's timers advance.
pub(super) const TICK: Duration = Duration::from_secs(5);
/// Number of ticks after which rejected resources are sent again.
const RETRY_TICKS: u32 = 6;
/// Maximum number of queued responses. Envoy acknowledges each response before the next response of the same type is
/// sent.
const RESPONSES_WAITING_MAX: usize = 8;

/// Service kinds of the gateways that an Envoy can run.
const ENVOY_GATEWAYS: [&str; 3] = ["ingress-gateway", "terminating-gateway", "mesh-gateway"];

/// Agent components that the xDS service depends on.
#[derive(Clone)]
pub struct XdsDependencies {
    pub mesh: NodeMesh,
    /// Services and proxies registered on this node.
    pub local: LocalState,
    pub access: AccessControl,
}

/// Configures the Envoys of this node.
#[derive(Clone)]
pub(crate) struct EnvoyControlPlane {
    pub(crate) deps: XdsDependencies,
    pub(crate) metrics: XdsMetrics,
    pub(crate) stop: CancellationToken,
}

/// The request and response halves of a delta xDS stream.
struct DeltaStream {
    requests: Streaming<DeltaDiscoveryRequest>,
    responses: mpsc::Sender<Result<DeltaDiscoveryResponse, Status>>,
}

#[tonic::async_trait]
impl AggregatedDiscoveryService for EnvoyControlPlane {
    type StreamAggregatedResourcesStream = ReceiverStream<Result<DiscoveryResponse, Status>>;

    async fn stream_aggregated_resources(
        &self,
        _: Request<Streaming<DiscoveryRequest>>,
    ) -> Result<Response<Self::StreamAggregatedResourcesStream>, Status> {
        let text = "only the incremental protocol is supported: set api_type to DELTA_GRPC";
        Err(Status::unimplemented(text))
    }

    type DeltaAggregatedResourcesStream = ReceiverStream<Result<DeltaDiscoveryResponse, Status>>;

    async fn delta_aggregated_resources(
        &self,
        request: Request<Streaming<DeltaDiscoveryRequest>>,
    ) -> Result<Response<Self::DeltaAggregatedResourcesStream>, Status> {
        let token = token_of(&request)?;
        let (responses, out) = mpsc::channel(RESPONSES_WAITING_MAX);
        let stream = DeltaStream {
            requests: request.into_inner(),
            responses: responses.clone(),
        };
        let service = self.clone();
        tokio::spawn(async move {
            if let Err(status) = service.serve(stream, token).await {
                // Ignore send errors, because Envoy may already have closed the stream.
                let _ = responses.send(Err(status)).await;
            }
        });
        Ok(Response::new(ReceiverStream::new(out)))
    }
}

impl EnvoyControlPlane {
    /// Serves one stream until it closes. An error is sent to Envoy, which logs it and reconnects.
    async fn serve(&self, mut stream: DeltaStream, token: String) -> Result<(), Status> {
        let first = tokio::time::timeout(FIRST_REQUEST_TIMEOUT, stream.requests.message());
        let first = first.await.map_err(|_| {
            let text = "no request arrived in time";
            Status::deadline_exceeded(text)
        })??;
        let Some(first) = first else { return Ok(()) };
        let node = first.node.clone().unwrap_or_default();
        let id = &proxy_id(&node);
        let permissions = self.authorize(id, &token).await.inspect_err(|refused| {
            let detail = refused.message();
            tracing::warn!(
                proxy.id = %id,
                reason = "envoy.refused",
                detail,
                "an Envoy was refused"
            );
        })?;
        let name = description(&node);
        let connection = self.deps.mesh.connect_envoy(id, &name).await;
        let connection = connection.map_err(|other| run_by_other(id, &other))?;
        tracing::info!(proxy.id = %id, proxy.holder = %name, "Envoy connected");
        let _connected = self.metrics.connected();
        let mut session = EnvoySession {
            id,
            plans: connection.plans(),
            connection,
            delta: DeltaSession::default(),
            metrics: &self.metrics,
            permissions,
            plan: None,
            had_configuration: !first.initial_resource_versions.is_empty(),
            unsupported: BTreeSet::new(),
        };
        session.receive(&first);
        let ended = self.run(&mut session, stream, &token).await;
        let detail = ended.as_ref().err().map_or("", |status| status.message());
        tracing::info!(proxy.id = %id, detail, "Envoy disconnected");
        ended
    }

    async fn run(
        &self,
        session: &mut EnvoySession<'_>,
        mut stream: DeltaStream,
        token: &str,
    ) -> Result<(), Status> {
        let mut ticks = tokio::time::interval(TICK);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        // The first tick is immediate.
        ticks.tick().await;
        let mut ticked = 0_u32;
        loop {
            session.update_plan()?;
            while let Some(response) = session.next_response() {
                if stream.responses.send(Ok(response)).await.is_err() {
                    return Ok(());
                }
            }
            session.report();
            tokio::select! {
                request = stream.requests.message() => match request? {
                    Some(request) => session.receive(&request),
                    None => return Ok(()),
                },
                changed = session.plans.changed() => {
                    changed.map_err(|_| stopping())?;
                }
                _ = ticks.tick() => {
                    ticked = ticked.wrapping_add(1);
                    session.delta.tick();
                    if ticked.is_multiple_of(RETRY_TICKS) {
                        session.delta.retry_refused();
                    }
                    match self.authorize(session.id, token).await {
                        // If the servers are unavailable, the previous authorization decision remains in effect.
                        Err(refused) if refused.code() != Code::Unavailable => return Err(refused),
                        Ok(permissions) if permissions.fingerprint() != session.permissions.fingerprint() => {
                            session.permissions = permissions;
                            (session.plan, session.had_configuration) = (None, false);
                        }
                        _ => {}
                    }
                }
                () = self.stop.cancelled() => return Err(stopping()),
            }
        }
    }

    /// Checks that the token has write permission on the proxy's service, which is the permission required to obtain
    /// the service's private key.
    pub(super) async fn authorize(
        &self,
        id: &str,
        token: &str,
    ) -> Result<Arc<dyn Authorizer>, Status> {
        let registered = self.deps.local.services();
        let proxy = registered.get(id);
        let service = proxy.and_then(|proxy| match proxy.service.kind.as_str() {
            kind if ENVOY_GATEWAYS.contains(&kind) => Some(proxy.service.name.clone()),
            _ => weft_catalog::mesh::destination(&proxy.service).map(|name| name.to_string()),
        });
        let Some(service) = service else {
            let text = format!(
                "no sidecar proxy with the id {id:?} is registered with this agent, and no ingress, terminating or mesh gateway"
            );
            return Err(Status::not_found(text));
        };
        let access = &self.deps.access;
        let default = access.token(TokenSlot::Default);
        let secret = if token.is_empty() { &*default } else { token };
        let authorizer = access.authorizer(secret).await.map_err(|why| match why {
            TokenError::Unavailable(_) => Status::unavailable(why.to_string()),
            TokenError::Unknown => Status::unauthenticated(why.to_string()),
        })?;
        let name = service.as_bytes();
        let decision = authorizer.allows(AclResource::Service, name, AclAccess::Write);
        if decision.allowed {
            return Ok(authorizer);
        }
        access.note_denied(AclResource::Service, AclAccess::Write);
        let text =
            format!("Permission denied: the token lacks permission 'service:write' on {service:?}");
        Err(Status::permission_denied(text))
    }
}

/// A connected Envoy.
struct EnvoySession<'a> {
    /// Service ID of the proxy.
    id: &'a str,
    connection: EnvoyConnection,
    plans: watch::Receiver<Arc<ExternalPlans>>,
    delta: DeltaSession,
    metrics: &'a XdsMetrics,
    /// Permissions of the stream's token.
    permissions: Arc<dyn Authorizer>,
    /// The plan that Envoy has, or is receiving.
    plan: Option<ExternalPlan>,
    /// True if Envoy has a configuration from an earlier connection.
    had_configuration: bool,
    /// Parts of the plan that Envoy does not support.
    unsupported: BTreeSet<ProxyProblem>,
}

impl EnvoySession<'_> {
    fn receive(&mut self, request: &DeltaDiscoveryRequest) {
        if let Some((kind, _)) = self.delta.receive(request) {
            // Only count the rejection here. The reconciler logs Envoy's error message when it changes.
            self.metrics.count_rejection(kind);
        }
    }

    fn next_response(&mut self) -> Option<DeltaDiscoveryResponse> {
        let (kind, response) = self.delta.next_response()?;
        self.metrics.count_update(kind);
        Some(response)
    }

    /// Applies the latest plan, if it has changed. Fails if the proxy no longer has a plan.
    fn update_plan(&mut self) -> Result<(), Status> {
        let plan = current_plan(&mut self.plans, self.id)?;
        // Skip an unconfirmed plan, because a newly started agent may have older data than the agent that configured
        // this Envoy.
        let may_be_older = self.had_configuration && self.plan.is_none() && !plan.is_confirmed;
        if may_be_older || self.plan.as_ref() == Some(&plan) {
            return Ok(());
        }
        let (visible, hidden) = visible_part(&plan, &*self.permissions);
        if let Some(resources) = envoy_resources(&visible) {
            self.delta.set_resources(&resources);
            self.unsupported = resources.problems;
            self.unsupported.extend(hidden);
            self.plan = Some(plan);
        }
        Ok(())
    }

    /// Reports the resources that Envoy rejected and the settings that it does not support.
    fn report(&self) {
        let rejected = self.delta.refusals().map(|(kind, message)| ProxyProblem {
            reason: ENVOY_REJECTED,
            detail: rejection(kind, message),
            severity: ProblemSeverity::Critical,
        });
        let problems = rejected.chain(self.unsupported.iter().cloned());
        self.connection.report(problems.collect());
    }
}

/// Returns the stream's ACL token, or an empty string if there is no token.
pub(super) fn token_of<T>(request: &Request<T>) -> Result<String, Status> {
    let token = request
        .metadata()
        .get(TOKEN)
        .map_or(Ok(""), |token| token.to_str());
    token
        .map(str::to_owned)
        .map_err(|_| Status::unauthenticated(format!("the metadata {TOKEN} is not text")))
}

pub(super) fn run_by_other(id: &str, other: &str) -> Status {
    Status::failed_precondition(format!(
        "the proxy {id:?} is run by {other}: stop that program first"
    ))
}

pub(super) fn current_plan(
    plans: &mut watch::Receiver<Arc<ExternalPlans>>,
    id: &str,
) -> Result<ExternalPlan, Status> {
    plans.borrow_and_update().get(id).cloned().ok_or_else(|| {
        Status::unavailable(format!(
            "the proxy {id:?} has no configuration: it was deregistered, or another program runs it"
        ))
    })
}

/// Returns the part of a plan that the token may access, and a problem for each omitted part.
pub(super) fn visible_part(
    plan: &ExternalPlan,
    permissions: &dyn Authorizer,
) -> (ProxySnapshot, Vec<ProxyProblem>) {
    let allows = |name: &str, access| {
        permissions
            .allows(AclResource::Service, name.as_bytes(), access)
            .allowed
    };
    let permissions = ProxyPermissions {
        may_read: &|name| allows(name, AclAccess::Read),
        may_write: &|name| allows(name, AclAccess::Write),
    };
    visible_plan(&plan.snapshot, &permissions)
}

fn rejection(kind: ResourceKind, message: &str) -> String {
    let kind = kind.as_str();
    format!("Envoy refused new {kind} and keeps the previous ones: {message}")
}

pub(super) fn stopping() -> Status {
    Status::unavailable("the agent is stopping")
}

/// Returns the proxy's namespace-qualified ID. As in Consul, the namespace is read from the node metadata.
fn proxy_id(node: &Node) -> String {
    let namespace = node
        .metadata
        .as_ref()
        .and_then(|metadata| metadata.fields.get("namespace")?.kind.as_ref());
    match namespace {
        Some(Kind::StringValue(namespace)) => key_in(&namespace.to_ascii_lowercase(), &node.id),
        _ => node.id.clone(),
    }
}

/// Returns the program name and version, such as `Envoy 1.40.0`.
fn description(node: &Node) -> String {
    let version = match &node.user_agent_version_type {
        Some(UserAgentVersionType::UserAgentBuildVersion(build)) => build.version,
        _ => None,
    };
    match version {
        Some(version) => format!(
            "Envoy {}.{}.{}",
            version.major_number, version.minor_number, version.patch
        ),
        None => "Envoy".to_owned(),
    }
}
