//! Client that agents and proxies use to send requests to the privileged capture helper.

use std::io::{self, Read as _, Write as _};
use std::net::{IpAddr, Shutdown, SocketAddr};
use std::path::{Path, PathBuf};
use std::time::Duration;

use weft_base::platform::{self, FileIdentity, OwnedFd, UnixStream};

use crate::protocol::{CaptureRules, HelperRequest, HelperResponse, HostGate, NamespaceAddresses};

const SOCKETS_TIMEOUT: Duration = Duration::from_secs(2);
const RULES_TIMEOUT: Duration = Duration::from_secs(20);

/// Client for the capture helper listening at the given Unix socket path.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CaptureClient(pub PathBuf);

/// Identifies one run of the capture helper. After the helper restarts, the rules may be missing or may need to be
/// rewritten.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct HelperGeneration {
    inode: u64,
    created: (i64, i64),
}

impl CaptureClient {
    /// Returns the generation of the running helper, or `None` if its socket does not exist.
    #[must_use]
    pub fn generation(&self) -> Option<HelperGeneration> {
        let socket = std::fs::metadata(&self.0).ok()?;
        Some(HelperGeneration {
            inode: FileIdentity::at(&self.0).ok()?.inode,
            created: platform::modification_time(&socket),
        })
    }

    /// Redirects a container's traffic to its proxy. Returns `false`, without changing anything, if no proxy is
    /// listening in the container yet.
    ///
    /// # Errors
    /// Like all requests, fails with [`io::ErrorKind::NotConnected`] if the helper is unreachable, or with the error
    /// reported by the helper.
    pub async fn capture(&self, namespace: &Path, rules: &CaptureRules) -> io::Result<bool> {
        let request = HelperRequest::Capture {
            namespace: namespace.to_owned(),
            rules: rules.clone(),
        };
        Ok(self.send(request).await?.0 == HelperResponse::Done)
    }

    /// Blocks all new connections to and from a container.
    pub async fn close(&self, namespace: &Path) -> io::Result<()> {
        self.send(HelperRequest::Close {
            namespace: namespace.to_owned(),
        })
        .await
        .map(drop)
    }

    /// Installs the capture rules in a pod that has no proxy listening. Inbound and outbound connections are then
    /// refused, but kubelet probes still succeed.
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

    /// Removes a container's capture rules, if any.
    pub async fn release(&self, namespace: &Path) -> io::Result<()> {
        self.send(HelperRequest::Release {
            namespace: namespace.to_owned(),
        })
        .await
        .map(drop)
    }

    /// Lists the network namespaces that the helper is allowed to enter, with their addresses.
    pub async fn namespaces(&self) -> io::Result<NamespaceAddresses> {
        let (response, _) = match self.send(HelperRequest::DualStackNamespaces).await {
            Ok(answered) => answered,
            // Fall back to the IPv4-only request, which older helpers support.
            Err(_) => self.send(HelperRequest::Namespaces).await?,
        };
        match response {
            HelperResponse::Namespaces(found) => Ok(found),
            _ => Err(io::Error::other(
                "weft capture does not list the namespaces",
            )),
        }
    }

    /// Sets the pod addresses and ports that are targets of kubelet probes.
    pub async fn set_probes(&self, mut targets: Vec<SocketAddr>) -> io::Result<()> {
        let result = self.send(HelperRequest::Probes(targets.clone())).await;
        // Retry with only the IPv4 targets, so that those probes still work with an older helper or a kernel without
        // IPv6 NAT.
        if result.is_err() && targets.iter().any(SocketAddr::is_ipv6) {
            targets.retain(SocketAddr::is_ipv4);
            self.send(HelperRequest::Probes(targets)).await?;
        }
        result.map(drop)
    }

    /// Sets the source addresses from which a container accepts datagrams.
    pub async fn set_senders(&self, namespace: &Path, addresses: &[IpAddr]) -> io::Result<()> {
        self.send(HelperRequest::Senders {
            namespace: namespace.to_owned(),
            addresses: addresses.to_vec(),
        })
        .await
        .map(drop)
    }

    /// Replaces the host's gate rules, which block connections of containers that have not been admitted yet.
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
        let (length, sockets) = receive_with_sockets(&helper, &mut response)?;
        let mut response = response[..length].to_vec();
        if matches!(
            request,
            HelperRequest::Namespaces | HelperRequest::DualStackNamespaces
        ) {
            // Only the namespace list can exceed the receive buffer, so read the rest of it.
            helper.read_to_end(&mut response)?;
        }
        Ok((serde_json::from_slice(&response)?, sockets))
    }
}

/// Reads one message, and returns its length and the sockets that are attached to it.
#[cfg(target_os = "linux")]
fn receive_with_sockets(
    from: &UnixStream,
    message: &mut [u8],
) -> io::Result<(usize, Vec<OwnedFd>)> {
    use std::mem::MaybeUninit;

    use rustix::net::{RecvAncillaryBuffer, RecvAncillaryMessage, RecvFlags, recvmsg};

    use crate::protocol::SOCKETS_MAX;

    let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(SOCKETS_MAX))];
    let mut control = RecvAncillaryBuffer::new(&mut space);
    let mut buffers = [io::IoSliceMut::new(message)];
    let length = recvmsg(from, &mut buffers, &mut control, RecvFlags::CMSG_CLOEXEC)?.bytes;
    let mut sockets = Vec::new();
    for message in control.drain() {
        if let RecvAncillaryMessage::ScmRights(received) = message {
            sockets.extend(received);
        }
    }
    Ok((length, sockets))
}

/// The capture helper runs only on Linux, so other systems never receive sockets.
#[cfg(not(target_os = "linux"))]
fn receive_with_sockets(
    mut from: &UnixStream,
    message: &mut [u8],
) -> io::Result<(usize, Vec<OwnedFd>)> {
    Ok((from.read(message)?, Vec::new()))
}
