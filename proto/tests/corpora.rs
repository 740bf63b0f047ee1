//! Replays the inputs found by the fuzz targets in `tests/fuzz/`.

#[path = "../../tests/fuzz/checks/proto.rs"]
pub mod checks;
#[path = "../../tests/fuzz/checks/replay.rs"]
pub mod replay;

use replay::replay;

#[test]
fn duration_fuzz_corpus_replays_without_failure() {
    replay("duration", checks::duration);
}
