//! Handles captured connections to hosts outside the mesh.
//!
//! Each connection is routed to the service registered for the host, passed through to its original address, or denied,
//! and the outcome is counted. A host name read from the connection is never resolved to choose a different address.

use std::io;
use std::net::SocketAddr;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use bytes::BytesMut;
use tokio::io::AsyncReadExt as _;
use tokio::net::TcpStream;
use tokio::time::timeout;
use weft_proto::traffic_names::OUTSIDE;

use super::container_call::ContainerCall;
use super::outbound::outbound_pair;
use super::recorder::ConnectionAddresses;
use super::{ProxyShard, RefusalCause};
use crate::app_socket::AppSocket;
use crate::config::{CaptureListener, MeshService, TcpOrUnixAddress};
use crate::egress::{CalledHost, OutsideCallCounts, OutsideHost, observed_port};
use crate::observe::telemetry::ServicePair;

/// Timeout for reading the host name from the application when the name determines the route.
const NAME_TIMEOUT: Duration = Duration::from_secs(2);
/// Timeout for reading the host name when it is only needed for reporting. Protocols in which the server sends first
/// are delayed by this long.
const LISTED_NAME_TIMEOUT: Duration = Duration::from_millis(50);
/// Maximum number of bytes to search for a host name.
const HEAD_BYTES_MAX: usize = 16 << 10;
/// Timeout for connecting to a host outside the mesh.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(30);

impl ProxyShard {
    /// Serves a connection that an application opened to `to`, an address outside the mesh.
    pub(super) async fn call_outside(
        self: &Rc<Self>,
        service: Arc<MeshService>,
        captured: CaptureListener,
        mut stream: TcpStream,
        to: SocketAddr,
    ) {
        let policy = self.context.config().egress.clone();
        let here = stream.local_addr().map(|here| here.port());
        let is_observed = here.is_ok_and(|port| port == observed_port(captured.bind).port());
        let denies_others = policy.as_ref().is_none_or(|one| one.plan.denies_others);
        let is_denied = denies_others && !is_observed;
        let find = |host: &str| policy.as_ref()?.destination(&service.name, host, to.port());
        let ip = to.ip().to_string();
        let mut received = BytesMut::new();
        let has_names = || {
            policy
                .as_ref()
                .is_some_and(|one| one.has_names_at(to.port()))
        };
        let early = service
            .container()
            .and_then(|container| container.early_connections.take(to));
        let name = match find(&ip) {
            Some(_) => None,
            None => {
                let name_matters = is_denied || has_names();
                let limit = if name_matters {
                    NAME_TIMEOUT
                } else {
                    LISTED_NAME_TIMEOUT
                };
                let server_sends = async { early.as_ref()?.readable().await.ok() };
                tokio::select! {
                    biased;
                    name = read_host(&mut stream, &mut received, limit) => name,
                    Some(()) = server_sends, if !name_matters => None,
                }
            }
        };
        let caller = stream.peer_addr().ok();
        let local = AppSocket::from(stream).replay(received);
        let host = name.as_deref().unwrap_or(&ip);
        let destination = find(host);
        if let Some(address) = destination.and_then(|found| found.address) {
            let to = SocketAddr::new(address, to.port());
            let found = self
                .destinations
                .find_upstream(&service, &captured, address, ContainerCall::to_service(to))
                .await;
            return self.call_in_mesh(&service, found, to, local).await;
        }
        let shown = match &name {
            Some(name) => format!("{to} ({name})"),
            None => to.to_string(),
        };
        let cause = match destination {
            _ if captured.outside_calls.is_loop(caller, to) => {
                let why = format!(
                    "{shown}: the packet filter redirects the proxy's own connections; run the application as another user"
                );
                Some(RefusalCause::with("egress.loop", &why))
            }
            Some(found) if is_denied => {
                let why = format!(
                    "{shown}: no terminating gateway is linked to {}",
                    found.service
                );
                Some(RefusalCause::with("egress.no_gateway", &why))
            }
            None if is_denied => {
                let why = format!("{shown}: no service has it as Destination");
                Some(RefusalCause::with("egress.denied", &why))
            }
            _ if captured.outside_calls.is_full() => Some(RefusalCause::new("proxy.limit")),
            _ => None,
        };
        let called = OutsideHost {
            source: service.name.clone(),
            host: host.into(),
            port: to.port(),
        };
        let counts = OutsideCallCounts {
            passed: cause.is_none().into(),
            denied: cause.is_some().into(),
        };
        self.recorder.metrics().outside.add(&called, counts);
        match cause {
            Some(cause) => {
                let ends = ConnectionAddresses::captured(caller.as_ref(), &to);
                local.abort_on_close();
                self.recorder
                    .refused(&service, &outside_pair(&service), &cause, ends);
            }
            None => {
                self.relays
                    .forward_outside(&service, &captured, local, early, caller, to)
                    .await
            }
        }
    }
}

pub(super) async fn connect_outside(
    service: &MeshService,
    to: SocketAddr,
) -> io::Result<TcpStream> {
    timeout(CONNECT_TIMEOUT, service.connect(to)).await?
}

pub(super) fn outside_failure(to: SocketAddr, error: &io::Error) -> RefusalCause {
    RefusalCause::unreachable("proxy.connect", &TcpOrUnixAddress::Tcp(to), error)
}

/// Reads the first bytes of a connection to find the requested host name. Returns `None` if no name is found within
/// `limit`.
pub(super) async fn read_host(
    stream: &mut TcpStream,
    received: &mut BytesMut,
    limit: Duration,
) -> Option<Box<str>> {
    let reading = async {
        loop {
            match CalledHost::read(received) {
                CalledHost::Named(host) => return Some(host),
                CalledHost::Unnamed => return None,
                CalledHost::Incomplete if received.len() >= HEAD_BYTES_MAX => return None,
                CalledHost::Incomplete => {}
            }
            // Ignore read errors here, because the relay will encounter them again.
            if !matches!(stream.read_buf(received).await, Ok(1..)) {
                return None;
            }
        }
    };
    // Bytes read before a timeout remain in `received`.
    timeout(limit, reading).await.ok().flatten()
}

/// Returns the metric labels for connections to hosts outside the mesh.
pub(super) fn outside_pair(service: &MeshService) -> ServicePair {
    outbound_pair(service, OUTSIDE.into())
}
