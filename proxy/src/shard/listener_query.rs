//! Checks whether an application is listening on a port, on this machine or a remote machine.
//!
//! A remote check is a probe with a special port name, which older versions report as an unknown port. A check fails
//! only if a real call is certain to fail.

use std::time::Duration;

use tokio::time::timeout;

use super::RefusalCause;
use super::connector::EndpointConnector;
use super::inbound::{NO_APPLICATION, dial};
use super::pools::UpstreamConnection;
use super::probe::read_response;
use crate::balance::Endpoint;
use crate::config::{MeshService, TcpOrUnixAddress, UpstreamTarget};
use crate::wire::{LISTENER_QUERY, PORT_BYTES_MAX, PROBE_PORT};

/// Timeout for opening a tunnel, and separately for reading the response.
const QUERY_TIMEOUT: Duration = Duration::from_secs(1);

/// Returns an error if the application of a local service is not listening on `port`.
pub(super) async fn check_listener(
    service: &MeshService,
    port: Option<&str>,
) -> Result<(), RefusalCause> {
    let inbound = service
        .inbound
        .as_ref()
        .filter(|inbound| inbound.external.is_none());
    let application = service.application_at(port);
    let (Some(inbound), Some(application @ TcpOrUnixAddress::Tcp(address))) =
        (inbound, application.as_deref())
    else {
        return Ok(());
    };
    let has_listener = match service.container() {
        Some(container) => container.namespace.has_listener(*address).await,
        None => !address.ip().is_loopback() || weft_capture::has_listener(*address),
    };
    if has_listener {
        return Ok(());
    }
    // Try to connect anyway, because a packet filter rule may redirect the port.
    dial(Some(service), application, inbound.connect_timeout)
        .await
        .map(drop)
}

impl EndpointConnector {
    /// Like [`check_listener`], for an endpoint on another machine.
    pub(super) async fn query_listener(
        &self,
        service: &MeshService,
        target: &UpstreamTarget,
        endpoint: &Endpoint,
        port: Option<&str>,
    ) -> Result<(), RefusalCause> {
        let name = format!("{PROBE_PORT}{LISTENER_QUERY}{}", port.unwrap_or_default());
        // Skip the query unless the endpoint is a weft proxy, because other endpoints would treat it as a real call.
        if target.is_outside_mesh
            || endpoint.is_plaintext
            || self.pools.lacks_tunnels(target, endpoint)
            || name.len() > PORT_BYTES_MAX
        {
            return Ok(());
        }
        let pipe = match self
            .pools
            .connect_endpoint(service, target, endpoint, QUERY_TIMEOUT)
            .await
        {
            Ok(UpstreamConnection::Tunnel(tunnel)) if tunnel.peer_knows_ports() => {
                tunnel.with_port(Some(name.into()), || tunnel.open_pipe())
            }
            Err(cause) if cause.reason == "proxy.connect" => return Err(cause),
            _ => None,
        };
        let mut response = String::new();
        if let Some(pipe) = pipe {
            let _ = timeout(QUERY_TIMEOUT, read_response(pipe, &mut response)).await;
        }
        match response.split_once('\t') {
            Some((NO_APPLICATION, detail)) => Err(RefusalCause::with(NO_APPLICATION, &detail)),
            _ => Ok(()),
        }
    }
}
