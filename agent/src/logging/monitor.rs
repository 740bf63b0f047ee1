//! Streams the log to clients of `/v1/agent/monitor`, each at its own level.
//!
//! Logging never blocks on a slow client. If a client's buffer is full, lines are dropped and counted.

use std::sync::Arc;

use bytes::Bytes;
use parking_lot::Mutex;
use tokio::sync::mpsc;
use tracing::{Event, Level, Subscriber};
use tracing_subscriber::layer::{Context, Layer};
use weft_http::LogLines;
use weft_proto::clock::Clock;

use super::log_line::{LogFields, json_line, module, text_line};

/// Maximum number of monitor clients. Every matching line is copied to each client.
const MONITORS_MAX: usize = 16;
/// Maximum number of lines buffered for a slow client.
const LINES_WAITING_MAX: usize = 512;

/// All clients that stream the log.
#[derive(Default)]
pub(crate) struct LogMonitors {
    watchers: Mutex<Vec<LogMonitor>>,
}

struct LogMonitor {
    level: Level,
    json: bool,
    lines: mpsc::Sender<std::io::Result<Bytes>>,
    missed: u64,
}

impl LogMonitors {
    /// Adds a client. Returns an error if the client limit is reached.
    pub(crate) fn add(
        &self,
        level: Level,
        json: bool,
    ) -> Result<(mpsc::Sender<std::io::Result<Bytes>>, LogLines), String> {
        let mut watchers = self.watchers.lock();
        watchers.retain(|watcher| !watcher.lines.is_closed());
        if watchers.len() >= MONITORS_MAX {
            return Err(format!(
                "{MONITORS_MAX} clients are already streaming the log of this agent; stop one of them"
            ));
        }
        let (lines, receiver) = mpsc::channel(LINES_WAITING_MAX);
        watchers.push(LogMonitor {
            level,
            json,
            lines: lines.clone(),
            missed: 0,
        });
        Ok((lines, receiver))
    }

    /// Returns the most verbose level requested by any client, or `None` if there are no clients.
    pub(crate) fn level(&self) -> Option<Level> {
        let mut watchers = self.watchers.lock();
        watchers.retain(|watcher| !watcher.lines.is_closed());
        watchers.iter().map(|watcher| watcher.level).max()
    }

    /// Sends a line to all clients that are subscribed to `level`. The line is formatted at most once per format,
    /// without holding the lock.
    fn send_line(&self, level: Level, line: impl Fn(bool) -> String) {
        let wanted = self.formats_needed(level);
        let [text, json] =
            [false, true].map(|json| wanted[usize::from(json)].then(|| Bytes::from(line(json))));
        for watcher in &mut *self.watchers.lock() {
            // A client added since the formats were determined may miss this line.
            let made = if watcher.json { &json } else { &text };
            if level <= watcher.level
                && let Some(line) = made
            {
                watcher.send_line(line);
            }
        }
    }

    /// Returns whether any client needs a line at this level, as `[text, json]`.
    fn formats_needed(&self, level: Level) -> [bool; 2] {
        let mut wanted = [false; 2];
        for watcher in &*self.watchers.lock() {
            wanted[usize::from(watcher.json)] |= level <= watcher.level;
        }
        wanted
    }
}

impl LogMonitor {
    fn send_line(&mut self, line: &Bytes) {
        if self.missed > 0 {
            let note = format!(
                "... {} lines dropped: the client reads too slowly\n",
                self.missed
            );
            if self.lines.try_send(Ok(note.into())).is_ok() {
                self.missed = 0;
            }
        }
        // The send also fails if the channel is closed, in which case the client is about to be removed anyway.
        if self.missed > 0 || self.lines.try_send(Ok(line.clone())).is_err() {
            self.missed += 1;
        }
    }
}

/// The tracing layer that feeds [`LogMonitors`].
pub(crate) struct MonitorLayer {
    pub(crate) monitors: Arc<LogMonitors>,
    pub(crate) clock: Arc<dyn Clock>,
}

impl<S: Subscriber> Layer<S> for MonitorLayer {
    fn on_event(&self, event: &Event<'_>, _: Context<'_, S>) {
        let mut fields = LogFields::default();
        event.record(&mut fields);
        let time = weft_proto::clock::rfc3339(self.clock.wall());
        let level = *event.metadata().level();
        let module = module(event.metadata().target());
        self.monitors.send_line(level, |json| {
            if json {
                json_line(&time, level, module, &fields)
            } else {
                text_line(&time, level, module, &fields)
            }
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn text(piece: Option<std::io::Result<Bytes>>) -> String {
        String::from_utf8(piece.unwrap().unwrap().to_vec()).unwrap()
    }

    #[tokio::test]
    async fn monitor_receives_lines_at_or_above_requested_level() {
        let monitors = LogMonitors::default();
        assert_eq!(monitors.level(), None);
        let (_, mut lines) = monitors.add(Level::INFO, false).unwrap();
        assert_eq!(monitors.level(), Some(Level::INFO));
        monitors.send_line(Level::DEBUG, |_| "debug\n".into());
        monitors.send_line(Level::ERROR, |_| "error\n".into());
        assert_eq!(text(lines.recv().await), "error\n");
        drop(lines);
        assert_eq!(monitors.level(), None, "who is gone does not count");
    }

    #[tokio::test]
    async fn slow_monitor_is_notified_of_dropped_lines() {
        let monitors = LogMonitors::default();
        let (_, mut lines) = monitors.add(Level::INFO, true).unwrap();
        for _ in 0..LINES_WAITING_MAX + 7 {
            monitors.send_line(Level::INFO, |_| "line\n".into());
        }
        for _ in 0..LINES_WAITING_MAX {
            assert_eq!(text(lines.recv().await), "line\n");
        }
        monitors.send_line(Level::INFO, |_| "later\n".into());
        assert_eq!(
            text(lines.recv().await),
            "... 7 lines dropped: the client reads too slowly\n"
        );
        assert_eq!(text(lines.recv().await), "later\n");
    }

    #[test]
    fn line_is_formatted_once_per_format_without_holding_lock() {
        let monitors = LogMonitors::default();
        let _kept: Vec<_> = [
            (Level::INFO, true),
            (Level::INFO, true),
            (Level::ERROR, false),
        ]
        .map(|(level, json)| monitors.add(level, json).unwrap())
        .into();
        let made = std::cell::RefCell::new(Vec::new());
        let line = |json| {
            // The lock must be free during formatting, so that clients can connect or disconnect and other lines can be
            // logged.
            assert!(!monitors.watchers.is_locked());
            made.borrow_mut().push(json);
            String::from("line\n")
        };
        monitors.send_line(Level::INFO, line);
        assert_eq!(*made.borrow(), [true], "nobody wants it as text");
        monitors.send_line(Level::ERROR, line);
        assert_eq!(*made.borrow(), [true, false, true]);
    }

    #[test]
    fn add_fails_when_monitor_limit_is_reached() {
        let monitors = LogMonitors::default();
        let all: Vec<_> = (0..MONITORS_MAX)
            .map(|_| monitors.add(Level::INFO, false).unwrap())
            .collect();
        assert!(monitors.add(Level::INFO, false).is_err());
        drop(all);
        assert!(monitors.add(Level::INFO, false).is_ok());
    }
}
