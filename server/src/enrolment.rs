//! Passes connections from agents that request a certificate to the enrolment service.
//!
//! The binary supplies the service ([`EnrolmentHandler`]), which terminates TLS and signs the certificate.

use std::net::SocketAddr;
use std::sync::Arc;

use futures::future::BoxFuture;

use crate::transport::{PermittedConnection, ServerPortConnection};

/// Issues certificates to agents.
pub trait EnrolmentHandler: Send + Sync + 'static {
    /// Serves one connection until it closes; `stream` is not encrypted yet.
    fn serve(&self, stream: ServerPortConnection, from: SocketAddr) -> BoxFuture<'static, ()>;
}

/// Passes a connection to the enrolment service, or closes it if no service is configured.
pub(crate) async fn serve(
    enrolment: Option<Arc<dyn EnrolmentHandler>>,
    stream: PermittedConnection,
) {
    let from = stream.from();
    match enrolment {
        Some(enrolment) => enrolment.serve(Box::new(stream), from).await,
        None => {
            tracing::warn!(peer.addr = %from, reason = "join.no_signer", "an agent requested a certificate, but this server cannot sign any: set join_tokens.cert_file and key_file (`weft init` writes them)");
        }
    }
}
