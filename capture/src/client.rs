//! The side of agents and proxies: requests to the helper.

use std::io::{self, IoSliceMut, Read as _, Write as _};
use std::mem::MaybeUninit;
use std::net::{IpAddr, Shutdown, SocketAddr};
use std::os::fd::OwnedFd;
use std::os::unix::fs::MetadataExt as _;
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::time::Duration;

use rustix::net::{RecvAncillaryBuffer, RecvAncillaryMessage, RecvFlags, recvmsg};

use crate::protocol::{
    CaptureRules, HelperRequest, HelperResponse, HostGate, NamespaceAddresses, SOCKETS_MAX,
};

const SOCKETS_TIMEOUT: Duration = Duration::from_secs(2);
const RULES_TIMEOUT: Duration = Duration::from_secs(20);
#[cfg(target_os = "linux")]
const RECEIVE_FLAGS: RecvFlags = RecvFlags::CMSG_CLOEXEC;
/// No helper runs on other systems, so no descriptor is ever received there.
#[cfg(not(target_os = "linux"))]
const RECEIVE_FLAGS: RecvFlags = RecvFlags::empty();

/// The helper at a socket.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CaptureClient(pub PathBuf);

/// Identifies one run of the helper. The next one may write other rules, or find none.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct HelperGeneration {
    inode: u64,
    created: (i64, i64),
}

impl CaptureClient {
    /// `None`: there is no socket.
    #[must_use]
    pub fn generation(&self) -> Option<HelperGeneration> {
        let socket = std::fs::metadata(&self.0).ok()?;
        Some(HelperGeneration {
            inode: socket.ino(),
            created: (socket.mtime(), socket.mtime_nsec()),
        })
    }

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
        let (response, _) = match self.send(HelperRequest::DualStackNamespaces).await {
            Ok(answered) => answered,
            // An earlier helper.
            Err(_) => self.send(HelperRequest::Namespaces).await?,
        };
        match response {
            HelperResponse::Namespaces(found) => Ok(found),
            _ => Err(io::Error::other(
                "weft capture does not list the namespaces",
            )),
        }
    }

    /// Replaces the ports at which pods are probed.
    pub async fn set_probes(&self, mut targets: Vec<SocketAddr>) -> io::Result<()> {
        let result = self.send(HelperRequest::Probes(targets.clone())).await;
        // An earlier helper, or a kernel without NAT for IPv6, still lets the other probes pass.
        if result.is_err() && targets.iter().any(SocketAddr::is_ipv6) {
            targets.retain(SocketAddr::is_ipv4);
            self.send(HelperRequest::Probes(targets)).await?;
        }
        result.map(drop)
    }

    /// Replaces the addresses from which a container accepts datagrams.
    pub async fn set_senders(&self, namespace: &Path, addresses: &[IpAddr]) -> io::Result<()> {
        self.send(HelperRequest::Senders {
            namespace: namespace.to_owned(),
            addresses: addresses.to_vec(),
        })
        .await
        .map(drop)
    }

    /// Replaces the host's gate.
    pub async fn admit(&self, gate: &HostGate) -> io::Result<()> {
        self.send(HelperRequest::Admit(gate.clone()))
            .await
            .map(drop)
    }

    pub(crate) async fn send(
        &self,
        request: HelperRequest,
    ) -> io::Result<(HelperResponse, Vec<OwnedFd>)> {
        let client = self.clone();
        tokio::task::spawn_blocking(move || client.send_now(&request))
            .await
            .map_err(io::Error::other)?
    }

    pub(crate) fn send_now(
        &self,
        request: &HelperRequest,
    ) -> io::Result<(HelperResponse, Vec<OwnedFd>)> {
        let (response, sockets) = self.exchange(request).map_err(|error| {
            io::Error::new(
                io::ErrorKind::NotConnected,
                format!(
                    "weft capture does not respond at {}: {error}",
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
        let mut response = [0; 4_096];
        let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(SOCKETS_MAX))];
        let mut control = RecvAncillaryBuffer::new(&mut space);
        let length = recvmsg(
            &helper,
            &mut [IoSliceMut::new(&mut response)],
            &mut control,
            RECEIVE_FLAGS,
        )?
        .bytes;
        let mut sockets = Vec::new();
        for message in control.drain() {
            if let RecvAncillaryMessage::ScmRights(received) = message {
                sockets.extend(received);
            }
        }
        let mut response = response[..length].to_vec();
        if matches!(
            request,
            HelperRequest::Namespaces | HelperRequest::DualStackNamespaces
        ) {
            // The only response that can be longer.
            helper.read_to_end(&mut response)?;
        }
        Ok((serde_json::from_slice(&response)?, sockets))
    }
}
