//! Replays the inputs that the fuzz targets of `tests/fuzz/` have found.

#[path = "../../tests/fuzz/checks/server.rs"]
pub mod checks;
#[path = "../../tests/fuzz/checks/replay.rs"]
pub mod replay;

use replay::replay;

#[test]
fn archive_fuzz_corpus_replays_without_failure() {
    replay("archive", checks::archive);
}

#[test]
fn archive_with_contradictory_records_is_rejected() {
    let input = include_bytes!("../../tests/fuzz/corpus/archive/contradiction");
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&file, checks::archive_of(input)).unwrap();
    let error = weft_server::verify_restorable(file.path()).unwrap_err();
    assert!(error.to_string().contains("contradict"), "{error}");
}
