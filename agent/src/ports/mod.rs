//! The ports beside the HTTP API and DNS: for Envoys, for metrics, and for the status of a sidecar task.

pub(crate) mod envoy;
pub(crate) mod metrics;
pub(crate) mod status_server;
