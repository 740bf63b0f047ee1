//! The agent's handle to the audit log.
//!
//! Starts and stops the writer thread. Recording an event never blocks the request.

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use prometheus_client::registry::Registry;
use weft_cluster::{AuditEvent, AuditSink};
use weft_config::runtime::{AuditConfig, AuditPath};
use weft_proto::clock::Clock;

use super::channel::AuditChannel;
use super::destination::{AuditDestination, AuditStandardOutput};
use super::file::{AuditError, RotatingAuditFile};
use super::health::AuditHealth;
use super::metrics::AuditMetrics;
use super::queue::{AuditQueue, QueuePush};
use super::writer::AuditWriter;

/// Timeout for flushing the remaining events at shutdown.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(5);

/// Records events in a file or on standard output. Recording never waits for the disk.
pub struct AuditLog {
    channel: Arc<AuditChannel>,
}

impl AuditLog {
    /// Opens the audit log, appending to it if it exists. Nothing is written until the first event is recorded.
    ///
    /// Fails with [`AuditError::File`], which wraps the underlying cause, if the file cannot be used.
    pub fn open(config: AuditConfig, clock: Arc<dyn Clock>) -> Result<Self, AuditError> {
        let sink = config.sink;
        let mut resume = None;
        let (name, destination): (_, Box<dyn AuditDestination>) = match &sink.path {
            AuditPath::Stdout => (
                "on standard output".to_owned(),
                Box::new(AuditStandardOutput::default()),
            ),
            AuditPath::File(path) => {
                let (file, found) = RotatingAuditFile::open(path, &sink, clock.wall())?;
                resume = found;
                (path.display().to_string(), Box::new(file))
            }
        };
        let channel = Arc::new(AuditChannel {
            queue: AuditQueue::default(),
            health: AuditHealth::new(name, sink.on_full),
            metrics: AuditMetrics::default(),
            node: Arc::new(OnceLock::new()),
            clock,
        });
        let writer = AuditWriter::new(channel.clone(), destination, resume);
        std::thread::Builder::new()
            .name("weft-audit".to_owned())
            .spawn(move || writer.run())
            .map_err(AuditError::Thread)?;
        Ok(Self { channel })
    }

    /// Sets the node name that is included in every line. Must be called before the first event is recorded.
    #[must_use]
    pub fn with_node(self, name: &str) -> Self {
        // The name can be set only once, and later calls are ignored.
        let _ = self.channel.node.set(name.to_owned());
        self
    }

    /// Registers the metrics of the log.
    pub fn register_metrics(&self, registry: &mut Registry) {
        self.channel.metrics.register(registry);
    }

    /// Flushes the recorded events to disk, waiting at most a few seconds. Events recorded afterwards are dropped.
    pub fn close(&self) {
        self.channel.queue.close(CLOSE_TIMEOUT);
    }
}

impl AuditSink for AuditLog {
    fn record(&self, event: AuditEvent) {
        let channel = &self.channel;
        match channel.queue.push(channel.clock.monotonic(), event) {
            QueuePush::Accepted => {}
            QueuePush::BacklogBegins => channel.health.report_backlog(),
            QueuePush::Dropped => {
                channel.metrics.dropped.inc();
            }
        }
    }

    fn refuses(&self) -> Option<String> {
        let channel = &self.channel;
        channel.health.refusal(channel.queue.is_backlog())
    }
}

impl Drop for AuditLog {
    fn drop(&mut self) {
        self.close();
    }
}
