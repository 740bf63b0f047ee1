//! Opens HTTP connections to a service's application or to an external instance.

use std::fmt::Display;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use http::uri::Scheme;
use tokio::time::timeout;

use super::HttpTransport;
use super::inbound::dropped;
use super::inbound_admission::InboundCall;
use super::login::{ForwardedLogin, RequestPins};
use super::resend::{ConnectionAttempts, ExchangeVerdict, FailedExchange};
use super::{ErrorReasons, ErrorResponse, ExchangeFailure, ParsedRequest, REASON};
use crate::app_socket::AppSocket;
use crate::balance::ActiveConnection;
use crate::config::{ExternalService, InboundListener, MeshService, TcpOrUnixAddress};
use crate::filter::retry::AttemptFailure;
use crate::http::exchange::{
    ExchangeOutcome, HttpConnection, MessageTransfer, ReceivedResponse, ResponseTimeouts, exchange,
};
use crate::http::forward::{self, HeaderOverrides};
use crate::http::http2;
use crate::http::http2::{Http2Connection, PeerDistance};
use crate::http::parsed_heads::ForwardedResponse;
use crate::http::route::hash_request;
use crate::relay::RelayStream;
use crate::shard::RefusalCause;
use crate::shard::connector::EndpointConnector;
use crate::shard::connector::external::tls_key;
use crate::shard::inbound::dial_from;
use crate::shard::pools::pinned::{PinKey, PinQuota, PinnedConnections};
use crate::shard::pools::tunnels::TunnelKey;
use crate::shard::pools::{ConnectionPools, PoolKey, PooledConnection};

/// The external instance selected for a request.
pub(super) struct CalledInstance {
    pub(super) address: TcpOrUnixAddress,
    /// Rewritten host for the request, or `None` to keep the caller's host.
    host: Option<Arc<str>>,
    /// Pool key for TLS connections, or `None` if the instance is called without TLS.
    key: Option<TunnelKey>,
    /// Address of the gateway's pod, if it has one. Connections must not be shared between pods, because they end with
    /// the pod that opened them.
    source: Option<IpAddr>,
    _active: ActiveConnection,
}

impl CalledInstance {
    fn new(
        external: &ExternalService,
        source: Option<IpAddr>,
        at: SocketAddr,
        active: ActiveConnection,
    ) -> Self {
        Self {
            address: TcpOrUnixAddress::Tcp(at),
            host: external.host(at),
            key: tls_key(external, at),
            source,
            _active: active,
        }
    }

    pub(super) fn host(&self) -> Option<&str> {
        self.host.as_deref()
    }

    /// Returns the connection pool key. TLS connections are authenticated for one service, so only requests to that
    /// service share them.
    pub(super) fn pool_key(&self) -> PoolKey<'_> {
        let plaintext = PoolKey::of_application(&self.address, self.source);
        self.key.as_ref().map_or(plaintext, PoolKey::Upstream)
    }
}

impl EndpointConnector {
    /// Returns a connection to the application at `address`, or to one of the instances if the service is external.
    pub(super) async fn connect_application(
        &self,
        call: &InboundCall<'_>,
        inbound: &InboundListener,
        address: &TcpOrUnixAddress,
        request: &ParsedRequest,
        pins: RequestPins<'_>,
        needs_new: bool,
    ) -> Result<(PooledConnection, Option<CalledInstance>), RefusalCause> {
        let limit = inbound.connect_timeout;
        let uses_http2 = inbound.http.is_some_and(|http| http.uses_http2);
        let Some(external) = &inbound.external else {
            if let Some(pinned) = pins.take(Some(address)) {
                return Ok((pinned, None));
            }
            let uses_http2 = match address {
                TcpOrUnixAddress::Tcp(at) => call
                    .service
                    .protocol_at(at.port())
                    .uses_http2(uses_http2)
                    .unwrap_or(uses_http2),
                TcpOrUnixAddress::Unix(..) => uses_http2,
            };
            // A request that is not idempotent cannot be sent again if it crosses the application's close of an idle
            // connection. Its caller may never have reused a connection without the proxy.
            let key = PoolKey::of_application(address, call.caller.source_in_pod());
            let needs_new = needs_new
                || !uses_http2 && !request.is_idempotent() && self.pools.may_close_idle(key);
            return Ok((
                connect_local(
                    &self.pools,
                    Some(call.service),
                    call.caller.source_in_pod(),
                    address,
                    limit,
                    uses_http2,
                    needs_new,
                )
                .await?,
                None,
            ));
        };
        let source = self
            .context
            .config()
            .gateway_pods
            .address_of(&external.gateway);
        if let Some((pinned, instance)) = pinned_instance(pins, external, source) {
            return Ok((pinned, Some(instance)));
        }
        let name = &call.service.name;
        let hash = request.with_view(|seen| {
            let source = call.caller.address.map(|address| address.ip());
            let rng = &mut *self.context.rng.borrow_mut();
            hash_request(&external.hash, seen, source, &mut Vec::new(), rng)
        });
        let first = self.picker.pick_instance(name, external, &[], hash);
        if let Some(first) = &first {
            let instance =
                CalledInstance::new(external, source, first.address, first.state.begin());
            if let Some(open) = self
                .pools
                .take(instance.pool_key(), needs_new, uses_http2)
                .await
            {
                return Ok((open, Some(instance)));
            }
        }
        // Handshakes are rare, so box the future to keep it out of every request's task.
        let connected = Box::pin(self.dial_external(name, external, first, limit)).await?;
        let instance = CalledInstance::new(external, source, connected.instance, connected.active);
        let open = if uses_http2 {
            start_http2(
                &self.pools,
                connected.socket,
                &instance.address,
                instance.pool_key(),
                limit,
            )
            .await?
        } else {
            HttpTransport::local(connected.socket).into()
        };
        Ok((open, Some(instance)))
    }
}

/// Returns the connection pinned by the client's login, if its instance and TLS settings still match the service's
/// configuration.
fn pinned_instance(
    pins: RequestPins<'_>,
    external: &ExternalService,
    source: Option<IpAddr>,
) -> Option<(PooledConnection, CalledInstance)> {
    let instance_of = |key: &PinKey| match key.application {
        Some(TcpOrUnixAddress::Tcp(at)) if key.tls == tls_key(external, at) => {
            external.balancer.find(&at.into())
        }
        _ => None,
    };
    let pinned = pins.take_if(|key| instance_of(key).is_some())?;
    let found = instance_of(&pinned.pin.as_ref()?.key)?;
    let instance = CalledInstance::new(external, source, found.address, found.state.begin());
    Some((pinned, instance))
}

/// A plaintext HTTP port on this machine.
pub(super) struct LocalPort {
    pub(super) address: SocketAddr,
    pub(super) uses_http2: bool,
    /// Timeout for connecting, and separately for the start of the response.
    pub(super) timeout: Duration,
}

/// Forwards a request to a local port other than the application's main port, and writes the response to `downstream`.
pub(super) async fn forward_to_port<A: RelayStream>(
    pools: &ConnectionPools,
    port: LocalPort,
    request: &ParsedRequest,
    is_repeatable: bool,
    pins: &PinnedConnections,
    downstream: &mut HttpConnection<A>,
    flow: &mut MessageTransfer,
) -> Result<ExchangeOutcome, ExchangeFailure> {
    let name = port.address.to_string();
    let address = TcpOrUnixAddress::Tcp(port.address);
    let summary = request.summary();
    let timeouts = ResponseTimeouts {
        beginning: port.timeout,
        ..ResponseTimeouts::default()
    };

    let mut attempts = ConnectionAttempts::default();
    // Strip the caller identity header, because the application trusts it.
    let headers = HeaderOverrides {
        removed: dropped(None),
        ..HeaderOverrides::default()
    };
    let head = || forward::request(&request.head, &request.bytes, request.target(), headers);
    let not_pinned = |refused: Box<ErrorResponse>| {
        let failure = refused.pin_failure();
        ExchangeFailure::Refused(*refused, failure)
    };
    let login = ForwardedLogin::of(request, [], head);
    let pins = RequestPins::new(pins, None)
        .with_login(login)
        .map_err(not_pinned)?;
    let pool = PoolKey::Application(&address);
    let quota = PinQuota {
        proxy: "",
        destination: &name,
        max: u32::MAX,
    };
    loop {
        let open = match pins.take(Some(&address)) {
            Some(pinned) => pinned,
            None => connect_local(
                pools,
                None,
                None,
                &address,
                port.timeout,
                port.uses_http2,
                attempts.needs_new,
            )
            .await
            .map_err(|cause| {
                ExchangeFailure::Refused(
                    ErrorResponse::new(503, cause.reason, cause.detail),
                    AttemptFailure::Connect,
                )
            })?,
        };
        let mut open = pins
            .pin(pools, pool, open, Some(&address), quota)
            .map_err(not_pinned)?;
        flow.prepare_for(&open, request);
        flow.restart(head());
        flow.keep(true);
        let forward_response = |response: ReceivedResponse<'_>, out: &mut ForwardedResponse| {
            let headers = HeaderOverrides {
                removed: &[REASON],
                ..HeaderOverrides::default()
            };
            http2::forwarded_response(
                response.on(request.head.keeps_alive),
                summary.chunks,
                headers,
                out,
            );
            true
        };
        let error = match exchange(
            downstream,
            &mut open.connection,
            flow,
            summary,
            timeouts,
            forward_response,
        )
        .await
        {
            Ok(done) => {
                if done.upstream_reusable && !done.upgraded {
                    pools.keep_after_response(pool, open, &done, None);
                }
                return Ok(done);
            }
            Err(error) => error,
        };
        if !matches!(
            attempts.classify(FailedExchange::of(&error, &open, flow, is_repeatable)),
            ExchangeVerdict::Resend
        ) {
            return Err(ErrorReasons::APPLICATION.evaluate(error, &name));
        }
    }
}

async fn connect_local(
    pools: &ConnectionPools,
    service: Option<&MeshService>,
    source: Option<IpAddr>,
    address: &TcpOrUnixAddress,
    limit: Duration,
    uses_http2: bool,
    needs_new: bool,
) -> Result<PooledConnection, RefusalCause> {
    let key = PoolKey::of_application(address, source);
    if let Some(open) = pools.take(key, needs_new, uses_http2).await {
        return Ok(open);
    }
    let socket = dial_from(source, service, address, limit).await?;
    if uses_http2 {
        start_http2(pools, socket, address, key, limit).await
    } else {
        Ok(HttpTransport::local(socket).into())
    }
}

pub(super) async fn start_http2(
    pools: &ConnectionPools,
    socket: AppSocket,
    address: &TcpOrUnixAddress,
    key: PoolKey<'_>,
    limit: Duration,
) -> Result<PooledConnection, RefusalCause> {
    let failed =
        |why: &dyn Display| RefusalCause::unreachable("proxy.no_application", address, why);
    let distance = match socket.peer() {
        Some(peer) if !peer.ip().is_loopback() => PeerDistance::Unknown,
        _ => PeerDistance::ThisMachine,
    };
    let scheme = if socket.is_tls() {
        Scheme::HTTPS
    } else {
        Scheme::HTTP
    };
    let handshake = timeout(limit, Box::pin(Http2Connection::new(socket, distance))).await;
    let open = handshake
        .map_err(|_| failed(&"no HTTP/2 handshake in time"))?
        .map_err(|cause| failed(&cause))?;
    Ok(pools.share_http2(key, open.with_scheme(scheme)))
}
