//! The running proxy of a sidecar task.
//!
//! Applies the plans received from the agent and sends reports back. If the agent is unreachable, the last plan remains
//! in effect.

use std::io::Write as _;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use tokio::sync::mpsc;
use weft_mesh::standalone::StandaloneRecords;
use weft_proto::clock::Clock;
use weft_proto::v1;
use weft_proxy::config::TcpOrUnixAddress;
use weft_proxy::data_plane::probe::probe_upstream;
use weft_proxy::data_plane::{DataPlane, SnapshotFault};
use weft_proxy::observe::access_log::line_queue::{LineBatch, LineDestination};
use weft_proxy::observe::sidecar_report::SidecarReport;
use weft_proxy::plan::ProxySnapshot;

use super::agent_link::AgentEvent;
use super::status_ports::SidecarStatus;

pub(super) struct RunningSidecar {
    pub(super) plane: DataPlane,
    hello: v1::SidecarHello,
    status: Arc<SidecarStatus>,
    records: StandaloneRecords,
    clock: Arc<dyn Clock>,
    started_at: Duration,
    plan: Option<ProxySnapshot>,
    /// Sequence number of the plan within the current stream, or 0 if the plan came from a previous stream.
    plan_number: u64,
    faults: Vec<SnapshotFault>,
    agent: Option<mpsc::Sender<v1::SidecarMessage>>,
    /// True if there are counters or faults that have not been reported to the agent yet.
    has_changes: bool,
}

impl RunningSidecar {
    pub(super) fn new(
        proxy_id: String,
        plane: DataPlane,
        status: Arc<SidecarStatus>,
        clock: Arc<dyn Clock>,
    ) -> Self {
        let hello = v1::SidecarHello {
            proxy_id,
            version: env!("CARGO_PKG_VERSION").to_owned(),
            run_id: weft_proto::ids::new_uuid(),
            has_plan: false,
        };
        Self {
            plane,
            hello,
            status,
            records: StandaloneRecords::start(),
            started_at: clock.monotonic(),
            clock,
            plan: None,
            plan_number: 0,
            faults: Vec::new(),
            agent: None,
            has_changes: false,
        }
    }

    pub(super) async fn receive(&mut self, event: AgentEvent) {
        match event {
            AgentEvent::Connected(agent) => {
                self.agent = Some(agent);
                self.plan_number = 0;
                self.has_changes = true;
                let hello = v1::SidecarHello {
                    has_plan: self.plan.is_some(),
                    ..self.hello.clone()
                };
                self.report(Some(hello), self.addresses_in_use());
            }
            AgentEvent::Update(update) => {
                if let Some(request) = update.probe {
                    self.probe(request);
                }
                if update.plan_number > 0 {
                    self.take_plan(update.plan_number, &update.plan).await;
                }
            }
        }
    }

    async fn take_plan(&mut self, number: u64, plan: &[u8]) {
        self.plan_number = number;
        self.has_changes = true;
        match ProxySnapshot::decode(plan) {
            Ok(plan) => {
                self.records.follow(&plan);
                self.plan = Some(plan);
                self.apply().await;
                self.report(None, LineBatch::default());
            }
            Err(why) => {
                let detail = format!(
                    "weft {} cannot read the plan, and keeps the previous one: {why}; use the agent's version",
                    self.hello.version
                );
                self.set_faults(vec![SnapshotFault {
                    service: String::new(),
                    reason: "sidecar.plan",
                    detail,
                }]);
                self.report(None, LineBatch::default());
                // Reset the number, because subsequent reports describe the previous plan, which is still in effect.
                self.plan_number = 0;
            }
        }
    }

    async fn apply(&mut self) {
        let Some(plan) = &self.plan else { return };
        let faults = self.plane.apply(plan).await;
        if faults.is_empty() && !self.status.is_ready.swap(true, Ordering::Relaxed) {
            let millis = self.uptime().as_millis();
            tracing::info!(proxy.id = %self.hello.proxy_id, millis, "the proxy is ready");
        }
        self.set_faults(faults);
    }

    fn set_faults(&mut self, faults: Vec<SnapshotFault>) {
        for fault in faults.iter().filter(|fault| !self.faults.contains(fault)) {
            tracing::warn!(reason = fault.reason, detail = %fault.detail, "the proxy could not apply its configuration");
        }
        self.has_changes |= faults != self.faults;
        self.faults = faults;
    }

    /// Reapplies the plan if it had faults, and reports the counters if they have changed.
    pub(super) async fn tick(&mut self) {
        if !self.faults.is_empty() {
            self.apply().await;
        }
        let counted = self.plane.metrics().await;
        let before = std::mem::replace(&mut *self.status.metrics.lock(), counted.clone());
        self.has_changes |= counted != before;
        if self.has_changes {
            self.report(None, LineBatch::default());
        }
    }

    /// Writes access logs and exports spans locally, and forwards the remaining lines to the agent.
    pub(super) fn take_lines(&mut self, mut batch: LineBatch) {
        let for_agent = batch.parts.extract_if(.., |(destination, _)| {
            matches!(
                destination,
                LineDestination::Observed
                    | LineDestination::RequestedAddresses { .. }
                    | LineDestination::TokenKeys
            )
        });
        let parts: Vec<_> = for_agent.collect();
        if !batch.parts.is_empty() {
            self.records.queue.push_batch(batch);
        }
        if !parts.is_empty() {
            self.report(
                None,
                LineBatch {
                    parts,
                    ..LineBatch::default()
                },
            );
        }
    }

    /// Returns the virtual IP addresses used by the plan. They are reported on reconnect so that a restarted agent does
    /// not remove them.
    fn addresses_in_use(&self) -> LineBatch {
        let mut lines = Vec::new();
        for upstream in self
            .plan
            .iter()
            .flat_map(|plan| &plan.services)
            .filter(|plan| plan.captured.is_some())
            .flat_map(|plan| &plan.upstreams)
        {
            if let TcpOrUnixAddress::Tcp(address) = &upstream.bind
                && address.port() == 0
            {
                // Writing to a vector cannot fail.
                let _ = writeln!(lines, "{}", address.ip());
            }
        }
        let destination = LineDestination::RequestedAddresses {
            service: self.hello.proxy_id.clone(),
        };
        LineBatch {
            parts: vec![(destination, lines)],
            ..LineBatch::default()
        }
    }

    /// Sends a report to the agent. If the stream is disconnected or full, `lines` is dropped, and the metrics and
    /// faults are sent with a later report.
    fn report(&mut self, hello: Option<v1::SidecarHello>, lines: LineBatch) {
        let Some(permit) = self
            .agent
            .as_ref()
            .and_then(|agent| agent.try_reserve().ok())
        else {
            return;
        };
        let report = SidecarReport {
            metrics: self.has_changes.then(|| self.status.metrics.lock().clone()),
            lines,
            faults: self.faults.clone(),
            uptime: self.uptime(),
        };
        permit.send(v1::SidecarMessage {
            hello,
            report: report.encode().into(),
            applied_plan: self.plan_number,
            probe: None,
        });
        self.has_changes = false;
    }

    fn probe(&self, request: v1::ProbeRequest) {
        let (Some(plan), Some(agent)) = (self.plan.clone(), self.agent.clone()) else {
            return;
        };
        let report = SidecarReport {
            uptime: self.uptime(),
            ..SidecarReport::default()
        };
        tokio::task::spawn_blocking(move || {
            let caller = plan
                .services
                .iter()
                .find(|service| service.name.eq_ignore_ascii_case(&request.source));
            let result = caller.map(|caller| probe_upstream(&plan, caller, &request.destination));
            let probe = Some(v1::ProbeResult {
                id: request.id,
                ..result.unwrap_or_default()
            });
            // A send error is ignored, because the stream may have been closed.
            let _ = agent.blocking_send(v1::SidecarMessage {
                probe,
                report: report.encode().into(),
                ..v1::SidecarMessage::default()
            });
        });
    }

    fn uptime(&self) -> Duration {
        self.clock.monotonic().saturating_sub(self.started_at)
    }
}
