//! Connects health checks to their targets, honouring `enable_link_local_checks` and `enable_agent_tls_for_checks`.
//! Redirects are validated by [`super::address_guard`].

use std::net::SocketAddr;
use std::sync::Arc;

use tokio::net::TcpStream;
use tokio_rustls::client::TlsStream;
use weft_config::definition::TargetTls;

use super::dial::connect_unless_refused;
use super::{address_guard, tls};

/// Returns the agent's TLS client configuration. Called for each handshake, so that renewed certificates are used.
pub type ClientTlsSource = Arc<dyn Fn() -> Arc<rustls::ClientConfig> + Send + Sync>;

/// The addresses that checks may connect to, and the TLS identity they use.
#[derive(Clone, Default)]
pub struct CheckConnector {
    /// Allows connections to link-local addresses and cloud metadata services (`enable_link_local_checks`).
    pub link_local: bool,
    /// If set, checks over TLS present the agent's certificate and trust its CA roots
    /// (`enable_agent_tls_for_checks`).
    pub agent_tls: Option<ClientTlsSource>,
    /// Network namespace of the container in which to open TCP connections, or `None` to use the agent's network.
    pub namespace: Option<Arc<weft_capture::NetworkNamespace>>,
}

impl CheckConnector {
    /// Returns the reason why a check must not connect to this address, or `None` if the connection is allowed.
    pub(super) fn refusal(&self, to: SocketAddr) -> Option<String> {
        if self.link_local {
            return None;
        }
        let what = address_guard::target_refusal(to.ip())?;
        Some(format!("refused to send to {to}: it is {what}"))
    }

    /// Connects to the first permitted address of `host:port` that accepts a connection.
    pub(super) async fn dial(&self, address: &str) -> Result<TcpStream, String> {
        let Some(namespace) = &self.namespace else {
            return connect_unless_refused(address, |to| self.refusal(to)).await;
        };
        let to = address.parse().map_err(|_| {
            format!("dial tcp {address}: the checks of a container in the mesh need an IP address")
        })?;
        if let Some(refusal) = self.refusal(to) {
            return Err(refusal);
        }
        namespace.connect(to).await.map_err(|error| {
            format!(
                "dial tcp {to}: connect: {}",
                super::dial::go_error_text(&error)
            )
        })
    }

    /// Performs a TLS handshake with the target. `host` is the target's hostname, and `protocols` are offered via ALPN.
    pub(super) async fn secure(
        &self,
        stream: TcpStream,
        target: &TargetTls,
        host: &str,
        protocols: &[&str],
    ) -> Result<TlsStream<TcpStream>, String> {
        let own = self.agent_tls.as_ref().map(|source| source());
        let name = target.name(host);
        tls::connect(stream, name, target.skip_verify, own, protocols).await
    }
}

impl std::fmt::Debug for CheckConnector {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Reach")
            .field("link_local", &self.link_local)
            .field("agent_tls", &self.agent_tls.is_some())
            .finish()
    }
}
