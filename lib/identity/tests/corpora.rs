//! Regression tests that replay the corpora of the fuzz targets in `tests/fuzz/`.

#[path = "../../../tests/fuzz/checks/identity.rs"]
pub mod checks;
#[path = "../../../tests/fuzz/checks/replay.rs"]
pub mod replay;

use replay::replay;

#[test]
fn signed_token_fuzz_corpus_passes() {
    replay("signed_token", checks::signed_token);
}

#[test]
fn key_set_fuzz_corpus_passes() {
    replay("key_set", checks::key_set);
}

#[test]
fn certificate_request_fuzz_corpus_passes() {
    replay("certificate_request", checks::certificate_request);
}

#[test]
fn identity_text_fuzz_corpus_passes() {
    replay("identity_text", checks::identity_text);
}
