//! The time in which requests for observations arrive.
//!
//! Owns: whether a request may wait for missing reports. Never: waits.

use std::time::Duration;

use parking_lot::Mutex;

/// Agents stop to report when no request has arrived for this time.
const DEMAND: Duration = Duration::from_secs(20);
/// Time in which agents that begin to report send their first report.
const FIRST_REPORTS: Duration = Duration::from_millis(1_500);

/// The time in which requests for observations have arrived without a long pause. Only requests at its beginning wait for
/// missing reports: later, a node without a report has none to send.
#[derive(Debug, Default)]
pub(crate) struct ObservationPeriod {
    /// Monotonic times of the first and the last request.
    requests: Mutex<Option<(Duration, Duration)>>,
}

impl ObservationPeriod {
    /// Notes a request. Returns the monotonic time until which it may wait for missing reports.
    pub(crate) fn note_request(&self, now: Duration) -> Duration {
        let mut requests = self.requests.lock();
        let continued = requests.filter(|(_, last)| now.saturating_sub(*last) < DEMAND);
        let first = continued.map_or(now, |(first, _)| first);
        *requests = Some((first, now));
        first + FIRST_REPORTS
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_first_requests_wait_for_reports() {
        let period = ObservationPeriod::default();
        let s = Duration::from_secs;
        assert_eq!(period.note_request(s(100)), s(100) + FIRST_REPORTS);
        for later in [101, 110, 129, 148] {
            assert_eq!(period.note_request(s(later)), s(100) + FIRST_REPORTS);
        }
        assert_eq!(period.note_request(s(168)), s(168) + FIRST_REPORTS);
    }
}
