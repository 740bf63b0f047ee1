//! Transparent proxy: handles connections redirected by packet filter rules, which `weft connect redirect-traffic`
//! creates.
//!
//! Reads each connection's original destination, which [`super::destinations`] resolves to an upstream. Callers without
//! a certificate are never treated as authenticated.

use std::net::SocketAddr;
use std::rc::Rc;
use std::sync::Arc;

use tokio::net::TcpStream;
use weft_base::platform;
use weft_proto::traffic_names::UNKNOWN_DESTINATION;

use super::destinations::CallDestination;
use super::outbound::outbound_pair;
use super::recorder::ConnectionAddresses;
use super::{ProxyShard, RefusalCause};
use crate::app_socket::AppSocket;
use crate::config::{CaptureListener, InboundListener, MeshService, TcpOrUnixAddress};
use crate::shard::recorder::ShardRecorder;

/// Returns the original destination of a redirected connection, or `None` if the connection was not redirected.
pub(super) fn destination(stream: &TcpStream) -> Option<SocketAddr> {
    let here = stream.local_addr().ok()?;
    // The kernel only reports an original destination if a redirect rule matched.
    platform::original_destination(stream, here).filter(|wanted| *wanted != here)
}

/// Returns the application port that the connection was originally addressed to, if any. Connections redirected from
/// other ports are treated as direct connections.
pub(super) fn wanted_application<'a>(
    stream: &TcpStream,
    inbound: &'a InboundListener,
) -> Option<&'a TcpOrUnixAddress> {
    let wanted = destination(stream)?;
    let mut ports = inbound.ports.values().chain([&inbound.application]);
    ports.find(|port| match port {
        TcpOrUnixAddress::Tcp(application) => application.port() == wanted.port(),
        TcpOrUnixAddress::Unix(..) => std::ptr::eq(*port, &inbound.application),
    })
}

impl ProxyShard {
    /// Routes an application's captured connection according to its original destination.
    pub(super) async fn call_captured(
        self: &Rc<Self>,
        service: Arc<MeshService>,
        captured: CaptureListener,
        local: AppSocket,
    ) {
        let destination = match &local {
            AppSocket::Tcp(stream) => destination(stream),
            AppSocket::Unix(_) | AppSocket::Tls(_) | AppSocket::Replayed(_) => None,
        };
        let Some(to) = destination else {
            let cause = RefusalCause::new("proxy.not_captured");
            return refuse_captured(&self.recorder, &service, &local, None, &cause);
        };
        if let Some(found) = self
            .destinations
            .find_destination(&service, &captured, to)
            .await
        {
            self.call_in_mesh(&service, found, to, local).await;
        } else if let AppSocket::Tcp(stream) = local {
            self.call_outside(service, captured, stream, to).await;
        }
    }

    pub(super) async fn call_in_mesh(
        self: &Rc<Self>,
        service: &Arc<MeshService>,
        found: Result<CallDestination, RefusalCause>,
        to: SocketAddr,
        local: AppSocket,
    ) {
        match found {
            Ok(CallDestination::Container(called, inner)) => {
                self.call_container(service, &called, inner, local).await
            }
            Ok(CallDestination::Upstream(service, outbound, call)) => {
                let call = service.container().map(|_| Rc::new(call));
                self.call(service, outbound, local, call).await;
            }
            Err(cause) => refuse_captured(&self.recorder, service, &local, Some(to), &cause),
        }
    }
}

fn refuse_captured(
    recorder: &ShardRecorder,
    service: &MeshService,
    local: &AppSocket,
    to: Option<SocketAddr>,
    cause: &RefusalCause,
) {
    let pair = outbound_pair(service, UNKNOWN_DESTINATION.into());
    let caller = local.peer();
    let ends = ConnectionAddresses {
        remote: caller.as_ref().map(|address| address as _),
        upstream: to.as_ref().map(|address| address as _),
        local: None,
    };
    local.abort_on_close();
    recorder.refused(service, &pair, cause, ends);
}
