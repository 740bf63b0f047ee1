//! Connections from a terminating gateway to external service instances, and from a mesh gateway to its endpoints.
//!
//! Selects an instance, originates TLS if configured, and tries another instance if the first is unreachable. `inbound`
//! has already authorized the caller.

use std::io::{self, ErrorKind};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use socket2::{SockRef, TcpKeepalive};
use tokio::net::TcpStream;
use tokio::time::timeout;
use weft_capture::NetworkNamespace;

use super::EndpointConnector;
use crate::app_socket::AppSocket;
use crate::balance::{ActiveConnection, Endpoint, EndpointFailure, EndpointKey};
use crate::config::{ExternalService, TcpOrUnixAddress};
use crate::shard::RefusalCause;
use crate::shard::pools::tunnels::TunnelKey;
use crate::tls::handshake::{self, AuthenticatedStream};
use crate::tls::{OutsideTlsStream, TLS_FAILED};

/// Maximum number of instances tried for one connection.
const TRIES: usize = 3;
/// Idle time before the first TCP keepalive probe. NAT gateways and firewalls drop idle connections after a few
/// minutes.
const KEEPALIVE_TIME: Duration = Duration::from_secs(60);
/// Reason id: no instance of the service is reachable. The caller then tries another gateway.
const UNREACHABLE: &str = "proxy.no_application";

/// A new connection to an instance.
pub(in crate::shard) struct ExternalConnection {
    pub(in crate::shard) socket: AppSocket,
    pub(in crate::shard) instance: SocketAddr,
    /// Guard that counts this connection towards the instance's load until dropped.
    pub(in crate::shard) active: ActiveConnection,
}

impl EndpointConnector {
    /// Connects to `first`, falling back to other instances of the service. `limit` is the timeout per attempt,
    /// including the TLS handshake.
    pub(in crate::shard) async fn dial_external(
        &self,
        name: &Arc<str>,
        external: &ExternalService,
        first: Option<Endpoint>,
        limit: Duration,
    ) -> Result<ExternalConnection, RefusalCause> {
        let mut tried: Vec<EndpointKey> = Vec::new();
        let mut next = first;
        let mut last = None;
        let pods = self.context.config().gateway_pods.clone();
        let network = pods.find(&external.gateway).map(|(_, network)| &**network);
        for _ in 0..TRIES {
            let picked = next.take();
            let picked = picked.or_else(|| self.picker.pick_instance(name, external, &tried, None));
            let Some(instance) = picked else { break };
            let address = instance.address;
            tried.push(instance.key());
            let active = instance.state.begin();
            let began = self.context.clock.monotonic();
            let connecting = timeout(limit, connect(external, network, address));
            let late = |_| Err(io::Error::from(ErrorKind::TimedOut));
            let result = connecting.await.unwrap_or_else(late);
            let now = self.context.clock.monotonic();
            match result {
                Ok(socket) => {
                    let took = now.saturating_sub(began);
                    instance.state.record_connection(took, now);
                    return Ok(ExternalConnection {
                        socket,
                        instance: address,
                        active,
                    });
                }
                Err(error) => {
                    // If there is no route for this address family (e.g. IPv6), skip all other addresses of the same
                    // family.
                    if is_without_route(&error) {
                        let all = external.balancer.endpoints().iter().map(|one| one.address);
                        let same = all.filter(|other| other.is_ipv4() == address.is_ipv4());
                        tried.extend(same.map(EndpointKey::from));
                    }
                    let is_ejected = {
                        let balancer = &external.balancer;
                        let mut rng = self.context.rng.borrow_mut();
                        let failure = EndpointFailure::Gateway;
                        balancer.record_failure(&instance, failure, now, &mut *rng)
                    };
                    if is_ejected {
                        self.picker
                            .note_ejection(name, &instance, "proxy.no_application");
                    }
                    last = Some(cause(external, address, &error));
                }
            }
        }
        Err(last.unwrap_or_else(|| {
            let detail = format!("no instance of {name} is known to its terminating gateway");
            RefusalCause::with(UNREACHABLE, &detail)
        }))
    }
}

/// Returns the pool key for TLS connections to an instance. Only requests to the same service may share these
/// connections.
pub(in crate::shard) fn tls_key(
    external: &ExternalService,
    instance: SocketAddr,
) -> Option<TunnelKey> {
    let tls = external.tls.as_ref()?;
    Some(TunnelKey {
        is_plaintext: false,
        client: tls.client.clone(),
        endpoint: instance.into(),
        port: None,
    })
}

/// Connects to an instance. `network` is the namespace of the gateway's pod, if it has one.
async fn connect(
    external: &ExternalService,
    network: Option<&NetworkNamespace>,
    address: SocketAddr,
) -> io::Result<AppSocket> {
    let stream = match network {
        Some(network) => Box::pin(network.connect(address)).await?,
        None => TcpStream::connect(address).await?,
    };
    SockRef::from(&stream).set_tcp_keepalive(&TcpKeepalive::new().with_time(KEEPALIVE_TIME))?;
    let Some(tls) = &external.tls else {
        return Ok(stream.into());
    };
    let _ = stream.set_nodelay(true);
    let hostname = external.hostnames.get(&address).map(|name| &**name);
    let name = tls.name_of(hostname, address);
    match handshake::connect(tls.client.clone(), name, stream).await? {
        AuthenticatedStream::Plain(stream) => Ok(OutsideTlsStream::Rustls(stream).into()),
        // This should not happen, because the handshake does not offer the tunnel protocol.
        AuthenticatedStream::Tunnel(..) => Err(ErrorKind::InvalidData.into()),
    }
}

fn is_without_route(error: &io::Error) -> bool {
    matches!(
        error.kind(),
        ErrorKind::NetworkUnreachable | ErrorKind::AddrNotAvailable
    )
}

fn cause(external: &ExternalService, address: SocketAddr, error: &io::Error) -> RefusalCause {
    let place = match external.hostnames.get(&address) {
        Some(name) => format!("{name} ({address})"),
        None => address.to_string(),
    };
    let inner = error.get_ref();
    let tls = inner.and_then(|inner| inner.downcast_ref::<rustls::Error>());
    match tls {
        Some(tls) => RefusalCause::with(TLS_FAILED, &format_args!("{place}: {tls}")),
        None => {
            let at = TcpOrUnixAddress::Tcp(address);
            let mut cause = RefusalCause::unreachable(UNREACHABLE, &at, error);
            if external.hostnames.contains_key(&address) {
                cause.detail = format!("{place}: {error}");
            }
            cause
        }
    }
}
