//! Opens TLS connections from a gateway to the application of a backend.

use std::io;
use std::sync::Arc;

use rustls::ClientConfig;
use rustls_pki_types::ServerName;
use tokio_util::either::Either;

use crate::balance::Endpoint;
use crate::config::{MeshService, UpstreamTarget};
use crate::shard::RefusalCause;
use crate::shard::egress::outside_failure;
use crate::tls::handshake::{self, AuthenticatedStream};
use crate::tls::{BackendTlsStream, DirectTlsStream, TLS_FAILED};

/// Connects to the application at `endpoint`. If the endpoint is in the mesh, the connection passes through its proxy.
pub(super) async fn connect(
    service: &MeshService,
    target: &UpstreamTarget,
    endpoint: &Endpoint,
    client: &Arc<ClientConfig>,
    name: &ServerName<'static>,
) -> Result<Box<BackendTlsStream>, RefusalCause> {
    let address = endpoint.address;
    let stream = service.connect(address).await;
    let stream = stream.map_err(|error| outside_failure(address, &error))?;
    let _ = stream.set_nodelay(true);
    let transport = if endpoint.is_plaintext {
        Either::Left(stream)
    } else {
        let name = target.server_name.clone();
        let connected = handshake::connect(target.client.clone(), name, stream).await;
        let connected = connected.and_then(without_tunnel);
        Either::Right(connected.map_err(|error| RefusalCause::of_tls(&error))?)
    };
    let connected = handshake::connect(client.clone(), name.clone(), transport).await;
    connected.and_then(without_tunnel).map_err(|error| {
        let hint = if endpoint.is_plaintext || error.get_ref().is_some() {
            ""
        } else {
            "; an intention may deny the call"
        };
        RefusalCause::with(TLS_FAILED, &format_args!("{address}: {error}{hint}"))
    })
}

fn without_tunnel<Io>(stream: AuthenticatedStream<Io>) -> io::Result<Box<DirectTlsStream<Io>>> {
    match stream {
        AuthenticatedStream::Plain(stream) => Ok(stream),
        // This should not happen, because the handshake does not offer the tunnel protocol.
        AuthenticatedStream::Tunnel(..) => Err(io::ErrorKind::InvalidData.into()),
    }
}
