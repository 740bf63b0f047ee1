//! The benchmark harness. Runs weft, Consul, etcd and other proxies alternately on this machine. Each benchmark
//! produces one row of the results table, usually the cost of one operation.
//!
//! The harness connects only to loopback addresses and its own network namespaces. Every run is bounded in count and
//! time, and the harness stops only processes that it started.
#![forbid(unsafe_code)]

mod acl;
mod acl_settings;
mod agents;
mod catalog;
mod change_board;
mod cli;
mod cluster;
mod control_plane;
mod dnsload;
mod failover;
mod fleet;
mod grpc;
mod http;
mod key_features;
mod load;
mod members;
mod mesh;
mod metrics;
mod openloop;
mod overload;
mod pacer;
mod peer;
mod procfs;
mod report;
mod rows;
mod scale;
mod soak;
mod specialists;
mod stopwatch;
mod turns;
mod view_streams;
mod watch;

fn main() -> anyhow::Result<std::process::ExitCode> {
    cli::main()
}
