//! Observability for the proxies: status, metrics, traffic, access logs and traces.

pub(crate) mod access_log;
pub(crate) mod archive;
mod compression;
pub(crate) mod history;
pub(crate) mod metrics;
pub(crate) mod metrics_collector;
pub(crate) mod observation;
pub(crate) mod observed_requests;
mod sampling;
pub(crate) mod server_clock;
pub(crate) mod status;
pub(crate) mod traces;
pub(crate) mod traffic_steps;
