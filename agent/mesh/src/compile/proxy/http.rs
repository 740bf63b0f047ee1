//! Derives the HTTP settings of a listener or upstream from its protocol and its opaque `Config` object.

use weft_catalog::config_entry::service::REQUEST_HEADERS_KB_MAX;
use weft_pod_records::PortProtocol;
use weft_proxy::config::{HttpSettings, UnderscoreHeaders};

use super::{CONNECTIONS_MAX, NodeContext, OpaqueSettings, clamped};

/// Returns the HTTP settings of an upstream or service, or `None` if its traffic is forwarded as plain TCP. The request
/// timeout is enforced by the destination service's proxy.
pub(super) fn http(settings: OpaqueSettings<'_>, place: &NodeContext) -> Option<HttpSettings> {
    http_of_protocol(&settings.text("protocol")?.to_ascii_lowercase(), place)
}

/// Like [`http()`], but for a port that may override the protocol.
pub(super) fn http_at_port(
    settings: OpaqueSettings<'_>,
    port: PortProtocol,
    place: &NodeContext,
) -> Option<HttpSettings> {
    let http = http(settings, place)?;
    Some(HttpSettings {
        uses_http2: port.uses_http2(http.uses_http2)?,
        ..http
    })
}

/// Adapts HTTP settings for an upstream. The request restrictions from the `mesh` entry are removed, because they only
/// apply to inbound traffic.
pub(crate) fn upstream_http(http: HttpSettings) -> HttpSettings {
    HttpSettings {
        underscores: UnderscoreHeaders::Allow,
        hides_caller: false,
        ..http
    }
}

/// Returns the HTTP settings for `protocol`, or `None` if the protocol is not HTTP-based.
pub(crate) fn http_of_protocol(protocol: &str, place: &NodeContext) -> Option<HttpSettings> {
    let two = match protocol {
        "http" => false,
        "http2" | "grpc" => true,
        _ => return None,
    };
    Some(HttpSettings {
        uses_http2: two,
        ..place.http
    })
}

/// Returns the maximum size of a request head in bytes (`max_request_headers_kb`), or 0 to use the default.
pub(crate) fn head_bytes_max(settings: OpaqueSettings<'_>) -> u32 {
    let kib = settings.number("max_request_headers_kb");
    clamped(
        kib.unwrap_or_default()
            .min(u64::from(REQUEST_HEADERS_KB_MAX))
            * 1_024,
    )
}

/// Returns the maximum number of open streams per HTTP/2 client connection (`http2_max_streams`), or 0 to use the
/// default.
pub(crate) fn streams_max(settings: OpaqueSettings<'_>) -> u32 {
    clamped(settings.number("http2_max_streams").unwrap_or_default()).min(CONNECTIONS_MAX)
}
