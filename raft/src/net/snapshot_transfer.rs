//! Sends and receives snapshots in chunks, verified by a checksum.
//!
//! File I/O runs on dedicated threads, so that it never blocks the Raft runtime. Simulations use tasks instead of
//! threads.

use std::io::{self, Read, Write};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tokio::sync::mpsc;
use tokio::time::timeout;

use super::conn::RaftConnection;
use super::convert;
use crate::checksum::{Sha256Digest, SnapshotChecksum};
use crate::config::SNAPSHOT_CHUNK_BYTES;
use crate::runtime::spawn;
use crate::simulation::current_process;
use crate::snapshot::{IncomingSnapshot, SnapshotContent, SnapshotStore};
use crate::state_machine_adapter::on_thread;
use crate::types::{RaftVote, SnapshotMeta, corrupt};
use crate::wire::{self, frame::Kind};

/// Maximum number of chunks buffered between the disk thread and the runtime.
const CHUNKS_AHEAD: usize = 4;
/// Timeout for the reply to a snapshot. It is long because the peer restores its entire state before replying.
const INSTALL_TIMEOUT: Duration = Duration::from_secs(600);

/// Sends a snapshot and returns the vote in the peer's reply.
pub(super) async fn send(
    conn: &mut RaftConnection,
    vote: &RaftVote,
    meta: &SnapshotMeta,
    data: &SnapshotContent,
    time_limit: Duration,
) -> io::Result<RaftVote> {
    conn.push(Kind::SnapshotBegin(convert::snapshot_begin(
        vote, meta, data,
    )));
    let mut chunks = read_ahead(data.clone())?;
    let mut sha = None;
    while let Some(piece) = chunks.recv().await {
        match piece? {
            SnapshotPiece::Chunk(data) => {
                conn.push(Kind::SnapshotChunk(wire::SnapshotChunk { data }))
            }
            SnapshotPiece::End(digest) => sha = Some(digest),
        }
        timeout(time_limit, conn.flush())
            .await
            .map_err(|_| io::Error::from(io::ErrorKind::TimedOut))??;
    }
    let sha = sha.ok_or_else(|| io::Error::other("the thread that reads the snapshot panicked"))?;
    conn.push(Kind::SnapshotEnd(wire::SnapshotEnd {
        sha256: Bytes::copy_from_slice(&sha),
    }));
    let answer = timeout(INSTALL_TIMEOUT, conn.call())
        .await
        .map_err(|_| io::Error::from(io::ErrorKind::TimedOut))??;
    match answer {
        Kind::SnapshotReply(reply) if reply.error.is_empty() => convert::vote_of(reply.vote),
        Kind::SnapshotReply(reply) => Err(io::Error::other(reply.error)),
        _ => Err(corrupt(
            "peer replied to a snapshot with another message type",
        )),
    }
}

enum SnapshotPiece {
    Chunk(Bytes),
    End(Sha256Digest),
}

fn read_ahead(data: SnapshotContent) -> io::Result<mpsc::Receiver<io::Result<SnapshotPiece>>> {
    let (to, chunks) = mpsc::channel(CHUNKS_AHEAD);
    // Reading stops when the receiver is dropped, which happens if the transfer is abandoned.
    if current_process().is_some() {
        let mut pieces = SnapshotPieces::new(data);
        spawn(async move {
            while let Some(piece) = pieces.next()
                && to.send(piece).await.is_ok()
            {}
        });
        return Ok(chunks);
    }
    let read = move || {
        for piece in SnapshotPieces::new(data) {
            if to.blocking_send(piece).is_err() {
                return;
            }
        }
    };
    std::thread::Builder::new()
        .name("weft-snap-read".into())
        .spawn(read)?;
    Ok(chunks)
}

/// Iterator over the chunks of a snapshot. Ends after the first error.
struct SnapshotPieces {
    data: SnapshotContent,
    from: Option<Box<dyn Read + Send>>,
    sha: SnapshotChecksum,
    has_ended: bool,
}

impl SnapshotPieces {
    fn new(data: SnapshotContent) -> Self {
        Self {
            data,
            from: None,
            sha: SnapshotChecksum::new(),
            has_ended: false,
        }
    }

    fn read(&mut self) -> io::Result<SnapshotPiece> {
        let from = match &mut self.from {
            Some(from) => from,
            None => self.from.insert(self.data.open()?),
        };
        let mut chunk = Vec::with_capacity(SNAPSHOT_CHUNK_BYTES);
        from.by_ref()
            .take(SNAPSHOT_CHUNK_BYTES as u64)
            .read_to_end(&mut chunk)?;
        if chunk.is_empty() {
            return Ok(SnapshotPiece::End(self.sha.digest()));
        }
        self.sha.update(&chunk);
        Ok(SnapshotPiece::Chunk(Bytes::from(chunk)))
    }
}

impl Iterator for SnapshotPieces {
    type Item = io::Result<SnapshotPiece>;

    fn next(&mut self) -> Option<Self::Item> {
        if self.has_ended {
            return None;
        }
        let piece = self.read();
        self.has_ended = !matches!(piece, Ok(SnapshotPiece::Chunk(_)));
        Some(piece)
    }
}

/// Receives the chunks that follow a [`wire::SnapshotBegin`], verifies the snapshot and syncs it to disk.
pub(super) async fn receive(
    conn: &mut RaftConnection,
    begin: &wire::SnapshotBegin,
    snapshots: &Arc<SnapshotStore>,
    time_limit: Duration,
) -> io::Result<(SnapshotMeta, SnapshotContent)> {
    let meta = convert::snapshot_meta_of(begin)?;
    let (to, mut chunks) = mpsc::channel::<ReceivedSnapshotPiece>(CHUNKS_AHEAD);
    let store = snapshots.clone();
    let kept = meta.clone();
    let size_bytes = begin.size_bytes;
    let write = move |incoming: &mut IncomingSnapshot, piece| {
        let written = write_piece(incoming, piece, &kept, size_bytes);
        written.inspect_err(|_| incoming.abandon())
    };
    let writing = async move {
        if current_process().is_some() {
            let mut incoming = store.begin()?;
            loop {
                if let Some(content) = write(&mut incoming, chunks.recv().await)? {
                    return Ok(content);
                }
            }
        }
        let write_all = move || -> io::Result<SnapshotContent> {
            let mut incoming = store.begin()?;
            loop {
                if let Some(content) = write(&mut incoming, chunks.blocking_recv())? {
                    return Ok(content);
                }
            }
        };
        on_thread("weft-snap-write", write_all).await
    };
    let feeding = async {
        loop {
            let next = timeout(time_limit, conn.next()).await;
            let received = match next.map_err(|_| io::Error::from(io::ErrorKind::TimedOut))?? {
                Kind::SnapshotChunk(chunk) => ReceivedSnapshotPiece::Chunk(chunk.data),
                Kind::SnapshotEnd(end) => ReceivedSnapshotPiece::End(end.sha256),
                _ => return Err(corrupt("another message type in the middle of a snapshot")),
            };
            let ended = matches!(received, ReceivedSnapshotPiece::End(_));
            // A send error means that the writer has failed. The cause is reported through the writer's result.
            if to.send(received).await.is_err() || ended {
                drop(to);
                return Ok(());
            }
        }
    };
    let (written, fed) = tokio::join!(writing, feeding);
    fed?;
    Ok((meta, written?))
}

enum ReceivedSnapshotPiece {
    Chunk(Bytes),
    End(Bytes),
}

/// Writes one piece of a snapshot and returns the complete content after the last piece. `piece` is `None` if the
/// transfer was aborted.
fn write_piece(
    incoming: &mut IncomingSnapshot,
    piece: Option<ReceivedSnapshotPiece>,
    meta: &SnapshotMeta,
    size_bytes: u64,
) -> io::Result<Option<SnapshotContent>> {
    match piece {
        Some(ReceivedSnapshotPiece::Chunk(chunk)) => {
            if incoming.size_bytes() + chunk.len() as u64 > size_bytes {
                return Err(corrupt("snapshot is longer than announced"));
            }
            incoming.write_all(&chunk)?;
            Ok(None)
        }
        Some(ReceivedSnapshotPiece::End(sha256)) => {
            if incoming.size_bytes() != size_bytes || incoming.sha256()[..] != sha256[..] {
                return Err(corrupt("snapshot arrived damaged: size or SHA-256 differ"));
            }
            incoming.finish(meta).map(Some)
        }
        None => Err(io::ErrorKind::UnexpectedEof.into()),
    }
}
