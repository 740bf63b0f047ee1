//! Framing, limits and timeouts for state exchanges over TCP.
//!
//! The two sides alternate sending length-prefixed frames, encrypted if a key is set, until a frame needs no reply. The
//! core interprets the frames.

use std::io::{Error, ErrorKind};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::sync::{mpsc, oneshot};

use super::{DriverCommand, PublishedPool, duplicate_id, keyring_operations};
use crate::core::ExchangeReply;
use crate::error::GossipError;
use crate::keyring::{FrameCipher, FrameError};

/// Timeout for a whole exchange.
const EXCHANGE_TIMEOUT: Duration = Duration::from_secs(10);
/// Timeout for the first frame of an accepted connection, so that half-open connections release their permits.
const FIRST_FRAME_TIMEOUT: Duration = Duration::from_secs(3);
/// Maximum size of a frame, in bytes. Large enough for 20,000 members with maximum-size tags.
const FRAME_MAX_BYTES: u32 = 32 << 20;
/// Maximum number of frames that one side sends in an exchange.
const FRAMES_MAX: usize = 4;

/// Connects to `peer` and exchanges state. Sends the full state if `full` is set, as for a join, and only the
/// differences if not.
pub(super) async fn exchange_with(
    peer: SocketAddr,
    full: bool,
    commands: &mpsc::Sender<DriverCommand>,
    published: &PublishedPool,
) -> Result<(), GossipError> {
    let begun = published.clock.monotonic();
    let call = async {
        let failed = |cause| GossipError::Exchange { peer, cause };
        let mut stream = TcpStream::connect(peer).await.map_err(failed)?;
        published.metrics.streams_opened.add(1);
        let open = request_opening_frame(full, commands).await?;
        write(&mut stream, peer, &open, published).await?;
        let frame = read(&mut stream, peer, published).await?;
        exchange_frames(&mut stream, peer, frame, commands, published).await
    };
    let done = with_exchange_timeout(peer, call).await;
    let took = published.clock.monotonic().saturating_sub(begun);
    published.metrics.sync_durations.observe(took);
    match &done {
        Ok(()) => published.metrics.syncs.add(1),
        Err(_) => published.metrics.sync_failures.add(1),
    }
    done
}

/// Serves an accepted connection.
pub(super) async fn serve_connection(
    mut stream: TcpStream,
    peer: SocketAddr,
    commands: mpsc::Sender<DriverCommand>,
    published: &Arc<PublishedPool>,
) -> Result<(), GossipError> {
    let call = async {
        let first = read(&mut stream, peer, published);
        let Ok(first) = tokio::time::timeout(FIRST_FRAME_TIMEOUT, first).await else {
            published.metrics.half_open.add(1);
            return Err(timed_out(peer, "no frame within 3 s of connecting"));
        };
        let first = first?;
        if first == [keyring_operations::HELLO] {
            return keyring_operations::serve(&mut stream, peer, published).await;
        }
        if first == [duplicate_id::CLOCK_QUERY] {
            let now = published.clock.wall().get().to_be_bytes();
            return write(&mut stream, peer, &now, published).await;
        }
        if first.first() == Some(&duplicate_id::ID_QUERY) {
            let own = published.local.load();
            let members = published.members.load();
            let answer = duplicate_id::respond_to_query(&first, &published.process, &own, &members);
            let answer = answer.ok_or(GossipError::Frame {
                peer,
                reason: "malformed",
            })?;
            return write(&mut stream, peer, &answer, published).await;
        }
        exchange_frames(&mut stream, peer, first, &commands, published).await
    };
    with_exchange_timeout(peer, call).await
}

/// Passes each received frame to the core and sends its reply, until the exchange is complete.
async fn exchange_frames(
    stream: &mut TcpStream,
    peer: SocketAddr,
    first: Vec<u8>,
    commands: &mpsc::Sender<DriverCommand>,
    published: &PublishedPool,
) -> Result<(), GossipError> {
    let mut frame = first;
    for _ in 0..FRAMES_MAX {
        let answered = take(peer, frame, commands).await?;
        match &answered.outcome {
            Err(GossipError::Datacenter { .. }) => {
                published.metrics.refused(FrameError::Foreign, peer.ip());
            }
            Err(GossipError::Cluster { .. }) => published.metrics.foreign_cluster.add(1),
            _ => {}
        }
        let Some(answer) = answered.frame else {
            return answered.outcome;
        };
        write(stream, peer, &answer, published).await?;
        answered.outcome?;
        frame = match read_or_end(stream, peer, published).await? {
            Some((frame, _)) => frame,
            None => return Ok(()),
        };
    }
    Err(GossipError::Frame {
        peer,
        reason: "malformed",
    })
}

fn timed_out(peer: SocketAddr, what: &'static str) -> GossipError {
    GossipError::Exchange {
        peer,
        cause: Error::new(ErrorKind::TimedOut, what),
    }
}

async fn with_exchange_timeout(
    peer: SocketAddr,
    call: impl Future<Output = Result<(), GossipError>>,
) -> Result<(), GossipError> {
    match tokio::time::timeout(EXCHANGE_TIMEOUT, call).await {
        Ok(done) => done,
        Err(_) => Err(timed_out(peer, "no response within 10 s")),
    }
}

async fn request_opening_frame(
    full: bool,
    commands: &mpsc::Sender<DriverCommand>,
) -> Result<Vec<u8>, GossipError> {
    let (reply, opening) = oneshot::channel();
    commands
        .send(DriverCommand::Open { full, reply })
        .await
        .map_err(|_| GossipError::Stopped)?;
    opening.await.map_err(|_| GossipError::Stopped)
}

async fn take(
    from: SocketAddr,
    frame: Vec<u8>,
    commands: &mpsc::Sender<DriverCommand>,
) -> Result<ExchangeReply, GossipError> {
    let (reply, answered) = oneshot::channel();
    commands
        .send(DriverCommand::Frame { from, frame, reply })
        .await
        .map_err(|_| GossipError::Stopped)?;
    answered.await.map_err(|_| GossipError::Stopped)
}

pub(super) async fn write(
    stream: &mut TcpStream,
    peer: SocketAddr,
    body: &[u8],
    published: &PublishedPool,
) -> Result<(), GossipError> {
    let frame = published.framer.load().seal(body)?;
    let length = u32::try_from(frame.len())
        .ok()
        .filter(|n| *n <= FRAME_MAX_BYTES);
    let length = length.ok_or(GossipError::Frame {
        peer,
        reason: "too_large",
    })?;
    let failed = |cause| GossipError::Exchange { peer, cause };
    stream
        .write_all(&length.to_be_bytes())
        .await
        .map_err(failed)?;
    stream.write_all(&frame).await.map_err(failed)?;
    stream.flush().await.map_err(failed)?;
    published
        .metrics
        .stream_bytes_sent
        .add(frame.len() as u64 + 4);
    Ok(())
}

/// Reads a frame. If the connection is closed instead, the peer has rejected the previous frame.
pub(super) async fn read(
    stream: &mut TcpStream,
    peer: SocketAddr,
    published: &PublishedPool,
) -> Result<Vec<u8>, GossipError> {
    let frame = read_or_end(stream, peer, published).await?;
    frame.map(|(body, _)| body).ok_or(GossipError::Frame {
        peer,
        reason: "closed",
    })
}

/// Reads a frame and requires it to be encrypted, regardless of `encrypt_verify_incoming`.
pub(super) async fn read_sealed(
    stream: &mut TcpStream,
    peer: SocketAddr,
    published: &PublishedPool,
) -> Result<Vec<u8>, GossipError> {
    let reason = match read_or_end(stream, peer, published).await? {
        Some((body, true)) => return Ok(body),
        Some((_, false)) => {
            published.metrics.refused(FrameError::Clear, peer.ip());
            FrameError::Clear.reason()
        }
        None => "closed",
    };
    Err(GossipError::Frame { peer, reason })
}

async fn read_or_end(
    stream: &mut TcpStream,
    peer: SocketAddr,
    published: &PublishedPool,
) -> Result<Option<(Vec<u8>, bool)>, GossipError> {
    let failed = |cause: Error| match cause.kind() {
        ErrorKind::ConnectionReset => GossipError::Frame {
            peer,
            reason: "closed",
        },
        _ => GossipError::Exchange { peer, cause },
    };
    let length = match stream.read_u32().await {
        Ok(length) => length,
        Err(error) if error.kind() == ErrorKind::UnexpectedEof => return Ok(None),
        Err(error) => return Err(failed(error)),
    };
    if length > FRAME_MAX_BYTES {
        published.metrics.malformed.add(1);
        return Err(GossipError::Frame {
            peer,
            reason: "too_large",
        });
    }
    // Grow the buffer as data arrives, instead of trusting the length prefix for the allocation.
    let mut frame = Vec::new();
    let taken = stream
        .take(u64::from(length))
        .read_to_end(&mut frame)
        .await
        .map_err(failed)?;
    published
        .metrics
        .stream_bytes_received
        .add(taken as u64 + 4);
    if taken < length as usize {
        return Err(GossipError::Frame {
            peer,
            reason: "closed",
        });
    }
    let refused = |error: FrameError| {
        published.metrics.refused(error, peer.ip());
        GossipError::Frame {
            peer,
            reason: error.reason(),
        }
    };
    let body = published.framer.load().open_any(&frame).map_err(refused)?;
    Ok(Some((body, FrameCipher::is_sealed(&frame))))
}
