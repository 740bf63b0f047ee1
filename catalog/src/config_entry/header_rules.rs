//! Which headers a config entry may change.

use super::filters::is_token;

/// Header in which a gateway names the caller: the peer's name, a space, and the caller's SPIFFE id.
pub const PEER_CALLER: &str = "x-weft-peer-caller";

/// Headers that entries cannot change, because they frame a message or because the proxy sets them.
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

/// Whether config entries may set or remove the header with this name.
#[must_use]
pub fn may_change(name: &str) -> bool {
    is_token(name) && !RESERVED.contains(&name.to_ascii_lowercase().as_str())
}

/// Whether `text` has a character that no header value may contain, such as a line break (RFC 9110 §5.5).
#[must_use]
pub fn has_control_character(text: &str) -> bool {
    text.bytes()
        .any(|byte| byte.is_ascii_control() && byte != b'\t')
}
