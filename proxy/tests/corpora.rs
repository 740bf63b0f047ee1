//! Replays the inputs that the fuzz targets of `fuzz/` have found.

#[path = "../../fuzz/checks/proxy.rs"]
pub mod checks;
#[path = "../../fuzz/checks/http2.rs"]
pub mod http2;
#[path = "../../fuzz/checks/replay.rs"]
pub mod replay;

use replay::replay;

#[test]
fn heads() {
    replay("head", checks::head);
}

#[test]
fn paths() {
    replay("path", checks::path);
}

#[test]
fn chunked_bodies() {
    replay("chunks", checks::chunks);
}

#[test]
fn header_values() {
    replay("header_values", checks::header_values);
}

#[test]
fn streams_of_http_2() {
    replay("two", http2::two);
}

#[test]
fn check_of_http_2_reaches_the_conversion() {
    let request = b"H:method POST\n:scheme http\n:authority a\n:path /\n\nDbody\n\nhx-sum 1";
    assert_eq!(http2::messages_in(request), 1);
    assert_eq!(http2::messages_in(b"H:status 200\n\ndbody"), 1);
    assert_eq!(http2::messages_in(b"H:status 200\n\nDunfinished"), 0);
}

#[test]
fn request_of_http_2_with_a_quotation_mark_in_a_name_is_refused() {
    let request = b"h:method GET\n:scheme http\n:authority a\n:path /\nx\"y 1";
    assert_eq!(http2::messages_in(request), 0);
}

#[test]
fn tunnels() {
    replay("tunnel", checks::tunnel);
}

#[test]
fn beginnings_of_connections() {
    replay("first_bytes", checks::first_bytes);
}

#[test]
fn access_logs() {
    replay("access_log", checks::access_log);
}

#[test]
fn header_variables() {
    replay("header_variables", checks::header_variables);
}
