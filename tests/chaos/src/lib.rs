//! Tests that the KV store is linearizable under faults. Runs real servers in network namespaces, records the result of
//! every client request, and checks the resulting histories.
//!
//! Contains the history types, a per-key linearizability checker, the rules for blocking queries, and the test driver.
//! Requests are only sent to servers that this crate started, and [`run()`] works only inside private namespaces.

pub mod checker;
pub mod history;
pub mod model;
pub mod watch;

mod client;
mod cluster;
mod delay;
mod faults;
mod host;
mod network;
mod run;
mod sessions;
mod workload;

pub use faults::{FaultKind, FaultLengths};
pub use host::is_installed;
pub use run::{ChaosFault, ChaosPlan, ChaosReport, HistorySummary, RATE_MAX, run};
