//! Responses that describe a single agent.

pub mod agent_self;
pub mod containers;
pub mod explain;
pub mod findings;
pub mod history;
pub mod host;
pub mod members;
pub mod metrics;
pub mod own_tokens;
pub mod service_sources;
pub mod views;
