//! Self-diagnostics that this agent collects and reports while the cluster is being observed (ADR 33, ADR 52).

pub(crate) mod history_recorder;
pub(crate) mod limit_metrics;
pub(crate) mod observation_reporter;
pub(crate) mod own_facts;
pub(crate) mod probes;
pub(crate) mod requested_findings;
pub(crate) mod resolver_watch;
pub(crate) mod traffic_recorder;
