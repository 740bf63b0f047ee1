//! Replays the inputs that the fuzz targets of `fuzz/` have found.

#[path = "../../../fuzz/checks/gossip.rs"]
pub mod checks;
#[path = "../../../fuzz/checks/replay.rs"]
pub mod replay;

use replay::replay;

#[test]
fn packets() {
    replay("gossip_packets", checks::packets);
}

#[test]
fn exchanged_states() {
    replay("gossip_exchange", checks::exchange);
}
