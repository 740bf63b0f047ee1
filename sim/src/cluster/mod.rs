//! Simulates a cluster of servers: the released Raft node, write-ahead log and catalog, on one thread in virtual time.
//!
//! Owns: the network between the servers, their disks and clocks, their clients, the faults, and the checks of a run.
//! Never: replaces a decision of the simulated code. A run is a function of its seed.

mod agents;
mod client;
mod faults;
mod gossip;
mod links;
mod locks;
mod log;
mod members;
mod network;
mod outages;
mod run;
mod seeds;
mod server;
mod stream;
mod workload;

pub use faults::FaultCounts;
pub use outages::{Outage, survive};
pub use run::{ClusterReport, run};
pub use seeds::run_seeds;
