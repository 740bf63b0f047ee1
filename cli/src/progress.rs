//! Progress reporting for long-running operations.
//!
//! Shows a progress bar on a terminal, and otherwise prints one line every five seconds. All output is written to
//! standard error.

use std::io::IsTerminal;
use std::time::Duration;

use crate::output::note;
use indicatif::{HumanBytes, ProgressBar, ProgressStyle};
use weft_proto::clock::{Clock, SystemClock};

/// Interval between progress lines when standard error is not a terminal.
const LOG_INTERVAL: Duration = Duration::from_secs(5);

/// Progress of a transfer in bytes.
pub struct TransferProgress {
    what: &'static str,
    total: Option<u64>,
    done: u64,
    bar: Option<ProgressBar>,
    clock: SystemClock,
    next_line: Duration,
}

impl TransferProgress {
    /// Creates a progress reporter. `total` is the expected number of bytes, if known.
    pub fn new(what: &'static str, total: Option<u64>) -> Self {
        let bar = std::io::stderr().is_terminal().then(|| bar(what, total));
        Self {
            what,
            total,
            done: 0,
            bar,
            clock: SystemClock::new(),
            next_line: LOG_INTERVAL,
        }
    }

    /// Adds transferred bytes.
    pub fn add(&mut self, bytes: u64) {
        self.done += bytes;
        if let Some(bar) = &self.bar {
            bar.set_position(self.done);
            return;
        }
        let now = self.clock.monotonic();
        if now >= self.next_line {
            self.next_line = now + LOG_INTERVAL;
            let rate = self.done as f64 / now.as_secs_f64().max(0.001);
            let of = self
                .total
                .map(|total| format!(" of {}", HumanBytes(total)))
                .unwrap_or_default();
            note!(
                "{}: {}{of}, {:.1} MiB/s",
                self.what,
                HumanBytes(self.done),
                rate / 1_048_576.0
            );
        }
    }

    /// Removes the progress bar.
    pub fn finish(&self) {
        if let Some(bar) = &self.bar {
            bar.finish_and_clear();
        }
    }
}

fn bar(what: &'static str, total: Option<u64>) -> ProgressBar {
    let template = match total {
        Some(_) => "{msg} [{bar:30}] {bytes}/{total_bytes} {bytes_per_sec} {eta}",
        None => "{msg} {spinner} {bytes} {bytes_per_sec}",
    };
    let style =
        ProgressStyle::with_template(template).unwrap_or_else(|_| ProgressStyle::default_bar());
    let bar = total.map_or_else(ProgressBar::new_spinner, ProgressBar::new);
    bar.with_style(style.progress_chars("=> "))
        .with_message(what)
}

/// Progress of an operation with a fixed duration.
pub(crate) struct TimedProgress {
    what: &'static str,
    total: Duration,
    bar: Option<ProgressBar>,
    next_line: Duration,
}

impl TimedProgress {
    pub(crate) fn new(what: &'static str, total: Duration) -> Self {
        let bar = std::io::stderr().is_terminal().then(|| {
            let template = "{msg} [{bar:30}] {pos}/{len} s, {prefix}";
            let style = ProgressStyle::with_template(template)
                .unwrap_or_else(|_| ProgressStyle::default_bar());
            ProgressBar::new(total.as_secs())
                .with_style(style.progress_chars("=> "))
                .with_message(what)
        });
        Self {
            what,
            total,
            bar,
            next_line: LOG_INTERVAL,
        }
    }

    /// Updates the elapsed time. `done` returns the status text to display.
    pub(crate) fn at(&mut self, elapsed: Duration, done: impl FnOnce() -> String) {
        if let Some(bar) = &self.bar {
            bar.set_prefix(done());
            bar.set_position(elapsed.as_secs());
            return;
        }
        if elapsed >= self.next_line {
            self.next_line = elapsed + LOG_INTERVAL;
            let elapsed = elapsed.as_secs();
            let total = self.total.as_secs();
            note!("{}: {elapsed} of {total} s, {}", self.what, done());
        }
    }

    /// Removes the progress bar.
    pub(crate) fn finish(&self) {
        if let Some(bar) = &self.bar {
            bar.finish_and_clear();
        }
    }
}
