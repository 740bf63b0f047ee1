//! A stopwatch. This is the only module of the benchmarks that reads the clock.

use std::time::{Duration, Instant};

/// Measures the time since its creation.
#[derive(Debug, Clone, Copy)]
pub(crate) struct BenchStopwatch(Instant);

impl BenchStopwatch {
    #[expect(
        clippy::disallowed_methods,
        reason = "benchmarks measure real time; this is the one place that reads the clock"
    )]
    pub(crate) fn start() -> Self {
        Self(Instant::now())
    }

    pub(crate) fn elapsed(self) -> Duration {
        self.0.elapsed()
    }
}

/// Converts a duration to fractional milliseconds.
pub(crate) fn millis(time: Duration) -> f64 {
    time.as_secs_f64() * 1e3
}
