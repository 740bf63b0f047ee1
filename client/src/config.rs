//! Settings of the client role, and the interface for opening connections.
//!
//! Owns: plain values.
//! Never: parses user input or sets defaults for it.

use std::io;
use std::time::Duration;

use futures::future::BoxFuture;
use tokio::io::{AsyncRead, AsyncWrite};

/// A transport on which HTTP/2 can start.
pub trait ServerStream: AsyncRead + AsyncWrite + Send + Unpin {}

impl<S: AsyncRead + AsyncWrite + Send + Unpin> ServerStream for S {}

/// Result of dialing a server.
pub type DialResult = io::Result<Box<dyn ServerStream>>;

/// Opens connections to servers. The binary implements it: address, TLS and greeting are its concern.
pub trait ServerDialer: Send + Sync + 'static {
    /// Dials `address` (`host:port`), with a timeout of its own.
    ///
    /// # Errors
    /// Of kind `PermissionDenied` if the server refused the connection or has an invalid certificate.
    fn dial(&self, address: &str) -> BoxFuture<'static, DialResult>;
}

/// A server, as gossip reports it.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct ServerAddress {
    /// `host:port` of its RPC address.
    pub address: String,
    pub name: String,
}

/// The servers that gossip knows, without those that have left.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ReportedServers {
    pub alive: Vec<ServerAddress>,
    /// These are used only while they answer at their RPC address.
    pub failed: Vec<ServerAddress>,
}

impl From<Vec<ServerAddress>> for ReportedServers {
    fn from(alive: Vec<ServerAddress>) -> Self {
        Self {
            alive,
            failed: Vec::new(),
        }
    }
}

/// Settings of the client role.
#[derive(Clone, Debug)]
pub struct ClientConfig {
    /// Time for which a call that was not executed is retried (`performance.rpc_hold_timeout`).
    pub hold_timeout: Duration,
    /// Time that a server may take to respond, in addition to waiting for a leader (`limits.rpc_client_timeout`).
    pub answer_limit: Duration,
    /// Maximum number of concurrent user calls (`limits.rpc_max_calls`).
    pub max_calls: usize,
    /// Seed of the random number generator for server selection and pauses.
    pub seed: u64,
}
