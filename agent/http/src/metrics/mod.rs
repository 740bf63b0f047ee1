//! HTTP API metrics, process metrics, and the Consul-compatible view of all metrics.

pub(crate) mod consul_metrics;
pub(crate) mod http;
pub(crate) mod metric_mapping;
pub(crate) mod metric_sample;
pub(crate) mod process_metrics;
pub(crate) mod push;
pub(crate) mod quantiles;
