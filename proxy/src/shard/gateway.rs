//! Accepts connections from outside the mesh on a gateway's ports.
//!
//! Enforces connection limits, reads the PROXY protocol header, terminates TLS with a certificate selected by SNI, and
//! forwards connections of TCP listeners. HTTP is handled by `http::gateway`.
//!
//! Intentions are not checked here. The gateway calls services with its own identity, which their proxies authorize.

use std::io::ErrorKind;
use std::net::SocketAddr;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use bytes::{Buf as _, BytesMut};
use tokio::io::AsyncReadExt as _;
use tokio::net::TcpStream;
use tokio::time::timeout;
use weft_proto::traffic_names::UNKNOWN_DESTINATION;

use super::handshakes::CLOSED_WITHOUT_HELLO;
use super::outbound::ConnectionDestination;
use super::recorder::ConnectionAddresses;
use super::{ProxyShard, RefusalCause, acme_check, client_failure};
use crate::app_socket::AppSocket;
use crate::config::{GatewayPort, MeshService};
use crate::filter::CLIENT_NETWORK;
use crate::gateway::host_table::normalized_host;
use crate::gateway::proxy_protocol;
use crate::http::client_cert::ClientCertificate;
use crate::observe::telemetry::{ServicePair, TrafficDirection};
use crate::tls::handshake;

/// Timeout for reading the PROXY protocol header and completing the TLS handshake.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);

/// A client outside the mesh.
pub(super) struct OutsideClient {
    pub(super) address: SocketAddr,
    /// SNI from the TLS handshake, normalized with [`normalized_host`]. Empty if the client sent no SNI.
    pub(super) server_name: Box<str>,
    pub(super) certificate: Option<Rc<ClientCertificate>>,
}

/// An accepted connection: the client, the connection, and bytes that were read from it but not consumed.
type AcceptedConnection = (OutsideClient, AppSocket, BytesMut);

impl ProxyShard {
    /// Serves one connection to a port of the gateway `service` until the connection closes.
    pub(super) async fn serve_outside_client(
        self: &Rc<Self>,
        service: Arc<MeshService>,
        port: Arc<GatewayPort>,
        stream: TcpStream,
    ) {
        let Some(_permit) = port.connections.try_acquire() else {
            return self.recorder.client_failed(
                &service,
                port.bind.port(),
                &RefusalCause::new("proxy.limit"),
            );
        };
        let accepted = match port.handshakes.try_acquire() {
            Some(_permit) => {
                let accepting = timeout(HANDSHAKE_TIMEOUT, accept(&port, stream));
                let late = |_| Err(RefusalCause::new("tls.handshake_timeout"));
                accepting.await.unwrap_or_else(late)
            }
            None => Err(RefusalCause::new("proxy.handshakes")),
        };
        let (client, local, received) = match accepted {
            Ok(accepted) => accepted,
            Err(cause) => {
                return self
                    .recorder
                    .client_failed(&service, port.bind.port(), &cause);
            }
        };
        let listener = port.listeners.of_connection(&client.server_name);
        let passes_tls = listener.is_some_and(|listener| listener.passes_tls);
        if port.http.is_some() && !passes_tls {
            return self
                .serve_outside_requests(service, port, client, local, received)
                .await;
        }
        let upstream = listener.and_then(|listener| {
            if passes_tls {
                listener.hosts.find(&client.server_name)
            } else {
                listener.first.as_ref()
            }
        });
        let ends = ConnectionAddresses {
            remote: Some(&client.address),
            local: Some(&port.bind),
            upstream: None,
        };
        match upstream {
            Some(upstream) => {
                let split = upstream
                    .routes
                    .first()
                    .and_then(|route| route.share(None, &mut *self.context.rng.borrow_mut()));
                let branch = split.map_or(0, |split| split.branch);
                let pair = upstream.branch_pairs.get(branch).cloned();
                let pair = pair.unwrap_or_else(|| unknown_destination(&service));
                let mut filters = upstream.routes.iter().flat_map(|route| &route.filters);
                if !filters.all(|filters| filters.admits(Some(client.address.ip()))) {
                    local.abort_on_close();
                    let cause = RefusalCause::with(CLIENT_NETWORK, &client.address);
                    self.recorder.reject_gateway_client(&service.name, &cause);
                    return self
                        .recorder
                        .write_refusal(&service, &pair, &cause, false, ends);
                }
                let local = local.replay(received);
                let to = ConnectionDestination {
                    outbound: upstream,
                    branch,
                    pair: &pair,
                };
                self.forward_connection(&service, to, ends, local, None)
                    .await;
            }
            None => {
                local.abort_on_close();
                let cause = RefusalCause::new("gateway.no_route");
                self.recorder
                    .refused(&service, &unknown_destination(&service), &cause, ends);
            }
        }
    }
}

/// Returns the metric labels for traffic that matches no destination service.
pub(super) fn unknown_destination(service: &MeshService) -> ServicePair {
    ServicePair {
        direction: TrafficDirection::Outbound,
        source: service.name.clone(),
        destination: UNKNOWN_DESTINATION.into(),
        instance: service.id.clone(),
    }
}

async fn accept(
    port: &GatewayPort,
    mut stream: TcpStream,
) -> Result<AcceptedConnection, RefusalCause> {
    let closed = |error: std::io::Error| match error.kind() {
        ErrorKind::UnexpectedEof | ErrorKind::ConnectionReset => {
            RefusalCause::new(CLOSED_WITHOUT_HELLO)
        }
        _ => RefusalCause::of_tls(&error),
    };
    let peer = stream.peer_addr().map_err(closed)?;
    let mut address = canonical(peer);
    let mut received = BytesMut::new();
    if port.has_proxy_protocol && port.trusted.contains(address.ip()) {
        let stated = read_proxy_header(&mut stream, &mut received).await?;
        address = stated.map_or(address, canonical);
    }
    if !port.listeners.use_tls {
        let client = OutsideClient {
            address,
            server_name: Box::default(),
            certificate: None,
        };
        return Ok((client, AppSocket::Tcp(stream), received));
    }
    let name = handshake::inspect_client_hello(&mut stream, &mut received, |hello| {
        let name = hello.server_name().map(normalized_host);
        let name = name.map(|name| Box::from(&*name)).unwrap_or_default();
        (name, acme_check::is_check(hello))
    });
    let (server_name, is_check): (Box<str>, bool) = name.await.map_err(|error| {
        client_failure::wrong_protocol(port, address, &received).unwrap_or_else(|| closed(error))
    })?;
    let listener = port.listeners.of_connection(&server_name);
    // Pass ACME challenges through as well, because the application manages the certificate.
    if listener.is_some_and(|listener| listener.passes_tls) {
        return Ok((
            OutsideClient {
                address,
                server_name,
                certificate: None,
            },
            stream.into(),
            received,
        ));
    }
    if is_check {
        acme_check::answer(port, &server_name, stream, received).await;
        // An ACME challenge is not a client connection, so use the reason that is not counted or logged.
        return Err(RefusalCause::new(CLOSED_WITHOUT_HELLO));
    }
    let tls = listener.and_then(|listener| Some((listener.tls.clone()?, &listener.certificates)));
    let (tls, certificates) = tls.ok_or(RefusalCause::new("gateway.tls"))?;
    let stream = handshake::accept_public(tls, stream, received).await;
    let (stream, certificate) = stream
        .map_err(|error| client_failure::failed_handshake(&error, certificates, &server_name))?;
    let client = OutsideClient {
        address,
        server_name,
        certificate: certificate.map(|der| Rc::new(ClientCertificate::new(&der))),
    };
    Ok((client, stream.into(), BytesMut::new()))
}

/// Reads the PROXY protocol header and returns the client address, or `None` if the header contains no address.
async fn read_proxy_header(
    stream: &mut TcpStream,
    received: &mut BytesMut,
) -> Result<Option<SocketAddr>, RefusalCause> {
    loop {
        let parsed = proxy_protocol::parse(received);
        let parsed = parsed.map_err(|why| RefusalCause::with("gateway.proxy_protocol", &why))?;
        if let Some(header) = parsed {
            received.advance(header.length);
            return Ok(header.client);
        }
        match stream.read_buf(received).await {
            Ok(1..) => {}
            Ok(0) | Err(_) => return Err(RefusalCause::new(CLOSED_WITHOUT_HELLO)),
        }
    }
}

/// Converts an IPv4-mapped IPv6 address to plain IPv4.
fn canonical(address: SocketAddr) -> SocketAddr {
    SocketAddr::new(address.ip().to_canonical(), address.port())
}
