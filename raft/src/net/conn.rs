//! A framed connection to a peer, including the initial hello handshake.
//!
//! The buffers belong to the connection, so dropping a future never leaves a partial frame on the stream. Requests are
//! interpreted by the caller.

use std::future::poll_fn;
use std::io;
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::{Buf, BufMut, BytesMut};
use prost::Message;
use tokio::io::AsyncWrite;
use tokio::time::Instant;
use tokio_util::io::poll_read_buf;

use super::RaftStream;
use super::peer_filter::PeerFilter;
use crate::peer::RaftId;
use crate::types::corrupt;
use crate::wire::{self, frame::Kind};

/// Current protocol version. Version 2 added read index queries.
pub(super) const VERSION: u32 = 2;
const READ_BYTES: usize = 64 * 1024;
/// Maximum size of the hello frame, in bytes. Limits the memory that an unidentified peer can consume.
const HELLO_MAX_BYTES: usize = 4 * 1024;

pub(super) struct RaftConnection {
    stream: Box<dyn RaftStream>,
    input: BytesMut,
    output: BytesMut,
    /// True if data was written to the stream but may still be buffered, for example by TLS.
    unflushed: bool,
    /// Total number of bytes written to the stream.
    taken_bytes: u64,
    frame_max_bytes: usize,
    /// The peer's protocol version; 0 on the accepting side.
    peer_version: u32,
    /// Number of replies still expected, including replies to cancelled requests.
    outstanding_replies: usize,
    /// When the last frame arrived, or when the first outstanding request was sent.
    last_received_at: Instant,
    /// Time of the last reply, or `None` if no reply has been received.
    last_reply_at: Option<Instant>,
}

impl RaftConnection {
    fn new(stream: Box<dyn RaftStream>) -> Self {
        Self {
            stream,
            input: BytesMut::with_capacity(READ_BYTES),
            output: BytesMut::new(),
            unflushed: false,
            taken_bytes: 0,
            frame_max_bytes: HELLO_MAX_BYTES,
            peer_version: 0,
            outstanding_replies: 0,
            last_received_at: Instant::now(),
            last_reply_at: None,
        }
    }

    /// Records that a reply is expected for a buffered request.
    pub(super) fn expect_reply(&mut self) {
        if self.outstanding_replies == 0 {
            self.last_received_at = Instant::now();
        }
        self.outstanding_replies += 1;
    }

    /// Returns how long the peer has been silent while a reply is outstanding. This is independent of per-request
    /// timeouts, because a heartbeat times out long before its connection is considered dead.
    pub(super) fn silent_for(&self) -> Duration {
        if self.outstanding_replies == 0 {
            Duration::ZERO
        } else {
            self.last_received_at.elapsed()
        }
    }

    /// Returns the time of the last reply to a request recorded with [`Self::expect_reply`].
    pub(super) fn last_reply_at(&self) -> Option<Instant> {
        self.last_reply_at
    }

    /// Performs the client side of the handshake, sending this server's ID and the expected ID of the peer.
    pub(super) async fn dialed(
        stream: Box<dyn RaftStream>,
        opening: &HelloParameters,
    ) -> io::Result<Self> {
        let mut conn = Self::new(stream);
        conn.push(Kind::Hello(wire::Hello {
            version: VERSION,
            cluster: opening.cluster.clone(),
            from: opening.me.to_bytes(),
            to: opening.them.to_bytes(),
        }));
        let Kind::Welcome(welcome) = conn.call().await? else {
            return Err(corrupt("peer did not reply to the hello"));
        };
        if !welcome.refusal.is_empty() {
            let what = format!("peer refused the connection: {}", welcome.refusal);
            return Err(io::Error::new(io::ErrorKind::ConnectionRefused, what));
        }
        conn.frame_max_bytes = opening.frame_max_bytes;
        conn.peer_version = welcome.version;
        Ok(conn)
    }

    /// Returns `true` if the peer supports read index queries. Only meaningful on outgoing connections.
    pub(super) fn supports_read_queries(&self) -> bool {
        self.peer_version >= 2
    }

    /// Performs the server side of the handshake. Returns the connection and the peer's ID.
    pub(super) async fn accepted(
        stream: Box<dyn RaftStream>,
        gate: &PeerFilter,
        cluster: &str,
        frame_max_bytes: usize,
    ) -> io::Result<(Self, RaftId)> {
        let me = gate.me();
        let mut conn = Self::new(stream);
        let Kind::Hello(hello) = conn.next().await? else {
            return Err(corrupt("peer did not begin with a hello"));
        };
        let from = RaftId::from_slice(&hello.from);
        let refusal = refusal(&hello, from, gate, cluster);
        conn.push(Kind::Welcome(wire::Welcome {
            version: VERSION,
            id: me.to_bytes(),
            refusal: refusal.clone().unwrap_or_default(),
        }));
        poll_fn(|cx| conn.poll_flush(cx)).await?;
        conn.frame_max_bytes = frame_max_bytes;
        match (refusal, from) {
            (None, Some(from)) => Ok((conn, from)),
            (refusal, _) => Err(corrupt(&refusal.unwrap_or_default())),
        }
    }

    /// Buffers a frame for [`Self::poll_flush`].
    pub(super) fn push(&mut self, kind: Kind) {
        let frame = wire::Frame { kind: Some(kind) };
        let length = frame.encoded_len();
        self.output.reserve(4 + length);
        self.output
            .put_u32(u32::try_from(length).expect("frames are bounded far below 4 GiB"));
        frame
            .encode(&mut self.output)
            .expect("the buffer was reserved for it");
    }

    pub(super) fn pending_output(&self) -> usize {
        self.output.len()
    }

    pub(super) fn taken_bytes(&self) -> u64 {
        self.taken_bytes
    }

    /// Writes and flushes all buffered frames.
    pub(super) fn poll_flush(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        while !self.output.is_empty() {
            let written = ready!(Pin::new(&mut self.stream).poll_write(cx, &self.output))?;
            if written == 0 {
                return Poll::Ready(Err(io::ErrorKind::WriteZero.into()));
            }
            self.output.advance(written);
            self.taken_bytes = self.taken_bytes.saturating_add(written as u64);
            self.unflushed = true;
        }
        if self.unflushed {
            ready!(Pin::new(&mut self.stream).poll_flush(cx))?;
            self.unflushed = false;
        }
        Poll::Ready(Ok(()))
    }

    /// Reads the next frame. Cancel-safe: a partially read frame stays in the buffer.
    pub(super) fn poll_next(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<Kind>> {
        loop {
            if let Some(kind) = self.parse()? {
                if self.outstanding_replies > 0 {
                    self.outstanding_replies -= 1;
                    self.last_received_at = Instant::now();
                    self.last_reply_at = Some(self.last_received_at);
                }
                return Poll::Ready(Ok(kind));
            }
            if self.input.capacity() - self.input.len() < READ_BYTES / 4 {
                self.input.reserve(READ_BYTES);
            }
            if ready!(poll_read_buf(
                Pin::new(&mut self.stream),
                cx,
                &mut self.input
            ))? == 0
            {
                return Poll::Ready(Err(io::ErrorKind::UnexpectedEof.into()));
            }
        }
    }

    fn parse(&mut self) -> io::Result<Option<Kind>> {
        let Some(prefix) = self.input.first_chunk::<4>() else {
            return Ok(None);
        };
        let length = u32::from_be_bytes(*prefix) as usize;
        if length > self.frame_max_bytes {
            return Err(corrupt(&format!(
                "frame of {length} bytes, {} are allowed",
                self.frame_max_bytes
            )));
        }
        if self.input.len() < 4 + length {
            self.input.reserve(4 + length - self.input.len());
            return Ok(None);
        }
        self.input.advance(4);
        // Decode from the shared buffer, so that entry bodies are zero-copy slices of it.
        let body = self.input.split_to(length).freeze();
        let frame = wire::Frame::decode(body).map_err(|cause| corrupt(&cause.to_string()))?;
        // An unknown frame kind was sent by a newer version. Treat it as an error, because ignoring it would leave the
        // sender waiting for a reply.
        frame
            .kind
            .map(Some)
            .ok_or_else(|| corrupt("frame of an unknown kind"))
    }

    pub(super) async fn flush(&mut self) -> io::Result<()> {
        poll_fn(|cx| self.poll_flush(cx)).await
    }

    pub(super) async fn next(&mut self) -> io::Result<Kind> {
        poll_fn(|cx| self.poll_next(cx)).await
    }

    /// Sends the buffered frames and waits for one frame.
    pub(super) async fn call(&mut self) -> io::Result<Kind> {
        self.flush().await?;
        self.next().await
    }
}

/// Parameters of the hello that a dialing server sends.
pub(super) struct HelloParameters {
    pub(super) me: RaftId,
    pub(super) them: RaftId,
    pub(super) cluster: String,
    pub(super) frame_max_bytes: usize,
}

fn refusal(
    hello: &wire::Hello,
    from: Option<RaftId>,
    gate: &PeerFilter,
    cluster: &str,
) -> Option<String> {
    let me = gate.me();
    if hello.version == 0 {
        return Some("raft_protocol_version: version 0 does not exist".into());
    }
    if hello.cluster != cluster {
        return Some(format!(
            "raft_wrong_cluster: this is {cluster:?}, not {:?}",
            hello.cluster
        ));
    }
    if RaftId::from_slice(&hello.to) != Some(me) {
        return Some(format!("raft_wrong_server: this is {me}"));
    }
    match from {
        None => Some("raft_malformed_id: `from` is not a 16-byte id".into()),
        Some(from) if from == me => {
            Some("raft_duplicate_id: caller and server have the same id".into())
        }
        Some(from) if !gate.is_allowed(from) => Some(format!(
            "raft_unknown_server: {from} is neither a member of this cluster nor in its gossip pool"
        )),
        Some(_) => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::io::{AsyncWriteExt, DuplexStream, duplex};

    const LIMIT: usize = 100_000;

    fn id(n: u128) -> RaftId {
        RaftId(uuid::Uuid::from_u128(n))
    }

    fn hello_parameters(me: u128, them: u128, cluster: &str) -> HelloParameters {
        HelloParameters {
            me: id(me),
            them: id(them),
            cluster: cluster.into(),
            frame_max_bytes: LIMIT,
        }
    }

    /// Builds the peer filter of server 2, with servers 1 and 2 as Raft members and server 5 in the gossip pool.
    fn peer_filter() -> PeerFilter {
        let gate = PeerFilter::new(id(2));
        gate.set_members([id(1), id(2)].into());
        gate.set_pool([id(5)].into());
        gate
    }

    /// Runs the handshake against server 2 of "dc1", using `opening` on the client side.
    async fn handshake(
        opening: HelloParameters,
    ) -> (
        io::Result<RaftConnection>,
        io::Result<(RaftConnection, RaftId)>,
    ) {
        let (near, far) = duplex(1_000);
        let gate = peer_filter();
        tokio::join!(
            RaftConnection::dialed(Box::new(near), &opening),
            RaftConnection::accepted(Box::new(far), &gate, "dc1", LIMIT)
        )
    }

    async fn accepted_raw() -> (
        DuplexStream,
        tokio::task::JoinHandle<io::Result<(RaftConnection, RaftId)>>,
    ) {
        let (near, far) = duplex(1_000_000);
        let accepting = tokio::spawn(async move {
            RaftConnection::accepted(Box::new(far), &peer_filter(), "dc1", LIMIT).await
        });
        (near, accepting)
    }

    #[tokio::test]
    async fn handshake_succeeds_and_large_frame_arrives_intact() {
        let (near, far) = handshake(hello_parameters(1, 2, "dc1")).await;
        let mut near = near.unwrap();
        let (mut far, from) = far.unwrap();
        assert_eq!(from, id(1));
        let data = bytes::Bytes::from(vec![9; 50_000]);
        let chunk = Kind::SnapshotChunk(wire::SnapshotChunk { data });
        near.push(chunk.clone());
        // The pipe holds 1,000 bytes, so writing and reading must alternate.
        let (sent, received) = tokio::join!(near.flush(), far.next());
        sent.unwrap();
        assert_eq!(received.unwrap(), chunk);
    }

    #[tokio::test]
    async fn rejected_handshake_reports_reason_on_both_sides() {
        for (opening, reason) in [
            (hello_parameters(1, 3, "dc1"), "raft_wrong_server"),
            (hello_parameters(1, 2, "dc2"), "raft_wrong_cluster"),
            (hello_parameters(2, 2, "dc1"), "raft_duplicate_id"),
            (hello_parameters(3, 2, "dc1"), "raft_unknown_server"),
        ] {
            let (near, far) = handshake(opening).await;
            let refusal = near.err().unwrap().to_string();
            assert!(refusal.contains(reason), "{refusal}");
            assert!(far.err().unwrap().to_string().contains(reason));
        }
    }

    #[tokio::test]
    async fn handshake_accepts_gossip_pool_server_that_is_not_raft_member() {
        let (near, far) = handshake(hello_parameters(5, 2, "dc1")).await;
        assert!(near.is_ok());
        assert_eq!(far.unwrap().1, id(5));
    }

    #[tokio::test]
    async fn malformed_hello_closes_connection() {
        for bytes in [
            &b"\xff\xff\xff\xffGET / HTTP/1.1"[..],
            &b"\x00\x00\x00\x02\x12\x00"[..],
            &b"\x00\x00\x00\x03\x08\xff\xff"[..],
            &b"\x00\x00\x00\x00"[..],
        ] {
            let (mut near, accepting) = accepted_raw().await;
            near.write_all(bytes).await.unwrap();
            let refused = accepting.await.unwrap().err().unwrap();
            assert_eq!(refused.kind(), io::ErrorKind::InvalidData, "{bytes:?}");
        }
        let (mut near, accepting) = accepted_raw().await;
        near.write_all(b"\x00\x00\x00\x09half").await.unwrap();
        drop(near);
        let ended = accepting.await.unwrap().err().unwrap();
        assert_eq!(ended.kind(), io::ErrorKind::UnexpectedEof);
    }

    #[tokio::test]
    async fn oversized_frame_is_rejected_before_buffering() {
        let (near, far) = handshake(hello_parameters(1, 2, "dc1")).await;
        let mut near = near.unwrap();
        let (mut far, _) = far.unwrap();
        let data = bytes::Bytes::from(vec![9; LIMIT + 1]);
        near.push(Kind::SnapshotChunk(wire::SnapshotChunk { data }));
        let sending = tokio::spawn(async move { near.flush().await });
        let refused = far.next().await.unwrap_err();
        assert!(
            refused.to_string().contains("100000 are allowed"),
            "{refused}"
        );
        drop(far);
        assert!(sending.await.unwrap().is_err());
    }
}
