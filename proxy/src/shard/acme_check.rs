//! Responds to ACME `tls-alpn-01` challenges (RFC 8737), with which a CA validates a host name during the TLS
//! handshake.
//!
//! The gateway completes the handshake with the challenge certificate and sends no application data. Regular clients do
//! not offer this ALPN protocol.

use std::sync::Arc;

use bytes::BytesMut;
use rustls::ServerConfig;
use rustls::server::ClientHello;
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use tokio::io::AsyncWriteExt as _;
use tokio::net::TcpStream;
use weft_identity::server_request::check_certificate;

use crate::config::GatewayPort;
use crate::tls::handshake;

/// ALPN protocol name for ACME challenges.
const PROTOCOL: &[u8] = b"acme-tls/1";

/// Returns `true` if the ClientHello is an ACME challenge, i.e. it offers only the ACME protocol.
pub(super) fn is_check(hello: &ClientHello<'_>) -> bool {
    let mut offered = hello.alpn().into_iter().flatten();
    offered.next() == Some(PROTOCOL) && offered.next().is_none()
}

/// Responds to the ACME challenge for `host`, if a certificate order is pending for that host.
pub(super) async fn answer(port: &GatewayPort, host: &str, stream: TcpStream, received: BytesMut) {
    let answer = port.acme.tls_answers.get(host);
    let Some(config) = answer.and_then(|answer| server_config(host, answer)) else {
        return;
    };
    if let Ok((mut stream, _)) = handshake::accept_public(Arc::new(config), stream, received).await
    {
        // The CA may have closed the connection already.
        let _ = stream.shutdown().await;
    }
}

fn server_config(host: &str, answer: &[u8]) -> Option<ServerConfig> {
    let (certificate, key) = check_certificate(host, answer.try_into().ok()?).ok()?;
    let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
    let key = provider.key_provider.load_private_key(key).ok()?;
    // Use a resolver, because `with_single_cert` rejects the critical extension in ACME challenge certificates.
    let resolver = SingleCertAndKey::from(CertifiedKey::new(vec![certificate], key));
    let builder = ServerConfig::builder_with_provider(provider);
    let builder = builder.with_safe_default_protocol_versions().ok()?;
    let builder = builder.with_no_client_auth();
    let mut config = builder.with_cert_resolver(Arc::new(resolver));
    config.alpn_protocols = vec![PROTOCOL.to_vec()];
    // `accept_public` implements its own TLS record layer, so it needs the session secrets.
    config.enable_secret_extraction = true;
    Some(config)
}
