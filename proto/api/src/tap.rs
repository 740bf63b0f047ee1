//! Responses of `/v1/internal/ui/tap`.

use serde::Deserialize;

/// The requests that proxies have recorded for a tap.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct TapPageResponse {
    /// Current server time, used as the cursor for the next request.
    pub now_millis: Option<u64>,
    pub requests: Vec<TappedRequestEntry>,
}

/// A request as recorded by one proxy.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct TappedRequestEntry {
    pub at_millis: u64,
    /// The node of the proxy.
    pub node: String,
    /// True for the caller's proxy, false for the proxy of the called service.
    pub outbound: bool,
    pub source: String,
    pub destination: String,
    pub method: String,
    pub path: String,
    /// 0 if there was no response.
    pub status: u32,
    /// Reason ID, or empty if the response came from the application.
    pub reason: String,
    pub took_micros: u64,
    #[serde(rename = "RequestID")]
    pub request_id: String,
    /// The proxy's decisions, in order.
    pub trail: Vec<String>,
    /// The number of matching requests that the proxy did not record because of its rate limit.
    pub skipped: u64,
}
