//! Explains the outcome of a call, a request or a DNS lookup, the health of a service, or the state of a lock.
//!
//! Each explanation consists of steps with a verdict and a suggested remedy. Performs no I/O and does not read the
//! clock: the caller passes in the catalog state and the agents' observations.
#![forbid(unsafe_code)]

mod call;
mod called_port;
mod closed_container;
mod dns;
mod dns_probe;
mod dns_subject;
mod evidence;
mod explanation;
mod facts;
mod failure_cause;
mod fault;
mod finding_causes;
mod health;
mod history;
mod instance_fault;
mod limits;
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
mod traffic;
mod traffic_finding;
mod traffic_step;

pub use call::{CallFacts, explain_call, is_placeholder, upstream_name};
pub use called_port::{CalledPort, KubernetesTarget, explain_without_proxy};
pub use dns::{DnsFacts, explain_dns};
pub use dns_subject::DnsSubject;
pub use evidence::{evidence_entry, hide_route, write_evidence};
pub use explanation::{DecidingEntry, ExplainStep, ExplainVerdict, Explanation, StepVerdict};
pub use facts::{ClusterFacts, clock_fault, is_current, similar_services};
pub use failure_cause::failure_cause;
pub use finding_causes::{CauseGroup, group_by_cause};
pub use health::explain_health;
pub use lock::{LockFacts, explain_lock};
pub use outside::{OutsideTarget, explain_outside};
pub use request::{explain_request, services_of_request};
pub use traffic::{
    COMPARED_STEPS, INSTANCE_STEPS, Timeline, evaluate_past_traffic, evaluate_traffic,
    is_occasional,
};
pub use traffic_finding::{TrafficAnomaly, TrafficEvaluation, TrafficFinding};

/// Placeholder for the path of a recorded request that the user may not see. Cannot collide with a real path.
pub const HIDDEN_PATH: &str = "(hidden path)";
