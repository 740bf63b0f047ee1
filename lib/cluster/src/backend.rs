//! The interface to the replicated state: writes, reads and read consistency.

use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use weft_catalog::{CatalogState, WatchHub};
use weft_proto::ids::UnixMillis;
use weft_proto::v1;

/// Consistency level of a read. See "Consistency modes" in the Consul docs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReadConsistency {
    /// A linearizable read using ReadIndex. In weft, `default` and `consistent` give the same guarantee.
    Default,
    /// Same guarantee as `Default`. This is a separate variant because the response reports the mode.
    Consistent,
    /// Reads this server's local state, which may be arbitrarily stale.
    Stale,
}

/// Staleness information reported in the response headers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct StateFreshness {
    /// Whether a leader is known (`X-Consul-KnownLeader`).
    pub known_leader: bool,
    /// Time since this server's last contact with the leader; zero on the leader (`X-Consul-LastContact`).
    pub last_contact: Duration,
}

/// The reason that a write was not acknowledged.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum WriteError {
    /// No leader was found in time. Nothing was proposed; safe to retry.
    #[error("No cluster leader")]
    NoLeader,
    /// The proposal was sent, but its result did not arrive in time. It may still take effect.
    #[error(
        "the outcome of this write is not known ({0}): it may or may not have been applied; read before retrying"
    )]
    Unknown(String),
    /// Free disk space is below the reserve. Nothing was proposed; reads still work.
    #[error("{0}")]
    DiskFull(String),
    /// Too many proposals in flight. Nothing was proposed; retry with backoff.
    #[error("{0}")]
    Overloaded(String),
    /// The command does not fit into one log entry. Nothing was proposed; a retry would fail again.
    #[error("{0}")]
    TooLarge(String),
    /// The token lacks a permission. Nothing was proposed.
    #[error("{0}")]
    Denied(String),
    /// The server role is shutting down or has failed. Nothing was proposed.
    #[error("{0}")]
    Stopped(String),
    /// No server accepted the command. Nothing was proposed.
    #[error("{0}")]
    Unreachable(String),
}

/// The reason that a read failed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ReadError {
    /// No leader was found within the hold time, and the read did not allow `stale`.
    #[error("No cluster leader")]
    NoLeader,
    /// Timed out waiting for the leader to confirm its leadership or for this server to catch up.
    #[error("{0}")]
    Timeout(String),
    /// The server role is shutting down or has failed.
    #[error("{0}")]
    Stopped(String),
    /// No server responded.
    #[error("{0}")]
    Unreachable(String),
}

/// A guard that keeps a node's rows up to date until the guard is dropped.
pub type NodeFollowGuard = Box<dyn Send + Sync>;

/// The replicated state, which is written through the log and read from published snapshots.
///
/// On a client agent, the state contains only the rows of the local node and of nodes passed to `follow`.
#[async_trait]
pub trait Backend: Send + Sync + 'static {
    /// Sends the command to the leader, which stamps and proposes it. Waits until the responding server has applied the
    /// command, so that subsequent reads see the write. A [`v1::Refusal`] is returned as part of the outcome, not as an
    /// error.
    async fn write(&self, command: v1::stamped::Command) -> Result<v1::Outcome, WriteError>;

    /// Like [`Backend::write`], but also records the author in the log entry. `accessor` is the accessor ID of the
    /// requester's token, or empty if there is no token. The caller must already have authorized that token.
    async fn write_as(
        &self,
        command: v1::stamped::Command,
        accessor: &str,
    ) -> Result<v1::Outcome, WriteError> {
        // Backends without a log have nowhere to record the accessor.
        let _ = accessor;
        self.write(command).await
    }

    /// Like [`Backend::write_as`], for a token that was authorized against the ACL tables at `acl_index`. Returns
    /// `None` without proposing the command if the leader has newer ACL tables.
    async fn write_checked(
        &self,
        command: v1::stamped::Command,
        accessor: &str,
        acl_index: u64,
    ) -> Result<Option<v1::Outcome>, WriteError> {
        // Backends without replicas never have stale ACL tables.
        let _ = acl_index;
        self.write_as(command, accessor).await.map(Some)
    }

    /// Registers or deregisters entries of the local node. `token` is a token secret, or empty for the anonymous token.
    /// The receiving server checks the token's permissions and returns [`WriteError::Denied`] if they are insufficient.
    async fn register(
        &self,
        command: v1::stamped::Command,
        token: &str,
    ) -> Result<v1::Outcome, WriteError> {
        // Backends without access control allow every registration.
        let _ = token;
        self.write(command).await
    }

    /// Waits until this server's state is as fresh as `consistency` requires.
    async fn barrier(&self, consistency: ReadConsistency) -> Result<StateFreshness, ReadError>;

    /// Begins a default-consistency read that relies on the leader lease (`performance.lease_reads`). Returns the
    /// leader's term if [`Backend::state`] is current, or `None` if the caller must use [`Backend::barrier`] instead.
    fn begin_lease_read(&self) -> Option<u64> {
        None
    }

    /// Returns `true` if the lease for `term` was still valid when the state was read. Call this before sending the
    /// response. If it returns `false`, repeat the read after [`Backend::barrier`].
    fn end_lease_read(&self, term: u64) -> bool {
        // Backends without a lease never begin a lease read.
        let _ = term;
        false
    }

    /// Queues a node's network coordinate for the next batched write.
    fn report_coordinate(&self, coordinate: v1::Coordinate) -> Result<(), WriteError>;

    /// Refreshes the rows of `node` in [`Backend::state`] and keeps them up to date until the returned guard is
    /// dropped.
    async fn follow(&self, node: &str) -> Result<NodeFollowGuard, ReadError>;

    /// Returns the secret of a token. Returns `None` if the secret is not stored or this agent is not a server.
    fn token_secret(&self, _token: &v1::AclToken) -> Option<String> {
        None
    }

    /// Returns the number of nodes in the whole catalog.
    fn nodes(&self) -> usize {
        self.state().counts().nodes
    }

    /// Returns the latest published state. Runs in O(1) and never blocks.
    fn state(&self) -> Arc<CatalogState>;

    /// Returns the current time on the clock used for session TTLs and lock delays.
    fn cluster_time(&self) -> UnixMillis {
        // Only servers extrapolate the leader's clock, so default to the time stored in the state.
        self.state().cluster_time()
    }

    /// Returns the hub that notifies topic watchers each time a new [`Backend::state`] is published.
    fn hub(&self) -> &WatchHub;
}
