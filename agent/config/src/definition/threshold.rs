//! Counts consecutive successes and failures to decide when a check's status changes.
//!
//! See `success_before_passing` and `failures_before_critical` in Consul's "Health check configuration reference".

use super::status::CheckStatus;

/// Numbers of consecutive results required to change a check's status. If all thresholds are zero, every result takes
/// effect immediately.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct CheckThresholds {
    /// Consecutive successes required before the status improves. Zero is treated as one.
    pub success_before_passing: u32,
    /// Consecutive failures required before the status becomes `warning`. If `None`, the status changes directly to
    /// `critical` without a warning phase.
    pub failures_before_warning: Option<u32>,
    /// Consecutive failures required before the status becomes `critical`. Zero is treated as one.
    pub failures_before_critical: u32,
}

/// Counters of consecutive successes and failures.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ResultStreak {
    ok: u32,
    bad: u32,
}

impl ResultStreak {
    /// Creates counters for a check with an unknown status, so that its first result sets the status immediately, as in
    /// Consul. For a check with a known status, use `Default` so that the thresholds apply.
    #[must_use]
    pub fn unknown(thresholds: &CheckThresholds) -> Self {
        Self {
            ok: thresholds.success_before_passing,
            bad: thresholds.failures_before_critical,
        }
    }

    /// Records `result`. Returns the new status, or `None` if the status remains unchanged.
    #[must_use]
    pub fn step(
        &mut self,
        result: CheckStatus,
        thresholds: &CheckThresholds,
    ) -> Option<CheckStatus> {
        if result == CheckStatus::Critical {
            self.fail(thresholds)
        } else {
            self.succeed(result, thresholds)
        }
    }

    fn succeed(
        &mut self,
        result: CheckStatus,
        thresholds: &CheckThresholds,
    ) -> Option<CheckStatus> {
        self.ok = self.ok.saturating_add(1);
        self.bad = 0;
        (self.ok >= thresholds.success_before_passing.max(1)).then_some(result)
    }

    fn fail(&mut self, thresholds: &CheckThresholds) -> Option<CheckStatus> {
        self.bad = self.bad.saturating_add(1);
        self.ok = 0;
        let critical = thresholds.failures_before_critical.max(1);
        if self.bad >= critical {
            return Some(CheckStatus::Critical);
        }
        let warning = thresholds.failures_before_warning.unwrap_or(critical);
        (self.bad >= warning.max(1)).then_some(CheckStatus::Warning)
    }
}
