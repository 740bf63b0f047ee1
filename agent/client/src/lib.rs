//! The client role, which connects a client agent to the servers.
//!
//! This crate provides:
//!
//! - Connection pooling, server selection and the retry policy.
//! - The agent's internal typed requests: a node's catalog rows, registrations, coordinates, observations and token
//!   permissions.
//! - The [`views`] cache, which serves DNS queries, cached reads and mesh configuration, even while no server is
//!   reachable.
//! - `node_cache`, which holds the catalog rows that the agent compares with its local registrations.
//! - [`datacenters`], which provides the same for each remote datacenter.
//!
//! The crate does not use Raft or gossip, or parse user input: the caller supplies the server list and a dialer. A
//! request that may have been executed is retried only if it is idempotent.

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
