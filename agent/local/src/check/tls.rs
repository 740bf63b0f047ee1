//! TLS connections for health checks.
//!
//! The target is verified against the system's or the agent's CA certificates, or not at all with `tls_skip_verify`.
//! With `enable_agent_tls_for_checks`, the caller passes in a configuration that contains the agent's certificates.

use std::sync::{Arc, OnceLock};

use rustls::pki_types::ServerName;
use rustls::{ClientConfig, RootCertStore};
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;
use weft_identity::tls::InsecureVerifier;

/// Performs a TLS handshake over `stream` with the server `server_name`.
///
/// `own` is the agent's client configuration, if it should be used. `skip_verify` accepts any certificate.
/// `protocols` are offered by ALPN; the server need not select one.
pub(super) async fn connect(
    stream: TcpStream,
    server_name: &str,
    skip_verify: bool,
    own: Option<Arc<ClientConfig>>,
    protocols: &[&str],
) -> Result<TlsStream<TcpStream>, String> {
    let bare = server_name
        .trim_start_matches('[')
        .trim_end_matches(']')
        .to_owned();
    let name = ServerName::try_from(bare)
        .map_err(|_| format!("invalid TLS server name {server_name:?}"))?;
    let mut config = match own {
        Some(own) => own,
        None if skip_verify => weft_outbound::tls_config(RootCertStore::empty(), None)
            .map_err(|error| error.to_string())?,
        None => with_system_roots()?,
    };
    if skip_verify {
        let any = InsecureVerifier::new(config.crypto_provider());
        Arc::make_mut(&mut config)
            .dangerous()
            .set_certificate_verifier(Arc::new(any));
    }
    if !protocols.is_empty() {
        let protocols = protocols.iter().map(|name| name.as_bytes().to_vec());
        Arc::make_mut(&mut config).alpn_protocols = protocols.collect();
    }
    TlsConnector::from(config)
        .connect(name, stream)
        .await
        .map_err(|error| format!("tls: {error}"))
}

fn with_system_roots() -> Result<Arc<ClientConfig>, String> {
    static CONFIG: OnceLock<Result<Arc<ClientConfig>, String>> = OnceLock::new();
    let load = || {
        weft_outbound::tls_config(weft_outbound::system_roots()?, None)
            .map_err(|error| error.to_string())
    };
    CONFIG.get_or_init(load).clone()
}
