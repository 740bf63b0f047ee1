//! Observations of the agents that are connected to this server, and of the agent in its own process (ADR 33).
//!
//! Agents report only while there is a demand, which each query renews for 20 seconds. Nothing is replicated or stored
//! on disk, and without a demand nothing is kept in memory.
//!
//! Owns: the demand, the reports ([`ObservationStore`]), and the reply to a query of them.
//! Never: acts on a report, because it proves nothing. An agent may report for its own node only, whose name comes from
//! the greeting of its connection. On a server port without client certificates, any program that can connect may
//! therefore show false observations of a node, and nothing else.

mod combine;
mod demand;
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

/// Time for which a query makes agents report, and for which a report is valid.
const OBSERVATION_LIFETIME: Duration = Duration::from_secs(20);

/// Why a report or a query was refused. Nothing was stored.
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
    /// Stable reason id.
    pub(crate) const fn reason(&self) -> &'static str {
        match self {
            Self::NodeLimit(_) => "observation.too_many_nodes",
            Self::OutOfMemory(_) => "observation.too_large",
            Self::TapLimit(_) => "observation.too_many_taps",
        }
    }
}
