//! Replays the inputs that the fuzz targets of `fuzz/` have found.

#[path = "../../../../fuzz/checks/replay.rs"]
#[allow(unreachable_pub, reason = "other crates have it at their root")]
mod replay;

#[test]
fn registration_logs() {
    replay::replay("registration_log", |bytes| {
        let folder = tempfile::tempdir().unwrap();
        crate::fuzz_checks::registration_log(bytes, folder.path());
    });
}
