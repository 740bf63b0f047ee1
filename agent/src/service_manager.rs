//! Sends readiness, status, reload, stop and watchdog notifications to the service manager (systemd).
//!
//! A watchdog ping is sent only right after the API has responded. A slow service manager never blocks the agent. See
//! sd_notify(3).

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use prometheus_client::metrics::counter::Counter;
use prometheus_client::registry::Registry;
use tokio_util::sync::CancellationToken;
use weft_base::platform::{self, ServiceNotification};

/// Time after which the agent reports readiness even if it has not joined the cluster. It then operates standalone as
/// far as possible.
const READY_TIMEOUT: Duration = Duration::from_mins(1);
/// Interval for checking the status line, which is sent only if it has changed.
const STATUS_INTERVAL: Duration = Duration::from_secs(5);
/// Timeout for the service manager to accept a message.
const NOTIFY_TIMEOUT: Duration = Duration::from_secs(2);

/// A notification to the service manager.
#[derive(Clone, Debug, PartialEq, Eq)]
enum ManagerNotification {
    Ready(String),
    Reloading,
    Status(String),
    Stopping,
    WatchdogPing,
}

/// The service manager of this process, if it has one.
#[derive(Debug)]
pub(crate) struct ServiceManager {
    /// True if the service manager accepts notifications (`NOTIFY_SOCKET`).
    listens: bool,
    /// Maximum time between watchdog pings before the service manager kills the process (`WATCHDOG_USEC`).
    watchdog_timeout: Option<Duration>,
    /// True once the readiness notification has been sent.
    ready: AtomicBool,
    pings_sent: Counter,
    pings_missed: Counter,
}

impl ServiceManager {
    /// Reads the environment variables of the service manager.
    pub(crate) fn from_env() -> Arc<Self> {
        let listens = std::env::var_os("NOTIFY_SOCKET").is_some_and(|path| !path.is_empty());
        Arc::new(Self {
            listens,
            watchdog_timeout: platform::watchdog_timeout().filter(|_| listens),
            ready: AtomicBool::new(false),
            pings_sent: Counter::default(),
            pings_missed: Counter::default(),
        })
    }

    pub(crate) fn register_metrics(&self, registry: &mut Registry) {
        registry.register(
            "weft_process_signs_of_life",
            "Pings sent to the service manager's watchdog",
            self.pings_sent.clone(),
        );
        registry.register(
            "weft_process_signs_of_life_missed",
            "Watchdog pings not sent because the API did not respond in time",
            self.pings_missed.clone(),
        );
    }

    /// Sends notifications about the agent until `stop` is cancelled.
    ///
    /// `status` returns a one-line summary of the agent. `joined` completes when the agent has joined the cluster.
    /// `probe` succeeds if the agent's API is healthy.
    pub(crate) fn start_notifications<F>(
        self: &Arc<Self>,
        status: impl Fn() -> String + Send + Sync + 'static,
        joined: impl Future<Output = ()> + Send + 'static,
        probe: impl Fn() -> F + Send + Sync + 'static,
        stop: &CancellationToken,
    ) where
        F: Future<Output = Result<(), String>> + Send + 'static,
    {
        if !self.listens {
            return;
        }
        let manager = self.clone();
        spawn_until(stop, async move {
            manager.report_status(status, joined).await;
        });
        if let Some(time_limit) = self.watchdog_timeout {
            let manager = self.clone();
            spawn_until(stop, async move {
                manager.watchdog(time_limit, probe).await;
            });
        }
    }

    /// Notifies the service manager that a configuration reload is starting.
    pub(crate) async fn reloading(&self) {
        if self.ready.load(Ordering::SeqCst) {
            self.notify(ManagerNotification::Reloading).await;
        }
    }

    /// Notifies the service manager that a reload has finished, whether or not it succeeded.
    pub(crate) async fn reloaded(&self, status: String) {
        if self.ready.load(Ordering::SeqCst) {
            self.notify(ManagerNotification::Ready(status)).await;
        }
    }

    /// Notifies the service manager that the agent is stopping.
    pub(crate) async fn stopping(&self) {
        self.notify(ManagerNotification::Stopping).await;
    }

    /// Reports readiness once the agent has joined the cluster, as Consul does. Afterwards, reports every status
    /// change.
    async fn report_status(&self, status: impl Fn() -> String, joined: impl Future<Output = ()>) {
        self.notify(ManagerNotification::Status(format!(
            "joining; {}",
            status()
        )))
        .await;
        if tokio::time::timeout(READY_TIMEOUT, joined).await.is_err() {
            tracing::warn!(
                reason = "process.ready_alone",
                "could not join within {READY_TIMEOUT:?}; the agent counts as started and keeps retrying"
            );
        }
        let mut sent = status();
        self.notify(ManagerNotification::Ready(sent.clone())).await;
        self.ready.store(true, Ordering::SeqCst);
        tracing::info!(status = %sent, "notified the service manager that the agent is ready");
        loop {
            tokio::time::sleep(STATUS_INTERVAL).await;
            let now = status();
            if now != sent {
                self.notify(ManagerNotification::Status(now.clone())).await;
                sent = now;
            }
        }
    }

    /// Sends two watchdog pings per `time_limit`, each only after `probe` has succeeded.
    async fn watchdog<F>(&self, time_limit: Duration, probe: impl Fn() -> F)
    where
        F: Future<Output = Result<(), String>>,
    {
        let every = time_limit / 2;
        loop {
            match tokio::time::timeout(every, probe()).await {
                Ok(Ok(())) => {
                    self.notify(ManagerNotification::WatchdogPing).await;
                    self.pings_sent.inc();
                    tokio::time::sleep(every).await;
                    continue;
                }
                Ok(Err(why)) => {
                    tracing::warn!(reason = "process.not_alive", error = %why, "watchdog ping not sent: the API does not work");
                    // Retry quickly, because there is still time to send a ping before the watchdog expires.
                    tokio::time::sleep(every / 4).await;
                }
                Err(_) => {
                    tracing::warn!(reason = "process.not_alive", waited = ?every, "watchdog ping not sent: the API does not respond");
                }
            }
            self.pings_missed.inc();
        }
    }

    /// Sends a notification from another thread and with a timeout, because the service manager may not be reading its
    /// socket.
    async fn notify(&self, notification: ManagerNotification) {
        if !self.listens {
            return;
        }
        let sent = tokio::task::spawn_blocking(move || send(&notification));
        match tokio::time::timeout(NOTIFY_TIMEOUT, sent).await {
            Ok(Ok(Ok(()))) => {}
            Ok(Ok(Err(cause))) => {
                tracing::warn!(reason = "process.manager_deaf", error = %cause, "cannot notify the service manager");
            }
            Ok(Err(_)) | Err(_) => {
                tracing::warn!(
                    reason = "process.manager_deaf",
                    "the service manager does not accept notifications"
                );
            }
        }
    }
}

fn spawn_until(stop: &CancellationToken, work: impl Future<Output = ()> + Send + 'static) {
    let stop = stop.clone();
    tokio::spawn(async move { stop.run_until_cancelled(work).await });
}

fn send(notification: &ManagerNotification) -> std::io::Result<()> {
    platform::notify_service_manager(match notification {
        ManagerNotification::Ready(status) => ServiceNotification::Ready(Some(status)),
        ManagerNotification::Reloading => ServiceNotification::Reloading,
        ManagerNotification::Status(status) => ServiceNotification::Status(status),
        ManagerNotification::Stopping => ServiceNotification::Stopping,
        ManagerNotification::WatchdogPing => ServiceNotification::WatchdogPing,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn manager() -> ServiceManager {
        ServiceManager {
            listens: false,
            watchdog_timeout: None,
            ready: AtomicBool::new(false),
            pings_sent: Counter::default(),
            pings_missed: Counter::default(),
        }
    }

    #[tokio::test(start_paused = true)]
    async fn watchdog_ping_is_not_sent_when_api_is_unresponsive() {
        let manager = manager();
        let time_limit = Duration::from_secs(30);
        let attend = manager.watchdog(time_limit, std::future::pending);
        assert!(tokio::time::timeout(time_limit * 4, attend).await.is_err());
        assert_eq!(manager.pings_sent.get(), 0);
        assert!(
            manager.pings_missed.get() >= 7,
            "{}",
            manager.pings_missed.get()
        );
        let failing = manager.watchdog(time_limit, async || Err("broken".into()));
        assert!(tokio::time::timeout(time_limit * 4, failing).await.is_err());
        assert_eq!(manager.pings_sent.get(), 0);
    }

    #[tokio::test(start_paused = true)]
    async fn healthy_agent_sends_two_pings_per_watchdog_timeout() {
        let manager = manager();
        let time_limit = Duration::from_secs(30);
        let attend = manager.watchdog(time_limit, async || Ok(()));
        assert!(tokio::time::timeout(time_limit * 4, attend).await.is_err());
        assert!(
            manager.pings_sent.get() >= 8,
            "{}",
            manager.pings_sent.get()
        );
        assert_eq!(manager.pings_missed.get(), 0);
    }
}
