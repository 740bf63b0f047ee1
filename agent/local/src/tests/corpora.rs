//! Replays the corpus collected by the fuzz targets in `tests/fuzz/`.

#[path = "../../../../tests/fuzz/checks/replay.rs"]
#[allow(unreachable_pub, reason = "other crates have it at their root")]
mod replay;

#[test]
fn registration_log_fuzz_corpus_passes() {
    replay::replay("registration_log", |bytes| {
        let folder = tempfile::tempdir().unwrap();
        crate::fuzz_checks::registration_log(bytes, folder.path());
    });
}
