//! Manages the separate proxy process: starts it, connects to it, sends it snapshots, restarts it with backoff, and
//! replaces it after an upgrade.
//!
//! The process has a subdirectory of the data directory, which holds its control socket and crash log. The process
//! keeps running when the agent stops, so that service traffic is not interrupted (ADR 22).

use std::fs::File;
use std::io;
use std::path::{Path, PathBuf};
use std::process::Child;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tokio::sync::Notify;
use weft_base::Backoff;
use weft_base::platform::async_unix::UnixStream;
use weft_base::platform::{self, UnixListener, UnixStream as StdStream};
use weft_proto::clock::Clock;
use weft_proxy::data_plane::SnapshotFault;
use weft_proxy::observe::access_log::line_queue::LineQueue;
use weft_proxy::observe::telemetry::ProxyMetrics;
use weft_proxy::plan::ProxySnapshot;
use weft_proxy::process::{
    self, InheritedState, ProxyProcessClient, ProxyProcessInfo, ProxyProcessOptions,
};

use crate::observe::metrics::ProxyProcessMetrics;

/// Name of the control socket in the process's directory.
const SOCKET: &str = "control.sock";
/// Name of the crash log, which receives the process's final output. The file exists for as long as the process does,
/// even while no agent is running.
const CRASH_LOG: &str = "last-words";
/// Drain timeout for open connections after the last service has been removed.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(30);
/// Backoff before restarting a failed process.
const RESTART_BACKOFF: Backoff = Backoff::new(Duration::from_millis(100), Duration::from_secs(30));
/// Uptime after which a process is considered healthy and the restart backoff is reset.
const HEALTHY_AFTER: Duration = Duration::from_secs(60);
/// Interval between attempts to connect to an externally managed process.
const EXTERNAL_RETRY_INTERVAL: Duration = Duration::from_millis(200);
/// Maximum length of a Unix socket path on Linux, excluding the terminating NUL byte.
const PATH_BYTES_MAX: usize = 107;

/// Settings of the separate proxy process.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ProcessConfig {
    /// Path of the weft executable.
    pub program: PathBuf,
    /// The process's subdirectory of the data directory.
    pub dir: PathBuf,
    /// Socket on which a service manager (systemd) listens in order to start the process on demand.
    pub manager_socket: Option<PathBuf>,
    /// True if the process at `manager_socket` is managed externally. The agent then waits for it instead of starting
    /// it.
    pub is_external: bool,
    /// User and group ID of the process. If `None`, the process runs as the agent's user.
    pub user: Option<(u32, u32)>,
    /// Log level, as in the agent's configuration.
    pub log_level: String,
}

/// Metadata that a separate proxy process stores with its snapshot.
pub(crate) struct SnapshotMetadata {
    /// Registration fingerprints for the next agent. See `registration_fingerprint`.
    pub(crate) registration_fingerprints: Bytes,
    /// Unix time in seconds at which the last leaf certificate expires.
    pub(crate) leaves_expire_at: i64,
}

/// Status information about the separate proxy process.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ProxyProcess {
    pub pid: u32,
    /// The weft version of the process.
    pub version: String,
    /// Start time in milliseconds on the agent's monotonic clock. Negative if the process started before the clock's
    /// origin.
    pub began_millis: i64,
    /// Catalog index of the snapshot that the process has applied.
    pub index: u64,
}

pub(crate) struct ProxyProcessManager {
    config: ProcessConfig,
    clock: Arc<dyn Clock>,
    /// Wakes the reconciliation loop when the connection to the process is lost, and when the restart backoff has
    /// elapsed.
    wake_reconciler: Arc<Notify>,
    metrics: ProxyProcessMetrics,
    /// Receives the process's access log lines.
    outbox: Arc<LineQueue>,
    link: Option<ProxyProcessConnection>,
    /// Handle to the child process, if this agent started it.
    child: Option<Child>,
    /// Previous processes that have not exited yet. They are reaped later to avoid zombies.
    ending: Vec<Child>,
    /// When the process was last started.
    started: Option<Duration>,
    backoff: Backoff,
    not_before: Duration,
    /// Whether there are proxies to run.
    has_proxies: bool,
    /// PID of the last known process. Cleared once its exit has been logged.
    last_pid: Option<u32>,
    /// True if the process runs another weft version and could not decode its snapshot. The process is then replaced
    /// after it has received a new snapshot.
    replace_after_snapshot: bool,
}

struct ProxyProcessConnection {
    client: ProxyProcessClient,
    process: ProxyProcess,
}

impl ProxyProcessManager {
    pub(crate) fn new(
        config: ProcessConfig,
        clock: Arc<dyn Clock>,
        wake_reconciler: Arc<Notify>,
        metrics: ProxyProcessMetrics,
        outbox: Arc<LineQueue>,
    ) -> Self {
        Self {
            config,
            clock,
            wake_reconciler,
            metrics,
            outbox,
            link: None,
            child: None,
            ending: Vec::new(),
            started: None,
            backoff: RESTART_BACKOFF,
            not_before: Duration::ZERO,
            has_proxies: false,
            last_pid: None,
            replace_after_snapshot: false,
        }
    }

    /// Connects to the process left running by a previous agent, if any.
    pub(crate) async fn reconnect(&mut self) -> Option<InheritedState> {
        if !self.path(CRASH_LOG).exists() {
            return None;
        }
        match self.connect_and_upgrade().await {
            Ok(held) => {
                self.metrics.taken_over();
                self.has_proxies = true;
                // Treat a missing snapshot as an empty snapshot, so that the process always receives a new snapshot.
                Some(held.unwrap_or_default())
            }
            Err(error) => {
                tracing::info!(%error, "the proxy process ended while no agent was running");
                None
            }
        }
    }

    pub(crate) fn is_lost(&self) -> bool {
        let is_connected = |link: &ProxyProcessConnection| !link.client.is_lost();
        self.has_proxies && !self.link.as_ref().is_some_and(is_connected)
    }

    /// Reaps child processes that have exited, to avoid zombies.
    pub(crate) fn reap(&mut self) {
        self.ending
            .retain_mut(|child| matches!(child.try_wait(), Ok(None)));
        if !self.is_lost()
            && let Some(child) = &mut self.child
            && !matches!(child.try_wait(), Ok(None))
        {
            self.child = None;
        }
    }

    pub(crate) fn process(&self) -> Option<ProxyProcess> {
        self.link.as_ref().map(|link| link.process.clone())
    }

    pub(crate) async fn apply(
        &mut self,
        snapshot: &ProxySnapshot,
        metadata: SnapshotMetadata,
    ) -> Vec<SnapshotFault> {
        if snapshot.services.is_empty() {
            self.end().await;
            return Vec::new();
        }
        self.has_proxies = true;
        match self.send_snapshot(snapshot, metadata).await {
            Ok(faults) => faults,
            Err(error) => {
                self.link = None;
                vec![SnapshotFault {
                    service: String::new(),
                    reason: "proxy.process",
                    detail: error.to_string(),
                }]
            }
        }
    }

    /// Fetches telemetry from the process. Returns `None` if it is currently unavailable.
    pub(crate) async fn telemetry(&mut self) -> Option<ProxyMetrics> {
        let Some(link) = &mut self.link else {
            return (!self.has_proxies).then(ProxyMetrics::default);
        };
        match link.client.metrics().await {
            Ok((counted, retiring, usage)) => {
                *self.metrics.usage.lock() = usage;
                self.metrics.retiring(retiring);
                Some(counted)
            }
            Err(error) => {
                tracing::debug!(%error, "cannot fetch telemetry from the proxy process");
                // Wake the reconciliation loop, which reconnects to the process or restarts it.
                self.wake_reconciler.notify_one();
                None
            }
        }
    }

    /// Makes the process drain its connections and exit. Called when no services remain or when the agent leaves
    /// permanently.
    pub(crate) async fn end(&mut self) {
        self.has_proxies = false;
        self.last_pid = None;
        // A process that does not respond is assumed to have exited.
        if self.link.is_none()
            && self.path(CRASH_LOG).exists()
            && let Ok((link, ..)) = self.connect().await
        {
            self.link = Some(link);
        }
        if let Some(mut link) = self.link.take()
            && let Err(error) = link.client.drain(DRAIN_TIMEOUT).await
        {
            tracing::warn!(reason = "proxy.process", %error, "could not ask the proxy process to stop");
        }
        // Ignore errors, because the file does not exist if the process never started.
        let _ = std::fs::remove_file(self.path(CRASH_LOG));
        // Reset the backoff, because this was a clean shutdown.
        self.backoff = RESTART_BACKOFF;
        self.not_before = Duration::ZERO;
    }

    async fn send_snapshot(
        &mut self,
        snapshot: &ProxySnapshot,
        metadata: SnapshotMetadata,
    ) -> io::Result<Vec<SnapshotFault>> {
        if self.is_lost() {
            self.link = None;
            self.connect_or_start().await?;
        }
        let not_connected = || io::Error::from(io::ErrorKind::NotConnected);
        let link = self.link.as_mut().ok_or_else(not_connected)?;
        let applying = link.client.apply(
            snapshot,
            metadata.registration_fingerprints,
            metadata.leaves_expire_at,
        );
        let (index, faults) = applying.await?;
        link.process.index = index;
        if !self.path(CRASH_LOG).exists() {
            self.make_dir()?;
            platform::private_file()
                .write(true)
                .create(true)
                .truncate(true)
                .open(self.path(CRASH_LOG))?;
        }
        self.metrics.applied(index);
        if faults.is_empty() && std::mem::take(&mut self.replace_after_snapshot) {
            self.connect_and_upgrade().await?;
        }
        Ok(faults)
    }

    /// Connects to the running process, or starts a new one.
    async fn connect_or_start(&mut self) -> io::Result<()> {
        let mut connected = self.connect_and_upgrade().await;
        if self.config.manager_socket.is_some() && connected.as_ref().is_err_and(is_not_listening) {
            // The old process was shutting down. Retry once, so that the service manager starts a new process.
            connected = self.connect_and_upgrade().await;
        }
        match connected {
            Ok(_) => return Ok(()),
            Err(error) if self.config.is_external => {
                self.wake_in(EXTERNAL_RETRY_INTERVAL);
                return Err(io::Error::other(format!(
                    "weft proxy run does not respond at proxy.socket: {error}"
                )));
            }
            Err(error) if is_not_listening(&error) => self.log_exit(),
            Err(error) => return Err(error),
        }
        let now = self.clock.monotonic();
        if let Some(wait) = self
            .not_before
            .checked_sub(now)
            .filter(|wait| !wait.is_zero())
        {
            self.wake_in(wait);
            let what = format!(
                "the proxy process failed; restarting it in {} ms",
                wait.as_millis()
            );
            return Err(io::Error::other(what));
        }
        let was_healthy = self
            .started
            .is_some_and(|at| now.saturating_sub(at) >= HEALTHY_AFTER);
        if was_healthy {
            self.backoff.reset();
        } else {
            self.backoff.fail();
        }
        self.started = Some(now);
        self.not_before = now + self.backoff.pause();
        self.start()?;
        let connected = self.connect_and_upgrade().await;
        if connected.is_err() {
            self.wake_in(self.backoff.pause());
        }
        connected.map(|_| ())
    }

    fn wake_in(&self, wait: Duration) {
        let woken = self.wake_reconciler.clone();
        tokio::spawn(async move {
            tokio::time::sleep(wait).await;
            woken.notify_one();
        });
    }

    fn make_dir(&self) -> io::Result<()> {
        std::fs::create_dir_all(&self.config.dir)?;
        platform::set_mode(&self.config.dir, 0o700)
    }

    fn start(&mut self) -> io::Result<()> {
        self.make_dir()?;
        let path = self.path(SOCKET);
        match std::fs::remove_file(&path) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
            _ => {}
        }
        let control = with_short_path(&path, |path| UnixListener::bind(path))?;
        platform::set_mode(&path, 0o600)?;
        let crash_log = platform::private_file()
            .write(true)
            .create(true)
            .truncate(true)
            .open(self.path(CRASH_LOG))?;
        let child = process::start(ProxyProcessOptions {
            program: &self.config.program,
            control: &control,
            crash_log,
            user: self.config.user,
        })?;
        tracing::info!(proxy.pid = child.id(), "started the proxy process");
        self.ending.extend(self.child.replace(child));
        Ok(())
    }

    /// Logs the exit status and crash log of the last process.
    fn log_exit(&mut self) {
        if self.last_pid.take().is_none() {
            return;
        }
        self.metrics.restarted();
        let mut child = self.child.take();
        let status = child
            .as_mut()
            .and_then(|child| child.try_wait().ok().flatten());
        self.ending.extend(child.filter(|_| status.is_none()));
        let status = status.map_or_else(|| "unknown".to_owned(), |status| status.to_string());
        let text = std::fs::read_to_string(self.path(CRASH_LOG)).unwrap_or_default();
        let text = text.lines().take(8).collect::<Vec<_>>().join(" | ");
        tracing::error!(reason = "proxy.process", %status, text, "the proxy process has ended; restarting it");
    }

    /// Connects to the process, replacing it first if it runs a different weft version.
    async fn connect_and_upgrade(&mut self) -> io::Result<Option<InheritedState>> {
        let (link, running, held) = self.connect().await?;
        let ours = process::build(&self.config.program);
        if self.last_pid.is_some_and(|pid| pid != running.pid) {
            // The PID has changed, so the service manager has already restarted the process.
            self.log_exit();
        }
        self.last_pid = Some(running.pid);
        if running.build == ours || running.build.is_empty() || ours.is_empty() {
            self.link = Some(link);
            return Ok(held);
        }
        if held == Some(InheritedState::default()) {
            // The running version could not decode its predecessor's snapshot. Replacing the process now would lose the
            // configuration again.
            self.replace_after_snapshot = true;
            self.link = Some(link);
            return Ok(held);
        }
        tracing::info!(proxy.pid = running.pid, proxy.version = %running.version, "the proxy process runs another weft version; replacing it");
        let mut link = link;
        if let Err(error) = link.client.replace(&self.config.program).await {
            tracing::error!(reason = "proxy.replace", %error, "could not replace the proxy process; the older version keeps running");
            self.metrics.not_replaced();
            self.link = Some(link);
            return Ok(held);
        }
        self.metrics.replaced();
        let (link, running, held) = self.connect().await?;
        self.last_pid = Some(running.pid);
        self.link = Some(link);
        Ok(held)
    }

    async fn connect(
        &self,
    ) -> io::Result<(
        ProxyProcessConnection,
        ProxyProcessInfo,
        Option<InheritedState>,
    )> {
        let connect = |path: &Path| with_short_path(path, |path| StdStream::connect(path));
        let managed = self.config.manager_socket.as_deref().map(connect);
        // If the service manager's socket is unavailable, use the control socket of the agent's own child process.
        let stream = match managed {
            Some(Ok(stream)) => stream,
            Some(Err(error)) if self.config.is_external => return Err(error),
            _ => connect(&self.path(SOCKET))?,
        };
        stream.set_nonblocking(true)?;
        let stream = UnixStream::from_std(stream)?;
        let woken = self.wake_reconciler.clone();
        let outbox = self.outbox.clone();
        let greeting = ProxyProcessClient::connect(stream, &self.config.log_level, woken, outbox);
        let (client, running, held) = greeting.await?;
        let up = i64::try_from(running.up.as_millis()).unwrap_or(i64::MAX);
        let now = i64::try_from(self.clock.monotonic().as_millis()).unwrap_or(i64::MAX);
        let process = ProxyProcess {
            pid: running.pid,
            version: running.version.clone(),
            began_millis: now.saturating_sub(up),
            index: held.as_ref().map_or(0, |held| held.snapshot.index),
        };
        Ok((ProxyProcessConnection { client, process }, running, held))
    }

    fn path(&self, name: &str) -> PathBuf {
        self.config.dir.join(name)
    }
}

/// Returns `true` if the error indicates that no process is listening on the socket.
fn is_not_listening(error: &io::Error) -> bool {
    use io::ErrorKind::{ConnectionRefused, ConnectionReset, NotFound, UnexpectedEof};
    matches!(
        error.kind(),
        NotFound | ConnectionRefused | ConnectionReset | UnexpectedEof
    )
}

/// Calls `with` with an equivalent path that is short enough for a Unix socket. A long path is shortened by going
/// through a file descriptor for its directory.
fn with_short_path<T>(path: &Path, with: impl FnOnce(&Path) -> io::Result<T>) -> io::Result<T> {
    if path.as_os_str().len() <= PATH_BYTES_MAX {
        return with(path);
    }
    let (Some(dir), Some(name)) = (path.parent(), path.file_name()) else {
        return with(path);
    };
    let dir = File::open(dir)?;
    with(&platform::path_of_open_file(&dir).join(name))
}
