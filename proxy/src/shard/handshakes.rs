//! Inbound TLS handshakes, with a timeout and a concurrency limit.

use std::cell::Cell;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use bytes::BytesMut;
use rustls::ServerConfig;
use rustls_pki_types::CertificateDer;
use tokio::net::TcpStream;
use tokio::time::timeout;
use weft_identity::ca::{MeshVerifier, PeerRole, SpiffeId};

use super::context::ShardContext;
use super::{AuthenticatedCaller, RefusalCause};
use crate::config::MeshService;
use crate::http::client_cert;
use crate::tls::handshake::{self, AuthenticatedStream};

/// Maximum number of concurrent TLS handshakes of a shard.
const HANDSHAKES_MAX: u32 = 1_024;

/// Reason id: the peer closed the connection before sending a ClientHello. This is normal for TCP health checks, so it
/// is not counted or logged.
pub(super) const CLOSED_WITHOUT_HELLO: &str = "tls.no_word";

/// Reason id: the caller belongs to a peered cluster to which the service is not exported.
const NOT_EXPORTED: &str = "proxy.not_exported";

/// An authenticated caller and its connection.
pub(super) type AuthenticatedConnection = (AuthenticatedCaller, AuthenticatedStream<TcpStream>);

/// Authenticates callers of local services.
pub(super) struct CallerHandshakes {
    context: Rc<ShardContext>,
    verifier: MeshVerifier,
    in_progress: Cell<u32>,
}

impl CallerHandshakes {
    pub(super) const fn new(context: Rc<ShardContext>, verifier: MeshVerifier) -> Self {
        Self {
            context,
            verifier,
            in_progress: Cell::new(0),
        }
    }

    /// Runs a handshake, enforcing the timeout and the concurrency limit.
    pub(super) async fn in_time<T>(
        &self,
        limit: Duration,
        handshaking: impl Future<Output = Result<T, RefusalCause>>,
    ) -> Result<T, RefusalCause> {
        if self.in_progress.get() >= HANDSHAKES_MAX {
            return Err(RefusalCause::new("proxy.handshakes"));
        }
        self.in_progress.set(self.in_progress.get() + 1);
        let authenticated = timeout(limit, handshaking).await;
        self.in_progress.set(self.in_progress.get() - 1);
        authenticated.unwrap_or_else(|_| Err(RefusalCause::new("tls.handshake_timeout")))
    }

    pub(super) async fn authenticate(
        &self,
        service: &MeshService,
        mut stream: TcpStream,
    ) -> Result<AuthenticatedConnection, RefusalCause> {
        let hello = handshake::read_client_hello(&mut stream).await;
        let (received, supports_tunnel) =
            hello.map_err(|error| RefusalCause::of_client_hello(&error))?;
        self.complete_handshake(service, stream, received, supports_tunnel)
            .await
    }

    /// Completes a handshake on behalf of `service`. `received` contains the bytes already read, and `supports_tunnel`
    /// is true if the caller supports tunnels.
    pub(super) async fn complete_handshake(
        &self,
        service: &MeshService,
        stream: TcpStream,
        received: BytesMut,
        supports_tunnel: bool,
    ) -> Result<AuthenticatedConnection, RefusalCause> {
        let inbound = service.inbound.as_ref();
        let is_admitted = |peer: Option<&str>| {
            peer.is_none_or(|peer| inbound.is_some_and(|inbound| inbound.is_exported_to(peer)))
        };
        let config = if supports_tunnel {
            &service.identity.tunnel_server
        } else {
            &service.identity.plain_server
        };
        self.handshake_with(service, stream, received, config.clone(), &is_admitted)
            .await
    }

    /// Like [`Self::complete_handshake`], but with explicit TLS settings. `is_admitted` receives the caller's peer name
    /// (`None` for the local cluster) and returns whether the caller is allowed.
    pub(super) async fn handshake_with(
        &self,
        service: &MeshService,
        stream: TcpStream,
        received: BytesMut,
        config: Arc<ServerConfig>,
        is_admitted: &dyn Fn(Option<&str>) -> bool,
    ) -> Result<AuthenticatedConnection, RefusalCause> {
        let handshake = handshake::accept(config, stream, received).await;
        let (stream, chain) = handshake.map_err(|error| RefusalCause::of_tls(&error))?;
        let verified_at = self.context.clock.wall();
        let peer = self
            .verifier
            .verify_peer(&chain, PeerRole::Client, verified_at)
            .map_err(|refusal| RefusalCause::with(refusal.reason.id(), &refusal))?;
        if !is_admitted(peer.peer.as_deref()) {
            let name = peer.peer.as_deref().unwrap_or("of this caller");
            let detail = format!("{} is not exported to peer {name}", service.name);
            return Err(RefusalCause::with(NOT_EXPORTED, &detail));
        }
        let caller = AuthenticatedCaller {
            forwarded: forwarded(service, &chain, &peer.id),
            id: peer.id,
            peer: peer.peer,
            chain,
            verified_at,
            not_after: peer.not_after,
            address: None,
            is_routed: false,
            at_pod: None,
            pins_logins: stream.peer_pins_logins(),
        };
        Ok((caller, stream))
    }
}

/// Returns the `x-forwarded-client-cert` value for the application, or `None` if the service does not use HTTP.
fn forwarded(service: &MeshService, chain: &[CertificateDer<'_>], id: &SpiffeId) -> Option<String> {
    service.inbound.as_ref()?.http?;
    Some(client_cert::element(&service.identity.spiffe, chain, id))
}
