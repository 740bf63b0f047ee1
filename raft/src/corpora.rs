//! Replays the inputs that the fuzz targets of `tests/fuzz/` have found.

#[path = "../../tests/fuzz/checks/replay.rs"]
#[allow(unreachable_pub, reason = "other crates have it at their root")]
mod replay;

#[test]
fn frames_fuzz_corpus_replays_without_failure() {
    replay::replay("raft_frames", crate::fuzz_checks::frames);
}
