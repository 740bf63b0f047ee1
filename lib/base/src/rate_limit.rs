//! Rate limiting with the generic cell rate algorithm (GCRA, ITU-T I.371).
//!
//! GCRA behaves like a token bucket, but its whole state is one timestamp: the theoretical arrival time of the next
//! request. The caller passes in the current time of a monotonic clock.

use std::time::Duration;

/// The parameters of a rate limit: an average rate and a burst size.
///
/// Use a [`RateBucket`] for the state, unless the state must be stored differently, such as in an atomic integer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RequestPace {
    /// Average time between two requests.
    interval_nanos: u64,
    /// Maximum time by which a request may precede its theoretical arrival time.
    tolerance_nanos: u64,
}

impl RequestPace {
    /// Allows `requests` in each `period`, and `burst` requests at once. Both counts are at least 1.
    #[must_use]
    pub fn new(requests: u32, period: Duration, burst: u32) -> Self {
        let interval_nanos = saturating_nanos(period) / u64::from(requests.max(1));
        Self {
            interval_nanos,
            tolerance_nanos: interval_nanos.saturating_mul(u64::from(burst.max(1) - 1)),
        }
    }

    /// Allows a positive, possibly fractional `rate` per second, and `burst` requests at once, but at least 1.
    #[must_use]
    pub fn per_second(rate: f64, burst: f64) -> Self {
        // A rounding error in `burst` must not reject the last request of a burst.
        let burst = (burst.max(1.0) * 1e6).round() / 1e6;
        let interval_nanos = 1e9 / rate;
        Self {
            interval_nanos: interval_nanos as u64,
            tolerance_nanos: (interval_nanos * (burst - 1.0)) as u64,
        }
    }

    /// Admits a request and returns the new theoretical arrival time. Both arguments are in nanoseconds.
    ///
    /// # Errors
    /// If the request exceeds the limit, returns the delay after which it would be admitted.
    #[inline]
    pub fn next_due(self, due: u64, now: u64) -> Result<u64, Duration> {
        match due.saturating_sub(now.saturating_add(self.tolerance_nanos)) {
            0 => Ok(due.max(now).saturating_add(self.interval_nanos)),
            early => Err(Duration::from_nanos(early)),
        }
    }

    /// Refunds the last admitted request and returns the new theoretical arrival time.
    #[must_use]
    pub const fn previous_due(self, due: u64) -> u64 {
        due.saturating_sub(self.interval_nanos)
    }
}

/// The state of one rate limit. A new bucket admits a full burst.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct RateBucket {
    /// Theoretical arrival time of the next request.
    due_nanos: u64,
}

impl RateBucket {
    /// Counts a request against the limit. A rejected request is not counted.
    ///
    /// # Errors
    /// If the request exceeds the limit, returns the delay after which it would be admitted.
    pub fn take(&mut self, pace: RequestPace, now: Duration) -> Result<(), Duration> {
        self.due_nanos = pace.next_due(self.due_nanos, saturating_nanos(now))?;
        Ok(())
    }

    /// Returns `true` if the bucket behaves like a new bucket, so that the caller can discard it.
    #[must_use]
    pub fn is_idle(self, now: Duration) -> bool {
        self.due_nanos <= saturating_nanos(now)
    }
}

fn saturating_nanos(duration: Duration) -> u64 {
    u64::try_from(duration.as_nanos()).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn admitted(bucket: &mut RateBucket, pace: RequestPace, at_millis: u64) -> usize {
        let now = Duration::from_millis(at_millis);
        (0..1_000)
            .filter(|_| bucket.take(pace, now).is_ok())
            .count()
    }

    #[test]
    fn bucket_admits_burst_and_then_enforces_rate() {
        let whole = RequestPace::new(10, Duration::from_secs(1), 5);
        for pace in [whole, RequestPace::per_second(10.0, 5.0)] {
            let mut bucket = RateBucket::default();
            let counts = [0, 99, 100, 400, 60_000].map(|at| admitted(&mut bucket, pace, at));
            assert_eq!(counts, [5, 0, 1, 3, 5]);
        }
    }

    #[test]
    fn rejection_reports_delay_until_next_admission() {
        let pace = RequestPace::new(2, Duration::from_secs(1), 1);
        let mut bucket = RateBucket::default();
        assert_eq!(bucket.take(pace, Duration::ZERO), Ok(()));
        assert_eq!(
            bucket.take(pace, Duration::from_millis(200)),
            Err(Duration::from_millis(300))
        );
    }

    #[test]
    fn rounding_errors_do_not_shrink_burst() {
        for (rate, burst, expected) in [(0.29, 0.29 * 100.0, 29), (3.0, 30.0, 30), (0.01, 0.1, 1)] {
            let pace = RequestPace::per_second(rate, burst);
            assert_eq!(admitted(&mut RateBucket::default(), pace, 7), expected);
        }
    }

    #[test]
    fn bucket_is_idle_once_fully_refilled() {
        let pace = RequestPace::new(10, Duration::from_secs(1), 5);
        let mut bucket = RateBucket::default();
        admitted(&mut bucket, pace, 0);
        assert!(!bucket.is_idle(Duration::from_millis(499)));
        assert!(bucket.is_idle(Duration::from_millis(500)));
    }
}
