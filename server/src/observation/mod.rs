//! Collects observation reports from the agents connected to this server and from its local agent, and serves queries
//! for them (ADR 33).
//!
//! Agents report only on demand: each query enables reporting for 20 seconds. Reports are held in memory
//! ([`ObservationStore`]) only during that time, and are never replicated or written to disk.
//!
//! Reports are untrusted, so the server only displays them. An agent can report only for the node named in its
//! connection's greeting. If the server port does not require client certificates, any program that can connect can
//! forge a node's observations, but this has no other effect.

mod combine;
mod demand;
mod histories;
mod instances;
mod metrics;
mod node_report;
mod reply;
mod store;
mod subsets;
#[cfg(test)]
pub(crate) mod tests;
mod traffic;

use std::time::Duration;

pub(crate) use combine::{ServerReply, combine_replies, outdated_reports};
pub(crate) use metrics::ObservationMetrics;
pub(crate) use reply::build_reply;
pub(crate) use store::ObservationStore;

/// Time for which agents keep reporting after a query, and for which a report remains valid.
const OBSERVATION_LIFETIME: Duration = Duration::from_secs(20);

/// Error returned when a report or a query is rejected. Nothing is stored.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum ObservationRefusal {
    #[error("this server already has reports of {0} nodes, which is its limit")]
    NodeLimit(usize),
    #[error("this server has no memory left for a report of {0} bytes")]
    OutOfMemory(usize),
    #[error(
        "{0} taps are already running, which is the limit; each ends 20 seconds after it was last read"
    )]
    TapLimit(usize),
}

impl ObservationRefusal {
    /// Returns the stable reason id.
    pub(crate) const fn reason(&self) -> &'static str {
        match self {
            Self::NodeLimit(_) => "observation.too_many_nodes",
            Self::OutOfMemory(_) => "observation.too_large",
            Self::TapLimit(_) => "observation.too_many_taps",
        }
    }
}
