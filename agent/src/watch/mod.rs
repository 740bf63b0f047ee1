//! Watches defined in the agent's configuration, which invoke a handler whenever the result of a blocking query
//! changes.
//!
//! Each watch runs in its own task as an in-process client of the HTTP API and stores no cluster state. See the Consul
//! docs, "Watches".

mod driver;
mod handler;
mod metrics;

pub(crate) use driver::WatchManager;
pub(crate) use metrics::WatchMetrics;
