//! Replays the inputs that the fuzz targets of `tests/fuzz/` have found.

#[path = "../../../tests/fuzz/checks/replay.rs"]
#[allow(unreachable_pub, reason = "other crates have it at their root")]
mod replay;

use replay::replay;

use crate::fuzz_checks;

#[test]
fn replay_name_fuzz_corpus() {
    replay("dns_name", fuzz_checks::name);
}

#[test]
fn replay_message_fuzz_corpus() {
    replay("dns_message", fuzz_checks::message);
}
