//! Raft membership, leadership, snapshots and the certificate authority.

use async_trait::async_trait;
use bytes::Bytes;
use weft_proto::ids::UnixMillis;
use weft_proto::v1;

use crate::{ClusterCaChange, ClusterCaStatus, PoolMember};

/// The reason that an operator request failed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum OperatorError {
    /// No leader was found in time.
    #[error("No cluster leader")]
    NoLeader,
    /// The request is inconsistent or refers to something that does not exist.
    #[error("{0}")]
    Invalid(String),
    /// The archive or stream was rejected; the state is unchanged.
    #[error("{0}")]
    BadSnapshot(String),
    /// The operation began but was not confirmed: it may still take effect.
    #[error(
        "the outcome of this write is not known ({0}): it may or may not have been applied; read before retrying"
    )]
    Unknown(String),
    /// Any other error from the server role, with a message for the user.
    #[error("{0}")]
    Failed(String),
}

/// A new join token.
pub struct JoinTicket {
    /// The complete token, including its secret, to return to the requesting user.
    pub text: String,
    /// SHA-256 of the secret, for the replicated state.
    pub secret_hash: Bytes,
}

/// Progress of a server upgrade.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct UpgradeStatus {
    pub cluster_version: u32,
    /// The cluster version after the upgrade, which is the highest version supported by any server.
    pub target_version: u32,
    /// One message for each server that is blocking the upgrade.
    pub waiting_for: Vec<String>,
    /// Time at which the leader will finalize the upgrade automatically.
    pub finalize_at: Option<UnixMillis>,
}

/// Chunks of a snapshot archive to restore; the caller sends them and closes the channel.
pub type SnapshotSource = tokio::sync::mpsc::Receiver<Result<Bytes, std::io::Error>>;
/// Chunks of a snapshot archive that is being created. The channel is bounded: the producer waits for the reader.
pub type SnapshotStream = tokio::sync::mpsc::Receiver<Result<Bytes, std::io::Error>>;

/// Raft membership, leadership and snapshots.
#[async_trait]
pub trait ClusterOperator: Send + Sync + 'static {
    /// Returns the leader's RPC address as `host:port`, or `None` if no leader is known.
    fn leader(&self) -> Option<String>;
    /// Returns the `host:port` address of every Raft peer.
    fn peers(&self) -> Vec<String>;
    /// Returns the Raft configuration, including each server's role and the log index. With `stale`, no leader is
    /// required.
    async fn raft_configuration(&self, stale: bool) -> Result<v1::RaftPeers, OperatorError>;
    /// Removes a peer by either its id or its address; exactly one must be given.
    async fn remove_peer(
        &self,
        id: Option<String>,
        address: Option<String>,
    ) -> Result<(), OperatorError>;
    /// Transfers leadership to `id`, or to the most up-to-date voter.
    async fn transfer_leader(&self, id: Option<String>) -> Result<(), OperatorError>;
    /// Returns a snapshot's index and a stream of its archive in Consul's format (a gzip-compressed tar of `meta.json`,
    /// `state.bin` and `SHA256SUMS`).
    async fn snapshot_save(&self, stale: bool) -> Result<(u64, SnapshotStream), OperatorError>;
    /// Verifies a snapshot archive and restores it atomically through the log. Returns warnings, such as one for each
    /// secret that could not be restored. If `without_keys` is true, the restore proceeds even if a missing recovery
    /// key causes secrets to be lost.
    async fn snapshot_restore(
        &self,
        source: SnapshotSource,
        without_keys: bool,
    ) -> Result<Vec<String>, OperatorError>;
    /// Creates a join token with a new secret. `wanted` specifies the node name or prefix, the expiry time and,
    /// optionally, server addresses. The caller must store the token in the replicated state.
    ///
    /// # Errors
    ///
    /// Returns an error if this server does not issue certificates, or does not issue them for this name.
    async fn join_ticket(&self, wanted: v1::JoinTicket) -> Result<JoinTicket, OperatorError>;
    /// Sends a request to the mesh CA, on whichever server it runs. A rejection by the CA is returned in the reply, not
    /// as an error.
    async fn ca(&self, op: v1::ca_request::Op) -> Result<v1::CaReply, OperatorError>;
    /// Returns the upgrade status. If `finalize` is set, finalizes the upgrade first.
    async fn upgrade(&self, _finalize: bool) -> Result<UpgradeStatus, OperatorError> {
        Err(OperatorError::Failed("this agent is not a server".into()))
    }
    /// Applies `change`, if any, and returns the status of the cluster CA. `members` lists all members that connect to
    /// the servers.
    async fn cluster_ca(
        &self,
        _change: Option<ClusterCaChange>,
        _members: &[PoolMember],
    ) -> Result<ClusterCaStatus, OperatorError> {
        Err(OperatorError::Failed("this agent is not a server".into()))
    }
    /// Returns the status of replication from the primary datacenter, or `None` if this is the primary datacenter.
    async fn replication(&self) -> Result<Option<v1::ReplicationReport>, OperatorError> {
        Ok(None)
    }
    /// Returns Consul's `Stats` sections for `/v1/agent/self` and `weft info`, as key-value pairs grouped by section.
    fn stats(
        &self,
    ) -> std::collections::BTreeMap<String, std::collections::BTreeMap<String, String>>;
}
