//! Responses of `/v1/internal/ui/tap` and `/v1/internal/ui/refusals`, which list requests that proxies recorded.

use serde::Deserialize;

/// The requests that proxies have recorded for a tap.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct TapPageResponse {
    /// Current server time, used as the cursor for the next request.
    pub now_millis: Option<u64>,
    pub requests: Vec<TappedRequestEntry>,
}

/// The most recent failed requests and connections of all proxies.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct RefusalsResponse {
    pub refusals: Vec<TappedRequestEntry>,
}

/// A request as recorded by one proxy.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct TappedRequestEntry {
    /// The node of the proxy.
    pub node: String,
    pub at_millis: u64,
    /// True for the caller's proxy, false for the proxy of the called service.
    pub outbound: bool,
    pub source: String,
    pub destination: String,
    /// Empty for a TCP connection.
    pub method: String,
    pub path: String,
    /// 0 if there was no response.
    pub status: u32,
    /// Reason ID, or empty if the response came from the application.
    pub reason: String,
    pub detail: String,
    /// Human-readable explanation of the failure.
    pub cause: String,
    /// The last stage that the request reached, such as `sent` or `first_byte`.
    pub progress: String,
    pub took_micros: u64,
    #[serde(rename = "RequestID")]
    pub request_id: String,
    /// The intention that matched the request.
    pub rule: String,
    /// True if the request would have been denied without audit mode.
    pub audited: bool,
    /// The proxy's decisions, in order.
    pub trail: Vec<String>,
    /// The number of matching requests that the proxy did not record because of its rate limit.
    pub skipped: u64,
}
