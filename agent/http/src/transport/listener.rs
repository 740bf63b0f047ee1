//! Binds or inherits the API's listening sockets, and sets the socket options for accepted connections.
//!
//! Connections are limited and served by [`super::serve`].

use std::net::{SocketAddr, TcpListener};
use std::sync::Arc;
use std::time::Duration;

use socket2::{SockRef, Type};
use weft_base::platform::KeepaliveProbes;
use weft_base::platform::async_unix::UnixListener;
use weft_base::platform::{self, DisconnectWatch, UnregisteredAcceptor};

use crate::config::{ListenAddress, TlsSource};

/// Idle time before the first TCP keep-alive probe. Together with the probe count and interval, this closes the
/// connection to a dead host within a minute.
const KEEPALIVE_IDLE: Duration = Duration::from_secs(30);
const KEEPALIVE_RETRIES: u32 = 3;
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(10);
/// Length of the accept queue. The queue must absorb bursts, because a client retries only after a second if the queue
/// is full. A longer queue would admit more clients during an overload than can be served before they time out.
const BACKLOG: i32 = 1_024;

pub(crate) enum HttpListener {
    Tcp(TcpEndpoint, Option<TlsSource>),
    Unix(UnixListener),
}

impl HttpListener {
    pub(crate) async fn bind(listen: &ListenAddress) -> std::io::Result<Self> {
        Ok(match listen {
            ListenAddress::Tcp(address) => Self::Tcp(TcpEndpoint::new(bind_tcp(*address)?)?, None),
            ListenAddress::Tls(address, tls) => Self::Tcp(
                TcpEndpoint::new(bind_tcp(*address)?)?,
                Some(Arc::clone(tls)),
            ),
            ListenAddress::InheritedTcp { socket, tls } => {
                let socket = socket.try_clone()?;
                socket.set_nonblocking(true)?;
                set_tcp_options(&SockRef::from(&socket))?;
                Self::Tcp(TcpEndpoint::new(socket)?, tls.clone())
            }
            ListenAddress::InheritedUnix(socket) => {
                let socket = socket.try_clone()?;
                socket.set_nonblocking(true)?;
                Self::Unix(UnixListener::from_std(socket)?)
            }
            ListenAddress::Unix { path, mode } => {
                Self::Unix(platform::bind_unix_listener(path, *mode).await?)
            }
        })
    }

    pub(crate) fn address(&self) -> Option<SocketAddr> {
        match self {
            Self::Tcp(listener, _) => listener.socket.local_addr().ok(),
            Self::Unix(_) => None,
        }
    }
}

/// A TCP listener that returns connections without registering them with the tokio runtime. Most deferred connections
/// never need to be registered.
pub(crate) struct TcpEndpoint {
    socket: UnregisteredAcceptor,
    pub(crate) disconnects: Arc<DisconnectWatch>,
}

impl TcpEndpoint {
    fn new(socket: TcpListener) -> std::io::Result<Self> {
        Ok(Self {
            socket: UnregisteredAcceptor::new(socket)?,
            disconnects: Arc::new(DisconnectWatch::new()?),
        })
    }

    /// Accepts the next connection. While waiting, also monitors deferred connections for disconnects.
    pub(crate) async fn accept(&self) -> std::io::Result<(std::net::TcpStream, SocketAddr)> {
        tokio::select! {
            biased;
            Err(error) = self.disconnects.run() => Err(error),
            accepted = self.socket.accept() => accepted,
        }
    }
}

fn bind_tcp(address: SocketAddr) -> std::io::Result<TcpListener> {
    let socket = platform::new_socket(address, Type::STREAM)?;
    socket.set_nonblocking(true)?;
    platform::prepare_listener(&socket)?;
    set_tcp_options(&SockRef::from(&socket))?;
    platform::bind(&socket, address)?;
    socket.listen(BACKLOG)?;
    Ok(socket.into())
}

/// Sets the TCP options on the listener. Accepted connections inherit these options.
fn set_tcp_options(listener: &SockRef<'_>) -> std::io::Result<()> {
    listener.set_tcp_nodelay(true)?;
    let probes = KeepaliveProbes {
        idle: KEEPALIVE_IDLE,
        interval: KEEPALIVE_INTERVAL,
        retries: KEEPALIVE_RETRIES,
    };
    platform::set_keepalive(listener, probes)
}

#[cfg(test)]
mod tests {
    // Only Unix lets a program read the keep-alive times back.
    #[cfg(unix)]
    #[tokio::test]
    async fn accepted_sockets_have_tcp_keepalive() {
        use super::*;

        let listener = bind_tcp(([127, 0, 0, 1], 0).into()).unwrap();
        let listener = UnregisteredAcceptor::new(listener).unwrap();
        let _client = tokio::net::TcpStream::connect(listener.local_addr().unwrap())
            .await
            .unwrap();
        let (stream, _) = listener.accept().await.unwrap();
        let socket = SockRef::from(&stream);
        assert!(socket.keepalive().unwrap() && socket.tcp_nodelay().unwrap());
        assert_eq!(socket.tcp_keepalive_time().unwrap(), KEEPALIVE_IDLE);
        assert_eq!(socket.tcp_keepalive_interval().unwrap(), KEEPALIVE_INTERVAL);
        assert_eq!(socket.tcp_keepalive_retries().unwrap(), KEEPALIVE_RETRIES);
    }
}
