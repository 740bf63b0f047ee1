//! Limits the number of endpoints that are tried for a call that has not reached an application.

use std::time::Duration;

/// Number of failed attempts after which a call fails, not counting refused connections.
pub(in crate::shard) const TRIES: usize = 3;
/// Number of refused connections that do not count against [`TRIES`]. Killed instances stay in the catalog for a while,
/// and outlier detection ejects only a tenth of a service's endpoints.
const REFUSALS_MAX: usize = 16;
/// A connection that fails within this time counts as refused. A slower failure, such as an unreachable host, delays the
/// client.
const REFUSAL_TIME_MAX: Duration = Duration::from_millis(200);

/// The failed attempts of one call.
#[derive(Default)]
pub(in crate::shard) struct AttemptBudget {
    failures: usize,
    refusals: usize,
}

impl AttemptBudget {
    /// Records an attempt that failed with the reason ID `reason` after the time `took`.
    pub(in crate::shard) fn record(&mut self, reason: &str, took: Duration) {
        if reason == "proxy.connect" && took <= REFUSAL_TIME_MAX && self.refusals < REFUSALS_MAX {
            self.refusals += 1;
        } else {
            self.record_failure();
        }
    }

    /// Records an attempt that failed after its connection was established.
    pub(in crate::shard) const fn record_failure(&mut self) {
        self.failures += 1;
    }

    pub(in crate::shard) const fn is_unused(&self) -> bool {
        self.failures + self.refusals == 0
    }

    pub(in crate::shard) const fn allows_another(&self) -> bool {
        self.failures < TRIES
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_immediate_refusals_extend_the_budget() {
        for (reason, millis, expected) in [
            ("proxy.connect", 1, 19),
            ("proxy.connect", 3_000, 3),
            ("proxy.connect_timeout", 1, 3),
            ("proxy.limit", 1, 3),
        ] {
            let mut budget = AttemptBudget::default();
            let mut attempts = 0;
            while budget.allows_another() {
                budget.record(reason, Duration::from_millis(millis));
                attempts += 1;
            }
            assert_eq!(attempts, expected, "{reason} after {millis} ms");
        }
    }
}
