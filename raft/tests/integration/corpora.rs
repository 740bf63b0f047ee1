//! Replays the inputs that the fuzz targets of `tests/fuzz/` have found.

#[path = "../../../tests/fuzz/checks/raft.rs"]
pub mod checks;
#[path = "../../../tests/fuzz/checks/replay.rs"]
pub mod replay;

use replay::replay;

#[test]
fn log_recovery_fuzz_corpus_replays_without_failure() {
    replay("log_recovery", checks::log_recovery);
}
