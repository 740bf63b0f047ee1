//! Relays a connection through a third server when the direct route is blocked, so that a broken route or firewall rule
//! between two servers does not take either out of the cluster.
//!
//! TLS is end to end, so the relay cannot read the traffic. It forwards only to servers in the gossip pool.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use futures::stream::{FuturesUnordered, StreamExt as _};
use parking_lot::Mutex;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, copy_bidirectional};
use tokio::net::TcpStream;

use super::{
    DETOUR, RPC_DETOUR, SERVER_TCP_USER_TIMEOUT, ServerPortConnection, ServerTransport, connect,
    detect_dead_peer_soon,
};

/// Head start for the direct connection before relayed connections are attempted in parallel.
const DIRECT_HEAD_START: Duration = Duration::from_millis(200);
/// Timeout for the relay's connection to the destination.
const FORWARD_LIMIT: Duration = Duration::from_secs(2);
/// Status byte that the relay sends when it has connected to the destination.
const REACHED: u8 = 1;
const NOT_REACHED: u8 = 0;

/// A connection to a server, before TLS.
pub(super) enum ServerRoute {
    Direct(TcpStream),
    /// A connection relayed through another server.
    Detour(ServerPortConnection),
}

/// Servers that are currently reached through a relay, mapped to the relay's address.
#[derive(Default)]
pub(super) struct ActiveDetours(Mutex<BTreeMap<String, String>>);

impl ActiveDetours {
    fn taken(&self, to: &str, through: &str) {
        if self.0.lock().insert(to.into(), through.into()).is_none() {
            tracing::warn!(reason = "server.detour", server.addr = %to, through.addr = %through, "a server cannot be reached directly; connecting to it through another one");
        }
    }

    fn is_active_for(&self, to: &str) -> bool {
        self.0.lock().contains_key(to)
    }

    fn direct(&self, to: &str) {
        if self.0.lock().remove(to).is_some() {
            tracing::info!(server.addr = %to, "a server can be reached directly again");
        }
    }
}

impl ServerTransport {
    /// Connects to the server at `address` by the fastest route. The direct route gets a head start unless it was
    /// blocked last time. `is_rpc` is true for RPC connections and false for Raft connections.
    ///
    /// If all routes fail, returns the error of the direct connection.
    pub(super) async fn fastest_route(
        &self,
        address: &str,
        is_rpc: bool,
    ) -> io::Result<ServerRoute> {
        let direct = connect(address);
        tokio::pin!(direct);
        let head_start = if self.detours.is_active_for(address) {
            Duration::ZERO
        } else {
            DIRECT_HEAD_START
        };
        let in_time = tokio::time::timeout(head_start, &mut direct).await;
        let mut blocked = match in_time {
            Ok(Err(cause)) if is_route_blocked(&cause) => Some(cause),
            Ok(dialed) => return self.finish_direct(address, dialed),
            Err(_) => None,
        };
        let mut detours: FuturesUnordered<_> = self
            .other_servers(address)
            .into_iter()
            .map(|other| async move {
                let reached = self.connect_through(&other, address, is_rpc).await;
                (reached, other)
            })
            .collect();
        loop {
            tokio::select! {
                biased;
                dialed = &mut direct, if blocked.is_none() => match dialed {
                    Err(cause) if is_route_blocked(&cause) => blocked = Some(cause),
                    dialed => return self.finish_direct(address, dialed),
                },
                Some((reached, through)) = detours.next() => match reached {
                    Ok(stream) => {
                        self.detours.taken(address, &through);
                        return Ok(ServerRoute::Detour(stream));
                    }
                    Err(cause) => {
                        tracing::debug!(server.addr = %address, through.addr = %through, error = %cause, "cannot reach a server through another one");
                    }
                },
                else => return Err(blocked.unwrap_or_else(|| io::ErrorKind::HostUnreachable.into())),
            }
        }
    }

    fn finish_direct(
        &self,
        address: &str,
        dialed: io::Result<TcpStream>,
    ) -> io::Result<ServerRoute> {
        let refused = |cause: &io::Error| cause.kind() == io::ErrorKind::ConnectionRefused;
        if dialed.as_ref().err().is_none_or(refused) {
            self.detours.direct(address);
        }
        dialed.map(ServerRoute::Direct)
    }

    /// Returns the servers that can relay to `address`, or an empty list if `address` is not a server in the pool.
    fn other_servers(&self, address: &str) -> Vec<String> {
        if !self.is_pool_server(address) {
            return Vec::new();
        }
        let pool = self.directory.load();
        let others = pool.values().filter(|known| *known != address);
        others.cloned().collect()
    }

    async fn connect_through(
        &self,
        other: &str,
        address: &str,
        is_rpc: bool,
    ) -> io::Result<ServerPortConnection> {
        let kind = if is_rpc { RPC_DETOUR } else { DETOUR };
        match self.request_detour(other, address, kind, is_rpc).await {
            // Older versions reject `RPC_DETOUR` by closing the connection, so retry with `DETOUR`.
            Err(cause) if is_rpc && is_closed_by_peer(&cause) => {
                self.request_detour(other, address, DETOUR, is_rpc).await
            }
            result => result,
        }
    }

    async fn request_detour(
        &self,
        other: &str,
        address: &str,
        kind: u8,
        is_rpc: bool,
    ) -> io::Result<ServerPortConnection> {
        let tcp = connect(other).await?;
        if tcp.local_addr()?.ip() == tcp.peer_addr()?.ip() {
            // The relay is this server itself, so it has no better route.
            return Err(io::ErrorKind::HostUnreachable.into());
        }
        if is_rpc {
            // Detect a failure of either hop quickly, instead of waiting through TCP's exponential retransmission
            // backoff.
            detect_dead_peer_soon(&tcp, SERVER_TCP_USER_TIMEOUT)?;
        }
        let mut stream = self.with_tls(tcp).await?;
        let length = u8::try_from(address.len()).map_err(io::Error::other)?;
        let mut request = vec![kind, length];
        request.extend_from_slice(address.as_bytes());
        stream.write_all(&request).await?;
        stream.flush().await?;
        match stream.read_u8().await? {
            REACHED => Ok(stream),
            _ => Err(io::ErrorKind::InvalidData.into()),
        }
    }

    /// Returns `true` if gossip lists a server at `address`.
    fn is_pool_server(&self, address: &str) -> bool {
        let pool = self.directory.load();
        pool.values().any(|known| known == address)
    }
}

/// Returns `true` if the error suggests a blocked route to a server that may be alive. A refused connection does not
/// count, because the host is reachable.
fn is_route_blocked(cause: &io::Error) -> bool {
    matches!(
        cause.kind(),
        io::ErrorKind::HostUnreachable
            | io::ErrorKind::NetworkUnreachable
            | io::ErrorKind::TimedOut
            | io::ErrorKind::PermissionDenied
    )
}

fn is_closed_by_peer(cause: &io::Error) -> bool {
    matches!(
        cause.kind(),
        io::ErrorKind::UnexpectedEof | io::ErrorKind::ConnectionReset
    )
}

/// Reads the address of the destination.
pub(super) async fn destination(stream: &mut ServerPortConnection) -> io::Result<String> {
    let mut address = vec![0; usize::from(stream.read_u8().await?)];
    stream.read_exact(&mut address).await?;
    String::from_utf8(address).map_err(|cause| io::Error::new(io::ErrorKind::InvalidData, cause))
}

/// Forwards between `from` and the server at `address` until either side closes.
pub(super) async fn forward(
    transport: &Arc<ServerTransport>,
    mut from: ServerPortConnection,
    address: &str,
    is_rpc: bool,
) {
    if !transport.is_pool_server(address) {
        tracing::warn!(reason = "server.detour_refused", server.addr = %address, "refused to forward to an address that is not a server of this pool");
        return;
    }
    let forwarding = async {
        let dialed = tokio::time::timeout(FORWARD_LIMIT, connect(address)).await;
        let dialed = dialed.unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into()));
        let reply = if dialed.is_ok() { REACHED } else { NOT_REACHED };
        from.write_all(&[reply]).await?;
        from.flush().await?;
        let mut to = dialed?;
        if is_rpc {
            detect_dead_peer_soon(&to, SERVER_TCP_USER_TIMEOUT)?;
        }
        copy_bidirectional(&mut from, &mut to).await
    };
    if let Err(cause) = forwarding.await {
        tracing::debug!(server.addr = %address, error = %cause, "forwarding to a server ended");
    }
}

#[cfg(test)]
mod tests {
    use tokio::net::TcpListener;

    use super::*;

    #[tokio::test]
    async fn rpc_relay_falls_back_to_old_protocol_for_older_server() {
        // Listen on 127.0.0.2 so that the relay is not mistaken for this server, which connects from 127.0.0.1.
        let listener = TcpListener::bind("127.0.0.2:0").await.unwrap();
        let other = listener.local_addr().unwrap().to_string();
        let earlier_version = async {
            let (mut refused, _) = listener.accept().await.unwrap();
            assert_eq!(refused.read_u8().await.unwrap(), RPC_DETOUR);
            drop(refused);
            let mut accepted: ServerPortConnection = Box::new(listener.accept().await.unwrap().0);
            assert_eq!(accepted.read_u8().await.unwrap(), DETOUR);
            assert_eq!(destination(&mut accepted).await.unwrap(), "leader:8300");
            accepted.write_all(&[REACHED, 42]).await.unwrap();
        };
        let transport = ServerTransport::new(None, Duration::from_secs(30));
        let dialing = transport.connect_through(&other, "leader:8300", true);
        let (stream, ()) = tokio::join!(dialing, earlier_version);
        assert_eq!(stream.unwrap().read_u8().await.unwrap(), 42);
    }
}
