//! Opens TCP connections by hostname, and builds TLS configurations for them.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use futures::stream::{FuturesUnordered, StreamExt as _};
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject as _;
use rustls::{ClientConfig, RootCertStore};
use tokio::net::{TcpStream, ToSocketAddrs, lookup_host};
use tokio::time::timeout;
pub use weft_identity::tls::ClientIdentity;
use weft_identity::tls::client_config;

/// Error returned when connecting fails. If the name resolves to several addresses, this is the last error that
/// occurred.
#[derive(Debug)]
pub enum ConnectError {
    Lookup(io::Error),
    NoAddress,
    /// The caller's policy forbids the address. Contains the reason.
    Forbidden(String),
    Connect(SocketAddr, io::Error),
}

impl std::fmt::Display for ConnectError {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Lookup(error) | Self::Connect(_, error) => error.fmt(f),
            Self::NoAddress => f.write_str("the name has no address"),
            Self::Forbidden(reason) => f.write_str(reason),
        }
    }
}

/// Delay before the next resolved address is tried in parallel with a pending connection attempt (Happy Eyeballs, RFC
/// 8305).
const NEXT_ADDRESS_DELAY: Duration = Duration::from_millis(250);

/// Connects to the first address of `host` that accepts the connection, skipping addresses for which `forbids` returns
/// a reason. The check runs on resolved addresses, so DNS cannot be used to bypass it.
pub async fn connect(
    host: impl ToSocketAddrs,
    forbids: impl Fn(SocketAddr) -> Option<String>,
) -> Result<TcpStream, ConnectError> {
    let mut failure = ConnectError::NoAddress;
    let mut addresses = lookup_host(host)
        .await
        .map_err(ConnectError::Lookup)?
        .peekable();
    let mut attempts = FuturesUnordered::new();
    loop {
        if let Some(address) = addresses.next() {
            if let Some(reason) = forbids(address) {
                failure = ConnectError::Forbidden(reason);
                continue;
            }
            attempts.push(async move { (address, TcpStream::connect(address).await) });
        }
        let ended = match addresses.peek() {
            Some(_) => timeout(NEXT_ADDRESS_DELAY, attempts.next()).await,
            None => Ok(attempts.next().await),
        };
        match ended {
            Ok(Some((_, Ok(stream)))) => return Ok(stream),
            Ok(Some((address, Err(error)))) => failure = ConnectError::Connect(address, error),
            Ok(None) => return Err(failure),
            Err(_) => {}
        }
    }
}

/// Builds a TLS client configuration that trusts `roots`.
pub fn tls_config(
    roots: RootCertStore,
    identity: Option<ClientIdentity>,
) -> Result<Arc<ClientConfig>, rustls::Error> {
    let provider = rustls::crypto::aws_lc_rs::default_provider();
    client_config(provider, Arc::new(roots), identity).map(Arc::new)
}

/// Loads the operating system's CA certificates, or the certificates at `SSL_CERT_FILE` and `SSL_CERT_DIR` if set.
pub fn system_roots() -> Result<RootCertStore, String> {
    let mut roots = RootCertStore::empty();
    roots.add_parsable_certificates(rustls_native_certs::load_native_certs().certs);
    if roots.is_empty() {
        return Err(
            "no CA certificates found on this host; install the package ca-certificates".to_owned(),
        );
    }
    Ok(roots)
}

/// Parses PEM-encoded CA certificates. Returns an error if the input contains no certificate.
pub fn parse_roots(ca_certificates: &str) -> Result<RootCertStore, String> {
    let mut roots = RootCertStore::empty();
    for certificate in CertificateDer::pem_slice_iter(ca_certificates.as_bytes()) {
        let certificate =
            certificate.map_err(|error| format!("invalid CA certificate: {error}"))?;
        roots
            .add(certificate)
            .map_err(|error| format!("invalid CA certificate: {error}"))?;
    }
    if roots.is_empty() {
        return Err("there is no CA certificate in PEM format".to_owned());
    }
    Ok(roots)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn policy_is_applied_to_resolved_address() {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let host = ("localhost", listener.local_addr().unwrap().port());
        assert!(connect(host, |_| None).await.is_ok());
        let refused = connect(host, |to| {
            to.ip().is_loopback().then(|| "loopback".to_owned())
        })
        .await;
        assert_eq!(refused.unwrap_err().to_string(), "loopback");
    }

    #[test]
    fn parse_roots_rejects_input_without_valid_certificates() {
        assert!(parse_roots("not a certificate").is_err());
        let damaged = "-----BEGIN CERTIFICATE-----\nAAAA\n-----END CERTIFICATE-----\n";
        assert!(parse_roots(damaged).is_err());
    }

    #[tokio::test]
    async fn connect_tries_next_address_while_first_is_unresponsive() {
        // Fill the listener's backlog, so that the kernel ignores further connection attempts.
        let socket = tokio::net::TcpSocket::new_v4().unwrap();
        socket.bind("127.0.0.1:0".parse().unwrap()).unwrap();
        let silent = socket.listen(0).unwrap();
        let _queued = TcpStream::connect(silent.local_addr().unwrap())
            .await
            .unwrap();
        let other = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let addresses = [silent.local_addr().unwrap(), other.local_addr().unwrap()];
        let connected = connect(&addresses[..], |_| None).await;
        assert_eq!(connected.ok().unwrap().peer_addr().unwrap(), addresses[1]);
    }
}
