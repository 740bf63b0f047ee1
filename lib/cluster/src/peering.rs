//! Cluster peering: tokens, connections and diagnosis of connection failures.

use std::collections::BTreeMap;
use std::time::Duration;

use async_trait::async_trait;

/// A request to generate a peering token, which another cluster uses to connect to this cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct PeeringTokenRequest {
    /// Local name for the peer cluster.
    pub peer: String,
    pub meta: BTreeMap<String, String>,
    /// External `host:port` addresses at which the peer can reach the peering ports, if they differ from the servers'
    /// addresses.
    pub server_external_addresses: Vec<String>,
}

/// A request to connect to the cluster that generated a peering token.
#[derive(Clone, Default, PartialEq, Eq)]
pub struct PeeringEstablishRequest {
    /// Local name for the peer cluster.
    pub peer: String,
    pub token: String,
    pub meta: BTreeMap<String, String>,
}

impl std::fmt::Debug for PeeringEstablishRequest {
    /// Omits the token, because it contains a secret.
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("PeeringEstablishRequest")
            .field("peer", &self.peer)
            .field("meta", &self.meta)
            .finish_non_exhaustive()
    }
}

/// The reason that a peering request failed. The message is shown to users.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum PeeringError {
    /// The request is invalid. Nothing changed.
    #[error("{0}")]
    Invalid(String),
    /// No leader was found in time. Nothing changed.
    #[error("No cluster leader")]
    NoLeader,
    /// No server of the other cluster could be reached. Nothing changed.
    #[error("{0}")]
    Unreachable(String),
    /// Any other failure. The message states whether anything changed.
    #[error("{0}")]
    Failed(String),
}

/// Status of the connection to a peer, as seen by the server that holds the connection. The `last_*` durations are the
/// time since the event, or `None` if it never happened.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct PeeringStreamStatus {
    pub is_connected: bool,
    /// Name of the server that holds or last held the connection, or empty if there has been no connection.
    pub server: String,
    pub last_heartbeat: Option<Duration>,
    pub last_receive: Option<Duration>,
    pub last_send: Option<Duration>,
    /// Names of the services imported from the peer.
    pub imported: Vec<String>,
    /// Names of the services exported to the peer.
    pub exported: Vec<String>,
    /// Reason that the last connection closed or failed.
    pub last_error: Option<String>,
}

/// The result of one step of a diagnosis.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct PeeringFinding {
    /// Description of the step, such as `TLS 192.0.2.1:8503`.
    pub step: String,
    pub is_ok: bool,
    pub detail: String,
    /// Suggested fix, or empty if no action is needed.
    pub remedy: String,
}

/// Manages peerings with other clusters. Available only on servers: client agents forward these requests.
#[async_trait]
pub trait PeeringOperator: Send + Sync + 'static {
    /// Generates a peering token, which invalidates any earlier unused token. An established connection remains open.
    async fn generate_token(&self, request: PeeringTokenRequest) -> Result<String, PeeringError>;
    /// Exchanges the secret in a peering token for a long-lived secret. The connection is then opened automatically.
    async fn establish(&self, request: PeeringEstablishRequest) -> Result<(), PeeringError>;
    /// Starts deleting a peering and everything imported from the peer. Succeeds if the peering does not exist.
    async fn delete(&self, peer: &str) -> Result<(), PeeringError>;
    /// Returns the connection status of every peer across all servers, keyed by peer name. Disconnected peers are
    /// included.
    async fn streams(&self) -> BTreeMap<String, PeeringStreamStatus>;
    /// Tests each step of connecting to the peer from this server, and returns the results.
    async fn diagnose(&self, peer: &str) -> Vec<PeeringFinding>;
}
