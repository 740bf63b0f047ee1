//! Serves plaintext requests for an application's exposed paths.
//!
//! Only the exposed paths are reachable. Intentions do not apply, because the clients have no identity.

use std::net::SocketAddr;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use bytes::BytesMut;

use super::super::ProxyShard;
use super::application::{LocalPort, forward_to_port};
use super::{
    ConnectionReuse, ErrorResponse, ExchangeFailure, ParsedRequest, finish, is_http2, refuse,
    split_query,
};
use crate::app_socket::AppSocket;
use crate::config::{ConcurrencyLimit, HttpSettings, RunningConfig};
use crate::filter::retry::AttemptFailure;
use crate::http::exchange::{HttpConnection, MessageTransfer};
use crate::http::http2;
use crate::http::http2::PeerDistance;
use crate::observe::outcome::RequestEnd;
use crate::observe::telemetry::{ServicePair, TrafficDirection};
use crate::relay::RelayStream;
use crate::shard::pools::pinned::{DownstreamKind, PinnedConnections};
use crate::task::spawn_boxed;

/// Timeout for idle connections. It is longer than the usual Prometheus scrape interval.
const IDLE_TIMEOUT: Duration = Duration::from_secs(90);
/// Timeout for the start of the response.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(15);
/// An HTTP/2 connection starts a graceful shutdown after this time, and is closed after twice this time.
const HTTP2_LIFETIME: Duration = Duration::from_mins(5);
/// Source label used in metrics.
const SOURCE: &str = "(exposed)";

thread_local! {
    /// Per-shard limit on connections to exposed paths, which are unauthenticated.
    static CONNECTIONS: ConcurrencyLimit = ConcurrencyLimit::new(1_024);
}

/// A port on which a proxy serves exposed paths.
#[derive(Clone)]
pub(in super::super) struct ExposedPort {
    /// Id of the proxy's registration.
    pub(in super::super) proxy: Arc<str>,
    pub(in super::super) bind: SocketAddr,
}

/// Serves one connection until it closes.
pub(in super::super) async fn serve_exposed_paths(
    shard: Rc<ProxyShard>,
    port: ExposedPort,
    mut socket: AppSocket,
) {
    let Some(_permit) = CONNECTIONS.with(ConcurrencyLimit::try_acquire) else {
        return;
    };
    let mut downstream = HttpConnection::new(&mut socket);
    if !is_http2(&mut downstream, IDLE_TIMEOUT).await {
        return serve_sequentially(&shard, &port, downstream).await;
    }
    let open = |stream| {
        let shard = shard.clone();
        let port = port.clone();
        spawn_boxed(
            async move { serve_sequentially(&shard, &port, HttpConnection::new(stream)).await },
        );
    };
    let is_needed = |config: &RunningConfig| config.service(&port.proxy).is_some();
    let departure = async {
        let _ = tokio::time::timeout(HTTP2_LIFETIME, shard.connections.drain_requested(is_needed))
            .await;
    };
    let _ = tokio::time::timeout(
        2 * HTTP2_LIFETIME,
        http2::serve(
            downstream,
            HttpSettings::default(),
            PeerDistance::Unknown,
            open,
            departure,
        ),
    )
    .await;
}

async fn serve_sequentially<A: RelayStream>(
    shard: &ProxyShard,
    port: &ExposedPort,
    mut downstream: HttpConnection<A>,
) {
    let mut request = ParsedRequest::default();
    let pins = PinnedConnections::of(&mut downstream, DownstreamKind::Exclusive);
    loop {
        let after = match request
            .read(&mut downstream, HttpSettings::default(), IDLE_TIMEOUT)
            .await
        {
            Ok(false) => break,
            Ok(true) => {
                request.head.keeps_alive &= !shard.connections.is_draining();
                // Disable upgrades, because an upgraded connection could request any path.
                request.head.upgrades = false;
                serve_request(shard, port, &mut downstream, &request, &pins).await
            }
            Err(refusal) => refuse(&mut downstream, &refusal.into(), None).await,
        };
        match after {
            ConnectionReuse::Next if request.head.keeps_alive => {}
            ConnectionReuse::Next | ConnectionReuse::End => break,
            ConnectionReuse::Abort => return downstream.abort(),
        }
    }
    finish(&mut downstream).await;
}

async fn serve_request<A: RelayStream>(
    shard: &ProxyShard,
    port: &ExposedPort,
    downstream: &mut HttpConnection<A>,
    request: &ParsedRequest,
    pins: &PinnedConnections,
) -> ConnectionReuse {
    let Some(service) = shard.context.config().service(&port.proxy).cloned() else {
        return ConnectionReuse::Abort;
    };
    let _in_flight = shard.connections.count_request();
    let began = shard.context.clock.monotonic();
    let pair = ServicePair {
        direction: TrafficDirection::Inbound,
        source: SOURCE.into(),
        destination: service.name.clone(),
        instance: port.proxy.clone(),
    };
    let mut flow = MessageTransfer::new(BytesMut::new(), request.head.length);
    flow.counter = shard.recorder.byte_counter(&pair);
    let (path, _) = split_query(request.target());
    let result = match service
        .exposed
        .iter()
        .find(|one| one.bind == port.bind && one.path == path)
    {
        Some(exposed) => {
            let to = LocalPort {
                address: exposed.application,
                uses_http2: exposed.uses_http2,
                timeout: RESPONSE_TIMEOUT,
            };
            forward_to_port(
                &shard.connector.pools,
                to,
                request,
                request.is_idempotent(),
                pins,
                downstream,
                &mut flow,
            )
            .await
        }
        None => Err(ExchangeFailure::Refused(
            ErrorResponse::new(404, "proxy.not_exposed", "this path is not exposed"),
            AttemptFailure::BadRequest,
        )),
    };
    let end = match &result {
        Ok(_) => RequestEnd::Responded,
        Err(ExchangeFailure::Refused(refused, _)) => refused.end(),
        Err(ExchangeFailure::ResponseTruncated) => RequestEnd::Truncated,
        Err(ExchangeFailure::ClientClosed) => RequestEnd::ClientClosed,
    };
    let took = shard.context.clock.monotonic().saturating_sub(began);
    shard
        .recorder
        .metrics()
        .count_request(&pair, request.outcome(end, flow.response, took), took);
    match result {
        Ok(done) if done.downstream_reusable => ConnectionReuse::Next,
        Ok(_) => ConnectionReuse::End,
        Err(ExchangeFailure::Refused(refused, AttemptFailure::BadRequest)) => {
            refuse(downstream, &refused, Some(request)).await
        }
        Err(ExchangeFailure::Refused(refused, _)) => {
            refuse(downstream, &refused.for_outside_client(), Some(request)).await
        }
        Err(_) => ConnectionReuse::Abort,
    }
}
