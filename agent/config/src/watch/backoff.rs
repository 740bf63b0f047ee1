//! Delay before a failed watch is retried.

use std::time::Duration;

use rand::SeedableRng as _;
use rand::rngs::SmallRng;

/// Delay after the first failure. It grows with the square of the number of consecutive failures, as in Consul.
const INITIAL_DELAY: Duration = Duration::from_secs(1);
/// Maximum delay, before jitter is added.
const MAX_DELAY: Duration = Duration::from_secs(180);

/// Counts consecutive failures and computes the retry delay. Random jitter keeps many watches from retrying at the
/// same time.
#[derive(Debug)]
pub struct WatchBackoff {
    failures: u32,
    rng: SmallRng,
}

impl WatchBackoff {
    /// Creates a backoff. Each watch should use a different `seed`, so that the jitter differs.
    #[must_use]
    pub fn new(seed: u64) -> Self {
        Self {
            failures: 0,
            rng: SmallRng::seed_from_u64(seed),
        }
    }

    /// Resets the delay after a success.
    pub const fn reset(&mut self) {
        self.failures = 0;
    }

    /// Counts a failure and returns the delay before the retry, including up to 25 % of jitter.
    pub fn pause(&mut self) -> Duration {
        self.failures = self.failures.saturating_add(1);
        let pause = INITIAL_DELAY
            .saturating_mul(self.failures.saturating_mul(self.failures))
            .min(MAX_DELAY);
        weft_base::jittered(pause, 1.0..=1.25, &mut self.rng)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn backoff_grows_to_limit_with_per_watch_jitter() {
        let mut a = WatchBackoff::new(1);
        let mut b = WatchBackoff::new(2);
        let mut last = Duration::ZERO;
        for nth in 1..40_u32 {
            let one = a.pause();
            let other = b.pause();
            assert_ne!(one, other);
            let least = Duration::from_secs(u64::from(nth * nth).min(180));
            assert!(one >= least && one <= least.mul_f64(1.25), "{nth}: {one:?}");
            last = one;
        }
        assert!(last >= MAX_DELAY);
        a.reset();
        assert!(a.pause() < Duration::from_secs(2));
    }
}
