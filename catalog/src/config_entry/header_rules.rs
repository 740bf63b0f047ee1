//! Restrictions on the HTTP headers that config entries may modify.

use super::filters::is_token;

/// Header that a gateway sets to identify the caller. The value is the peer name and the caller's SPIFFE id, separated
/// by a space.
pub const PEER_CALLER: &str = "x-weft-peer-caller";

/// Headers that config entries cannot modify, because they control message framing or are set by the proxy.
const RESERVED: [&str; 15] = [
    "connection",
    "content-length",
    "expect",
    "host",
    "keep-alive",
    "proxy-connection",
    "te",
    "trailer",
    "transfer-encoding",
    "upgrade",
    "x-envoy-expected-rq-timeout-ms",
    "x-envoy-original-path",
    "x-forwarded-client-cert",
    PEER_CALLER,
    "x-weft-reason",
];

/// Returns `true` if config entries may set or remove the header with this name.
#[must_use]
pub fn may_change(name: &str) -> bool {
    is_token(name) && !RESERVED.contains(&name.to_ascii_lowercase().as_str())
}

/// Returns `true` if `text` contains a control character that is invalid in a header value, such as a line break (RFC
/// 9110 §5.5).
#[must_use]
pub fn has_control_character(text: &str) -> bool {
    text.bytes()
        .any(|byte| byte.is_ascii_control() && byte != b'\t')
}
