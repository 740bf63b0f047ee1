//! What all parts of the server role share.
//!
//! Owns: Raft, the published state, the clocks, the connections to other servers, and what is known about the leader.
//! Never: knows a part, such as the CA or the leader's duties. Each has its own state, and is given this one.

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
    /// Maximum time to look for a leader in this call. Client agents set it, because they can try another server.
    pub(crate) static LEADER_WAIT_LIMIT: Duration;
}

/// The shared state of the running server role.
pub(crate) struct ServerCore {
    pub(crate) config: ServerConfig,
    pub(crate) raft: RaftNode,
    pub(crate) published: Arc<PublishedState>,
    pub(crate) time: Arc<ClusterTime>,
    /// `agreed_clock`, as a trait object.
    pub(crate) clock: Arc<dyn Clock>,
    pub(crate) agreed_clock: Arc<AgreedClock>,
    pub(crate) quorum: Mutex<QuorumHistory>,
    /// See [`Self::upgraded_millis`].
    pub(crate) upgraded_at: OnceLock<u64>,
    /// When the role started, on the monotonic clock.
    pub(crate) started: Duration,
    pub(crate) transport: ServerTransport,
    pub(crate) forwarder: Forwarder,
    pub(crate) write_batches: WriteBatches,
    pub(crate) read_index_rounds: ReadIndexRounds,
    /// For writes that are about to be forwarded.
    pub(crate) leader_confirmations: ReadIndexRounds,
    pub(crate) disk: Arc<DiskReserve>,
    pub(crate) metrics: Arc<ServerMetrics>,
    pub(crate) hashes: Arc<StateHashes>,
    /// Permissions of the tokens that agents use.
    pub(crate) tokens: Arc<TokenPermissionReader>,
    /// The gossip pool; empty until it has started.
    pub(crate) gossip: ArcSwapOption<Gossip>,
    /// This server is leaving and must not send a new join request.
    pub(crate) leaving: AtomicBool,
    /// When this server became leader, on the monotonic clock.
    pub(crate) leading_since: Mutex<Option<Duration>>,
    /// This server's own key, which the membership binds to its Raft id.
    pub(crate) public_key: Bytes,
    /// The private key of `public_key`, once it is attached. It opens what is sealed for the servers.
    pub(crate) own_key: OnceLock<Arc<ServerKey>>,
    /// The key for the secrets of tokens, with the sealed text from which it was opened.
    pub(crate) secrets_key: Mutex<Option<(String, weft_identity::SealingKey)>>,
    /// Opens them, too, and is the same on all servers (`recovery_key_file`).
    pub(crate) recovery_key: OnceLock<Arc<ServerKey>>,
    /// When this server first knew a leader and lacked the first tokens, on the monotonic clock.
    pub(crate) first_leader_seen: OnceLock<Duration>,
    /// How this server follows the primary datacenter, while it leads.
    pub(crate) replication: Mutex<v1::ReplicationReport>,
    /// Why an essential task of the role ended.
    pub(crate) failed: watch::Sender<Option<String>>,
    pub(crate) stop: watch::Sender<bool>,
    /// Has a receiver for everything that may still owe a response. The role stops after these.
    pub(crate) serving: watch::Sender<()>,
}

impl ServerCore {
    /// The newest published state.
    pub(crate) fn state(&self) -> Arc<CatalogState> {
        self.published.load()
    }

    /// Raft's status on this server.
    pub(crate) fn status(&self) -> Arc<RaftNodeStatus> {
        self.raft.status()
    }

    /// The history up to this moment.
    pub(crate) fn quorum_history(&self) -> QuorumHistory {
        let mut history = self.quorum.lock();
        history.observe(self.clock.monotonic(), self.status().leader.is_some());
        *history
    }

    /// `host:port` of the leader's server port, if one is known.
    pub(crate) fn leader_address(&self) -> Option<String> {
        let status = self.status();
        status
            .leader
            .as_ref()
            .map(|peer| self.transport.address_of(peer))
    }

    /// This server, as the membership describes it.
    pub(crate) fn own_peer(&self) -> Peer {
        Peer {
            id: self.raft.status().id,
            name: self.config.node_name.clone(),
            address: self.config.rpc_advertise.to_string(),
            public_key: self.public_key.clone(),
        }
    }

    /// Maximum time that a call waits for a leader.
    pub(crate) fn hold_timeout(&self) -> Duration {
        let configured = self.config.hold_timeout;
        LEADER_WAIT_LIMIT
            .try_with(|value| *value)
            .map_or(configured, |value| value.min(configured))
    }

    /// Waits until the role or leader changes, but at most a moment and not beyond `deadline`.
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

    /// Makes the next call to the leader at `address` use a new connection if the current one is older than the
    /// leader's last long silence.
    pub(crate) fn replace_suspect_channel(&self, address: &str) {
        if let Some(silence) = self.raft.since_leader_silence_began() {
            self.forwarder.replace_older_channel(address, silence);
        }
    }

    /// Resolves when the server at `address` is no longer the leader, as far as this server knows.
    pub(crate) async fn until_deposed(&self, address: &str) {
        let leads = |status: &Arc<RaftNodeStatus>| {
            let leader = status.leader.as_ref();
            leader.is_some_and(|peer| self.transport.address_of(peer) == address)
        };
        let mut status = self.raft.watch_status();
        if status.wait_for(|status| !leads(status)).await.is_err() {
            // Raft has stopped on this server; callers have their own timeout.
            std::future::pending::<()>().await;
        }
    }
}

fn leader_of(status: &Arc<RaftNodeStatus>) -> (u64, Option<weft_raft::RaftId>) {
    (status.term, status.leader.as_ref().map(|peer| peer.id))
}
