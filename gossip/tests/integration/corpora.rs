//! Replays the inputs that the fuzz targets of `fuzz/` have found.

#[path = "../../../fuzz/checks/gossip.rs"]
pub mod checks;
#[path = "../../../fuzz/checks/replay.rs"]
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
