//! The client role: connects a client agent to the servers.
//!
//! Owns: pooled connections, server selection and the retry policy; the agent's own typed requests (catalog rows of a
//! node, registrations, coordinates, observations, permissions of tokens); and two caches. The [`views`] answer DNS
//! queries and cached reads, and configure the mesh, also while no server can be reached. `node_cache` has the rows with
//! which the agent compares its own registrations. [`datacenters`] has all of this for each other datacenter.
//! Never: uses Raft or gossip (the list of servers and a way to connect are passed in), parses user input, or retries a
//! request that may have been executed, unless it is idempotent.

#![forbid(unsafe_code)]

mod call;
mod channel;
mod config;
mod connection;
pub mod datacenters;
mod error;
mod failed_servers;
mod liveness;
mod metrics;
mod node_cache;
mod pool;
mod relay;
mod requests;
mod server_client;
mod servers;
mod shared_request_state;
mod shared_requests;
#[cfg(test)]
mod tests;
pub mod views;

pub use call::{CallPayload, ResponseTimeout, ServerBody, ServerResponse};
pub use channel::ServerChannel;
pub use config::{
    ClientConfig, DialResult, ReportedServers, ServerAddress, ServerDialer, ServerStream,
};
pub use error::ServerCallError;
pub use node_cache::RowsError;
pub use requests::SyncError;
pub use server_client::{AgentTokenSource, ServerClient};
