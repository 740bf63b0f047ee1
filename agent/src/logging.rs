//! Configures the log outputs and the log level, which can be changed at runtime.

pub(crate) mod log_file;
pub(crate) mod log_line;
pub(crate) mod log_stdout;
pub(crate) mod monitor;
mod syslog;

use std::sync::{Arc, OnceLock};

use parking_lot::Mutex;
use tracing::Level;
use tracing_subscriber::layer::SubscriberExt;
use tracing_subscriber::util::SubscriberInitExt;
use tracing_subscriber::{EnvFilter, Layer, reload};
use weft_config::runtime::LogConfig;
use weft_http::LogLines;
use weft_proto::clock::Clock;

use self::log_file::LogFile;
use self::log_line::{LogLineFormat, level_name};
use self::log_stdout::BoundedOutput;
use self::monitor::{LogMonitors, MonitorLayer};

type SubscriberRegistry = tracing_subscriber::Registry;
type LevelHandle = reload::Handle<EnvFilter, SubscriberRegistry>;

/// Parts of the logging system that can change while the process runs.
struct ActiveLogging {
    level: LevelHandle,
    monitors: Arc<LogMonitors>,
    /// Held while the monitor level is computed and applied, so that the last update accounts for all clients.
    monitor_level: Mutex<LevelHandle>,
}

static ACTIVE_LOGGING: OnceLock<ActiveLogging> = OnceLock::new();

/// Starts logging to standard output, and to `log_file` if configured.
///
/// Returns an error if the log file cannot be opened.
pub fn start(config: &LogConfig, clock: Arc<dyn Clock>) -> anyhow::Result<()> {
    let (filter, level) = reload::Layer::new(filter(config.level.as_str()));
    let (monitor_filter, monitored) = reload::Layer::new(filter_nothing());
    let monitors = Arc::new(LogMonitors::default());
    let format = LogLineFormat {
        json: config.json,
        clock: clock.clone(),
    };
    let screen = tracing_subscriber::fmt::layer()
        .event_format(format.clone())
        .with_ansi(false)
        .with_writer(std::sync::Mutex::new(
            BoundedOutput::new(std::io::stdout())?,
        ));
    let syslog = config
        .syslog_facility
        .map(|facility| syslog::SyslogOutput::new(syslog::SOCKET.into(), facility));
    let syslog = syslog.transpose()?.map(|output| {
        tracing_subscriber::fmt::layer()
            .event_format(format.clone())
            .with_ansi(false)
            .with_writer(output)
    });
    let file = LogFile::open(config, clock.clone())?.map(|file| {
        tracing_subscriber::fmt::layer()
            .event_format(format)
            .with_ansi(false)
            .with_writer(file)
    });
    let monitor = MonitorLayer {
        monitors: monitors.clone(),
        clock,
    };
    let layers: [Box<dyn Layer<SubscriberRegistry> + Send + Sync>; 2] = [
        screen
            .and_then(file)
            .and_then(syslog)
            .with_filter(filter)
            .boxed(),
        monitor.with_filter(monitor_filter).boxed(),
    ];
    tracing_subscriber::registry()
        .with(Vec::from(layers))
        .init();
    let running = ActiveLogging {
        level,
        monitors,
        monitor_level: Mutex::new(monitored),
    };
    // This cannot fail, because a second call would already have panicked in `init` above.
    let _ = ACTIVE_LOGGING.set(running);
    if config.syslog_facility.is_some() && !std::path::Path::new(syslog::SOCKET).exists() {
        tracing::warn!(
            file.path = syslog::SOCKET,
            "enable_syslog: no syslog daemon listens; lines are sent there once one does"
        );
    }
    Ok(())
}

/// Streams the log at `level` until the returned value is dropped. Must be called within a tokio runtime.
///
/// Returns an error if there are too many clients or logging has not been started.
pub(crate) fn monitor(level: Level, json: bool) -> Result<LogLines, String> {
    let running = ACTIVE_LOGGING.get().ok_or("logging has not started")?;
    let (lines, receiver) = running.monitors.add(level, json)?;
    running.update_monitor_level();
    // Log a line to confirm the connection to the client, because an idle agent may log nothing for minutes.
    tracing::info!(
        level = level_name(level),
        json,
        "a client is streaming the log"
    );
    tokio::spawn(async move {
        lines.closed().await;
        if let Some(running) = ACTIVE_LOGGING.get() {
            running.update_monitor_level();
        }
    });
    Ok(receiver)
}

impl ActiveLogging {
    /// Sets the monitor filter to the most verbose level requested by any client, or disables it if there are no
    /// clients.
    fn update_monitor_level(&self) {
        let monitored = self.monitor_level.lock();
        let filter = match self.monitors.level() {
            Some(level) => filter(level_name(level)),
            None => filter_nothing(),
        };
        let reloaded = monitored.reload(filter);
        drop(monitored);
        if let Err(cause) = reloaded {
            tracing::warn!(error = %cause, "cannot change the level of the monitored log");
        }
    }
}

/// Changes the log level of the running process.
pub(crate) fn set_level(config: &LogConfig) {
    if let Some(running) = ACTIVE_LOGGING.get()
        && let Err(cause) = running.level.reload(filter(config.level.as_str()))
    {
        tracing::warn!(error = %cause, "cannot change the log level");
    }
}

/// Builds a filter that logs weft's crates at `level` and only warnings and errors from dependencies.
fn filter(level: &str) -> EnvFilter {
    EnvFilter::new(format!(
        "warn,weft={level},weft_agent={level},weft_catalog={level},weft_gossip={level},weft_identity={level},weft_proxy={level},weft_raft={level},weft_server={level},openraft=error,foca=error"
    ))
}

fn filter_nothing() -> EnvFilter {
    EnvFilter::new("off")
}
