//! The benchmark harness: runs weft, Consul, etcd and other proxies alternately on this machine. Each row of the
//! results is the cost of one operation.
//!
//! Owns: starting and stopping its own servers, the load generator and the figures.
//! Never: connects to anything but loopback addresses and its own network namespaces, runs without limits of count and
//! time, or stops a process that it did not start.
#![forbid(unsafe_code)]

mod acl;
mod agents;
mod catalog;
mod change_board;
mod cli;
mod cluster;
mod control_plane;
mod dnsload;
mod failover;
mod figures;
mod fleet;
mod grpc;
mod http;
mod load;
mod members;
mod mesh;
mod openloop;
mod overload;
mod pacer;
mod peer;
mod procfs;
mod report;
mod rows;
mod scale;
mod simulated_pool;
mod soak;
mod specialists;
mod stopwatch;
mod turns;
mod view_streams;
mod watch;

fn main() -> anyhow::Result<std::process::ExitCode> {
    cli::main()
}
