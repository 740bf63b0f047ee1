//! The side of agents and proxies: requests to the helper, and connections from inside a container's network.

use std::io::{self, IoSliceMut, Read as _, Write as _};
use std::mem::MaybeUninit;
use std::net::{Shutdown, SocketAddr, SocketAddrV4};
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::time::Duration;

use rustix::net::{RecvAncillaryBuffer, RecvAncillaryMessage, RecvFlags, recvmsg};
use tokio::net::{TcpSocket, TcpStream, UdpSocket};
use tokio::sync::Mutex;

use crate::protocol::{
    CaptureRules, HelperRequest, HelperResponse, HostGate, NamespaceAddresses, SOCKETS_MAX,
    SocketKind,
};

const SOCKETS_TIMEOUT: Duration = Duration::from_secs(2);
const RULES_TIMEOUT: Duration = Duration::from_secs(20);
/// A connection waits for a helper that restarts: this often, with this pause.
const RESTART_PAUSES: (u32, Duration) = (80, Duration::from_millis(50));

/// The helper at a socket.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CaptureClient(pub PathBuf);

impl CaptureClient {
    /// Captures a container. `false`: no proxy listens in it yet, and nothing was changed.
    ///
    /// # Errors
    /// For all requests: [`io::ErrorKind::NotConnected`] without a helper, else its reason.
    pub async fn capture(&self, namespace: &Path, rules: &CaptureRules) -> io::Result<bool> {
        let request = HelperRequest::Capture {
            namespace: namespace.to_owned(),
            rules: rules.clone(),
        };
        Ok(self.send(request).await?.0 == HelperResponse::Done)
    }

    /// Cuts a container off from new connections.
    pub async fn close(&self, namespace: &Path) -> io::Result<()> {
        self.send(HelperRequest::Close {
            namespace: namespace.to_owned(),
        })
        .await
        .map(drop)
    }

    /// Captures a pod in which no proxy listens: its calls and its callers are refused, and its probes pass.
    pub async fn capture_without_proxy(
        &self,
        namespace: &Path,
        rules: &CaptureRules,
    ) -> io::Result<()> {
        self.send(HelperRequest::CaptureWithoutProxy {
            namespace: namespace.to_owned(),
            rules: rules.clone(),
        })
        .await
        .map(drop)
    }

    /// Removes the rules of a container, if it has any.
    pub async fn release(&self, namespace: &Path) -> io::Result<()> {
        self.send(HelperRequest::Release {
            namespace: namespace.to_owned(),
        })
        .await
        .map(drop)
    }

    /// The namespaces that the helper may enter.
    pub async fn namespaces(&self) -> io::Result<NamespaceAddresses> {
        match self.send(HelperRequest::Namespaces).await?.0 {
            HelperResponse::Namespaces(found) => Ok(found),
            _ => Err(io::Error::other(
                "weft capture does not list the namespaces",
            )),
        }
    }

    /// Replaces the ports at which pods are probed.
    pub async fn set_probes(&self, targets: Vec<SocketAddrV4>) -> io::Result<()> {
        self.send(HelperRequest::Probes(targets)).await.map(drop)
    }

    /// Replaces the host's gate.
    pub async fn admit(&self, gate: &HostGate) -> io::Result<()> {
        self.send(HelperRequest::Admit(gate.clone()))
            .await
            .map(drop)
    }

    async fn send(&self, request: HelperRequest) -> io::Result<(HelperResponse, Vec<OwnedFd>)> {
        let client = self.clone();
        tokio::task::spawn_blocking(move || client.send_now(&request))
            .await
            .map_err(io::Error::other)?
    }

    fn send_now(&self, request: &HelperRequest) -> io::Result<(HelperResponse, Vec<OwnedFd>)> {
        let (response, sockets) = self.exchange(request).map_err(|error| {
            io::Error::new(
                io::ErrorKind::NotConnected,
                format!(
                    "weft capture does not answer at {}: {error}",
                    self.0.display()
                ),
            )
        })?;
        match response {
            HelperResponse::Failed(why) => Err(io::Error::other(format!("weft capture: {why}"))),
            response => Ok((response, sockets)),
        }
    }

    fn exchange(&self, request: &HelperRequest) -> io::Result<(HelperResponse, Vec<OwnedFd>)> {
        let mut helper = UnixStream::connect(&self.0)?;
        let limit = if matches!(request, HelperRequest::Sockets { .. }) {
            SOCKETS_TIMEOUT
        } else {
            RULES_TIMEOUT
        };
        helper.set_read_timeout(Some(limit))?;
        helper.set_write_timeout(Some(limit))?;
        helper.write_all(&serde_json::to_vec(request)?)?;
        helper.shutdown(Shutdown::Write)?;
        let (mut response, mut space) = (
            [0; 4_096],
            [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(SOCKETS_MAX))],
        );
        let mut control = RecvAncillaryBuffer::new(&mut space);
        let length = recvmsg(
            &helper,
            &mut [IoSliceMut::new(&mut response)],
            &mut control,
            RecvFlags::CMSG_CLOEXEC,
        )?
        .bytes;
        let mut sockets = Vec::new();
        for message in control.drain() {
            if let RecvAncillaryMessage::ScmRights(received) = message {
                sockets.extend(received);
            }
        }
        let mut response = response[..length].to_vec();
        if matches!(request, HelperRequest::Namespaces) {
            // The only response that can be longer.
            helper.read_to_end(&mut response)?;
        }
        Ok((serde_json::from_slice(&response)?, sockets))
    }
}

/// The network of a container. Its sockets are not redirected to the proxy.
#[derive(Debug)]
pub struct NetworkNamespace {
    helper: CaptureClient,
    path: PathBuf,
    /// Unused sockets by [`SocketKind`]: one request to the helper serves several connections.
    spare: [Mutex<Vec<OwnedFd>>; 3],
}

impl NetworkNamespace {
    #[must_use]
    pub fn new(helper: PathBuf, path: PathBuf) -> Self {
        Self {
            helper: CaptureClient(helper),
            path,
            spare: Default::default(),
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
    pub fn socket_now(&self, kind: SocketKind) -> io::Result<socket2::Socket> {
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
