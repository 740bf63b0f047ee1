//! Main loop of the proxy process, which is configured by one agent at a time.
//!
//! Holds the running proxies and the last snapshot, and decides when the process exits. Losing the agent is not by
//! itself a reason to exit, so services remain reachable when the agent restarts or crashes.

use std::io;
use std::path::{Path, PathBuf};
use std::process::Child;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tokio::time::timeout;
use weft_base::platform::async_unix::{OwnedReadHalf, OwnedWriteHalf};
use weft_base::platform::async_unix::{UnixListener, UnixStream};
use weft_base::platform::{self, Signal, SignalListener, UnixListener as StdListener};
use weft_base::saturating_millis;
use weft_proto::clock::Clock;

use super::client::InheritedState;
use super::client::ProxyProcessClient;
use super::endpoint_changes::LongEndpointLists;
use super::frames::{ControlFrames, invalid, send};
use super::log_forwarding::{LINES_MAX, LogForwarder};
use super::takeover::ProcessStartup;
use super::{build, start};
use crate::control::{
    ApplyChangesRequest, ApplyRequest, ApplyResult, CommandResult, ControlMessage,
    ControlMessageKind, ControlRequest, ControlRequestKind, MetricsMessage, ProxyProcessStatus,
    UnknownRequest,
};
use crate::data_plane::{DataPlane, SnapshotFault};
use crate::observe::access_log::line_queue::LineQueue;
use crate::observe::resource_usage::ResourceUsage;
use crate::observe::telemetry::ProxyMetrics;
use crate::plan::ProxySnapshot;

/// Interval at which the process checks whether it should exit.
const EXIT_CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// Timeout for sending a message to the agent. The connection is closed when the timeout expires.
pub(super) const TIME_LIMIT: Duration = Duration::from_secs(10);
/// Grace period for open connections when the process is shut down or the node's data directory is removed.
pub(super) const DRAIN_TIMEOUT: Duration = Duration::from_secs(30);
/// The process exits if no agent configures it within this time.
const UNCONFIGURED_TIMEOUT: Duration = Duration::from_secs(60);

/// Maximum time to wait for a successor process after SIGTERM.
const SUCCESSOR_TIMEOUT: Duration = Duration::from_secs(60);

/// Source of the process's control socket.
pub enum ControlSocketSource {
    /// The socket is received over stdin, from an agent or from the process being replaced.
    StandardInput,
    /// The socket was opened by a service manager, which starts the process on demand.
    ServiceManager(StdListener),
    /// The socket was opened by the process itself. Nothing can restart the process on demand, so it runs until
    /// SIGTERM.
    Own(StdListener),
    /// Like [`Self::Own`], but takes over from any process already listening at this path. After SIGTERM, the process
    /// waits for a successor.
    TakenOver(PathBuf),
}

/// Runs a node's proxies, blocking until the process should exit. Must be called before any other thread is spawned.
///
/// `ready` is called once agents can connect.
///
/// # Errors
/// Returns an error if the control socket, the log or the runtime cannot be set up.
pub fn serve(
    version: &str,
    source: ControlSocketSource,
    clock: Arc<dyn Clock>,
    ready: impl FnOnce(),
) -> io::Result<()> {
    let expects_successor = matches!(source, ControlSocketSource::TakenOver(_));
    let is_permanent = expects_successor || matches!(source, ControlSocketSource::Own(_));
    // Report an empty build id so that the agent does not replace this process. The agent's executable is in a
    // different container.
    let build = if is_permanent {
        String::new()
    } else {
        build(&platform::running_program())
    };
    start::restrict();
    let begun = match source {
        ControlSocketSource::ServiceManager(control) | ControlSocketSource::Own(control) => {
            ProcessStartup {
                control,
                is_managed: true,
                before: None,
            }
        }
        ControlSocketSource::StandardInput => ProcessStartup::by_stdin()?,
        ControlSocketSource::TakenOver(path) => ProcessStartup::at(&path)?,
    };
    let lines = LogForwarder::begin()
        .ok_or_else(|| invalid("another log subscriber is already installed"))?;
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()?;
    runtime.block_on(async {
        let mut serving = ProxyServer::new(version, build, clock, lines);
        serving.is_managed = begun.is_managed;
        serving.is_permanent = is_permanent;
        serving.expects_successor = expects_successor;
        begun.control.set_nonblocking(true)?;
        let control = UnixListener::from_std(begun.control)?;
        if let Some(before) = begun.before {
            serving.take_over(before).await?;
        }
        ready();
        serving.run(control).await
    })
}

/// Connection to the agent or successor process that configures this process.
pub(super) struct ControlConnection {
    pub(super) frames: ControlFrames<OwnedReadHalf>,
    pub(super) out: OwnedWriteHalf,
    /// True once `Hello` has been received. Log lines are only sent after that.
    pub(super) greeted: bool,
}

impl ControlConnection {
    pub(super) fn new(stream: UnixStream) -> Self {
        let (read, out) = stream.into_split();
        Self {
            frames: ControlFrames::new(read),
            out,
            greeted: false,
        }
    }

    pub(super) fn into_blocking(self) -> io::Result<platform::UnixStream> {
        let stream = self
            .frames
            .into_inner()
            .reunite(self.out)
            .map_err(io::Error::other)?
            .into_std()?;
        stream.set_nonblocking(false)?;
        stream.set_write_timeout(Some(TIME_LIMIT))?;
        Ok(stream)
    }
}

pub(super) struct ProxyServer {
    pub(super) version: String,
    pub(super) build: String,
    pub(super) clock: Arc<dyn Clock>,
    pub(super) began: Duration,
    /// Monotonic time at which an agent was last connected.
    pub(super) quiet_since: Duration,
    pub(super) plane: DataPlane,
    /// Old data planes that are still draining connections after new services were configured.
    pub(super) leaving: Vec<DataPlane>,
    pub(super) lines: Arc<LogForwarder>,
    /// Queue of access log lines.
    pub(super) outbox: Arc<LineQueue>,
    pub(super) link: Option<ControlConnection>,
    /// Connection to the previous process, kept while that process still has open connections.
    pub(super) previous: Option<ProxyProcessClient>,
    /// Accumulated final metrics of processes and proxies that have exited.
    pub(super) earlier_metrics: ProxyMetrics,
    pub(super) successor: Option<Child>,
    /// The last applied snapshot, if any.
    applied: Option<InheritedState>,
    pub(super) valid_until: i64,
    /// True if a service manager also listens on the control socket. In that case no other process is reachable through
    /// the socket while this process runs.
    pub(super) is_managed: bool,
    /// Whether the process keeps running even when it has no proxies.
    is_permanent: bool,
    expects_successor: bool,
    /// True once another process has taken over.
    pub(super) is_replaced: bool,
    /// Whether the process is draining and no longer accepts new connections.
    pub(super) is_draining: bool,
    /// True once the drain timeout has started, either because the agent is not expected to return or because there are
    /// too many newer processes.
    pub(super) has_drain_limit: bool,
}

impl ProxyServer {
    pub(super) fn new(
        version: &str,
        build: String,
        clock: Arc<dyn Clock>,
        lines: Arc<LogForwarder>,
    ) -> Self {
        let outbox = Arc::new(LineQueue::default());
        Self {
            version: version.to_owned(),
            build,
            began: clock.monotonic(),
            quiet_since: clock.monotonic(),
            plane: DataPlane::new(clock.clone(), clock.wall().get())
                .with_line_queue(outbox.clone()),
            outbox,
            leaving: Vec::new(),
            clock,
            lines,
            link: None,
            previous: None,
            earlier_metrics: ProxyMetrics::default(),
            successor: None,
            applied: None,
            valid_until: 0,
            is_managed: false,
            is_permanent: false,
            expects_successor: false,
            is_replaced: false,
            is_draining: false,
            has_drain_limit: false,
        }
    }

    pub(super) async fn run(&mut self, control: UnixListener) -> io::Result<()> {
        let mut control = Some(control);
        let mut terminate = SignalListener::new(Signal::TERM)?;
        let mut exit_check = tokio::time::interval(EXIT_CHECK_INTERVAL);
        exit_check.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Skip);
        // Keep this future across loop iterations, so that other events do not reset the batching delay for log lines.
        let outbox = self.outbox.clone();
        let mut gathered = Box::pin(outbox.next());
        // Deadline for accepting connections, set when SIGTERM is received.
        let mut stop_at = None;
        loop {
            if self.expects_successor && self.is_replaced && stop_at.take().is_some() {
                // A successor has taken over, so exit when the last connection closes (unless killed first).
                self.is_permanent = false;
            }
            if stop_at
                .take_if(|at| *at <= self.clock.monotonic())
                .is_some()
            {
                self.is_permanent = false;
                self.end(DRAIN_TIMEOUT).await;
                // Close the control socket, so that the agent starts a new process.
                control = None;
                self.disconnect_agent();
            }
            if self.is_draining && !self.is_managed {
                // Release the control socket, so that new control connections reach another process.
                control = None;
            }
            let greeted = self.link.as_ref().is_some_and(|link| link.greeted);
            tokio::select! {
                stream = accept(control.as_ref()) => self.accept_agent(stream),
                request = next_request(self.link.as_mut()) => match request {
                    Ok(Some(ControlRequestKind::Replace(replace))) => {
                        self.replace(&mut control, Path::new(&replace.program)).await;
                    }
                    Ok(Some(request)) => self.handle_request(request).await,
                    Ok(None) => self.send_message(ControlMessageKind::Unknown(UnknownRequest {})).await,
                    Err(ControlConnectionClosed) => self.disconnect_agent(),
                },
                line = self.lines.next(), if greeted => self.send_message(ControlMessageKind::LogLine(line)).await,
                batch = &mut gathered, if greeted => {
                    gathered = Box::pin(outbox.next());
                    self.send_message(ControlMessageKind::AccessLog(crate::control::AccessLogLines::from(batch))).await;
                }
                _ = terminate.recv() => {
                    let waits = self.expects_successor && !self.is_draining && self.applied.is_some();
                    stop_at.get_or_insert(self.clock.monotonic() + if waits { SUCCESSOR_TIMEOUT } else { Duration::ZERO });
                }
                _ = exit_check.tick() => {
                    if self.should_exit().await {
                        self.send_final_metrics().await;
                        return Ok(());
                    }
                }
            }
        }
    }

    /// Accepts a control connection and drops the previous connection. Each agent locks the data directory, so only the
    /// newest agent can still be running.
    pub(super) fn accept_agent(&mut self, stream: UnixStream) {
        let ours = platform::effective_user();
        match platform::peer_user(&stream) {
            Ok(user) if user == 0 || user == ours => {
                self.link = Some(ControlConnection::new(stream))
            }
            Ok(user) => {
                tracing::warn!(
                    reason = "proxy.peer",
                    peer.uid = user,
                    "refused a control connection from another user"
                );
            }
            Err(error) => {
                tracing::warn!(reason = "proxy.peer", %error, "cannot read the peer credentials of a control connection")
            }
        }
    }

    /// Drops the connection to the agent.
    fn disconnect_agent(&mut self) {
        self.link = None;
        self.quiet_since = self.clock.monotonic();
    }

    pub(super) async fn send_message(&mut self, message: ControlMessageKind) {
        let Some(link) = &mut self.link else { return };
        let control = ControlMessage {
            kind: Some(message),
        };
        let sent = timeout(TIME_LIMIT, send(&mut link.out, &control)).await;
        if !matches!(sent, Ok(Ok(()))) {
            self.disconnect_agent();
        }
    }

    pub(super) async fn handle_request(&mut self, request: ControlRequestKind) {
        let response = match request {
            ControlRequestKind::Hello(hello) => {
                self.lines.set_level(&hello.log_level);
                if let Some(link) = &mut self.link {
                    link.greeted = true;
                }
                ControlMessageKind::Status(self.status())
            }
            ControlRequestKind::Apply(apply) => match self.apply(apply).await {
                Ok((index, faults)) => applied_message(index, &faults),
                Err(why) => {
                    tracing::error!(reason = "proxy.snapshot", error = %why, "cannot decode the agent's snapshot");
                    let fault = crate::control::FaultMessage {
                        reason: "proxy.snapshot".to_owned(),
                        detail: why.to_string(),
                        ..Default::default()
                    };
                    ControlMessageKind::Applied(ApplyResult {
                        index: 0,
                        faults: vec![fault],
                    })
                }
            },
            ControlRequestKind::ApplyChanges(changes) => match self.apply_changes(changes).await {
                Some((index, faults)) => applied_message(index, &faults),
                None => ControlMessageKind::Unknown(crate::control::UnknownRequest {}),
            },
            ControlRequestKind::Metrics(_) => ControlMessageKind::Metrics(self.count().await),
            ControlRequestKind::Drain(drain) => {
                let within = Duration::from_millis(drain.within_millis);
                if drain.oldest {
                    self.end_oldest(within).await
                } else {
                    self.end(within).await
                }
                ControlMessageKind::Done(CommandResult::default())
            }
            ControlRequestKind::Replace(_) => ControlMessageKind::Unknown(UnknownRequest {}),
        };
        // Send pending log lines first, so that an event is logged before the agent sees it in the metrics. The loop is
        // bounded so that new lines cannot delay the response indefinitely.
        for _ in 0..LINES_MAX {
            if !self.link.as_ref().is_some_and(|link| link.greeted) {
                break;
            }
            let Some(line) = self.lines.take() else { break };
            self.send_message(ControlMessageKind::LogLine(line)).await;
        }
        self.send_message(response).await;
    }

    pub(super) fn status(&self) -> ProxyProcessStatus {
        let up = self.clock.monotonic().saturating_sub(self.began);
        ProxyProcessStatus {
            version: self.version.clone(),
            build: self.build.clone(),
            pid: std::process::id(),
            up_millis: saturating_millis(up),
            applied: self.last_request(),
        }
    }

    pub(super) async fn apply(
        &mut self,
        apply: ApplyRequest,
    ) -> io::Result<(u64, Vec<SnapshotFault>)> {
        let snapshot = apply.snapshot.unwrap_or_default().try_into()?;
        Ok(self
            .apply_snapshot(snapshot, apply.memo, apply.valid_until)
            .await)
    }

    /// Applies a delta-encoded snapshot. Returns `None` and changes nothing if the deltas do not match the last
    /// snapshot.
    pub(super) async fn apply_changes(
        &mut self,
        changes: ApplyChangesRequest,
    ) -> Option<(u64, Vec<SnapshotFault>)> {
        let apply = changes.apply?;
        let lists = LongEndpointLists::of(&self.applied.as_ref()?.snapshot);
        let snapshot = lists.restore(apply.snapshot?.try_into().ok()?, changes.endpoints)?;
        Some(
            self.apply_snapshot(snapshot, apply.memo, apply.valid_until)
                .await,
        )
    }

    /// Builds the request that transfers this process's state to another process.
    pub(super) fn last_request(&self) -> Option<ApplyRequest> {
        self.applied.as_ref().map(|applied| ApplyRequest {
            snapshot: Some((&applied.snapshot).into()),
            memo: applied.memo.clone(),
            valid_until: self.valid_until,
        })
    }

    async fn apply_snapshot(
        &mut self,
        snapshot: ProxySnapshot,
        memo: Bytes,
        valid_until: i64,
    ) -> (u64, Vec<SnapshotFault>) {
        // Never move the expiry backwards, because a newly started agent has not loaded the certificates yet.
        self.valid_until = self.valid_until.max(valid_until);
        // Forward the snapshot, so that connections still open in the previous process follow the same rules.
        if let Some(before) = &mut self.previous
            && let Err(error) = before
                .apply(&snapshot, memo.clone(), self.valid_until)
                .await
        {
            tracing::debug!(%error, "the previous proxy process has ended");
        }
        if self.is_draining && self.is_managed && !self.is_replaced && !snapshot.services.is_empty()
        {
            self.restart_after_drain().await;
        }
        for plane in &mut self.leaving {
            // Ignore faults here, because the current data plane reports them below.
            plane.apply(&snapshot).await;
        }
        let faults = self.plane.apply(&snapshot).await;
        let index = snapshot.index;
        self.applied = Some(InheritedState { snapshot, memo });
        (index, faults)
    }

    /// Starts a new data plane when services are configured again after a drain. Connections of the old data plane
    /// continue to drain.
    async fn restart_after_drain(&mut self) {
        let new = DataPlane::new(self.clock.clone(), self.clock.wall().get());
        let new = new.with_line_queue(self.outbox.clone());
        let former = std::mem::replace(&mut self.plane, new);
        if former.has_exited() {
            self.earlier_metrics.add(&former.metrics().await)
        } else {
            self.leaving.push(former)
        }
        self.is_draining = false;
        self.has_drain_limit = false;
    }

    /// Returns the summed metrics of all proxies in this process.
    async fn local_metrics(&self) -> ProxyMetrics {
        let mut sum = self.plane.metrics().await;
        for plane in &self.leaving {
            sum.add(&plane.metrics().await);
        }
        sum
    }

    pub(super) async fn count(&mut self) -> MetricsMessage {
        let mut retiring = 0;
        let mut sum = self.local_metrics().await;
        if let Some(before) = &mut self.previous {
            match before.metrics().await {
                Ok((metrics, theirs, _)) => {
                    sum.add(&metrics);
                    retiring = theirs + 1;
                }
                Err(_) if before.is_lost() => self.adopt_final_metrics(),
                // An unexpected response does not imply that the process has exited.
                Err(_) => {}
            }
        }
        // Proxies that have exited have no open connections.
        self.earlier_metrics.open_inbound.clear();
        sum.add(&self.earlier_metrics);
        MetricsMessage {
            retiring,
            usage: Some(ResourceUsage::of_this_process()),
            ..MetricsMessage::from(&sum)
        }
    }

    /// Adds the final metrics of the exited previous process to this process's totals.
    fn adopt_final_metrics(&mut self) {
        if let Some(mut before) = self.previous.take()
            && let Some(metrics) = before.final_metrics()
        {
            self.earlier_metrics.add(&metrics);
        }
    }

    /// Drains the oldest process in the takeover chain, which may be this process.
    pub(super) async fn end_oldest(&mut self, within: Duration) {
        if self
            .previous
            .as_ref()
            .is_some_and(ProxyProcessClient::is_lost)
        {
            self.adopt_final_metrics();
        }
        if let Some(before) = &mut self.previous {
            // This only fails if the previous process has already exited.
            let _ = before.drain_oldest(within).await;
        } else if !std::mem::replace(&mut self.has_drain_limit, true) {
            self.end(within).await;
        }
    }

    pub(super) async fn end(&mut self, within: Duration) {
        self.is_draining = true;
        self.plane.close(within).await;
        if let Some(before) = &mut self.previous {
            // This only fails if the previous process has already exited.
            let _ = before.drain(within).await;
        }
    }

    /// Returns `true` if the process can exit. Starts draining if the process is no longer needed.
    pub(super) async fn should_exit(&mut self) -> bool {
        if let Some(child) = &mut self.successor {
            // Reap the successor process if it has already exited.
            let _ = child.try_wait();
        }
        if self
            .previous
            .as_ref()
            .is_some_and(ProxyProcessClient::is_lost)
        {
            self.adopt_final_metrics();
        }
        for plane in self.leaving.extract_if(.., |plane| plane.has_exited()) {
            self.earlier_metrics.add(&plane.metrics().await);
        }
        if self.is_permanent {
            return false;
        }
        if self.is_draining
            && self.plane.has_exited()
            && self.leaving.is_empty()
            && self.previous.is_none()
        {
            return true;
        }
        // Keep running while connected. After a takeover, keep serving existing connections even if the successor has
        // failed.
        if self.link.is_some() || (self.expects_successor && self.is_replaced) {
            return false;
        }
        let alone = self.clock.monotonic().saturating_sub(self.quiet_since);
        if self.applied.is_none() {
            return alone >= UNCONFIGURED_TIMEOUT;
        }
        let now = i64::try_from(self.clock.wall().get() / 1_000).unwrap_or(i64::MAX);
        // A draining process is normally configured by its successor, so a long time without a control connection means
        // it was abandoned.
        let is_abandoned = is_crash_log_removed()
            || (alone >= UNCONFIGURED_TIMEOUT && (self.is_draining || now > self.valid_until));
        if is_abandoned && !std::mem::replace(&mut self.has_drain_limit, true) {
            self.end(DRAIN_TIMEOUT).await;
        }
        false
    }

    async fn send_final_metrics(&mut self) {
        if self.link.as_ref().is_some_and(|link| link.greeted) {
            let mut metrics = self.local_metrics().await;
            metrics.add(&self.earlier_metrics);
            let batch = self.outbox.take();
            self.send_message(ControlMessageKind::AccessLog(
                crate::control::AccessLogLines::from(batch),
            ))
            .await;
            self.send_message(ControlMessageKind::FinalMetrics((&metrics).into()))
                .await;
        }
    }
}

/// Returns `true` if the crash log (stderr) was deleted, which happens when the agent's data directory is removed.
fn is_crash_log_removed() -> bool {
    platform::is_removed_file(io::stderr())
}

async fn accept(control: Option<&UnixListener>) -> UnixStream {
    let Some(control) = control else {
        return std::future::pending().await;
    };
    loop {
        match control.accept().await {
            Ok((stream, _)) => return stream,
            Err(error) => {
                tracing::warn!(%error, "cannot accept agent connections on the control socket");
                tokio::time::sleep(EXIT_CHECK_INTERVAL).await;
            }
        }
    }
}

/// The connection was closed, or a message cannot be decoded.
pub(super) struct ControlConnectionClosed;

/// Reads the next request. Returns `None` if the request is of an unknown kind, sent by a newer version.
pub(super) async fn next_request(
    link: Option<&mut ControlConnection>,
) -> Result<Option<ControlRequestKind>, ControlConnectionClosed> {
    let Some(link) = link else {
        return std::future::pending().await;
    };
    match link.frames.next::<ControlRequest>().await {
        Ok(Some(request)) => Ok(request.kind),
        Ok(None) | Err(_) => Err(ControlConnectionClosed),
    }
}

fn applied_message(index: u64, faults: &[SnapshotFault]) -> ControlMessageKind {
    ControlMessageKind::Applied(ApplyResult {
        index,
        faults: faults.iter().map(Into::into).collect(),
    })
}
