//! Explains why a call, a request, a DNS name, the health of a service or a lock is as it is.
//!
//! Owns: the steps of each explanation, their verdicts, and the command that changes each of them.
//! Never: reads a socket or the clock. The caller passes the state of the catalog and the observations of the agents.
#![forbid(unsafe_code)]

mod anomalies;
mod call;
mod called_port;
mod dns;
mod dns_probe;
mod explanation;
mod facts;
mod failure_cause;
mod finding_causes;
mod health;
mod history;
mod instance_fault;
mod lock;
mod node_fault;
mod observed;
mod outside;
mod presence;
mod remedy;
mod request;
mod similar;
mod step_kind;
#[cfg(test)]
mod tests;

pub use anomalies::{AnomalyKind, HISTORY_STEPS, TrafficAnomaly, traffic_anomalies};
pub use call::{CallFacts, explain_call, is_placeholder, upstream_name};
pub use called_port::{CalledPort, KubernetesTarget, explain_without_proxy};
pub use dns::{DnsFacts, DnsSubject, explain_dns};
pub use explanation::{DecidingEntry, ExplainStep, ExplainVerdict, Explanation, StepVerdict};
pub use facts::{ClusterFacts, clock_fault, is_current, similar_services};
pub use failure_cause::failure_cause;
pub use finding_causes::{CauseGroup, group_by_cause};
pub use health::explain_health;
pub use lock::{LockFacts, explain_lock};
pub use outside::{OutsideTarget, explain_outside};
pub use request::{explain_request, services_of_request};

/// Stands for the path of a recorded request that the caller may not see. No real path looks like it.
pub const HIDDEN_PATH: &str = "(hidden path)";
