//! Observability for the proxies: metrics, access logs, traces and failure records.

pub mod access_log;
pub mod called_paths;
pub mod exchanges;
pub mod outcome;
pub mod request_tap;
pub mod resource_usage;
pub mod sidecar_report;
pub mod span;
pub mod telemetry;
pub mod trace;
pub mod writer;
