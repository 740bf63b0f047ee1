//! Pauses between attempts, which double with each failure.

use std::ops::RangeInclusive;
use std::time::Duration;

use rand::{Rng, RngExt as _};

/// The limits of a retry loop, and its failures since the last success. Declare one as a constant, and copy it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Backoff {
    first: Duration,
    max: Duration,
    failures: u32,
}

impl Backoff {
    /// # Panics
    /// If `first` is zero or above `max`; in a constant, that fails the build.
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

    /// The pause that follows this number of earlier failures.
    #[must_use]
    pub fn pause_after(&self, failures: u32) -> Duration {
        self.first
            .saturating_mul(2_u32.saturating_pow(failures))
            .min(self.max)
    }

    /// The pause that the next failure causes.
    #[must_use]
    pub fn pause(&self) -> Duration {
        self.pause_after(self.failures)
    }

    /// Counts a failure, and returns the pause before the next attempt.
    pub fn fail(&mut self) -> Duration {
        let pause = self.pause();
        self.failures = self.failures.saturating_add(1);
        pause
    }

    /// Begins again with the first pause.
    pub const fn reset(&mut self) {
        self.failures = 0;
    }

    /// The longest pause.
    #[must_use]
    pub const fn max(&self) -> Duration {
        self.max
    }
}

/// The pause times a random one of `factors`, so that machines that failed together do not retry together.
pub fn jittered(pause: Duration, factors: RangeInclusive<f64>, rng: &mut impl Rng) -> Duration {
    pause.mul_f64(rng.random_range(factors))
}

#[cfg(test)]
mod tests {
    use rand::SeedableRng as _;

    use super::*;

    #[test]
    fn pauses_double_up_to_the_limit_until_a_success() {
        let mut backoff = Backoff::new(Duration::from_secs(1), Duration::from_secs(5));
        assert_eq!([(); 5].map(|()| backoff.fail().as_secs()), [1, 2, 4, 5, 5]);
        assert_eq!(backoff.pause_after(u32::MAX), backoff.max());
        backoff.reset();
        assert_eq!(backoff.pause().as_secs(), 1);
    }

    #[test]
    fn jitter_stays_within_its_factors() {
        let mut rng = rand::rngs::SmallRng::seed_from_u64(1);
        let pauses =
            [(); 50].map(|()| jittered(Duration::from_secs(1), 0.5..=1.0, &mut rng).as_millis());
        assert!(pauses.iter().all(|pause| (500..=1_000).contains(pause)));
        assert_ne!(pauses[0], pauses[1]);
    }
}
