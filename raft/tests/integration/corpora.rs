//! Replays the inputs that the fuzz targets of `fuzz/` have found.

#[path = "../../../fuzz/checks/raft.rs"]
pub mod checks;
#[path = "../../../fuzz/checks/replay.rs"]
pub mod replay;

use replay::replay;

#[test]
fn damaged_logs() {
    replay("log_recovery", checks::log_recovery);
}
