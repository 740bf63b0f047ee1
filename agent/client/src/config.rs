//! Settings of the client role, and the interface for opening connections.
//!
//! These are plain values. The caller parses user input and applies defaults.

use std::io;
use std::time::Duration;

use futures::future::BoxFuture;
use tokio::io::{AsyncRead, AsyncWrite};

/// A byte stream that is ready for the HTTP/2 handshake.
pub trait ServerStream: AsyncRead + AsyncWrite + Send + Unpin {}

impl<S: AsyncRead + AsyncWrite + Send + Unpin> ServerStream for S {}

/// Result of dialing a server.
pub type DialResult = io::Result<Box<dyn ServerStream>>;

/// Opens connections to servers. Implemented by the binary, which handles address resolution, TLS and the initial
/// greeting.
pub trait ServerDialer: Send + Sync + 'static {
    /// Connects to `address` (`host:port`). The implementation must apply a timeout.
    ///
    /// # Errors
    ///
    /// Returns an error of kind `PermissionDenied` if the server rejects the connection or presents an invalid
    /// certificate.
    fn dial(&self, address: &str) -> BoxFuture<'static, DialResult>;
}

/// A server discovered through gossip.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct ServerAddress {
    /// RPC address of the server, as `host:port`.
    pub address: String,
    pub name: String,
}

/// The servers reported by gossip, excluding servers that have left the cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ReportedServers {
    pub alive: Vec<ServerAddress>,
    /// Servers that gossip reports as failed. They are used only while they respond on their RPC address.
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
    /// How long to keep retrying a call that was not executed (`performance.rpc_hold_timeout`).
    pub hold_timeout: Duration,
    /// Response timeout, not including the time that the server waits for a leader (`limits.rpc_client_timeout`).
    pub answer_limit: Duration,
    /// Maximum number of concurrent user calls (`limits.rpc_max_calls`).
    pub max_calls: usize,
    /// Random seed for server selection and backoff jitter.
    pub seed: u64,
}
