//! Simulates pools of agents and clusters of servers: virtual time, a network with loss, delay and partitions, hosts
//! that pause and crash.
//!
//! Owns: the [`World`], a discrete-event simulation; [`SimulatedAgent`], the real membership core as a simulated host;
//! the [`scenario`]s for tests and measurements; and [`cluster`], the real servers. A run is a function of its seed.
//! Never: reads a clock, opens a socket, or reimplements protocol logic: the simulated code is the released code.
#![forbid(unsafe_code)]

pub mod agent;
pub mod cluster;
pub mod faults;
pub mod fleet;
pub mod scenario;
pub mod world;

pub use agent::SimulatedAgent;
pub use world::{HostOutbox, SimulatedNode, World};
