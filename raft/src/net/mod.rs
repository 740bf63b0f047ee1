//! The Raft wire protocol: length-prefixed protobuf frames over streams secured by the caller.
//!
//! This module defines the messages (hello, append, vote, transfer, snapshot) with their limits and timeouts. Name
//! resolution, TLS and sockets are provided by a [`RaftDialer`].
//!
//! The protocol uses plain frames rather than HTTP/2. Appends to a peer form a single ordered stream in each direction,
//! so HTTP/2 framing, header compression and flow control would only cost CPU time (ADR 5). Heartbeats, votes, appends
//! and snapshots use separate connections to avoid head-of-line blocking.

mod append;
mod client;
mod conn;
mod convert;
mod follower_votes;
#[cfg(any(test, fuzzing))]
#[path = "../../../tests/fuzz/checks/raft_frames.rs"]
pub mod fuzz_checks;
mod leader_query;
mod newer_log;
mod peer_filter;
mod server;
mod snapshot_transfer;
mod transport;

use std::io;

use futures::future::BoxFuture;
use tokio::io::{AsyncRead, AsyncWrite};

use crate::peer::Peer;

pub(crate) use client::PeerLinkFactory;
pub(crate) use follower_votes::FollowerVotes;
pub(crate) use leader_query::LeaderQuery;
pub(crate) use server::{
    AcceptorDependencies, LONG_SILENCE_HEARTBEATS, OpenraftHandle, RaftAcceptor, ReadIndexSource,
};
pub(crate) use transport::PeerTransport;

/// A byte stream between two servers, already authenticated and encrypted as the cluster requires.
pub trait RaftStream: AsyncRead + AsyncWrite + Unpin + Send + 'static {}

impl<T: AsyncRead + AsyncWrite + Unpin + Send + 'static> RaftStream for T {}

/// Opens streams to peers.
pub trait RaftDialer: Send + Sync + 'static {
    /// Connects to `peer`. `peer.address` is the last known address, and the dialer may use a more recent address
    /// instead.
    ///
    /// The remote server must authenticate with `peer.public_key` (if keys are used) and pass the stream to
    /// [`crate::RaftNode::serve`]. The future is polled on the Raft runtime and dropped after a timeout.
    ///
    /// If connecting fails, the caller retries after a delay.
    fn dial(&self, peer: &Peer) -> BoxFuture<'static, io::Result<Box<dyn RaftStream>>>;
}
