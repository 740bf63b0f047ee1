//! Simulates gossip pools and server clusters in virtual time, with packet loss, delay, partitions, and hosts that
//! pause and crash.
//!
//! [`World`] is the discrete-event simulation, and [`SimulatedAgent`] runs the real membership core as a simulated
//! host. [`scenario`] contains scenarios for tests and measurements, and [`cluster`] runs the real server components.
//!
//! A run is fully determined by its seed, because the simulation reads no real clock and opens no sockets. It runs the
//! production protocol code rather than a reimplementation.
#![forbid(unsafe_code)]

pub mod agent;
pub mod cluster;
pub mod faults;
pub mod fleet;
pub mod scenario;
pub mod world;

pub use agent::SimulatedAgent;
pub use world::{HostOutbox, SimulatedNode, World};
