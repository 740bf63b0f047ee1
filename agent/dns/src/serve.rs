//! UDP and TCP listeners of the DNS server.
//!
//! Contains the receive loops and the limits on TCP connections. The listeners wait only on their sockets, and slow
//! queries run in separate tasks.

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use rand::SeedableRng;
use rand::rngs::SmallRng;
use socket2::Type;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio_util::sync::CancellationToken;

use super::datagrams::{DnsUdpSocket, bind_socket};
use super::deps::DnsDeps;
use super::limits::{ClientSemaphore, PermitRefusal};
use super::message::DnsTransport;
use super::options::DnsOptions;
use super::recurse::RecursorClient;
use super::resolve::{DnsResolver, QueryOutcome};

/// Maximum number of open TCP connections. Excess connections are closed immediately.
const TCP_CONNECTIONS_MAX: usize = 256;
/// Maximum number of open TCP connections per client address.
const TCP_CONNECTIONS_PER_CLIENT_MAX: usize = 64;
/// Size of the TCP listen backlog.
const TCP_BACKLOG: i32 = 1024;
/// Time after which an idle TCP connection is closed.
const TCP_IDLE: Duration = Duration::from_secs(10);
/// Maximum number of datagrams handled before the task yields to the runtime.
const DATAGRAMS_PER_TURN_MAX: usize = 64;
/// Maximum number of responses sent with one system call. Fewer are sent if no more queries are waiting.
const REPLIES_PER_SEND_MAX: usize = 16;
const DATAGRAM_MAX_BYTES: usize = 4096;

/// The DNS port could not be opened.
#[derive(Debug, thiserror::Error)]
#[error(
    "cannot listen for DNS on {address}; if another resolver uses the port, change ports.dns or addresses.dns"
)]
pub struct DnsError {
    pub address: SocketAddr,
    #[source]
    pub cause: io::Error,
}

/// Address to listen on, with the sockets that the service manager has already opened there (socket activation).
#[derive(Debug)]
pub struct DnsListen {
    /// Address of both the UDP and the TCP socket.
    pub address: SocketAddr,
    pub udp: Option<std::net::UdpSocket>,
    pub tcp: Option<std::net::TcpListener>,
}

impl From<SocketAddr> for DnsListen {
    fn from(address: SocketAddr) -> Self {
        Self {
            address,
            udp: None,
            tcp: None,
        }
    }
}

/// A running DNS server.
pub struct DnsServer {
    local: SocketAddr,
    resolver: Arc<DnsResolver>,
}

impl DnsServer {
    /// Opens the UDP and TCP sockets and answers queries until `stop` is cancelled.
    ///
    /// `seed` initializes the random number generator that shuffles the records in responses.
    pub async fn start(
        at: impl Into<DnsListen>,
        options: DnsOptions,
        deps: DnsDeps,
        seed: u64,
        stop: CancellationToken,
    ) -> Result<Self, DnsError> {
        let DnsListen { address, udp, tcp } = at.into();
        let failed = |cause| DnsError { address, cause };
        let udp = match udp {
            Some(socket) => DnsUdpSocket::from_bound(socket),
            None => DnsUdpSocket::bind(address),
        };
        let udp = udp.map_err(failed)?;
        let local = udp.local_addr().map_err(failed)?;
        let tcp = match tcp {
            Some(socket) => register_tcp_listener(socket),
            None => listen(local),
        };
        let tcp = tcp.map_err(failed)?;
        let recursion = RecursorClient::with_entropy(deps.metrics.clone()).map_err(failed)?;
        let resolver = Arc::new(DnsResolver::new(options, deps, recursion));
        spawn_listeners(udp, tcp, resolver.clone(), seed, stop);
        Ok(Self { local, resolver })
    }

    /// Returns the bound address, including the actual port if port 0 was configured.
    #[must_use]
    pub fn local_addr(&self) -> SocketAddr {
        self.local
    }

    /// Applies new settings to all subsequent queries.
    pub fn reload(&self, options: DnsOptions) {
        self.resolver.reload(options);
    }
}

/// Spawns the UDP and TCP receive loops. This function is not async, so that the loops are compiled with this crate's
/// optimization level rather than the caller's.
fn spawn_listeners(
    udp: DnsUdpSocket,
    tcp: TcpListener,
    resolver: Arc<DnsResolver>,
    seed: u64,
    stop: CancellationToken,
) {
    let rng = SmallRng::seed_from_u64(seed);
    tokio::spawn(serve_udp(udp, resolver.clone(), rng, stop.clone()));
    tokio::spawn(serve_tcp(tcp, resolver, seed.wrapping_add(1), stop));
}

fn listen(address: SocketAddr) -> io::Result<TcpListener> {
    let socket = bind_socket(address, Type::STREAM)?;
    socket.listen(TCP_BACKLOG)?;
    register_tcp_listener(socket.into())
}

fn register_tcp_listener(socket: std::net::TcpListener) -> io::Result<TcpListener> {
    socket.set_nonblocking(true)?;
    TcpListener::from_std(socket)
}

async fn serve_udp(
    socket: DnsUdpSocket,
    resolver: Arc<DnsResolver>,
    mut rng: SmallRng,
    stop: CancellationToken,
) {
    let socket = Arc::new(socket);
    let mut packet = vec![0; DATAGRAM_MAX_BYTES];
    let mut replies = Vec::new();
    loop {
        tokio::select! {
            biased;
            () = stop.cancelled() => return,
            ready = socket.readable() => if ready.is_err() { continue },
        }
        for _ in 0..DATAGRAMS_PER_TURN_MAX {
            let Ok((bytes, from)) = socket.try_receive(&mut packet) else {
                break;
            };
            let via = via_udp(from.address);
            let client = from.address.ip().to_canonical();
            match resolver.answer(&packet[..bytes], via, client, &mut rng) {
                QueryOutcome::Reply(reply) => replies.push((reply, from)),
                QueryOutcome::NoReply => {}
                QueryOutcome::Pending(later) => {
                    let resolver = Arc::clone(&resolver);
                    let socket = Arc::clone(&socket);
                    tokio::spawn(async move {
                        if let Some(reply) = resolver.finish(*later).await {
                            socket.send(&mut vec![(reply, from)]).await;
                        }
                    });
                }
            }
            if replies.len() >= REPLIES_PER_SEND_MAX {
                socket.send(&mut replies).await;
            }
        }
        socket.send(&mut replies).await;
        tokio::task::yield_now().await;
    }
}

fn via_udp(from: SocketAddr) -> DnsTransport {
    DnsTransport::Udp {
        near: is_private(from.ip()),
    }
}

/// Returns `true` if an address is private or local. Internet routers do not forward packets from such addresses.
fn is_private(ip: IpAddr) -> bool {
    match ip.to_canonical() {
        IpAddr::V4(ip) => {
            let [first, second, ..] = ip.octets();
            // Carrier-grade NAT (RFC 6598); some clusters use these addresses internally.
            let is_shared = first == 100 && second & 0xc0 == 64;
            ip.is_loopback()
                || ip.is_private()
                || ip.is_link_local()
                || ip.is_documentation()
                || is_shared
        }
        IpAddr::V6(ip) => ip.is_loopback() || ip.is_unique_local() || ip.is_unicast_link_local(),
    }
}

async fn serve_tcp(
    listener: TcpListener,
    resolver: Arc<DnsResolver>,
    seed: u64,
    stop: CancellationToken,
) {
    let permits = ClientSemaphore::new(TCP_CONNECTIONS_MAX, TCP_CONNECTIONS_PER_CLIENT_MAX);
    let mut number = 0_u64;
    loop {
        let accepted = tokio::select! {
            biased;
            () = stop.cancelled() => return,
            accepted = listener.accept() => accepted,
        };
        let Ok((stream, peer)) = accepted else {
            tokio::time::sleep(Duration::from_millis(50)).await;
            continue;
        };
        let permit = match permits.try_acquire(peer.ip()) {
            Ok(permit) => permit,
            Err(full) => {
                let reason = match full {
                    PermitRefusal::Total => "dns.tcp_connections",
                    PermitRefusal::PerClient => "dns.tcp_connections_of_client",
                };
                // Close the connection at once: resolvers then try another server without waiting for a timeout.
                resolver.refused_connection(reason);
                tracing::debug!(peer.addr = %peer, reason, "connection refused");
                continue;
            }
        };
        number += 1;
        let resolver = resolver.clone();
        let rng = SmallRng::seed_from_u64(seed.wrapping_add(number));
        tokio::spawn(async move {
            let _permit = permit;
            // Ignore errors, which only affect this client's connection.
            let _ = serve_connection(stream, peer.ip().to_canonical(), &resolver, rng).await;
        });
    }
}

/// Serves one TCP connection. Each message is preceded by its length in two bytes (RFC 1035 §4.2.2).
async fn serve_connection(
    mut stream: TcpStream,
    client: IpAddr,
    resolver: &DnsResolver,
    mut rng: SmallRng,
) -> io::Result<()> {
    stream.set_nodelay(true)?;
    let mut packet = Vec::new();
    loop {
        let length = tokio::time::timeout(TCP_IDLE, stream.read_u16()).await??;
        packet.resize(usize::from(length), 0);
        tokio::time::timeout(TCP_IDLE, stream.read_exact(&mut packet)).await??;
        let reply = match resolver.answer(&packet, DnsTransport::Tcp, client, &mut rng) {
            QueryOutcome::Reply(reply) => Some(reply),
            QueryOutcome::NoReply => None,
            QueryOutcome::Pending(later) => resolver.finish(*later).await,
        };
        let Some(reply) = reply else { return Ok(()) };
        let length = u16::try_from(reply.len()).map_err(io::Error::other)?;
        let framed = [&length.to_be_bytes()[..], &reply].concat();
        tokio::time::timeout(TCP_IDLE, stream.write_all(&framed)).await??;
    }
}

#[cfg(test)]
mod tests {
    use super::is_private;

    #[test]
    fn private_addresses_are_recognized() {
        let near = |ip: &str| is_private(ip.parse().unwrap());
        for ip in [
            "127.0.0.5",
            "10.1.2.3",
            "172.17.0.2",
            "192.168.0.9",
            "100.64.0.1",
            "169.254.1.1",
            "::1",
            "fd00::1",
            "fe80::1",
            "::ffff:10.0.0.1",
        ] {
            assert!(near(ip), "{ip}");
        }
        for ip in [
            "8.8.8.8",
            "100.128.0.1",
            "172.32.0.1",
            "2a00::1",
            "::ffff:9.9.9.9",
        ] {
            assert!(!near(ip), "{ip}");
        }
    }
}
