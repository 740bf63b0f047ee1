//! Opens sockets inside a container's network namespace, for use by the proxy and by health checks.

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use socket2::{SockRef, Socket};
use tokio::io::Interest;
use tokio::net::{TcpSocket, TcpStream, UdpSocket};
use tokio::sync::{Mutex, OnceCell};
use weft_base::platform::OwnedFd;

use crate::client::CaptureClient;
use crate::packet::{DatagramSample, HeldPacket};
use crate::protocol::{HelperRequest, SOCKETS_MAX, SocketKind};
use crate::{listeners, packet_log};

/// Interval at which [`NetworkNamespace::heartbeat`] must be called. If heartbeats stop, the rules stop holding new
/// connections for the proxy.
pub const HEARTBEAT_INTERVAL: Duration = Duration::from_secs(4);
/// Number of retries and the delay between them, used while waiting for the helper to restart.
const HELPER_RESTART_RETRIES: (u32, Duration) = (80, Duration::from_millis(50));

/// Time after which a connection within a container may have been dropped. The handshake normally completes at once.
const LOCAL_HANDSHAKE_TIME: Duration = Duration::from_millis(50);

/// Handle to a container's network namespace. Sockets opened through it are not redirected to the proxy.
#[derive(Debug)]
pub struct NetworkNamespace {
    helper: CaptureClient,
    path: PathBuf,
    /// Pool of unused TCP and UDP sockets, indexed by [`SocketKind`]. Sockets are requested in batches, so that not
    /// every connection needs a round trip to the helper.
    spare: [Mutex<Vec<OwnedFd>>; SocketKind::SwappedTcp6 as usize + 1],
    raw4: OnceCell<Socket>,
    raw6: OnceCell<Socket>,
    diagnostics: OnceCell<Mutex<Socket>>,
    /// True if the container's own firewall blocked the last connection with swapped addresses.
    blocks_swapped: AtomicBool,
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
            blocks_swapped: AtomicBool::new(false),
        }
    }

    #[must_use]
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Opens a non-blocking socket in the namespace. This call blocks until the helper responds.
    ///
    /// # Errors
    /// Fails if the helper does not respond or the container has exited.
    pub fn socket_now(&self, kind: SocketKind) -> io::Result<Socket> {
        let (_, mut sockets) = self.helper.send_now(&self.request(kind, 1))?;
        sockets.pop().map(Into::into).ok_or_else(no_descriptor)
    }

    /// Opens a TCP connection from inside the container.
    ///
    /// # Errors
    /// Fails for the same reasons as [`Self::socket_now`], or if the connection cannot be established.
    pub async fn connect(&self, to: SocketAddr) -> io::Result<TcpStream> {
        TcpSocket::from_std_stream(self.socket(SocketKind::tcp(to)).await?.into())
            .connect(to)
            .await
    }

    /// Connects to the container's own address `to`, with `caller` as the source address seen by the application.
    /// `caller` must be in the same subnet.
    ///
    /// With an older helper or older rules, the application sees the container's own address instead. This also applies
    /// if the container's firewall blocks the connection, which that firewall sees as outbound traffic to the network.
    ///
    /// # Errors
    /// Returns the same errors as [`Self::connect`].
    pub async fn connect_as(&self, caller: IpAddr, to: SocketAddr) -> io::Result<TcpStream> {
        if !self.heartbeat().await {
            return self.connect(to).await;
        }
        if self.blocks_swapped.load(Ordering::Relaxed) && self.probe_firewall(caller, to).await {
            return self.connect(to).await;
        }
        let mut swapped = std::pin::pin!(self.connect_swapped(caller, to));
        let early = tokio::time::timeout(LOCAL_HANDSHAKE_TIME, &mut swapped).await;
        // Probe before falling back, because a full accept queue also delays the handshake.
        if !matches!(early, Ok(Ok(_))) && self.probe_firewall(caller, to).await {
            return self.connect(to).await;
        }
        match early {
            Ok(result) => result,
            Err(_) => swapped.await,
        }
    }

    /// Returns `true` if the container's firewall drops packets to `to` that are routed towards `caller`, as those of a
    /// connection with swapped addresses are.
    async fn probe_firewall(&self, caller: IpAddr, to: SocketAddr) -> bool {
        let sent = self.send(&HeldPacket::firewall_probe(to), caller).await;
        let is_blocked = sent.is_err_and(|error| error.kind() == io::ErrorKind::PermissionDenied);
        self.blocks_swapped.store(is_blocked, Ordering::Relaxed);
        is_blocked
    }

    async fn connect_swapped(&self, caller: IpAddr, to: SocketAddr) -> io::Result<TcpStream> {
        let kind = if to.is_ipv4() {
            SocketKind::SwappedTcp4
        } else {
            SocketKind::SwappedTcp6
        };
        let socket = match self.socket(kind).await {
            // After a rollback, an older helper that lacks swapped sockets may be running while the newer rules are
            // still installed. It reports errors only as strings, so match on the message.
            Err(error) if error.to_string().contains("unknown variant") => {
                return self.connect(to).await;
            }
            socket => socket?,
        };
        TcpSocket::from_std_stream(socket.into())
            .connect(SocketAddr::new(caller, to.port()))
            .await
    }

    /// Returns `true` if a socket in the container is listening at `address`. Returns `false` if the lookup fails.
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

    /// Starts receiving the SYN packets of the container's outbound connections. This call blocks until the helper
    /// responds.
    ///
    /// # Errors
    /// Fails for the same reasons as [`Self::socket_now`]. Also fails if another process is already receiving the
    /// packets, or if the helper or kernel does not support holding connections.
    pub fn hold_calls(&self) -> io::Result<HeldCalls> {
        // Open the raw socket first, so that a connection is never held without a way to release it.
        if !self.raw4.initialized() {
            let _ = self.raw4.set(self.socket_now(SocketKind::Raw4)?);
        }
        // Wrap the netlink socket in a `UdpSocket`. Tokio only polls it for readiness, which works for any datagram
        // socket.
        UdpSocket::from_std(self.socket_now(SocketKind::PacketLog)?.into()).map(HeldCalls)
    }

    /// Starts receiving samples of the datagrams that are sent to the container. This call blocks until the helper
    /// responds.
    ///
    /// # Errors
    /// Fails for the same reasons as [`Self::hold_calls`].
    pub fn sample_datagrams(&self) -> io::Result<DatagramSamples> {
        UdpSocket::from_std(self.socket_now(SocketKind::DatagramLog)?.into()).map(DatagramSamples)
    }

    /// Resends a held SYN, so that the connection proceeds to the proxy's listener.
    ///
    /// # Errors
    /// Fails if the packet could not be sent.
    pub async fn release(&self, call: &HeldPacket) -> io::Result<()> {
        self.send(call, call.from.ip()).await
    }

    /// Responds to a held SYN with a TCP reset, so that the application's `connect` is refused.
    ///
    /// # Errors
    /// Fails if the packet could not be sent.
    pub async fn refuse(&self, call: &HeldPacket) -> io::Result<()> {
        self.send(&call.refusal(), call.from.ip()).await
    }

    /// Responds to a held SYN with an ICMP error, so that the application's `connect` fails with "no route to host".
    ///
    /// # Errors
    /// Fails if the packet could not be sent.
    pub async fn report_unreachable(&self, call: &HeldPacket) -> io::Result<()> {
        let own = SocketAddr::new(call.from.ip(), 0);
        self.raw_socket(own.ip())
            .await?
            .send_to(&call.host_unreachable()?, &own.into())
            .map(drop)
    }

    /// Sends a heartbeat packet, so that the rules continue to hold new connections for the proxy. Returns `true` if
    /// the container has capture rules that support holding.
    pub async fn heartbeat(&self) -> bool {
        let packet = HeldPacket::heartbeat();
        let sent = self.send(&packet, packet.to.ip()).await;
        // If the capture rules are installed, they drop the packet, which the sender sees as a permission error.
        sent.is_err_and(|error| error.kind() == io::ErrorKind::PermissionDenied)
    }

    async fn send(&self, packet: &HeldPacket, via: IpAddr) -> io::Result<()> {
        packet.send(self.raw_socket(via).await?, via)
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

    /// Opens an IPv4 UDP socket inside the container.
    ///
    /// # Errors
    /// Returns the same errors as [`Self::socket_now`].
    pub async fn datagram_socket(&self) -> io::Result<UdpSocket> {
        UdpSocket::from_std(self.socket(SocketKind::Udp4).await?.into())
    }

    async fn socket(&self, kind: SocketKind) -> io::Result<OwnedFd> {
        let mut spare = self.spare[kind as usize].lock().await;
        let (mut pauses, pause) = HELPER_RESTART_RETRIES;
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

/// A stream of a container's outbound connection attempts, intercepted at the SYN. Each attempt is held until
/// [`NetworkNamespace::release`] or [`NetworkNamespace::refuse`] is called.
#[derive(Debug)]
pub struct HeldCalls(UdpSocket);

impl HeldCalls {
    /// Receives the next held SYN. The same connection can appear again, because the client's kernel retransmits an
    /// unanswered SYN.
    ///
    /// # Errors
    /// Fails on a socket error.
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

/// A stream of the datagrams that are sent to a container's protected ports, limited to one datagram per sender in two
/// seconds. The samples include datagrams that the rules drop.
#[derive(Debug)]
pub struct DatagramSamples(UdpSocket);

impl DatagramSamples {
    /// Receives the next sample.
    ///
    /// # Errors
    /// Fails on a socket error.
    pub async fn next(&self) -> io::Result<DatagramSample> {
        let receive = || packet_log::receive_sample(&SockRef::from(&self.0));
        self.0.async_io(Interest::READABLE, receive).await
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
    async fn connect_falls_back_to_plain_socket_with_older_helper() {
        let application = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let to = application.local_addr().unwrap();

        let stream = connect_swapped_with_refusal("unknown variant `SwappedTcp4`", to).await;
        assert_eq!(stream.unwrap().peer_addr().unwrap(), to);
    }

    #[tokio::test]
    async fn connect_does_not_fall_back_on_other_helper_errors() {
        let application = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let to = application.local_addr().unwrap();

        let stream = connect_swapped_with_refusal("Too many open files", to).await;
        assert_eq!(
            stream.unwrap_err().to_string(),
            "weft capture: Too many open files"
        );
    }
}
