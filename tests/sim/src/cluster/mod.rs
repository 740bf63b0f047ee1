//! Simulates a cluster of servers on one thread in virtual time, using the production Raft node, write-ahead log and
//! catalog.
//!
//! Provides the network, disks, clocks, clients, faults and final checks. The code under test makes all of its own
//! decisions. A run is fully determined by its seed.

mod agents;
mod client;
mod faults;
mod gossip;
mod key_readers;
mod key_scenario;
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
pub use key_scenario::{KeyScenarioReport, run_key_scenario};
pub use outages::{Outage, survive};
pub use run::{ClusterReport, run};
pub use seeds::run_seeds;
