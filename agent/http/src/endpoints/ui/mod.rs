//! Endpoints that provide catalog summaries and live telemetry for the web UI and other dashboards.

pub(crate) mod internal_ui;
pub(crate) mod observation;
pub(crate) mod observation_period;
pub(crate) mod service_links;
pub(crate) mod service_topology;
