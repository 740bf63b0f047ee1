//! Listeners other than the HTTP API and DNS: Envoy xDS, metrics, and the status port of a sidecar task.

pub(crate) mod envoy;
pub(crate) mod metrics;
pub(crate) mod status_server;
