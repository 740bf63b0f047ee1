//! State shared by all components of the server: Raft, the published state, the clocks and the connections to other
//! servers.
//!
//! This module does not depend on any component, such as the CA or the leader tasks. Each component holds a reference
//! to the shared state.

use std::sync::atomic::AtomicBool;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use arc_swap::ArcSwapOption;
use bytes::Bytes;
use parking_lot::Mutex;
use tokio::sync::watch;
use weft_catalog::CatalogState;
use weft_gossip::Gossip;
use weft_identity::ServerKey;
use weft_proto::clock::Clock;
use weft_proto::v1;
use weft_raft::{Peer, RaftNode, RaftNodeStatus};

use crate::config::ServerConfig;
use crate::disk_reserve::DiskReserve;
use crate::forward::Forwarder;
use crate::metrics::ServerMetrics;
use crate::read_index_rounds::ReadIndexRounds;
use crate::state_machine::published::PublishedState;
use crate::state_machine::state_hashes::StateHashes;
use crate::time::agreed_clock::AgreedClock;
use crate::time::cluster_time::ClusterTime;
use crate::time::quorum_history::QuorumHistory;
use crate::token_permissions::TokenPermissionReader;
use crate::transport::ServerTransport;
use crate::write_batches::WriteBatches;

tokio::task_local! {
    /// Maximum time that the current request waits for a leader. Set by client agents, which can fail over to another
    /// server.
    pub(crate) static LEADER_WAIT_LIMIT: Duration;
}

/// The shared state of the running server role.
pub(crate) struct ServerCore {
    pub(crate) config: ServerConfig,
    pub(crate) raft: RaftNode,
    pub(crate) published: Arc<PublishedState>,
    pub(crate) time: Arc<ClusterTime>,
    /// Trait object that points to `agreed_clock`.
    pub(crate) clock: Arc<dyn Clock>,
    pub(crate) agreed_clock: Arc<AgreedClock>,
    pub(crate) quorum: Mutex<QuorumHistory>,
    /// See [`Self::upgraded_millis`].
    pub(crate) upgraded_at: OnceLock<u64>,
    /// Start time of the server role, on the monotonic clock.
    pub(crate) started: Duration,
    pub(crate) transport: ServerTransport,
    pub(crate) forwarder: Forwarder,
    pub(crate) write_batches: WriteBatches,
    pub(crate) read_index_rounds: ReadIndexRounds,
    /// ReadIndex rounds that confirm the leader is reachable before a write is forwarded.
    pub(crate) leader_confirmations: ReadIndexRounds,
    pub(crate) disk: Arc<DiskReserve>,
    pub(crate) metrics: Arc<ServerMetrics>,
    pub(crate) hashes: Arc<StateHashes>,
    /// Permissions of the tokens that agents use.
    pub(crate) tokens: Arc<TokenPermissionReader>,
    /// The gossip pool, or `None` until gossip has started.
    pub(crate) gossip: ArcSwapOption<Gossip>,
    /// True if this server is leaving the cluster and must not send a new join request.
    pub(crate) leaving: AtomicBool,
    /// Time at which this server became leader, on the monotonic clock.
    pub(crate) leading_since: Mutex<Option<Duration>>,
    /// This server's public key, which the Raft membership binds to its Raft id.
    pub(crate) public_key: Bytes,
    /// The private key for `public_key`, once attached. Decrypts the secrets that are encrypted for the servers.
    pub(crate) own_key: OnceLock<Arc<ServerKey>>,
    /// Cached key for token secrets, together with the ciphertext it was decrypted from.
    pub(crate) secrets_key: Mutex<Option<(String, weft_identity::SealingKey)>>,
    /// Recovery key (`recovery_key_file`), which is the same on all servers and can also decrypt their secrets.
    pub(crate) recovery_key: OnceLock<Arc<ServerKey>>,
    /// Monotonic time at which this server started waiting for the initial tokens after first seeing a leader.
    pub(crate) first_leader_seen: OnceLock<Duration>,
    /// Status of replication from the primary datacenter. Updated only while this server is the leader.
    pub(crate) replication: Mutex<v1::ReplicationReport>,
    /// The failure reason, set when an essential server task exits.
    pub(crate) failed: watch::Sender<Option<String>>,
    pub(crate) stop: watch::Sender<bool>,
    /// Every task that may still need to send a response holds a receiver. Shutdown waits for these receivers to be
    /// dropped.
    pub(crate) serving: watch::Sender<()>,
}

impl ServerCore {
    /// Returns the latest published state.
    pub(crate) fn state(&self) -> Arc<CatalogState> {
        self.published.load()
    }

    /// Returns this server's Raft status.
    pub(crate) fn status(&self) -> Arc<RaftNodeStatus> {
        self.raft.status()
    }

    /// Records the current quorum status and returns the updated history.
    pub(crate) fn quorum_history(&self) -> QuorumHistory {
        let mut history = self.quorum.lock();
        history.observe(self.clock.monotonic(), self.status().leader.is_some());
        *history
    }

    /// Returns the `host:port` of the leader's server port, if a leader is known.
    pub(crate) fn leader_address(&self) -> Option<String> {
        let status = self.status();
        status
            .leader
            .as_ref()
            .map(|peer| self.transport.address_of(peer))
    }

    /// Returns this server's entry for the Raft membership.
    pub(crate) fn own_peer(&self) -> Peer {
        Peer {
            id: self.raft.status().id,
            name: self.config.node_name.clone(),
            address: self.config.rpc_advertise.to_string(),
            public_key: self.public_key.clone(),
        }
    }

    /// Returns the maximum time that the current request may wait for a leader.
    pub(crate) fn hold_timeout(&self) -> Duration {
        let configured = self.config.hold_timeout;
        LEADER_WAIT_LIMIT
            .try_with(|value| *value)
            .map_or(configured, |value| value.min(configured))
    }

    /// Waits until the term or the leader changes, for at most 50 ms and not past `deadline`.
    pub(crate) async fn wait_for_leader_change(&self, deadline: Duration) {
        let left = deadline.saturating_sub(self.clock.monotonic());
        let mut status = self.raft.watch_status();
        let seen = leader_of(&status.borrow_and_update());
        let changed = async {
            while status.changed().await.is_ok() && leader_of(&status.borrow_and_update()) == seen {
            }
        };
        let _ = tokio::time::timeout(left.min(Duration::from_millis(50)), changed).await;
    }

    /// Replaces the connection to the leader at `address` if it was opened before the leader's last long silence, since
    /// it may be dead.
    pub(crate) fn replace_suspect_channel(&self, address: &str) {
        if let Some(silence) = self.raft.since_leader_silence_began() {
            self.forwarder.replace_older_channel(address, silence);
        }
    }

    /// Resolves when this server no longer considers the server at `address` to be the leader.
    pub(crate) async fn until_deposed(&self, address: &str) {
        let leads = |status: &Arc<RaftNodeStatus>| {
            let leader = status.leader.as_ref();
            leader.is_some_and(|peer| self.transport.address_of(peer) == address)
        };
        let mut status = self.raft.watch_status();
        if status.wait_for(|status| !leads(status)).await.is_err() {
            // Raft has stopped on this server. Never resolve, since callers have their own timeout.
            std::future::pending::<()>().await;
        }
    }
}

fn leader_of(status: &Arc<RaftNodeStatus>) -> (u64, Option<weft_raft::RaftId>) {
    (status.term, status.leader.as_ref().map(|peer| peer.id))
}
