//! Exponential backoff for retry loops.

use std::ops::RangeInclusive;
use std::time::Duration;

use rand::{Rng, RngExt as _};

/// Exponential backoff state: the delay bounds and the number of consecutive failures. Declare a policy as a constant
/// and copy it for each retry loop.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Backoff {
    first: Duration,
    max: Duration,
    failures: u32,
}

impl Backoff {
    /// Creates a backoff that starts at `first` and doubles up to `max`.
    ///
    /// # Panics
    /// Panics if `first` is zero or greater than `max`. In a constant, this is a compile error.
    #[must_use]
    pub const fn new(first: Duration, max: Duration) -> Self {
        assert!(
            !first.is_zero() && first.as_nanos() <= max.as_nanos(),
            "the first pause is between zero and the longest"
        );
        Self {
            first,
            max,
            failures: 0,
        }
    }

    /// Returns the delay for a failure that follows `failures` earlier failures.
    #[must_use]
    pub fn pause_after(&self, failures: u32) -> Duration {
        self.first
            .saturating_mul(2_u32.saturating_pow(failures))
            .min(self.max)
    }

    /// Returns the delay that will apply after the next failure.
    #[must_use]
    pub fn pause(&self) -> Duration {
        self.pause_after(self.failures)
    }

    /// Records a failure and returns the delay before the next attempt.
    pub fn fail(&mut self) -> Duration {
        let pause = self.pause();
        self.failures = self.failures.saturating_add(1);
        pause
    }

    /// Resets the backoff to its initial delay.
    pub const fn reset(&mut self) {
        self.failures = 0;
    }

    /// Returns the maximum delay.
    #[must_use]
    pub const fn max(&self) -> Duration {
        self.max
    }
}

/// Multiplies `pause` by a random factor from `factors`, so that machines that failed at the same time do not retry in
/// lockstep.
pub fn jittered(pause: Duration, factors: RangeInclusive<f64>, rng: &mut impl Rng) -> Duration {
    pause.mul_f64(rng.random_range(factors))
}

#[cfg(test)]
mod tests {
    use rand::SeedableRng as _;

    use super::*;

    #[test]
    fn delay_doubles_up_to_maximum_until_reset() {
        let mut backoff = Backoff::new(Duration::from_secs(1), Duration::from_secs(5));
        assert_eq!([(); 5].map(|()| backoff.fail().as_secs()), [1, 2, 4, 5, 5]);
        assert_eq!(backoff.pause_after(u32::MAX), backoff.max());
        backoff.reset();
        assert_eq!(backoff.pause().as_secs(), 1);
    }

    #[test]
    fn jittered_delay_is_within_factor_range() {
        let mut rng = rand::rngs::SmallRng::seed_from_u64(1);
        let pauses =
            [(); 50].map(|()| jittered(Duration::from_secs(1), 0.5..=1.0, &mut rng).as_millis());
        assert!(pauses.iter().all(|pause| (500..=1_000).contains(pause)));
        assert_ne!(pauses[0], pauses[1]);
    }
}
