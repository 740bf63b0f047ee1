//! The result of one run of a polled check.

use weft_config::definition::CheckStatus;

/// Status and output of one run, before thresholds are applied.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct RunResult {
    pub(crate) status: CheckStatus,
    pub(crate) output: String,
    /// True if the check timed out, in which case the status is critical. UDP checks never set this, because they pass
    /// when there is no response.
    pub(crate) timed_out: bool,
}

impl RunResult {
    pub(crate) fn of(status: CheckStatus, output: String) -> Self {
        Self {
            status,
            output,
            timed_out: false,
        }
    }

    /// Creates a critical result for a check that timed out.
    pub(crate) fn timed_out(output: String) -> Self {
        Self {
            status: CheckStatus::Critical,
            output,
            timed_out: true,
        }
    }

    /// Returns the value of the `outcome` metric label: `passing`, `warning`, `critical` or `timeout`.
    pub(crate) fn outcome(&self) -> &'static str {
        if self.timed_out {
            "timeout"
        } else {
            self.status.as_str()
        }
    }
}
