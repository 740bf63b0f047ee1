//! Replays the inputs that the fuzz targets of `tests/fuzz/` have found.

#[path = "../../../../tests/fuzz/checks/gossip.rs"]
pub mod checks;
#[path = "../../../../tests/fuzz/checks/replay.rs"]
pub mod replay;

use replay::replay;

#[test]
fn packet_fuzz_corpus_replays_without_failure() {
    replay("gossip_packets", checks::packets);
}

#[test]
fn state_exchange_fuzz_corpus_replays_without_failure() {
    replay("gossip_exchange", checks::exchange);
}
