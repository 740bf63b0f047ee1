//! Fuzz checks for the parser of server-to-server frames in `weft_raft`. Compiled as a module of that crate, because
//! the parser is private.

use std::io;

use bytes::{Buf as _, BufMut as _};
use tokio::io::AsyncWriteExt as _;

use super::conn::RaftConnection;
use super::convert;
use super::peer_filter::PeerFilter;
use crate::peer::RaftId;
use crate::types::{membership_of, membership_record};
use crate::wire::frame::Kind;

const FRAME_MAX_BYTES: usize = 2_000;
const CLUSTER: &str = "dc1";
const ME: RaftId = RaftId(uuid::Uuid::from_bytes([2; 16]));
const MEMBER: RaftId = RaftId(uuid::Uuid::from_bytes([1; 16]));

/// Checks that only a member passes the handshake, that decoding does not depend on how the bytes are split, and that
/// accepted frames round-trip through conversion. The input is either the raw bytes of a connection or a sequence of
/// varint-prefixed messages.
pub fn frames(bytes: &[u8]) {
    for stream in [bytes, &framed(bytes)] {
        let received = receive(stream, stream.len().max(1));
        assert_eq!(receive(stream, 3), received);
        for frame in received {
            if let Ok(understood) = converted(frame) {
                assert_eq!(converted(understood.clone()).ok(), Some(understood));
            }
        }
    }
}

fn framed(mut messages: &[u8]) -> Vec<u8> {
    let mut stream = Vec::new();
    while let Ok(length) = prost::decode_length_delimiter(&mut messages)
        && let Some(message) = messages.get(..length)
    {
        stream.put_u32(u32::try_from(length).expect("a short input"));
        stream.put_slice(message);
        messages.advance(length);
    }
    stream
}

/// Feeds `bytes` to a connection in pieces of `piece_bytes`, and returns the frames received after the handshake.
fn receive(bytes: &[u8], piece_bytes: usize) -> Vec<Kind> {
    let (near, far) = tokio::io::duplex(piece_bytes);
    let (mut replies, mut requests) = tokio::io::split(near);
    let send = async {
        // Ignore write errors, because the receiver closes the connection at the first invalid frame.
        let _ = requests.write_all(bytes).await;
        let _ = requests.shutdown().await;
    };
    let discard = async {
        let _ = tokio::io::copy(&mut replies, &mut tokio::io::sink()).await;
    };
    let accept = async {
        let filter = PeerFilter::new(ME);
        filter.set_members([ME, MEMBER].into());
        let mut frames = Vec::new();
        let accepted = RaftConnection::accepted(Box::new(far), &filter, CLUSTER, FRAME_MAX_BYTES);
        if let Ok((mut connection, peer)) = accepted.await {
            assert_eq!(peer, MEMBER);
            while let Ok(frame) = connection.next().await {
                frames.push(frame);
            }
        }
        frames
    };
    let runtime = tokio::runtime::Builder::new_current_thread().build();
    let (_, _, frames) = runtime
        .expect("a runtime")
        .block_on(futures::future::join3(send, discard, accept));
    frames
}

/// Converts a frame to openraft's types and back.
fn converted(frame: Kind) -> io::Result<Kind> {
    Ok(match frame {
        Kind::Append(append) => {
            let session = append.session;
            let request = convert::append_of(append)?;
            let first = request.prev_log_id.map_or(0, |id| id.index + 1);
            for (due, entry) in (first..).zip(&request.entries) {
                assert_eq!(entry.log_id.index, due);
            }
            Kind::Append(convert::append_record(session, request))
        }
        Kind::AppendReply(reply) => {
            let session = reply.session;
            let result = convert::append_reply_of(reply)?;
            Kind::AppendReply(convert::append_reply_record(session, Ok(result)))
        }
        Kind::Vote(vote) => {
            let is_pre_vote = vote.pre_vote;
            let request = convert::vote_request_of(vote)?;
            Kind::Vote(convert::vote_request_record(&request, is_pre_vote))
        }
        Kind::Transfer(transfer) => {
            Kind::Transfer(convert::transfer_record(&convert::transfer_of(transfer)?))
        }
        Kind::SnapshotBegin(mut begin) => {
            convert::snapshot_meta_of(&begin)?;
            let membership = membership_of(begin.membership.unwrap_or_default())?;
            begin.membership = Some(membership_record(&membership));
            Kind::SnapshotBegin(begin)
        }
        other => other,
    })
}
