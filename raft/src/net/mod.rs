//! The Raft protocol between servers: length-prefixed protobuf frames on streams that the caller has secured.
//!
//! Owns: the messages (hello, append, vote, transfer, snapshot), their limits and timeouts.
//! Never: resolves a name, does TLS, or opens a socket; a [`RaftDialer`] does.
//!
//! Plain frames instead of HTTP/2: the appends to one peer are one ordered stream in each direction, so HTTP/2's
//! framing, header compression and flow control would only cost CPU time (ADR 5). Heartbeats and votes never queue
//! behind appends, nor appends behind snapshots, because each purpose has its own connection.

mod append;
mod client;
mod conn;
mod convert;
mod follower_votes;
#[cfg(any(test, fuzzing))]
#[path = "../../../fuzz/checks/raft_frames.rs"]
pub mod fuzz_checks;
mod leader_query;
mod newer_log;
mod peer_filter;
mod server;
mod snapshot_transfer;

use std::io;

use futures::future::BoxFuture;
use tokio::io::{AsyncRead, AsyncWrite};

use crate::peer::Peer;

pub(crate) use client::{PeerLinkFactory, PeerTransport};
pub(crate) use follower_votes::FollowerVotes;
pub(crate) use leader_query::LeaderQuery;
pub(crate) use server::{
    AcceptorDependencies, LONG_SILENCE_HEARTBEATS, OpenraftHandle, RaftAcceptor, ReadIndexSource,
};

/// A byte stream between two servers, already authenticated and encrypted as the cluster requires.
pub trait RaftStream: AsyncRead + AsyncWrite + Unpin + Send + 'static {}

impl<T: AsyncRead + AsyncWrite + Unpin + Send + 'static> RaftStream for T {}

/// Opens streams to peers.
pub trait RaftDialer: Send + Sync + 'static {
    /// Connects to `peer`. Its `address` is the last known one; the dialer may know a newer one.
    ///
    /// The remote server must prove `peer.public_key` (if keys are used) and pass the stream to
    /// [`crate::RaftNode::serve`]. The future is polled on the Raft runtime and dropped after a timeout.
    ///
    /// Errors: any failure to connect; it is retried after a pause.
    fn dial(&self, peer: &Peer) -> BoxFuture<'static, io::Result<Box<dyn RaftStream>>>;
}
