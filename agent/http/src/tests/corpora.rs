//! Replays the inputs that the fuzz targets of `tests/fuzz/` have found.

#[path = "../../../../tests/fuzz/checks/replay.rs"]
#[allow(unreachable_pub, reason = "other crates have it at their root")]
mod replay;

#[test]
fn replays_api_request_fuzz_corpus() {
    replay::replay("api_requests", crate::fuzz_checks::requests);
}
