//! Forwards the proxy process's log to the agent, which converts each line back into a tracing event.
//!
//! While no agent is connected, lines are held in a bounded queue. Nothing is written to a file or terminal.

use std::collections::VecDeque;
use std::fmt::{self, Write as _};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use parking_lot::Mutex;
use tokio::sync::Notify;
use tracing::field::{Field, Visit};
use tracing::level_filters::LevelFilter;
use tracing::{Event, Level, Metadata, Subscriber, span};

use crate::control::{self, LogLineMessage};

/// Maximum number of queued lines. When the queue is full, the oldest line is dropped.
pub(super) const LINES_MAX: usize = 1_000;

/// Name of the field that contains all fields of a forwarded line, as `name US value RS name …`. The agent's log
/// formatter unpacks it with [`packed_fields`].
pub const FIELDS: &str = "proxy.fields";

#[derive(Default)]
pub(super) struct LogForwarder {
    queue: Mutex<LogLineQueue>,
    has_lines: Notify,
    /// Log level, from 1 (errors) to 5 (trace).
    level: AtomicU64,
}

#[derive(Default)]
struct LogLineQueue {
    waiting: VecDeque<LogLineMessage>,
    lost: u64,
}

impl LogForwarder {
    /// Installs the forwarder as the global log subscriber. Returns `None` if a subscriber is already installed.
    pub(super) fn begin() -> Option<Arc<Self>> {
        let lines = Arc::new(Self::default());
        lines.set_level("info");
        tracing::subscriber::set_global_default(ForwardingSubscriber(lines.clone())).ok()?;
        Some(lines)
    }

    /// Sets the level, `error` to `trace`; other values are ignored.
    pub(super) fn set_level(&self, level: &str) {
        if let Ok(level) = level.parse::<Level>() {
            self.level.store(rank(level), Relaxed);
            tracing::callsite::rebuild_interest_cache();
        }
    }

    /// Waits until a line is queued, then removes and returns the oldest line.
    pub(super) async fn next(&self) -> LogLineMessage {
        loop {
            if let Some(line) = self.take() {
                return line;
            }
            self.has_lines.notified().await;
        }
    }

    /// Removes and returns the oldest line, if any.
    pub(super) fn take(&self) -> Option<LogLineMessage> {
        let mut queue = self.queue.lock();
        if queue.lost > 0 {
            let lost = std::mem::take(&mut queue.lost);
            return Some(LogLineMessage {
                level: "warn".to_owned(),
                message: "log lines of the proxy process were dropped while no agent was connected"
                    .to_owned(),
                fields: vec![control::NameValue {
                    name: "lines".to_owned(),
                    value: lost.to_string(),
                }],
            });
        }
        queue.waiting.pop_front()
    }

    pub(super) fn push(&self, line: LogLineMessage) {
        let mut queue = self.queue.lock();
        if queue.waiting.len() >= LINES_MAX {
            queue.waiting.pop_front();
            queue.lost += 1;
        }
        queue.waiting.push_back(line);
        drop(queue);
        self.has_lines.notify_one();
    }
}

/// Logs a line that another process has sent.
pub(super) fn log_forwarded_line(line: &LogLineMessage) {
    let mut fields = String::new();
    for field in &line.fields {
        // Writing to a String cannot fail.
        let _ = write!(fields, "{}\u{1f}{}\u{1e}", field.name, field.value);
    }
    let message = &line.message;
    match line.level.as_str() {
        "error" => tracing::error!(target: "weft_proxy", { proxy.fields = fields }, "{message}"),
        "warn" => tracing::warn!(target: "weft_proxy", { proxy.fields = fields }, "{message}"),
        "info" => tracing::info!(target: "weft_proxy", { proxy.fields = fields }, "{message}"),
        "debug" => tracing::debug!(target: "weft_proxy", { proxy.fields = fields }, "{message}"),
        _ => tracing::trace!(target: "weft_proxy", { proxy.fields = fields }, "{message}"),
    }
}

struct ForwardingSubscriber(Arc<LogForwarder>);

impl Subscriber for ForwardingSubscriber {
    fn enabled(&self, metadata: &Metadata<'_>) -> bool {
        let ours = metadata.target().starts_with("weft");
        let most = if ours {
            self.0.level.load(Relaxed)
        } else {
            rank(Level::WARN)
        };
        rank(*metadata.level()) <= most
    }

    fn max_level_hint(&self) -> Option<LevelFilter> {
        Some(match self.0.level.load(Relaxed) {
            0..=2 => LevelFilter::WARN,
            3 => LevelFilter::INFO,
            4 => LevelFilter::DEBUG,
            _ => LevelFilter::TRACE,
        })
    }

    fn event(&self, event: &Event<'_>) {
        let mut line = LogLineMessage {
            level: event.metadata().level().as_str().to_ascii_lowercase(),
            ..LogLineMessage::default()
        };
        event.record(&mut LineVisitor(&mut line));
        self.0.push(line);
    }

    // weft creates no spans in this process; libraries may.
    fn new_span(&self, _: &span::Attributes<'_>) -> span::Id {
        span::Id::from_u64(1)
    }
    fn record(&self, _: &span::Id, _: &span::Record<'_>) {}
    fn record_follows_from(&self, _: &span::Id, _: &span::Id) {}
    fn enter(&self, _: &span::Id) {}
    fn exit(&self, _: &span::Id) {}
}

struct LineVisitor<'a>(&'a mut LogLineMessage);

impl Visit for LineVisitor<'_> {
    fn record_debug(&mut self, field: &Field, value: &dyn fmt::Debug) {
        self.take(field.name(), format!("{value:?}"));
    }

    fn record_str(&mut self, field: &Field, value: &str) {
        self.take(field.name(), value.to_owned());
    }
}

impl LineVisitor<'_> {
    fn take(&mut self, name: &str, value: String) {
        match name {
            "message" => self.0.message = value,
            // This line was forwarded by a previous proxy process, so its fields are already packed.
            FIELDS => self
                .0
                .fields
                .extend(
                    packed_fields(&value).map(|(name, value)| control::NameValue {
                        name: name.to_owned(),
                        value: value.to_owned(),
                    }),
                ),
            name => self.0.fields.push(control::NameValue {
                name: name.to_owned(),
                value,
            }),
        }
    }
}

/// Returns the name-value pairs packed into a [`FIELDS`] field.
pub fn packed_fields(packed: &str) -> impl Iterator<Item = (&str, &str)> {
    packed
        .split('\u{1e}')
        .filter_map(|one| one.split_once('\u{1f}'))
}

fn rank(level: Level) -> u64 {
    match level {
        Level::ERROR => 1,
        Level::WARN => 2,
        Level::INFO => 3,
        Level::DEBUG => 4,
        Level::TRACE => 5,
    }
}
