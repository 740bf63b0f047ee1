//! Limits of the CA's signatures: per second and concurrent.
//!
//! Owns: both counters. Never: reads a clock.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use weft_cluster::{CapacityLimit, LimitUsage};

/// Period over which the use of the rate is reported. A shorter burst only waits a little.
const USAGE_SECONDS: u64 = 60;

/// Token bucket of the signatures per second.
#[derive(Debug, Default)]
struct SigningTokenBucket {
    tokens: f64,
    at: Option<Duration>,
    /// The rate at the last request.
    per_second: f64,
    /// Recent signatures, by second of the monotonic clock.
    taken: BTreeMap<u64, usize>,
}

/// Limits of the CA's signatures, per second and concurrent.
#[derive(Debug, Default)]
pub(crate) struct SigningLimit {
    bucket: Mutex<SigningTokenBucket>,
    signing: AtomicU32,
}

/// Which limit was reached.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum SigningLimitReached {
    /// Too many per second; retry after this time.
    Rate(Duration),
    /// Too many at once.
    Concurrent,
}

/// Permit for one signature; dropping it releases it.
#[derive(Debug)]
pub(crate) struct SigningPermit<'a>(&'a AtomicU32);

impl Drop for SigningPermit<'_> {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::AcqRel);
    }
}

impl SigningLimit {
    /// Takes a permit. As in Consul, a `most` above 0 limits concurrency and turns the rate limit off.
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

    /// The signatures of the last minute; `None`: the rate has not applied to any.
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
        let burst = per_second.max(1.0);
        let since = self.at.map_or(Duration::MAX, |at| now.saturating_sub(at));
        self.tokens = if since == Duration::MAX {
            burst
        } else {
            (self.tokens + since.as_secs_f64() * per_second).min(burst)
        };
        self.at = Some(now);
        self.per_second = per_second;
        if self.tokens < 1.0 {
            return Err(Duration::from_secs_f64(
                ((1.0 - self.tokens) / per_second).min(60.0),
            ));
        }
        self.tokens -= 1.0;
        self.forget_old(now);
        *self.taken.entry(now.as_secs()).or_default() += 1;
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn so_many_a_second_and_so_many_at_once() {
        let ms = Duration::from_millis;
        let limit = SigningLimit::default();
        let ask = |per_second, most, at| limit.acquire(per_second, most, ms(at)).map(drop);
        assert_eq!([ask(2.0, 0, 0), ask(2.0, 0, 0)], [Ok(()), Ok(())]);
        assert_eq!(ask(2.0, 0, 0), Err(SigningLimitReached::Rate(ms(500))));
        assert_eq!(ask(2.0, 0, 250), Err(SigningLimitReached::Rate(ms(250))));
        assert_eq!([ask(2.0, 0, 500), ask(0.0, 0, 500)], [Ok(()), Ok(())]);
        let usage = |at| limit.usage(ms(at)).map(|usage| (usage.used, usage.max));
        assert_eq!([usage(59_000), usage(60_000)], [Some((3, 120)), None]);
        let first = limit.acquire(0.0, 1, ms(0)).unwrap();
        assert_eq!(ask(0.0, 1, 0), Err(SigningLimitReached::Concurrent));
        drop(first);
        assert_eq!(ask(0.0, 1, 0), Ok(()));
    }
}
