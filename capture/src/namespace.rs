//! Sockets inside the network of a container, for the proxy and for health checks.

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::os::fd::OwnedFd;
use std::path::{Path, PathBuf};
use std::time::Duration;

use socket2::{SockRef, Socket};
use tokio::io::Interest;
use tokio::net::{TcpSocket, TcpStream, UdpSocket};
use tokio::sync::{Mutex, OnceCell};

use crate::client::CaptureClient;
use crate::packet::HeldPacket;
use crate::protocol::{HelperRequest, SOCKETS_MAX, SocketKind};
use crate::{listeners, packet_log};

/// Calls are held only while [`NetworkNamespace::heartbeat`] is called at this interval.
pub const HEARTBEAT_INTERVAL: Duration = Duration::from_secs(4);
/// A connection waits for a helper that restarts: this often, with this pause.
const RESTART_PAUSES: (u32, Duration) = (80, Duration::from_millis(50));

/// The network of a container. Its sockets are not redirected to the proxy.
#[derive(Debug)]
pub struct NetworkNamespace {
    helper: CaptureClient,
    path: PathBuf,
    /// Unused TCP and UDP sockets by [`SocketKind`]: one request to the helper serves several connections.
    spare: [Mutex<Vec<OwnedFd>>; SocketKind::SwappedTcp6 as usize + 1],
    raw4: OnceCell<Socket>,
    raw6: OnceCell<Socket>,
    diagnostics: OnceCell<Mutex<Socket>>,
}

impl NetworkNamespace {
    #[must_use]
    pub fn new(helper: PathBuf, path: PathBuf) -> Self {
        Self {
            helper: CaptureClient(helper),
            path,
            spare: Default::default(),
            raw4: OnceCell::new(),
            raw6: OnceCell::new(),
            diagnostics: OnceCell::new(),
        }
    }

    #[must_use]
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// A new non-blocking socket. It blocks until the helper has answered.
    ///
    /// # Errors
    /// The helper does not answer, or the container has ended.
    pub fn socket_now(&self, kind: SocketKind) -> io::Result<Socket> {
        let (_, mut sockets) = self.helper.send_now(&self.request(kind, 1))?;
        sockets.pop().map(Into::into).ok_or_else(no_descriptor)
    }

    /// Connects from inside the container.
    ///
    /// # Errors
    /// As [`Self::socket_now`], or those of the connection.
    pub async fn connect(&self, to: SocketAddr) -> io::Result<TcpStream> {
        TcpSocket::from_std_stream(self.socket(SocketKind::tcp(to)).await?.into())
            .connect(to)
            .await
    }

    /// Connects to the container's own address `to` so that the application sees `caller`, a neighbour in the same subnet. With an
    /// earlier helper or its rules, it sees its own address.
    ///
    /// # Errors
    /// As [`Self::connect`].
    pub async fn connect_as(&self, caller: IpAddr, to: SocketAddr) -> io::Result<TcpStream> {
        if !self.heartbeat().await {
            return self.connect(to).await;
        }
        self.connect_swapped(caller, to).await
    }

    async fn connect_swapped(&self, caller: IpAddr, to: SocketAddr) -> io::Result<TcpStream> {
        let kind = if to.is_ipv4() {
            SocketKind::SwappedTcp4
        } else {
            SocketKind::SwappedTcp6
        };
        let socket = match self.socket(kind).await {
            // After a rollback, an earlier helper runs before it has replaced the rules. Its refusal is only a text.
            Err(error) if error.to_string().contains("unknown variant") => {
                return self.connect(to).await;
            }
            socket => socket?,
        };
        TcpSocket::from_std_stream(socket.into())
            .connect(SocketAddr::new(caller, to.port()))
            .await
    }

    /// Whether a socket of the container is known to listen at `address`.
    pub async fn has_listener(&self, address: SocketAddr) -> bool {
        let opening = || async {
            self.single_socket(SocketKind::Diagnostics)
                .await
                .map(Mutex::new)
        };
        match self.diagnostics.get_or_try_init(opening).await {
            Ok(socket) => listeners::look_up(&*socket.lock().await, address).unwrap_or(false),
            Err(_) => false,
        }
    }

    /// Begins to receive the container's calls. It blocks until the helper has answered.
    ///
    /// # Errors
    /// As [`Self::socket_now`]; another process receives them; or helper or kernel cannot hold calls.
    pub fn hold_calls(&self) -> io::Result<HeldCalls> {
        // No call may be held that cannot be released.
        if !self.raw4.initialized() {
            let _ = self.raw4.set(self.socket_now(SocketKind::Raw4)?);
        }
        // Tokio only waits for it, which works with any datagram socket.
        UdpSocket::from_std(self.socket_now(SocketKind::PacketLog)?.into()).map(HeldCalls)
    }

    /// Lets a held call go on to the proxy's listener.
    ///
    /// # Errors
    /// The packet was not sent.
    pub async fn release(&self, call: &HeldPacket) -> io::Result<()> {
        self.send(call, call.from.ip()).await
    }

    /// Makes the `connect` of a held call fail.
    ///
    /// # Errors
    /// The packet was not sent.
    pub async fn refuse(&self, call: &HeldPacket) -> io::Result<()> {
        self.send(&call.refusal(), call.from.ip()).await
    }

    /// Makes the `connect` of a held call fail with "no route to host".
    ///
    /// # Errors
    /// The packet was not sent.
    pub async fn report_unreachable(&self, call: &HeldPacket) -> io::Result<()> {
        let own = SocketAddr::new(call.from.ip(), 0);
        self.raw_socket(own.ip())
            .await?
            .send_to(&call.host_unreachable()?, &own.into())
            .map(drop)
    }

    /// Keeps the rules holding calls. Returns whether the container is captured with such rules.
    pub async fn heartbeat(&self) -> bool {
        let packet = HeldPacket::heartbeat();
        let sent = self.send(&packet, packet.to.ip()).await;
        // The sender of a packet that a rule drops gets this error.
        sent.is_err_and(|error| error.kind() == io::ErrorKind::PermissionDenied)
    }

    async fn send(&self, packet: &HeldPacket, own_address: IpAddr) -> io::Result<()> {
        packet.send(self.raw_socket(own_address).await?, own_address)
    }

    async fn raw_socket(&self, own_address: IpAddr) -> io::Result<&Socket> {
        let (cell, kind) = if own_address.is_ipv4() {
            (&self.raw4, SocketKind::Raw4)
        } else {
            (&self.raw6, SocketKind::Raw6)
        };
        cell.get_or_try_init(|| self.single_socket(kind)).await
    }

    async fn single_socket(&self, kind: SocketKind) -> io::Result<Socket> {
        let (_, mut sockets) = self.helper.send(self.request(kind, 1)).await?;
        sockets.pop().map(Into::into).ok_or_else(no_descriptor)
    }

    /// An IPv4 datagram socket inside the container.
    ///
    /// # Errors
    /// As [`Self::socket_now`].
    pub async fn datagram_socket(&self) -> io::Result<UdpSocket> {
        UdpSocket::from_std(self.socket(SocketKind::Udp4).await?.into())
    }

    async fn socket(&self, kind: SocketKind) -> io::Result<OwnedFd> {
        let mut spare = self.spare[kind as usize].lock().await;
        let (mut pauses, pause) = RESTART_PAUSES;
        while spare.is_empty() {
            match self.helper.send(self.request(kind, SOCKETS_MAX)).await {
                Ok((_, sockets)) => {
                    *spare = sockets;
                    break;
                }
                Err(error) if error.kind() == io::ErrorKind::NotConnected && pauses > 0 => {
                    pauses -= 1
                }
                Err(error) => return Err(error),
            }
            tokio::time::sleep(pause).await;
        }
        spare.pop().ok_or_else(no_descriptor)
    }

    fn request(&self, kind: SocketKind, count: usize) -> HelperRequest {
        HelperRequest::Sockets {
            namespace: self.path.clone(),
            kind,
            count,
        }
    }
}

fn no_descriptor() -> io::Error {
    io::Error::other("no socket was received from weft capture: raise the limit of open files")
}

/// The calls of a container, before their handshake. Each waits for [`NetworkNamespace::release`] or [`NetworkNamespace::refuse`].
#[derive(Debug)]
pub struct HeldCalls(UdpSocket);

impl HeldCalls {
    /// The next SYN. The caller's kernel repeats it while it has no answer.
    ///
    /// # Errors
    /// The socket has failed.
    pub async fn next(&self) -> io::Result<HeldPacket> {
        Ok(self
            .0
            .async_io(Interest::READABLE, || {
                packet_log::receive(&SockRef::from(&self.0))
            })
            .await?
            .packet)
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::net::UnixListener;

    use socket2::{Domain, Type};

    use super::*;
    use crate::protocol::HelperResponse;

    async fn connect_swapped_with_refusal(refusal: &str, to: SocketAddr) -> io::Result<TcpStream> {
        let refusal = HelperResponse::Failed(refusal.to_owned());
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("helper.sock");
        let helper = UnixListener::bind(&path).unwrap();
        std::thread::spawn(move || {
            let (mut stream, _) = helper.accept().unwrap();
            io::copy(&mut stream, &mut io::sink()).unwrap();
            io::Write::write_all(&mut stream, &serde_json::to_vec(&refusal).unwrap()).unwrap();
        });
        let mut namespace = NetworkNamespace::new(path, PathBuf::new());
        let plain = Socket::new(Domain::IPV4, Type::STREAM.nonblocking(), None).unwrap();
        namespace.spare[SocketKind::Tcp4 as usize]
            .get_mut()
            .push(plain.into());
        namespace.connect_swapped([127, 0, 0, 2].into(), to).await
    }

    #[tokio::test]
    async fn the_application_is_reached_if_the_helper_has_no_swapped_sockets() {
        let application = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let to = application.local_addr().unwrap();

        let stream = connect_swapped_with_refusal("unknown variant `SwappedTcp4`", to).await;
        assert_eq!(stream.unwrap().peer_addr().unwrap(), to);
    }

    #[tokio::test]
    async fn other_refusals_of_the_helper_do_not_hide_the_caller() {
        let application = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let to = application.local_addr().unwrap();

        let stream = connect_swapped_with_refusal("Too many open files", to).await;
        assert_eq!(
            stream.unwrap_err().to_string(),
            "weft capture: Too many open files"
        );
    }
}
