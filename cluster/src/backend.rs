//! The replicated state: writes, reads and how fresh they are.

use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use weft_catalog::{CatalogState, WatchHub};
use weft_proto::ids::UnixMillis;
use weft_proto::v1;

/// How fresh a read must be (Consul docs, "Consistency modes").
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReadConsistency {
    /// Linearizable by ReadIndex; `default` and `consistent` give the same guarantee in weft.
    Default,
    /// Like `Default`; a separate variant because the response names the mode.
    Consistent,
    /// The state of this server, however old.
    Stale,
}

/// Freshness of a response, for its headers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct StateFreshness {
    /// Whether a leader is known (`X-Consul-KnownLeader`).
    pub known_leader: bool,
    /// Time since this server's last contact with the leader; zero on the leader (`X-Consul-LastContact`).
    pub last_contact: Duration,
}

/// Why a write was not acknowledged.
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

/// Why a read was not answered.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ReadError {
    /// No leader was found within the hold time, and the read did not allow `stale`.
    #[error("No cluster leader")]
    NoLeader,
    /// The leader could not confirm its leadership, or this server could not catch up, in time.
    #[error("{0}")]
    Timeout(String),
    /// The server role is shutting down or has failed.
    #[error("{0}")]
    Stopped(String),
    /// No server answered.
    #[error("{0}")]
    Unreachable(String),
}

/// Keeps a node's rows up to date until it is dropped.
pub type NodeFollowGuard = Box<dyn Send + Sync>;

/// The replicated state: written through the log, read from published snapshots.
///
/// On a client agent the state holds only the rows of this node and of the nodes that are followed.
#[async_trait]
pub trait Backend: Send + Sync + 'static {
    /// Has the leader stamp and propose the command, and waits until it is applied on the answering server, so that a
    /// later read here sees it. A [`v1::Refusal`] inside the outcome is a result, not an error.
    async fn write(&self, command: v1::stamped::Command) -> Result<v1::Outcome, WriteError>;

    /// As [`Backend::write`], and records in the log entry for whom the command is written. `accessor`: accessor id of
    /// the caller's token, which the caller of this function has authorized; empty: no token.
    async fn write_as(
        &self,
        command: v1::stamped::Command,
        accessor: &str,
    ) -> Result<v1::Outcome, WriteError> {
        // Backends without a log of their own have nothing to record.
        let _ = accessor;
        self.write(command).await
    }

    /// As [`Backend::write_as`], for a token whose rights were checked on the ACL tables at `acl_index`. `None`: nothing
    /// was proposed, because the leader has newer tables.
    async fn write_checked(
        &self,
        command: v1::stamped::Command,
        accessor: &str,
        acl_index: u64,
    ) -> Result<Option<v1::Outcome>, WriteError> {
        // Backends without replicas are never behind.
        let _ = acl_index;
        self.write_as(command, accessor).await.map(Some)
    }

    /// Registers or deregisters entries of this node. The server that accepts the command checks the rights of `token`,
    /// a secret (empty: the anonymous token), and refuses with [`WriteError::Denied`].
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

    /// Begins a default read that relies on the leader's lease (`performance.lease_reads`): the leader's term, if
    /// [`Backend::state`] is current. `None`: use [`Backend::barrier`].
    fn begin_lease_read(&self) -> Option<u64> {
        None
    }

    /// Whether the lease of `term` held until the state was read. Called before the response leaves; if false, the read
    /// must be repeated after [`Backend::barrier`].
    fn end_lease_read(&self, term: u64) -> bool {
        // Backends without a lease never begin such a read.
        let _ = term;
        false
    }

    /// Accepts a node's network coordinate, which is written soon, together with others.
    fn report_coordinate(&self, coordinate: v1::Coordinate) -> Result<(), WriteError>;

    /// Brings the rows of `node` in [`Backend::state`] up to date, and keeps them so until the returned value is
    /// dropped.
    async fn follow(&self, node: &str) -> Result<NodeFollowGuard, ReadError>;

    /// The secret of a token, if it is stored and this is a server.
    fn token_secret(&self, _token: &v1::AclToken) -> Option<String> {
        None
    }

    /// Number of nodes in the whole catalog.
    fn nodes(&self) -> usize {
        self.state().counts().nodes
    }

    /// The newest published state. O(1), never blocks.
    fn state(&self) -> Arc<CatalogState>;

    /// Now, by the clock of session TTLs and lock-delays.
    fn cluster_time(&self) -> UnixMillis {
        // Only servers continue the clock of the leader.
        self.state().cluster_time()
    }

    /// Notifies watchers of topics after each publication of [`Backend::state`].
    fn hub(&self) -> &WatchHub;
}
