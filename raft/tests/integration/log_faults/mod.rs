//! Fault injection tests for the write-ahead log: power cuts, corruption and I/O errors.
//!
//! To replay one case, run `WEFT_SEED=123 cargo test -p weft-raft --test integration log_faults::power_cuts`. For an
//! extended run, use `WEFT_LOG_ROUNDS=50000 cargo test --release -p weft-raft --test integration log_faults::`.

mod corruption;
mod io_errors;
mod power_cuts;

use std::sync::Arc;
use std::time::Duration;

use weft_raft::log::disk::fault::FaultDisk;
use weft_raft::log::{
    LogEntry, LogError, LogPosition, LogState, LogStore, WalOptions, WriteAheadLog,
};

/// A small seeded random number generator, so that a failure can be replayed.
struct SeededRandom(u64);

impl SeededRandom {
    fn below(&mut self, bound: u64) -> u64 {
        self.0 ^= self.0 << 13;
        self.0 ^= self.0 >> 7;
        self.0 ^= self.0 << 17;
        (self.0.wrapping_mul(0x2545_F491_4F6C_DD1D) >> 32) % bound
    }

    fn new(seed: u64) -> Self {
        Self(seed.wrapping_mul(0x9E37_79B9_7F4A_7C15) | 1)
    }
}

/// Returns the seeds for a randomized test. `WEFT_SEED` selects a single seed, and `WEFT_LOG_ROUNDS` overrides the
/// number of rounds.
fn rounds(default: u64) -> std::ops::Range<u64> {
    let number = |name: &str| std::env::var(name).ok().and_then(|v| v.parse::<u64>().ok());
    match number("WEFT_SEED") {
        Some(seed) => seed..seed + 1,
        None => 0..number("WEFT_LOG_ROUNDS").unwrap_or(default),
    }
}

fn is_long_form() -> bool {
    std::env::var_os("WEFT_LOG_ROUNDS").is_some()
}

fn options() -> WalOptions {
    WalOptions {
        segment_bytes: 8 << 10,
        cache_bytes: 500,
        idle_after: Duration::from_secs(3_600),
        ..WalOptions::default()
    }
}

fn open(disk: &FaultDisk) -> Result<WriteAheadLog, LogError> {
    WriteAheadLog::open(Arc::new(disk.clone()), options())
}

fn at(term: u64, index: u64) -> LogPosition {
    LogPosition {
        term,
        leader: u128::from(term),
        index,
    }
}

/// Returns the state and all entries of `log`.
fn log_contents(log: &dyn LogStore) -> (LogState, Vec<LogEntry>) {
    let state = log.state();
    let next = state.last.map_or(0, |p| p.index + 1);
    let kept = log.usage().entries;
    let entries = log.read(next - kept, next, usize::MAX).unwrap();
    (state, entries)
}
