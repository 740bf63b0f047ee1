//! Raft membership, leadership, snapshots and the certificate authority.

use async_trait::async_trait;
use bytes::Bytes;
use weft_proto::ids::UnixMillis;
use weft_proto::v1;

use crate::{ClusterCaChange, ClusterCaStatus, PoolMember};

/// Why an operator's request failed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum OperatorError {
    /// No leader was found in time.
    #[error("No cluster leader")]
    NoLeader,
    /// The request names something that does not exist, or contradicts itself.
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
    /// Any other failure or refusal of the server role, with an explanation for the user.
    #[error("{0}")]
    Failed(String),
}

/// A new join token.
pub struct JoinTicket {
    /// The complete token with its secret, for the user who requested it.
    pub text: String,
    /// SHA-256 of the secret, for the replicated state.
    pub secret_hash: Bytes,
}

/// How far an upgrade of the servers is.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct UpgradeStatus {
    pub cluster_version: u32,
    /// The version after the upgrade: the highest that a server supports.
    pub target_version: u32,
    /// A sentence for each server that prevents the end of the upgrade.
    pub waiting_for: Vec<String>,
    /// When the leader finalizes it by itself.
    pub finalize_at: Option<UnixMillis>,
}

/// Chunks of a snapshot archive to restore; the caller sends them and closes the channel.
pub type SnapshotSource = tokio::sync::mpsc::Receiver<Result<Bytes, std::io::Error>>;
/// Chunks of a snapshot archive that is being created. The channel is bounded: the producer waits for the reader.
pub type SnapshotStream = tokio::sync::mpsc::Receiver<Result<Bytes, std::io::Error>>;

/// Raft membership, leadership and snapshots.
#[async_trait]
pub trait ClusterOperator: Send + Sync + 'static {
    /// `host:port` of the leader's RPC address, if this server knows the leader.
    fn leader(&self) -> Option<String>;
    /// `host:port` of every Raft peer.
    fn peers(&self) -> Vec<String>;
    /// The Raft configuration with each server's role, and its log index. `stale` answers without a leader.
    async fn raft_configuration(&self, stale: bool) -> Result<v1::RaftPeers, OperatorError>;
    /// Removes a peer by either its id or its address; exactly one must be given.
    async fn remove_peer(
        &self,
        id: Option<String>,
        address: Option<String>,
    ) -> Result<(), OperatorError>;
    /// Transfers leadership to `id`, or to the most up-to-date voter.
    async fn transfer_leader(&self, id: Option<String>) -> Result<(), OperatorError>;
    /// Streams an archive in Consul's format (gzip-compressed tar of meta.json, state.bin, SHA256SUMS), with its index.
    async fn snapshot_save(&self, stale: bool) -> Result<(u64, SnapshotStream), OperatorError>;
    /// Verifies such an archive and restores it through the log: the state changes completely, in one commit, or not at
    /// all. Returns a sentence for each secret that could not be restored. `without_keys`: accepts that, although a recovery
    /// key would prevent it.
    async fn snapshot_restore(
        &self,
        source: SnapshotSource,
        without_keys: bool,
    ) -> Result<Vec<String>, OperatorError>;
    /// Creates a join token with a new secret. `wanted` has its node or prefix, its end, and optionally addresses of servers.
    /// The caller has to store it in the replicated state.
    ///
    /// # Errors
    /// This server issues no certificates, or none for this name.
    async fn join_ticket(&self, wanted: v1::JoinTicket) -> Result<JoinTicket, OperatorError>;
    /// Sends a request to the mesh's CA, on whichever server it runs. A refusal by the CA is a result, not an error.
    async fn ca(&self, op: v1::ca_request::Op) -> Result<v1::CaReply, OperatorError>;
    /// The status of the upgrade, after it was finalized if `finalize` is set.
    async fn upgrade(&self, _finalize: bool) -> Result<UpgradeStatus, OperatorError> {
        Err(OperatorError::Failed("this agent is not a server".into()))
    }
    /// The status of the cluster's CA, after `change`. `members`: all that connect to the servers.
    async fn cluster_ca(
        &self,
        _change: Option<ClusterCaChange>,
        _members: &[PoolMember],
    ) -> Result<ClusterCaStatus, OperatorError> {
        Err(OperatorError::Failed("this agent is not a server".into()))
    }
    /// How the leader of a secondary datacenter follows the primary one; `None`: this is the primary datacenter.
    async fn replication(&self) -> Result<Option<v1::ReplicationReport>, OperatorError> {
        Ok(None)
    }
    /// Consul's `Stats` sections for `/v1/agent/self` and `weft info`: section → key → value.
    fn stats(
        &self,
    ) -> std::collections::BTreeMap<String, std::collections::BTreeMap<String, String>>;
}
