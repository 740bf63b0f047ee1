//! Connections to hosts outside the mesh that were opened while a container's call was held. Any shard may accept that call.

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

    /// The caller's port is not compared, because the redirection may have changed it.
    pub(crate) fn take(&self, to: SocketAddr) -> Option<TcpStream> {
        let mut all = self.0.lock();
        let at = all.iter().position(|early| early.to == to)?;
        TcpStream::from_std(all.remove(at).stream).ok()
    }

    /// Closes the connection of a call that has not arrived.
    pub(crate) fn discard(&self, from: SocketAddr, to: SocketAddr) {
        self.0
            .lock()
            .retain(|early| (early.from, early.to) != (from, to));
    }
}
