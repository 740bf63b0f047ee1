//! Connections to hosts outside the mesh that the proxy opened in advance, while a container's connection attempt was
//! on hold. Shared between shards, because any shard may accept the container's connection.

use std::net::SocketAddr;

use parking_lot::Mutex;
use tokio::net::TcpStream;

#[derive(Debug, Default)]
pub struct EarlyConnections(Mutex<Vec<EarlyConnection>>);

#[derive(Debug)]
struct EarlyConnection {
    from: SocketAddr,
    to: SocketAddr,
    stream: std::net::TcpStream,
}

impl EarlyConnections {
    pub(crate) fn put(&self, from: SocketAddr, to: SocketAddr, stream: TcpStream) {
        if let Ok(stream) = stream.into_std() {
            self.0.lock().push(EarlyConnection { from, to, stream });
        }
    }

    /// Removes and returns an early connection to `to`. The source address is not compared, because redirection may
    /// have changed the source port.
    pub(crate) fn take(&self, to: SocketAddr) -> Option<TcpStream> {
        let mut all = self.0.lock();
        let at = all.iter().position(|early| early.to == to)?;
        TcpStream::from_std(all.remove(at).stream).ok()
    }

    /// Closes an early connection because the corresponding container connection never arrived.
    pub(crate) fn discard(&self, from: SocketAddr, to: SocketAddr) {
        self.0
            .lock()
            .retain(|early| (early.from, early.to) != (from, to));
    }
}
