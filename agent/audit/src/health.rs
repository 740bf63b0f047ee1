//! Tracks whether the audit log is writable.
//!
//! Reports write failures in the agent's log, and provides the error with which write requests are rejected while
//! auditing is unavailable.

use std::io;
use std::time::Duration;

use parking_lot::Mutex;
use weft_config::runtime::AuditOnFull;

/// Interval between repeated error messages while the audit log is unwritable.
const REPORT_INTERVAL: Duration = Duration::from_secs(300);

/// Tracks the result of the most recent write to the audit log.
pub(crate) struct AuditHealth {
    /// Path of the audit log, used in error messages.
    destination: String,
    on_full: AuditOnFull,
    failure: Mutex<Option<AuditWriteProblem>>,
}

struct AuditWriteProblem {
    cause: String,
    next_report: Duration,
}

impl AuditHealth {
    pub(crate) fn new(destination: String, on_full: AuditOnFull) -> Self {
        Self {
            destination,
            on_full,
            failure: Mutex::default(),
        }
    }

    /// Records the result of a write attempt. `dropped` is the total number of events dropped since startup.
    pub(crate) fn update(&self, result: &io::Result<()>, now: Duration, dropped: u64) {
        let Err(error) = result else {
            if self.failure.lock().take().is_some() {
                tracing::info!(
                    file.path = %self.destination,
                    audit.dropped = dropped,
                    "the audit log can be written again"
                );
            }
            return;
        };
        let next_report = self.failure.lock().as_ref().map(|last| last.next_report);
        let next_report = match next_report {
            Some(next) if now < next => next,
            _ => {
                self.report_problem(error, dropped);
                now + REPORT_INTERVAL
            }
        };
        *self.failure.lock() = Some(AuditWriteProblem {
            cause: error.to_string(),
            next_report,
        });
    }

    fn report_problem(&self, error: &io::Error, dropped: u64) {
        let consequence = match self.on_full {
            AuditOnFull::Drop => "events are kept in memory, and dropped once its limit is reached",
            AuditOnFull::Refuse => "changes are refused until it can be written",
        };
        tracing::error!(
            reason = "audit.unwritable",
            file.path = %self.destination,
            %error,
            audit.dropped = dropped,
            "cannot write the audit log; {consequence}"
        );
    }

    /// Logs that events arrive faster than they are written.
    pub(crate) fn report_backlog(&self) {
        let consequence = match self.on_full {
            AuditOnFull::Drop => "some may be dropped",
            AuditOnFull::Refuse => "changes are refused until they are written",
        };
        tracing::warn!(
            reason = "audit.backlog",
            file.path = %self.destination,
            "events arrive faster than the audit log is written; {consequence}"
        );
    }

    /// Logs that the backlog has been fully written.
    pub(crate) fn report_backlog_end(&self, dropped: u64) {
        tracing::info!(
            file.path = %self.destination,
            audit.dropped = dropped,
            "all waiting events are in the audit log"
        );
    }

    /// Returns the reason for rejecting write requests, or `None` if they can be accepted.
    pub(crate) fn refusal(&self, is_backlog: bool) -> Option<String> {
        if self.on_full == AuditOnFull::Drop {
            return None;
        }
        let destination = &self.destination;
        let failure = self.failure.lock();
        match &*failure {
            Some(problem) => Some(format!(
                "changes are refused because the audit log {destination} cannot be written: {}",
                problem.cause
            )),
            None if is_backlog => Some(format!(
                "changes are refused because the audit log {destination} is written too slowly: retry later"
            )),
            None => None,
        }
    }
}
