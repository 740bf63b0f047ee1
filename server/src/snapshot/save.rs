//! Saves this server's whole state as an archive.
//!
//! A dedicated thread writes the archive as fast as the reader consumes it. Callers must run a barrier first if the
//! snapshot must not be stale.

use std::io::{self, Write};

use bytes::Bytes;
use tokio::sync::mpsc;

use super::archive::{self, ArchiveConfiguration, ArchiveMeta, ArchiveServer};
use super::{ArchiveStream, create_scratch_file};
use crate::error::ServerError;
use crate::server_core::ServerCore;

/// Size of each archive chunk sent to a client.
const PIECE_BYTES: usize = 64 << 10;
/// Maximum number of chunks buffered for the client.
const PIECES_WAITING_MAX: usize = 16;

/// Takes a snapshot of this server's newest state. The archive is produced as fast as the reader consumes it.
///
/// Returns the catalog index of the snapshot. Call [`ServerCore::barrier`] first if the snapshot must not be stale.
pub(crate) fn save(server: &ServerCore) -> Result<(u64, ArchiveStream), ServerError> {
    let state = server.state();
    let status = server.status();
    let servers = status.members.iter().map(|m| ArchiveServer {
        suffrage: u8::from(!m.voter),
        id: m.peer.id.to_string(),
        address: server.transport.address_of(&m.peer),
    });
    let index = state.index().get();
    let meta = ArchiveMeta {
        id: format!("{}-{index}-{}", status.term, server.clock.wall()),
        index,
        term: status.term,
        configuration: ArchiveConfiguration {
            servers: servers.collect(),
        },
        configuration_index: status.membership_index,
        gossip_keys: super::gossip_keys::seal(server),
        ..ArchiveMeta::default()
    };
    let data_dir = server.config.data_dir.clone();
    let (to, pieces) = mpsc::channel(PIECES_WAITING_MAX);
    spawn_named("snapshot-save", move || {
        let mut out = io::BufWriter::with_capacity(PIECE_BYTES, ArchiveWriter(to.clone()));
        let done = create_scratch_file(data_dir.as_deref()).and_then(|mut file| {
            let mut buffered = io::BufWriter::new(&mut file);
            weft_catalog::snapshot::write(&state, &mut buffered).map_err(io::Error::other)?;
            buffered.flush()?;
            drop(buffered);
            archive::write(meta, &mut file, &mut out)
        });
        if let Err(cause) = done {
            tracing::warn!(error = %cause, "snapshot could not be sent");
            let _ = to.blocking_send(Err(cause));
        }
    })?;
    Ok((index, pieces))
}

fn spawn_named(name: &str, work: impl FnOnce() + Send + 'static) -> Result<(), ServerError> {
    std::thread::Builder::new()
        .name(name.to_owned())
        .spawn(work)
        .map(drop)
        .map_err(|cause| ServerError::Io {
            what: format!("cannot start the {name} thread"),
            cause,
        })
}

/// Writes an archive to a channel. Blocks while the reader is slow, and fails when it has disconnected.
struct ArchiveWriter(mpsc::Sender<io::Result<Bytes>>);

impl Write for ArchiveWriter {
    fn write(&mut self, buf: &[u8]) -> io::Result<usize> {
        self.0
            .blocking_send(Ok(Bytes::copy_from_slice(buf)))
            .map_err(|_| io::Error::new(io::ErrorKind::BrokenPipe, "the reader went away"))?;
        Ok(buf.len())
    }
    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
