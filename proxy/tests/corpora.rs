//! Replays the corpus inputs found by the fuzz targets in `tests/fuzz/`.

#[path = "../../tests/fuzz/checks/proxy.rs"]
pub mod checks;
#[path = "../../tests/fuzz/checks/http2.rs"]
pub mod http2;
#[path = "../../tests/fuzz/checks/replay.rs"]
pub mod replay;

use replay::replay;

#[test]
fn http_head_fuzz_corpus_passes() {
    replay("head", checks::head);
}

#[test]
fn path_fuzz_corpus_passes() {
    replay("path", checks::path);
}

#[test]
fn chunked_body_fuzz_corpus_passes() {
    replay("chunks", checks::chunks);
}

#[test]
fn header_value_fuzz_corpus_passes() {
    replay("header_values", checks::header_values);
}

#[test]
fn http2_fuzz_corpus_passes() {
    replay("two", http2::two);
}

#[test]
fn http2_fuzz_harness_converts_complete_messages() {
    let request = b"H:method POST\n:scheme http\n:authority a\n:path /\n\nDbody\n\nhx-sum 1";
    assert_eq!(http2::messages_in(request), 1);
    assert_eq!(http2::messages_in(b"H:status 200\n\ndbody"), 1);
    assert_eq!(http2::messages_in(b"H:status 200\n\nDunfinished"), 0);
}

#[test]
fn http2_request_with_quote_in_header_name_is_rejected() {
    let request = b"h:method GET\n:scheme http\n:authority a\n:path /\nx\"y 1";
    assert_eq!(http2::messages_in(request), 0);
}

#[test]
fn tunnel_fuzz_corpus_passes() {
    replay("tunnel", checks::tunnel);
}

#[test]
fn first_bytes_fuzz_corpus_passes() {
    replay("first_bytes", checks::first_bytes);
}

#[test]
fn access_log_fuzz_corpus_passes() {
    replay("access_log", checks::access_log);
}

#[test]
fn header_variable_fuzz_corpus_passes() {
    replay("header_variables", checks::header_variables);
}
