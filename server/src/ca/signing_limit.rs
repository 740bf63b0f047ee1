//! Rate and concurrency limits for CA signing. The caller passes in the current time.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use weft_base::{RateBucket, RequestPace};
use weft_cluster::{CapacityLimit, LimitUsage};

/// Window over which rate limit usage is reported. Shorter bursts only cause brief delays.
const USAGE_SECONDS: u64 = 60;
/// Maximum retry delay that is sent to a rate-limited caller.
const RETRY_DELAY_MAX: Duration = Duration::from_mins(1);

/// Token bucket for the signing rate limit.
#[derive(Debug, Default)]
struct SigningTokenBucket {
    limit: RateBucket,
    /// Configured rate at the time of the last request.
    per_second: f64,
    /// Number of recent signatures, keyed by second on the monotonic clock.
    taken: BTreeMap<u64, usize>,
}

/// Rate and concurrency limiter for CA signing.
#[derive(Debug, Default)]
pub(crate) struct SigningLimit {
    bucket: Mutex<SigningTokenBucket>,
    signing: AtomicU32,
}

/// The signing limit that was reached.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum SigningLimitReached {
    /// The rate limit was exceeded. Contains the time to wait before retrying.
    Rate(Duration),
    /// The concurrency limit was exceeded.
    Concurrent,
}

/// Permit for one signing operation, released on drop.
#[derive(Debug)]
pub(crate) struct SigningPermit<'a>(&'a AtomicU32);

impl Drop for SigningPermit<'_> {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::AcqRel);
    }
}

impl SigningLimit {
    /// Acquires a permit. As in Consul, a nonzero `most` limits concurrency and disables the rate limit.
    pub(crate) fn acquire(
        &self,
        per_second: f64,
        most: u32,
        now: Duration,
    ) -> Result<SigningPermit<'_>, SigningLimitReached> {
        let under_way = self.signing.fetch_add(1, Ordering::AcqRel) + 1;
        let permit = SigningPermit(&self.signing);
        if most > 0 {
            return if under_way > most {
                Err(SigningLimitReached::Concurrent)
            } else {
                Ok(permit)
            };
        }
        if per_second > 0.0 {
            self.bucket
                .lock()
                .take(per_second, now)
                .map_err(SigningLimitReached::Rate)?;
        }
        Ok(permit)
    }

    /// Returns the rate limit usage over the last minute, or `None` if no signature was subject to the rate limit.
    pub(crate) fn usage(&self, now: Duration) -> Option<LimitUsage> {
        let mut bucket = self.bucket.lock();
        bucket.forget_old(now);
        let used = bucket.taken.values().sum();
        let max = (bucket.per_second * USAGE_SECONDS as f64).ceil() as usize;
        (used > 0).then(|| CapacityLimit::LeavesPerMinute.usage(used, max))
    }
}

impl SigningTokenBucket {
    fn forget_old(&mut self, now: Duration) {
        self.taken
            .retain(|second, _| second + USAGE_SECONDS > now.as_secs());
    }

    fn take(&mut self, per_second: f64, now: Duration) -> Result<(), Duration> {
        // A backlog that built up under a lower rate must not delay requests after an operator has raised the rate.
        if per_second != self.per_second {
            self.limit = RateBucket::default();
            self.per_second = per_second;
        }
        self.limit
            .take(RequestPace::per_second(per_second, per_second), now)
            .map_err(|delay| delay.min(RETRY_DELAY_MAX))?;
        self.forget_old(now);
        *self.taken.entry(now.as_secs()).or_default() += 1;
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn limiter_enforces_rate_and_concurrency_limits() {
        let ms = Duration::from_millis;
        let limit = SigningLimit::default();
        let try_acquire = |per_second, most, at| limit.acquire(per_second, most, ms(at)).map(drop);
        assert_eq!(
            [try_acquire(2.0, 0, 0), try_acquire(2.0, 0, 0)],
            [Ok(()), Ok(())]
        );
        assert_eq!(
            try_acquire(2.0, 0, 0),
            Err(SigningLimitReached::Rate(ms(500)))
        );
        assert_eq!(
            try_acquire(2.0, 0, 250),
            Err(SigningLimitReached::Rate(ms(250)))
        );
        assert_eq!(
            [try_acquire(2.0, 0, 500), try_acquire(0.0, 0, 500)],
            [Ok(()), Ok(())]
        );
        let usage = |at| limit.usage(ms(at)).map(|usage| (usage.used, usage.max));
        assert_eq!([usage(59_000), usage(60_000)], [Some((3, 120)), None]);
        let first = limit.acquire(0.0, 1, ms(0)).unwrap();
        assert_eq!(try_acquire(0.0, 1, 0), Err(SigningLimitReached::Concurrent));
        drop(first);
        assert_eq!(try_acquire(0.0, 1, 0), Ok(()));
    }

    #[test]
    fn raised_rate_takes_effect_immediately() {
        let limit = SigningLimit::default();
        let acquire = |per_second, at| {
            limit
                .acquire(per_second, 0, Duration::from_secs(at))
                .map(drop)
        };
        assert_eq!(acquire(0.001, 0), Ok(()));
        assert_eq!(
            acquire(0.001, 1),
            Err(SigningLimitReached::Rate(RETRY_DELAY_MAX))
        );
        assert_eq!(acquire(50.0, 2), Ok(()));
    }
}
