//! Runs many seeds in parallel, with one thread per CPU. Simulations share no state.

use std::num::NonZero;
use std::ops::Range;
use std::panic::catch_unwind;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use super::run::{ClusterReport, run};

/// Runs each seed for `time` and passes its result to `report`, in no particular order.
pub fn run_seeds(
    seeds: Range<u64>,
    time: Duration,
    report: impl Fn(u64, Result<ClusterReport, String>) + Sync,
) {
    let next = AtomicU64::new(seeds.start);
    let work = || {
        loop {
            let seed = next.fetch_add(1, Ordering::Relaxed);
            if seed >= seeds.end {
                return;
            }
            let result = catch_unwind(|| run(seed, time));
            report(
                seed,
                result.unwrap_or_else(|_| Err("it panicked".to_owned())),
            );
        }
    };
    let threads = std::thread::available_parallelism().map_or(1, NonZero::get);
    std::thread::scope(|scope| {
        for _ in 1..threads {
            scope.spawn(work);
        }
        work();
    });
}
