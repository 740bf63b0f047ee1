//! Tracks periods in which clients are requesting observations, to decide whether a request may wait for missing agent
//! reports. The caller does the waiting.

use std::time::Duration;

use parking_lot::Mutex;

/// Agents stop reporting once no observation request has arrived for this long.
const REPORTING_IDLE_TIMEOUT: Duration = Duration::from_secs(20);
/// Time allowed for agents to send their first report after they start reporting.
const FIRST_REPORT_TIMEOUT: Duration = Duration::from_millis(1_500);

/// A period in which observation requests have arrived without a long gap.
///
/// Only requests at the start of the period wait for missing reports. Later on, a node that has not reported is assumed
/// to have nothing to report.
#[derive(Debug, Default)]
pub(crate) struct ObservationPeriod {
    /// Monotonic times of the first and the last request.
    requests: Mutex<Option<(Duration, Duration)>>,
}

impl ObservationPeriod {
    /// Records a request and returns the monotonic deadline until which the request may wait for missing reports.
    pub(crate) fn note_request(&self, now: Duration) -> Duration {
        let mut requests = self.requests.lock();
        let continued =
            requests.filter(|(_, last)| now.saturating_sub(*last) < REPORTING_IDLE_TIMEOUT);
        let first = continued.map_or(now, |(first, _)| first);
        *requests = Some((first, now));
        first + FIRST_REPORT_TIMEOUT
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn report_deadline_is_reset_only_after_idle_period() {
        let period = ObservationPeriod::default();
        let s = Duration::from_secs;
        assert_eq!(period.note_request(s(100)), s(100) + FIRST_REPORT_TIMEOUT);
        for later in [101, 110, 129, 148] {
            assert_eq!(period.note_request(s(later)), s(100) + FIRST_REPORT_TIMEOUT);
        }
        assert_eq!(period.note_request(s(168)), s(168) + FIRST_REPORT_TIMEOUT);
    }
}
