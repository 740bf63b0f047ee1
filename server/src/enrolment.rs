//! Connections of agents that request a certificate.
//!
//! Owns: passing such a connection to the enrolment service.
//! Never: performs TLS or signs; the binary supplies the service ([`EnrolmentHandler`]).

use std::net::SocketAddr;
use std::sync::Arc;

use futures::future::BoxFuture;

use crate::transport::{PermittedConnection, ServerPortConnection};

/// Issues certificates to agents.
pub trait EnrolmentHandler: Send + Sync + 'static {
    /// Serves one connection until it closes; `stream` is not encrypted yet.
    fn serve(&self, stream: ServerPortConnection, from: SocketAddr) -> BoxFuture<'static, ()>;
}

/// Passes a connection to the enrolment service. Closes it if there is none.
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
