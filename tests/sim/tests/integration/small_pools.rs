//! Runs pools of 3 to 20 agents with random faults. Set `WEFT_SEED` to replay a single seed.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, Ordering};

fn one(seed: u64) -> Result<(), String> {
    let reported = catch_unwind(AssertUnwindSafe(|| weft_sim::faults::run(seed)));
    reported.unwrap_or_else(|_| Err("it panicked".to_owned()))
}

#[test]
fn pools_converge_after_faults_stop() {
    let seeds = u64::from(weft_harness::times(30, 300));
    let first = std::env::var("WEFT_SEED").ok().map(|s| s.parse().unwrap());
    let (from, to) = first.map_or((0, seeds), |seed| (seed, seed + 1));
    let next = AtomicU64::new(from);
    let failures = Mutex::new(Vec::new());
    let work = || {
        loop {
            let seed = next.fetch_add(1, Ordering::Relaxed);
            if seed >= to {
                break;
            }
            if let Err(error) = one(seed) {
                failures.lock().unwrap().push(format!(
                    "{error}\n  replay: WEFT_SEED={seed} cargo test -p weft-sim --test integration small_pools::"
                ));
            }
        }
    };
    std::thread::scope(|scope| {
        scope.spawn(work);
        work();
    });
    let failures = failures.into_inner().unwrap();
    assert!(failures.is_empty(), "{}", failures.join("\n"));
}
