//! Detects connection-based logins (such as NTLM), which need a pinned connection, and rejects the request if a hop
//! cannot pin (ADR 62).
//!
//! Detection uses the forwarded request head, because routes and authorization services can add and remove headers.

use bytes::BytesMut;

use super::{ErrorResponse, HttpTransport, ParsedRequest};
use crate::config::TcpOrUnixAddress;
use crate::filter::retry::AttemptFailure;
use crate::http::connection_login::{
    CREDENTIAL_HEADERS, LOGIN_NEEDS_TCP, is_credential_header, is_login, logins_in, refusal_detail,
};
use crate::http::exchange::{HttpConnection, MessageTransfer};
use crate::relay::RelayStream;
use crate::shard::pools::pinned::{DownstreamKind, PinKey, PinQuota, PinnedConnections};
use crate::shard::pools::tunnels::TunnelKey;
use crate::shard::pools::{ConnectionPools, PoolKey, PooledConnection};

/// The origin of the login in a forwarded request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ForwardedLogin {
    None,
    /// The client sent the login. The client's later requests use the same connection.
    OfClient,
    /// A route or authorization service added the login. It is valid for this request only, so the connection is closed
    /// afterwards.
    OfProxy,
}

/// The pinned connections available to a single request attempt.
#[derive(Clone, Copy)]
pub(super) struct RequestPins<'a> {
    pinned: &'a PinnedConnections,
    /// See [`PinKey::endpoint`].
    endpoint: Option<&'a TunnelKey>,
    login: ForwardedLogin,
}

impl ForwardedLogin {
    /// Determines the origin of any login in the forwarded request.
    ///
    /// `added` lists the headers that the proxy adds to `request`; their values may contain variables. `forwarded`
    /// builds the forwarded head, and is only called if a login may be present.
    pub(super) fn of<'a>(
        request: &ParsedRequest,
        added: impl IntoIterator<Item = &'a (String, String)>,
        forwarded: impl FnOnce() -> BytesMut,
    ) -> Self {
        let was_sent = |is_wanted: &dyn Fn(&[u8]) -> bool| {
            CREDENTIAL_HEADERS
                .iter()
                .any(|name| request.find_value(name, is_wanted).is_some())
        };
        let may_add = |(name, value): &(String, String)| {
            is_credential_header(name.as_bytes())
                && (is_login(value.as_bytes()) || value.contains('%'))
        };
        if !was_sent(&is_login) && !added.into_iter().any(may_add) {
            return Self::None;
        }
        let mut found = Self::None;
        for login in logins_in(&forwarded()) {
            if !was_sent(&|value| value == login) {
                return Self::OfProxy;
            }
            found = Self::OfClient;
        }
        found
    }
}

impl PinnedConnections {
    /// Creates the pinned connection set for `downstream`. `kind` is ignored if `downstream` is an HTTP/2 stream.
    pub(super) fn of<A: RelayStream>(
        downstream: &mut HttpConnection<A>,
        kind: DownstreamKind,
    ) -> Self {
        Self::new(match downstream.io.parsed_heads() {
            None => kind,
            Some(_) => DownstreamKind::Http2 {
                can_fall_back: false,
            },
        })
    }

    /// Creates the pinned connection set for a request that the proxy originates, such as a mirrored request.
    pub(super) const fn for_own_request() -> Self {
        Self::new(DownstreamKind::Exclusive)
    }
}

impl<'a> RequestPins<'a> {
    pub(super) const fn new(
        pinned: &'a PinnedConnections,
        endpoint: Option<&'a TunnelKey>,
    ) -> Self {
        Self {
            pinned,
            endpoint,
            login: ForwardedLogin::None,
        }
    }

    /// Sets the origin of the forwarded request's login. Fails if the login cannot be pinned to the downstream
    /// connection.
    pub(super) fn with_login(self, login: ForwardedLogin) -> Result<Self, Box<ErrorResponse>> {
        let login = match (self.login, login) {
            // In a same-node call, the inbound side sees a login added by the outbound side as the client's. Keep the
            // original origin.
            (ForwardedLogin::OfProxy, ForwardedLogin::OfClient) => ForwardedLogin::OfProxy,
            _ => login,
        };
        match (login, self.pinned.downstream) {
            (ForwardedLogin::OfClient, DownstreamKind::SharedByProxy) => Err(needs_tcp(
                "the caller's proxy may share this connection between clients, as Envoy and weft before 0.3.0 do",
            )),
            (ForwardedLogin::OfClient, DownstreamKind::Http2 { .. }) => {
                Err(needs_tcp("the client uses HTTP/2 instead of HTTP/1.1"))
            }
            _ => Ok(Self { login, ..self }),
        }
    }

    /// Returns `true` if the request uses an already pinned connection, in which case a retry would lose the login.
    pub(super) fn is_logged_in(self) -> bool {
        self.login != ForwardedLogin::OfProxy
            && self
                .endpoint
                .is_some_and(|key| self.pinned.has_endpoint(key))
    }

    /// Takes the connection pinned to `application`, or to the endpoint itself if `application` is `None`.
    pub(super) fn take(self, application: Option<&TcpOrUnixAddress>) -> Option<PooledConnection> {
        self.take_if(|key| key.application.as_ref() == application && key.tls.is_none())
    }

    pub(super) fn take_if(self, is_wanted: impl Fn(&PinKey) -> bool) -> Option<PooledConnection> {
        // Do not use the pinned connection, because the proxy's login would replace the client's login.
        if self.login == ForwardedLogin::OfProxy {
            return None;
        }
        self.pinned
            .take(|key| key.endpoint.as_ref() == self.endpoint && is_wanted(key))
    }

    /// Pins the connection if the request contains a login. If pinning fails, the connection is returned to `pool`. See
    /// [`Self::take`] for the meaning of `application`.
    pub(super) fn pin(
        self,
        pools: &ConnectionPools,
        pool: PoolKey<'_>,
        mut open: PooledConnection,
        application: Option<&TcpOrUnixAddress>,
        quota: PinQuota<'_>,
    ) -> Result<PooledConnection, Box<ErrorResponse>> {
        if self.login == ForwardedLogin::None || open.pin.is_some() {
            return Ok(open);
        }
        if let Some(pin_blocker) = pin_blocker(&open.connection.io) {
            // A new HTTP/2 connection is already in the pool, so do not add it again.
            if open.was_idle || !matches!(open.connection.io, HttpTransport::Http2(_)) {
                pools.keep(pool, open);
            }
            return Err(needs_tcp(pin_blocker));
        }
        let key = PinKey {
            endpoint: self.endpoint.cloned(),
            application: application.cloned(),
            tls: match pool {
                PoolKey::Upstream(tls) if application.is_some() => Some(tls.clone()),
                _ => None,
            },
        };
        let owner = (self.login == ForwardedLogin::OfClient).then_some(self.pinned);
        open.pin = pools.pins.pin(owner, key, quota);
        if open.pin.is_none() {
            pools.keep(pool, open);
            let name = quota.destination;
            let detail = format!("the limit of logged-in connections to {name} is reached");
            return Err(Box::new(ErrorResponse::new(503, "proxy.limit", detail)));
        }
        Ok(open)
    }
}

impl MessageTransfer {
    /// Configures whether sending the request body continues after the response arrives.
    ///
    /// On a pinned connection it must, because an application may send its authentication challenge before reading the
    /// body. The exception is a client waiting for `100 Continue`, which may never send the body.
    pub(super) const fn prepare_for(&mut self, open: &PooledConnection, request: &ParsedRequest) {
        self.outlasts_response = open.pin.is_some() && !request.head.expects_continue;
    }
}

impl ErrorResponse {
    /// Classifies an error from [`RequestPins`] for the retry policy.
    pub(super) fn pin_failure(&self) -> AttemptFailure {
        match self.reason {
            LOGIN_NEEDS_TCP => AttemptFailure::BadRequest,
            _ => AttemptFailure::Connect,
        }
    }
}

/// Returns the reason why a login on this connection could leak to other clients, or `None` if pinning is safe.
fn pin_blocker(transport: &HttpTransport) -> Option<&'static str> {
    let peer_pins = match transport {
        HttpTransport::Local(_) | HttpTransport::Backend(_) => true,
        HttpTransport::Pipe(pipe) => pipe.peer_pins_logins(),
        HttpTransport::Direct(stream) => stream.peer_pins_logins(),
        HttpTransport::Http2(_) => return Some("the service is called with HTTP/2"),
    };
    (!peer_pins).then_some(
        "the service's proxy may share the connection between clients, as Envoy and weft before 0.3.0 do",
    )
}

/// Builds the response for a login that cannot be pinned. Uses status 400, because a 5xx status would let any client
/// trigger outlier ejection.
fn needs_tcp(pin_blocker: &str) -> Box<ErrorResponse> {
    let detail = refusal_detail(pin_blocker);
    Box::new(ErrorResponse::new(400, LOGIN_NEEDS_TCP, detail))
}
