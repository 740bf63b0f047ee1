//! Serves HTTP requests from outside the mesh.
//!
//! Selects an upstream by host, redirects to HTTPS, and responds to requests that match no upstream. Routing within an
//! upstream is done by [`super::request_routing`], as for local applications.

use std::cell::Cell;
use std::net::SocketAddr;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use bytes::BytesMut;

use super::super::gateway::{OutsideClient, unknown_destination};
use super::super::{ProxyShard, client_failure, seconds};
use super::inbound::record_refusal;
use super::outbound::DownstreamClient;
use super::request_routing::CalledUpstream;
use super::{ConnectionReuse, ErrorResponse, ParsedRequest, finish, is_http2, refuse};
use crate::app_socket::AppSocket;
use crate::config::{GatewayPort, HostMismatch, MeshService, OutboundListener, RunningConfig};
use crate::filter::redirect::RedirectAddress;
use crate::filter::redirect::RouteResponse;
use crate::gateway::host_table::normalized_host;
use crate::http::exchange::HttpConnection;
use crate::http::head::MessageRefusal;
use crate::http::http2;
use crate::http::http2::PeerDistance;
use crate::http::protocol_detection::WRONG_PROTOCOL;
use crate::jwt::VerifiedTokens;
use crate::observe::access_log::AccessRecord;
use crate::observe::outcome::ResponseSummary;
use crate::observe::trace::SpanKind;
use crate::relay::{RelayHandle, RelayStream};
use crate::shard::open_connections::OutgoingHandle;
use crate::shard::pools::pinned::{DownstreamKind, PinnedConnections};
use crate::shard::recorder::ShardRecorder;
use crate::shard::recorder::records::{FinishedRequest, OpenSpans};
use crate::task::spawn_boxed;
use crate::tunnel::ShardClock;

/// Timeout for the start of the first request on a connection.
const FIRST_REQUEST_TIMEOUT: Duration = Duration::from_secs(60);
/// Timeout for idle connections. It exceeds the idle timeouts of load balancers, so that they do not send a request
/// just as the gateway closes the connection.
const IDLE_TIMEOUT: Duration = Duration::from_secs(15 * 60);
/// Time that an HTTP/2 client is given to close an idle connection after GOAWAY.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(10);
/// Path prefix of ACME HTTP-01 challenges. These requests are never redirected.
const ACME_CHALLENGE: &str = "/.well-known/acme-challenge/";

/// A gateway and one of its ports.
type ServedPort = (Arc<MeshService>, Arc<GatewayPort>);

/// An HTTP connection from a client outside the mesh.
struct OutsideConnection {
    /// The gateway and port configuration at the time the connection was accepted.
    first: ServedPort,
    client: DownstreamClient,
    peer: SocketAddr,
    /// See [`OutsideClient::server_name`].
    server_name: Box<str>,
    /// Time at which the last HTTP/2 stream ended, in seconds on the shard's clock.
    used: Cell<u32>,
}

impl OutsideConnection {
    /// Records a client failure if the connection's `first` bytes indicate the wrong protocol, or if their absence
    /// indicates a certificate name mismatch.
    fn record_failed_client(&self, recorder: &ShardRecorder, first: &[u8]) {
        let (service, port) = &self.first;
        let name = &self.server_name;
        let cause = match (port.listeners.use_tls, first) {
            (false, _) => client_failure::wrong_protocol(port, self.peer, first),
            (true, []) => port
                .listeners
                .of_connection(name)
                .and_then(|listener| client_failure::wrong_name(&listener.certificates, name)),
            (true, _) => None,
        };
        if let Some(cause) = cause {
            recorder.client_failed(service, port.bind.port(), &cause);
        }
    }
}

impl ProxyShard {
    /// Serves the HTTP/1 or HTTP/2 requests of one connection. `received` contains the bytes already read from the
    /// connection.
    pub(in super::super) async fn serve_outside_requests(
        self: &Rc<Self>,
        service: Arc<MeshService>,
        port: Arc<GatewayPort>,
        client: OutsideClient,
        mut local: AppSocket,
        received: BytesMut,
    ) {
        let relay_handle = RelayHandle::new(self.context.tick.clone());
        let requests = OutgoingHandle::Requests(Rc::downgrade(&relay_handle));
        self.connections
            .watch_gateway_client(&service, port.bind, requests);
        let connection = OutsideConnection {
            client: DownstreamClient {
                pair: unknown_destination(&service),
                address: Some(client.address),
                protocol: "HTTP/1.1",
                gateway: Some(port.bind),
                certificate: client.certificate,
                peer_caller: None,
                container_call: None,
            },
            first: (service, port),
            peer: client.address,
            server_name: client.server_name,
            used: Cell::new(self.context.tick.get()),
        };
        let downstream = HttpConnection::with_input(&mut local, received);
        tokio::select! {
            biased;
            () = self.serve_http1_or_http2(connection, downstream) => return,
            // The port was removed, or the process is shutting down.
            () = relay_handle.stopped() => {}
        }
        if relay_handle.was_aborted() {
            local.abort();
        }
    }

    async fn serve_http1_or_http2(
        self: &Rc<Self>,
        mut connection: OutsideConnection,
        mut downstream: HttpConnection<&mut AppSocket>,
    ) {
        if !is_http2(&mut downstream, FIRST_REQUEST_TIMEOUT).await {
            connection.record_failed_client(&self.recorder, &downstream.input);
            if !downstream.input.is_empty() {
                self.serve_sequentially(&connection, downstream).await;
            }
            return;
        }
        connection.client.protocol = "HTTP/2";
        let connection = Rc::new(connection);
        let open = |between| {
            let shard = self.clone();
            let connection = connection.clone();
            spawn_boxed(async move {
                let downstream = HttpConnection::new(between);
                shard.serve_sequentially(&connection, downstream).await;
                connection.used.set(shard.context.tick.get());
            });
        };
        let (service, port) = &connection.first;

        let departure = async {
            tokio::select! {
                () = self.connections.drain_requested(|config| served(config, &service.id, port.bind).is_some()) => {}
                () = until_idle(&self.context.tick, &connection, IDLE_TIMEOUT) => {}
            }
        };
        tokio::select! {
            () = http2::serve(downstream, port.http.unwrap_or_default(), PeerDistance::Unknown, open, departure) => {}
            () = until_idle(&self.context.tick, &connection, IDLE_TIMEOUT + CLOSE_TIMEOUT) => {}
        }
    }

    /// Serves HTTP/1 requests sequentially on one connection or stream until it closes.
    async fn serve_sequentially<A: RelayStream>(
        &self,
        connection: &OutsideConnection,
        mut downstream: HttpConnection<A>,
    ) {
        let mut last = connection.first.clone();
        let mut request = ParsedRequest::default();
        let mut pins = PinnedConnections::of(&mut downstream, DownstreamKind::Exclusive);
        if let DownstreamKind::Http2 { can_fall_back } = &mut pins.downstream {
            *can_fall_back = last.1.listeners.use_tls;
        }
        loop {
            let http = last.1.http.unwrap_or_default();
            let read = request.read(&mut downstream, http, IDLE_TIMEOUT).await;
            let read = match read {
                Ok(false) => break,
                // Reload the configuration, because it may have changed while the connection was idle.
                Ok(true) => {
                    let bind = last.1.bind;
                    let now = served(&self.context.config(), &last.0.id, bind);
                    // Disable keep-alive if the port was removed or another process is taking over, so that the client
                    // reconnects.
                    request.head.keeps_alive &= now.is_some() && !self.connections.is_draining();
                    last = now.unwrap_or(last);
                    let current = last.1.http.unwrap_or_default();
                    let canonical = if current == http {
                        Ok(())
                    } else {
                        request.normalise(current)
                    };
                    canonical.and_then(|()| check_size(&request, &last.1))
                }
                Err(refusal) => Err(refusal),
            };
            let (service, port) = &last;
            if let Err(refusal) = read {
                let refused = unreadable(refusal);
                record_refusal(&self.recorder, service, &connection.client.pair, &refused);
                refuse(&mut downstream, &refused, None).await;
                break;
            }
            let serving = self.serve_request(
                service,
                port,
                connection,
                &pins,
                &mut downstream,
                &mut request,
            );
            match serving.await {
                ConnectionReuse::Next if request.head.keeps_alive => {}
                ConnectionReuse::Next | ConnectionReuse::End => break,
                ConnectionReuse::Abort => return downstream.abort(),
            }
        }
        finish(&mut downstream).await;
    }

    async fn serve_request<A: RelayStream>(
        &self,
        service: &Arc<MeshService>,
        port: &GatewayPort,
        connection: &OutsideConnection,
        pins: &PinnedConnections,
        downstream: &mut HttpConnection<A>,
        request: &mut ParsedRequest,
    ) -> ConnectionReuse {
        let peer = connection.peer.ip();
        let uses_tls = port.listeners.use_tls;
        let is_tap_id = |value: &[u8]| {
            self.context
                .config()
                .taps
                .iter()
                .any(|tap| tap.is_marked_by(value))
        };
        let address = request.set_forwarded_headers(peer, uses_tls, &port.trusted, is_tap_id);
        pins.set_client(address);
        let behind_proxy;
        let client = if address == peer {
            &connection.client
        } else {
            behind_proxy = DownstreamClient {
                address: Some(SocketAddr::new(address, 0)),
                ..connection.client.clone()
            };
            &behind_proxy
        };
        match choose_upstream(service, port, &connection.server_name, request) {
            Ok(upstream) => {
                let http = upstream.http.or(port.http).unwrap_or_default();
                let upstream = CalledUpstream {
                    service,
                    outbound: upstream,
                    http,
                };
                self.call_request(upstream, client, pins, downstream, request)
                    .await
            }
            Err(refused) => {
                record_unrouted(
                    &self.recorder,
                    service,
                    client,
                    request,
                    &refused,
                    self.context.clock.monotonic(),
                );
                refuse(downstream, &refused, Some(request)).await
            }
        }
    }
}

/// Looks up a gateway port in the current configuration. Returns `None` if the port was removed or no longer uses HTTP.
fn served(config: &RunningConfig, id: &str, bind: SocketAddr) -> Option<ServedPort> {
    let service = config.service(id)?;
    let port = service.gateway_port(bind)?;
    port.http?;
    Some((service.clone(), port.clone()))
}

fn check_size(request: &ParsedRequest, port: &GatewayPort) -> Result<(), MessageRefusal> {
    let length = request.bytes.len();
    request.head.has_room(length)?;
    if length > port.head_bytes_max {
        Err(MessageRefusal {
            status: 431,
            reason: "http.head_too_large",
            detail: "the request headers are larger than MaxRequestHeadersKB of this gateway allows",
        })
    } else {
        Ok(())
    }
}

fn unreadable(refusal: MessageRefusal) -> ErrorResponse {
    let detail = match refusal.reason {
        WRONG_PROTOCOL => "this port expects HTTP",
        _ => refusal.detail,
    };
    ErrorResponse::new(refusal.status, refusal.reason, detail)
}

/// Selects the upstream for a request. Returns `Err` with the response to send if the request is not forwarded.
fn choose_upstream<'a>(
    service: &MeshService,
    port: &'a GatewayPort,
    server_name: &str,
    request: &ParsedRequest,
) -> Result<&'a OutboundListener, ErrorResponse> {
    let authority = request.authority();
    let host = normalized_host(authority);
    let token = request.target().strip_prefix(ACME_CHALLENGE);
    if let Some(answer) = token.and_then(|token| port.acme_answer(&host, token)) {
        return Err(ErrorResponse {
            is_failure: false,
            ..ErrorResponse::new(200, "gateway.acme", answer)
        });
    }
    // Check the forwarded scheme, because a load balancer may have received the request over HTTPS.
    let may_redirect = request.scheme() == "http" && !request.target().starts_with(ACME_CHALLENGE);
    if may_redirect && let Some(https_port) = service.https_port_for(port, &host) {
        if authority.is_empty() {
            return Err(no_route("without a host"));
        }
        let address = RedirectAddress {
            scheme: "https",
            port: https_port,
            ..RedirectAddress::default()
        };
        let location = address.location("http", authority, request.target());
        return Err(ErrorResponse::redirect(308, location));
    }
    match port.listeners.upstream(server_name, &host) {
        Ok(upstream) => Ok(upstream),
        Err(HostMismatch::Unknown) => Err(no_route(&format!("for host {host}"))),
        Err(HostMismatch::OtherListener) => {
            let detail = format!("{host} needs a TLS connection with its own server name");
            Err(ErrorResponse::new(421, "gateway.misdirected", detail))
        }
    }
}

fn no_route(what: &str) -> ErrorResponse {
    let detail = format!("this gateway has no route {what}");
    ErrorResponse::new(404, "gateway.no_route", detail)
}

impl ErrorResponse {
    /// Builds the response for a route that responds directly instead of forwarding. `target` is the path and query
    /// after the route's rewrite.
    pub(super) fn of_route(
        response: &RouteResponse,
        request: &ParsedRequest,
        target: &str,
    ) -> Self {
        match response.redirect() {
            Some((status, address)) => {
                let location = address.location(request.scheme(), request.authority(), target);
                Self::redirect(status, location)
            }
            None if *response == RouteResponse::NoService => Self::new(
                500,
                "gateway.no_service",
                "the rule for this request has no service, or its route is not accepted",
            ),
            None => {
                let path = target.split('?').next().unwrap_or_default();
                no_route(&format!("for {} {path}", request.method()))
            }
        }
    }
}

/// Records a request that matched no upstream.
fn record_unrouted(
    recorder: &ShardRecorder,
    service: &MeshService,
    client: &DownstreamClient,
    request: &ParsedRequest,
    refused: &ErrorResponse,
    now: Duration,
) {
    let pair = &client.pair;
    let took = Duration::ZERO;
    let outcome = request.outcome(refused.end(), ResponseSummary::default(), took);
    let notes = recorder.notes(pair, request);
    let finished = FinishedRequest {
        request,
        changes: &VerifiedTokens::default(),
        spans: OpenSpans::new(
            SpanKind::Server,
            recorder.trace_context(service, request),
            now,
        ),
        route: "",
        notes: &notes,
    };
    recorder.metrics().count_request(pair, outcome, took);
    recorder.write_request(service, pair, Some(finished), took, outcome, |record| {
        AccessRecord {
            protocol: client.protocol,

            detail: &refused.detail,
            remote: client.address.as_ref().map(|address| address as _),
            local: client.gateway.as_ref().map(|port| port as _),
            ..record
        }
    });
}

/// Completes when an HTTP/2 connection has had no open streams for `time`.
async fn until_idle(tick: &ShardClock, connection: &Rc<OutsideConnection>, time: Duration) {
    loop {
        let unused = tick.get().saturating_sub(connection.used.get());
        let is_used = Rc::strong_count(connection) > 1;
        if !is_used && unused >= seconds(time) {
            return;
        }
        let left = if is_used { 0 } else { unused };
        tokio::time::sleep(time.saturating_sub(Duration::from_secs(left.into()))).await;
    }
}
