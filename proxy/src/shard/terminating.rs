//! Handles connections from the mesh to a terminating gateway.
//!
//! Selects a linked service by server name (SNI), and then treats the connection like any inbound connection to a local
//! service. Services that are not linked to the gateway are rejected.

use std::cell::OnceCell;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use bytes::BytesMut;
use tokio::net::TcpStream;

use weft_catalog::mesh::server_name::MeshServerName;

use super::handshakes::CLOSED_WITHOUT_HELLO;
use super::{ProxyShard, RefusalCause};
use crate::config::{MeshService, RunningConfig};
use crate::plan::passthrough::split_instance;
use crate::tls::handshake;

/// Timeout for the TLS handshake.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);
/// Reason id: the gateway is not linked to the service that is called.
const NOT_LINKED: &str = "egress.not_linked";

impl ProxyShard {
    /// Serves one connection to the terminating gateway with id `gateway` until it closes.
    pub(super) async fn serve_mesh_caller(
        self: &Rc<Self>,
        gateway: Arc<str>,
        mut stream: TcpStream,
    ) {
        let _ = stream.set_nodelay(true);
        let address = stream.peer_addr().ok();
        let called = OnceCell::new();
        let handshaking = async {
            let mut received = BytesMut::new();
            let hello = handshake::inspect_client_hello(&mut stream, &mut received, |hello| {
                let name = hello.server_name().unwrap_or_default().to_owned();
                (handshake::offers_tunnel(hello), name)
            });
            let (supports_tunnel, name) = hello
                .await
                .map_err(|error| RefusalCause::of_client_hello(&error))?;
            let service = linked_service(&self.context.config(), &gateway, &name);
            let service = service.ok_or_else(|| {
                let detail = format!("it is not linked to the service of the server name {name:?}");
                RefusalCause::with(NOT_LINKED, &detail)
            })?;
            let service = called.get_or_init(|| service);
            self.handshakes
                .complete_handshake(service, stream, received, supports_tunnel)
                .await
        };
        let authenticated = self
            .handshakes
            .in_time(HANDSHAKE_TIMEOUT, handshaking)
            .await;
        match (called.get(), authenticated) {
            (Some(service), authenticated) => {
                self.serve_authenticated(service, authenticated, address)
                    .await
            }
            (None, Err(cause)) if cause.reason != CLOSED_WITHOUT_HELLO => {
                let mut telemetry = self.recorder.metrics();
                telemetry.handshake_failed(&gateway, cause.reason);
                drop(telemetry);
                self.recorder.log_failed_handshake(&gateway, &cause);
            }
            (None, _) => {}
        }
    }
}

/// Returns the linked service for a server name of the form `[subset.]service.namespace.datacenter.internal.domain`.
fn linked_service(
    config: &RunningConfig,
    gateway: &str,
    server_name: &str,
) -> Option<Arc<MeshService>> {
    // Ignore any instance prefix sent by a peer, because the gateway selects the instance itself.
    let (_, server_name) = split_instance(server_name);
    let name = MeshServerName::parse(server_name)?;
    let find = |subset: &str, name: &str| {
        config.services.iter().find(|service| {
            let inbound = service.inbound.as_ref();
            let external = inbound.and_then(|inbound| inbound.external.as_ref());
            external
                .is_some_and(|external| *external.gateway == *gateway && external.subset == subset)
                && service.name.eq_ignore_ascii_case(name)
        })
    };
    let of_subset = || {
        name.subset_and_key()
            .and_then(|(subset, key)| find(subset, &key))
    };
    find("", &name.key()).or_else(of_subset).cloned()
}
