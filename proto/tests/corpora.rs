//! Replays the inputs found by the fuzz targets in `fuzz/`.

#[path = "../../fuzz/checks/proto.rs"]
pub mod checks;
#[path = "../../fuzz/checks/replay.rs"]
pub mod replay;

use replay::replay;

#[test]
fn duration_fuzz_corpus_replays_without_failure() {
    replay("duration", checks::duration);
}
