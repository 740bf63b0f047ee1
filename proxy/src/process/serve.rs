//! Main loop of the proxy process, which is configured by one agent at a time.
//!
//! Owns: the running proxies, the last snapshot, and the decision when to end. Never: ends only because no agent is
//! connected: services stay reachable while it restarts, and after it has failed.

use std::io;
use std::path::{Path, PathBuf};
use std::process::Child;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tokio::net::unix::{OwnedReadHalf, OwnedWriteHalf};
use tokio::net::{UnixListener, UnixStream};
use tokio::time::timeout;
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

/// Interval at which the process checks whether to end.
const LOOK_EVERY: Duration = Duration::from_secs(1);
/// Time for an agent to accept a message before its connection is closed.
pub(super) const TIME_LIMIT: Duration = Duration::from_secs(10);
/// Time for open connections when the process is ordered to end, or when its node's data directory was removed.
pub(super) const DRAIN_TIMEOUT: Duration = Duration::from_secs(30);
/// Time after which a process ends that no agent has configured.
const UNCONFIGURED_TIMEOUT: Duration = Duration::from_secs(60);

/// Time for a successor to start after SIGTERM.
const SUCCESSOR_TIMEOUT: Duration = Duration::from_secs(60);

/// Where the process gets its control socket from.
pub enum ControlSocketSource {
    /// From an agent, or from the process to take over from.
    StandardInput,
    /// A service manager has opened it, and starts the process on demand.
    ServiceManager(StdListener),
    /// The process has opened it. Nothing would start it on demand, so it runs until SIGTERM.
    Own(StdListener),
    /// Like [`Self::Own`], and it takes over from a process that listens at this path. After SIGTERM it waits for its own successor.
    TakenOver(PathBuf),
}

/// Runs the proxies of a node until the process has no reason to continue. Blocks. Must be called before other threads
/// exist.
///
/// `ready` is called once agents can connect.
///
/// # Errors
/// The control socket, the log or the runtime cannot be set up.
pub fn serve(
    version: &str,
    source: ControlSocketSource,
    clock: Arc<dyn Clock>,
    ready: impl FnOnce(),
) -> io::Result<()> {
    let expects_successor = matches!(source, ControlSocketSource::TakenOver(_));
    let is_permanent = expects_successor || matches!(source, ControlSocketSource::Own(_));
    // Without a build it is not replaced: the agent's program is in another container.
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

/// Connection to the agent, or to the newer process, that configures this one.
pub(super) struct ControlConnection {
    pub(super) frames: ControlFrames<OwnedReadHalf>,
    pub(super) out: OwnedWriteHalf,
    /// Whether `Hello` was received; log lines may be sent then.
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
    /// Time at which an agent was last connected.
    pub(super) quiet_since: Duration,
    pub(super) plane: DataPlane,
    /// Drained proxies that still have open connections, from before new services were configured.
    pub(super) leaving: Vec<DataPlane>,
    pub(super) lines: Arc<LogForwarder>,
    /// Queue of access log lines.
    pub(super) outbox: Arc<LineQueue>,
    pub(super) link: Option<ControlConnection>,
    /// The previous process, as long as it has open connections.
    pub(super) previous: Option<ProxyProcessClient>,
    /// Final metrics of processes and proxies that have ended.
    pub(super) counted_before: ProxyMetrics,
    pub(super) successor: Option<Child>,
    /// The last snapshot; `None`: none yet.
    applied: Option<InheritedState>,
    pub(super) valid_until: i64,
    /// Whether a service manager also listens on the control socket. No other process can be reached there while this
    /// one runs.
    pub(super) is_managed: bool,
    /// Whether it also runs without proxies.
    is_permanent: bool,
    expects_successor: bool,
    /// Whether another process has taken over.
    pub(super) is_replaced: bool,
    /// Whether the process drains and accepts no new connections.
    pub(super) is_draining: bool,
    /// Whether the time limit for open connections is already running, because no agent will return or too many newer
    /// processes exist.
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
            counted_before: ProxyMetrics::default(),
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
        let mut look = tokio::time::interval(LOOK_EVERY);
        look.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Skip);
        // Kept across iterations, so that other events do not restart the waiting time for further lines.
        let outbox = self.outbox.clone();
        let mut gathered = Box::pin(outbox.next());
        // After SIGTERM: when to stop accepting connections.
        let mut stop_at = None;
        loop {
            if self.expects_successor && self.is_replaced && stop_at.take().is_some() {
                // It ends with its last connection, or is killed.
                self.is_permanent = false;
            }
            if stop_at
                .take_if(|at| *at <= self.clock.monotonic())
                .is_some()
            {
                self.is_permanent = false;
                self.end(DRAIN_TIMEOUT).await;
                // The agent starts a new process.
                control = None;
                self.disconnect_agent();
            }
            if self.is_draining && !self.is_managed {
                // New connections are for another process.
                control = None;
            }
            let greeted = self.link.as_ref().is_some_and(|link| link.greeted);
            tokio::select! {
                stream = accept(control.as_ref()) => self.accept_agent(stream),
                ask = next_request(self.link.as_mut()) => match ask {
                    Ok(Some(ControlRequestKind::Replace(replace))) => {
                        self.replace(&mut control, Path::new(&replace.program)).await;
                    }
                    Ok(Some(ask)) => self.answer(ask).await,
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
                _ = look.tick() => {
                    if self.is_over().await {
                        self.send_final_metrics().await;
                        return Ok(());
                    }
                }
            }
        }
    }

    /// Accepts a control connection, which replaces the previous one: only the newest agent can be alive, because each
    /// locks the data directory.
    pub(super) fn accept_agent(&mut self, stream: UnixStream) {
        let ours = platform::effective_user();
        match stream.peer_cred() {
            Ok(peer) if peer.uid() == 0 || peer.uid() == ours => {
                self.link = Some(ControlConnection::new(stream))
            }
            Ok(peer) => {
                tracing::warn!(
                    reason = "proxy.peer",
                    peer.uid = peer.uid(),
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

    pub(super) async fn answer(&mut self, request: ControlRequestKind) {
        let response = match request {
            ControlRequestKind::Hello(hello) => {
                self.lines.set_level(&hello.log_level);
                if let Some(link) = &mut self.link {
                    link.greeted = true;
                }
                ControlMessageKind::Status(self.status())
            }
            ControlRequestKind::Apply(apply) => match self.apply(apply).await {
                Ok(applied) => applied_message(applied),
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
                Some(applied) => applied_message(applied),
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
        // Send pending log lines first, so that the cause of a count is already logged. The limit keeps new lines from
        // delaying the response.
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

    /// `None`: they do not fit the last snapshot, and nothing has changed.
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

    /// The request that gives another process the state of this one.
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
        // An agent that has just started does not know the certificates yet.
        self.valid_until = self.valid_until.max(valid_until);
        // The open connections of the previous process have to follow the same rules.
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
            // Faults are reported by the newer proxies below.
            plane.apply(&snapshot).await;
        }
        let faults = self.plane.apply(&snapshot).await;
        let index = snapshot.index;
        self.applied = Some(InheritedState { snapshot, memo });
        (index, faults)
    }

    /// Starts new proxies after a drain, because there are services again. Open connections of the previous ones
    /// continue to drain.
    async fn restart_after_drain(&mut self) {
        let new = DataPlane::new(self.clock.clone(), self.clock.wall().get());
        let new = new.with_line_queue(self.outbox.clone());
        let former = std::mem::replace(&mut self.plane, new);
        if former.is_over() {
            self.counted_before.add(&former.counted().await)
        } else {
            self.leaving.push(former)
        }
        self.is_draining = false;
        self.has_drain_limit = false;
    }

    /// Metrics of all proxies in this process.
    async fn counted_here(&self) -> ProxyMetrics {
        let mut sum = self.plane.counted().await;
        for plane in &self.leaving {
            sum.add(&plane.counted().await);
        }
        sum
    }

    pub(super) async fn count(&mut self) -> MetricsMessage {
        let mut retiring = 0;
        let mut sum = self.counted_here().await;
        if let Some(before) = &mut self.previous {
            match before.counted().await {
                Ok((counted, theirs, _)) => {
                    sum.add(&counted);
                    retiring = theirs + 1;
                }
                Err(_) if before.is_lost() => self.adopt_final_metrics(),
                // An unexpected response does not mean that the process has ended.
                Err(_) => {}
            }
        }
        // Proxies that have ended have nothing open.
        self.counted_before.open_inbound.clear();
        sum.add(&self.counted_before);
        MetricsMessage {
            retiring,
            usage: Some(ResourceUsage::of_this_process()),
            ..MetricsMessage::from(&sum)
        }
    }

    /// Adopts the final metrics of the previous process, which has ended.
    fn adopt_final_metrics(&mut self) {
        if let Some(mut before) = self.previous.take()
            && let Some(counted) = before.final_metrics()
        {
            self.counted_before.add(&counted);
        }
    }

    /// Drains the oldest of this process and its predecessors.
    pub(super) async fn end_oldest(&mut self, within: Duration) {
        if self
            .previous
            .as_ref()
            .is_some_and(ProxyProcessClient::is_lost)
        {
            self.adopt_final_metrics();
        }
        if let Some(before) = &mut self.previous {
            // Fails only if the process has ended already.
            let _ = before.drain_oldest(within).await;
        } else if !std::mem::replace(&mut self.has_drain_limit, true) {
            self.end(within).await;
        }
    }

    pub(super) async fn end(&mut self, within: Duration) {
        self.is_draining = true;
        self.plane.close(within).await;
        if let Some(before) = &mut self.previous {
            // Fails only if the process has ended already.
            let _ = before.drain(within).await;
        }
    }

    /// Whether the process can end. Starts to drain it if there is no reason to continue.
    pub(super) async fn is_over(&mut self) -> bool {
        if let Some(child) = &mut self.successor {
            // Reap the process if it has ended before this one.
            let _ = child.try_wait();
        }
        if self
            .previous
            .as_ref()
            .is_some_and(ProxyProcessClient::is_lost)
        {
            self.adopt_final_metrics();
        }
        for plane in self.leaving.extract_if(.., |plane| plane.is_over()) {
            self.counted_before.add(&plane.counted().await);
        }
        if self.is_permanent {
            return false;
        }
        if self.is_draining
            && self.plane.is_over()
            && self.leaving.is_empty()
            && self.previous.is_none()
        {
            return true;
        }
        // Its successor may have failed; its own connections go on.
        if self.link.is_some() || (self.expects_successor && self.is_replaced) {
            return false;
        }
        let alone = self.clock.monotonic().saturating_sub(self.quiet_since);
        if self.applied.is_none() {
            return alone >= UNCONFIGURED_TIMEOUT;
        }
        let now = i64::try_from(self.clock.wall().get() / 1_000).unwrap_or(i64::MAX);
        // A draining process with a successor is configured by that one.
        let has_no_reason = is_crash_log_removed()
            || (alone >= UNCONFIGURED_TIMEOUT && (self.is_draining || now > self.valid_until));
        if has_no_reason && !std::mem::replace(&mut self.has_drain_limit, true) {
            self.end(DRAIN_TIMEOUT).await;
        }
        false
    }

    async fn send_final_metrics(&mut self) {
        if self.link.as_ref().is_some_and(|link| link.greeted) {
            let mut counted = self.counted_here().await;
            counted.add(&self.counted_before);
            let batch = self.outbox.take();
            self.send_message(ControlMessageKind::AccessLog(
                crate::control::AccessLogLines::from(batch),
            ))
            .await;
            self.send_message(ControlMessageKind::FinalMetrics((&counted).into()))
                .await;
        }
    }
}

/// Whether the crash log at standard error was removed, as happens with an agent's data directory.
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
                tokio::time::sleep(LOOK_EVERY).await;
            }
        }
    }
}

/// The connection was closed, or a message cannot be decoded.
pub(super) struct ControlConnectionClosed;

/// The next request; `None`: its kind is unknown, so it is of a later version.
pub(super) async fn next_request(
    link: Option<&mut ControlConnection>,
) -> Result<Option<ControlRequestKind>, ControlConnectionClosed> {
    let Some(link) = link else {
        return std::future::pending().await;
    };
    match link.frames.next::<ControlRequest>().await {
        Ok(Some(ask)) => Ok(ask.kind),
        Ok(None) | Err(_) => Err(ControlConnectionClosed),
    }
}

fn applied_message((index, faults): (u64, Vec<SnapshotFault>)) -> ControlMessageKind {
    ControlMessageKind::Applied(ApplyResult {
        index,
        faults: faults.iter().map(Into::into).collect(),
    })
}
