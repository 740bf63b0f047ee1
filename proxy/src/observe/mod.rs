//! What the proxies record about connections and requests: metrics, access logs, traces and failures.

pub mod access_log;
pub mod called_paths;
pub mod request_tap;
pub mod sidecar_report;
pub mod telemetry;
pub mod trace;
pub mod writer;
