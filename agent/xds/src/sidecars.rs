//! The gRPC service from which weft's proxy receives its plan when it runs as a sidecar task (ADR 53).
//!
//! Manages the stream's lifecycle and decides when to send a plan. Authorization and the claim on the proxy work the
//! same way as for Envoy. Reports are passed to [`SidecarConnection`] for processing.

use std::collections::BTreeMap;
use std::sync::Arc;

use tokio::sync::{mpsc, oneshot};
use tokio::time::{Instant, MissedTickBehavior};
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Code, Request, Response, Status, Streaming};
use weft_catalog::acl::Authorizer;
use weft_mesh::{ExternalPlan, ProxyProblem, RequestedProbe, SidecarConnection};
use weft_proto::v1;
use weft_proto::v1::sidecars_server::Sidecars;
use weft_proxy::data_plane::SnapshotFault;
use weft_proxy::observe::sidecar_report::SidecarReport;
use weft_proxy::plan::ProxySnapshot;

use super::service::{
    EnvoyControlPlane, FIRST_REQUEST_TIMEOUT, TICK, current_plan, run_by_other, stopping, token_of,
    visible_part,
};

/// Maximum size of a message from a sidecar task.
pub(super) const REPORT_BYTES_MAX: usize = 16 << 20;
/// Maximum number of queued updates.
const UPDATES_WAITING_MAX: usize = 4;
/// Maximum length of the version and run ID in a hello message.
const HELLO_TEXT_MAX: usize = 64;

type UpdateSender = mpsc::Sender<Result<v1::SidecarUpdate, Status>>;

#[tonic::async_trait]
impl Sidecars for EnvoyControlPlane {
    type FollowStream = ReceiverStream<Result<v1::SidecarUpdate, Status>>;

    async fn follow(
        &self,
        request: Request<Streaming<v1::SidecarMessage>>,
    ) -> Result<Response<Self::FollowStream>, Status> {
        let token = token_of(&request)?;
        let (updates, out) = mpsc::channel(UPDATES_WAITING_MAX);
        let service = self.clone();
        tokio::spawn(async move {
            if let Err(status) = service
                .serve_task(request.into_inner(), &updates, &token)
                .await
            {
                // Ignore send errors, because the task may already have closed the stream.
                let _ = updates.send(Err(status)).await;
            }
        });
        Ok(Response::new(ReceiverStream::new(out)))
    }
}

impl EnvoyControlPlane {
    /// Serves one stream until it closes. An error is sent to the task, which logs it and reconnects.
    async fn serve_task(
        &self,
        mut messages: Streaming<v1::SidecarMessage>,
        updates: &UpdateSender,
        token: &str,
    ) -> Result<(), Status> {
        let first = tokio::time::timeout(FIRST_REQUEST_TIMEOUT, messages.message()).await;
        let first = first
            .map_err(|_| Status::deadline_exceeded("no message arrived in time"))??
            .unwrap_or_default();
        let hello = first
            .hello
            .filter(|hello| hello.version.len().max(hello.run_id.len()) <= HELLO_TEXT_MAX);
        let hello = hello
            .ok_or_else(|| Status::invalid_argument("the first message has no valid hello"))?;
        let id = hello.proxy_id.clone();
        let had_plan = hello.has_plan;
        let permissions = self.authorize(&id, token).await.inspect_err(|refused| {
            // Do not warn about a deregistered task, because a task outlives its registration by the job's shutdown
            // delay.
            if !(had_plan && refused.code() == Code::NotFound) {
                tracing::warn!(
                    proxy.id = %id,
                    reason = "sidecar.refused",
                    detail = refused.message(),
                    "a sidecar task was refused"
                );
            }
        })?;
        let registered = self
            .deps
            .local
            .registration(&id)
            .ok_or_else(|| Status::not_found("the proxy was deregistered"))?;
        let service =
            weft_catalog::mesh::destination(&registered.service).map(|name| name.to_string());
        let connection = self
            .deps
            .mesh
            .connect_sidecar_task(hello, service, decode(&first.report)?)
            .await;
        let connection = connection.map_err(|other| run_by_other(&id, &other))?;
        tracing::info!(proxy.id = %id, "sidecar task connected");
        let _connected = self.metrics.sidecar_task_connected();
        let mut session = SidecarSession {
            id: &id,
            connection,
            permissions,
            had_plan,
            sent: None,
            probes: BTreeMap::new(),
            last_number: 0,
        };
        let ended = self.run_task(&mut session, messages, updates, token).await;
        let detail = ended.as_ref().err().map_or("", |status| status.message());
        tracing::info!(proxy.id = %id, detail, "sidecar task disconnected");
        ended
    }

    async fn run_task(
        &self,
        session: &mut SidecarSession<'_>,
        mut messages: Streaming<v1::SidecarMessage>,
        updates: &UpdateSender,
        token: &str,
    ) -> Result<(), Status> {
        let mut plans = session.connection.plans();
        let mut ticks = tokio::time::interval_at(Instant::now() + TICK, TICK);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let mut update = session.update(current_plan(&mut plans, session.id)?);
        loop {
            if let Some(update) = update.take()
                && updates.send(Ok(update)).await.is_err()
            {
                return Ok(());
            }
            tokio::select! {
                message = messages.message() => {
                    let Some(message) = message? else { return Ok(()) };
                    if session.receive(message)? {
                        self.deps.local.rerun_critical_checks(session.id);
                    }
                }
                changed = plans.changed() => {
                    changed.map_err(|_| stopping())?;
                    update = session.update(current_plan(&mut plans, session.id)?);
                }
                Some(probe) = session.connection.probes.recv() => update = Some(session.begin_probe(probe)),
                _ = ticks.tick() => match self.authorize(session.id, token).await {
                    // If the servers are unavailable, the previous authorization decision remains in effect.
                    Err(refused) if refused.code() != Code::Unavailable => return Err(refused),
                    Ok(permissions) if permissions.fingerprint() != session.permissions.fingerprint() => {
                        (session.permissions, session.sent, session.had_plan) = (permissions, None, false);
                        plans.mark_changed();
                    }
                    _ => {}
                },
                () = self.stop.cancelled() => return Err(stopping()),
            }
        }
    }
}

/// A connected sidecar task.
struct SidecarSession<'a> {
    /// Service ID of the proxy.
    id: &'a str,
    connection: SidecarConnection,
    /// Permissions of the stream's token.
    permissions: Arc<dyn Authorizer>,
    /// True if the task has a plan from an earlier connection.
    had_plan: bool,
    sent: Option<SentPlan>,
    /// Result channels of in-flight probes, by probe ID.
    probes: BTreeMap<String, oneshot::Sender<v1::ProbeResult>>,
    /// The last sequence number assigned to a plan or a probe.
    last_number: u64,
}

struct SentPlan {
    number: u64,
    plan: ExternalPlan,
    /// Problems that describe the parts of the plan omitted because the token lacks permission.
    hidden: Vec<ProxyProblem>,
    /// Faults that the task reported when it applied the plan. `None` if it has not applied the plan yet.
    faults: Option<Vec<SnapshotFault>>,
}

impl SidecarSession<'_> {
    /// Builds the update for `plan`. Returns `None` if the task already has this plan, or if the plan may be stale or
    /// still lacks certificates.
    fn update(&mut self, plan: ExternalPlan) -> Option<v1::SidecarUpdate> {
        let is_early = match &self.sent {
            Some(sent) if sent.plan == plan => return None,
            Some(_) => false,
            // A newly started agent may have older data than the agent that sent the task's current plan.
            None => (self.had_plan && !plan.is_confirmed) || !has_certificates(&plan.snapshot),
        };
        if is_early {
            return None;
        }
        let (visible, hidden) = visible_part(&plan, &*self.permissions);
        self.last_number += 1;
        self.sent = Some(SentPlan {
            number: self.last_number,
            plan,
            hidden,
            faults: None,
        });
        Some(v1::SidecarUpdate {
            plan: visible.encode().into(),
            plan_number: self.last_number,
            probe: None,
        })
    }

    fn begin_probe(&mut self, probe: RequestedProbe) -> v1::SidecarUpdate {
        self.probes.retain(|_, result| !result.is_closed());
        self.last_number += 1;
        let id = self.last_number.to_string();
        self.probes.insert(id.clone(), probe.result);
        v1::SidecarUpdate {
            probe: Some(v1::ProbeRequest {
                id,
                ..probe.request
            }),
            ..v1::SidecarUpdate::default()
        }
    }

    /// Processes a message from the task. Returns `true` if the task has just applied a plan without faults.
    fn receive(&mut self, message: v1::SidecarMessage) -> Result<bool, Status> {
        if let Some(mut result) = message.probe
            && let Some(receiver) = self.probes.remove(&result.id)
        {
            result
                .attempts
                .retain(|attempt| attempt.instance == self.id);
            // Ignore send errors, because the requester may have stopped waiting.
            let _ = receiver.send(result);
        }
        let mut report = decode(&message.report)?;
        let faults = Some(std::mem::take(&mut report.faults));
        self.connection.receive(report);
        let Some(sent) = self
            .sent
            .as_mut()
            .filter(|sent| sent.number == message.applied_plan && sent.faults != faults)
        else {
            return Ok(false);
        };
        self.connection
            .confirm(&sent.plan, faults.clone().unwrap_or_default(), &sent.hidden);
        sent.faults = faults;
        Ok(sent.faults.as_ref().is_some_and(Vec::is_empty))
    }
}

/// Returns `true` if the snapshot contains the certificates that the proxy needs to serve traffic. A mesh gateway needs
/// no leaf certificate.
fn has_certificates(snapshot: &ProxySnapshot) -> bool {
    let mut plans = snapshot.services.iter();
    snapshot.trust.is_some()
        && (snapshot.services.is_empty()
            || plans.any(|plan| plan.leaf.is_some() || plan.passthrough.is_some()))
}

fn decode(report: &[u8]) -> Result<SidecarReport, Status> {
    SidecarReport::decode(report)
        .map_err(|why| Status::invalid_argument(format!("the report is not valid: {why}")))
}
