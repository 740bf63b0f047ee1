//! Replays the inputs that the fuzz target `peer_messages` has found.

#[path = "../../../tests/fuzz/checks/replay.rs"]
#[allow(unreachable_pub, reason = "other crates have it at their root")]
mod replay;

#[test]
fn peer_messages_fuzz_corpus_replays_without_failure() {
    replay::replay("peer_messages", super::fuzz_checks::messages);
}
