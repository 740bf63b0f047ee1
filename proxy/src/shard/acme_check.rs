//! Certificate authorities that check a host name in the TLS handshake (`tls-alpn-01`).
//!
//! Owns: the handshake with the certificate that proves it. Nothing else is sent on such a connection.
//! Never: serves a client; clients do not offer this protocol.
//! Source: RFC 8737.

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

/// Name of the protocol in the handshake (ALPN).
const PROTOCOL: &[u8] = b"acme-tls/1";

/// Whether an authority begins the connection: it offers only this protocol.
pub(super) fn is_check(hello: &ClientHello<'_>) -> bool {
    let mut offered = hello.alpn().into_iter().flatten();
    offered.next() == Some(PROTOCOL) && offered.next().is_none()
}

/// Answers the check of `host`, if there is an order for it.
pub(super) async fn answer(port: &GatewayPort, host: &str, stream: TcpStream, received: BytesMut) {
    let answer = port.acme.tls_answers.get(host);
    let Some(config) = answer.and_then(|answer| server_config(host, answer)) else {
        return;
    };
    if let Ok((mut stream, _)) = handshake::accept_public(Arc::new(config), stream, received).await
    {
        // The authority may have closed the connection already.
        let _ = stream.shutdown().await;
    }
}

fn server_config(host: &str, answer: &[u8]) -> Option<ServerConfig> {
    let (certificate, key) = check_certificate(host, answer.try_into().ok()?).ok()?;
    let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
    let key = provider.key_provider.load_private_key(key).ok()?;
    // `with_single_cert` refuses the critical extension that makes it the answer to a check.
    let resolver = SingleCertAndKey::from(CertifiedKey::new(vec![certificate], key));
    let builder = ServerConfig::builder_with_provider(provider);
    let builder = builder.with_safe_default_protocol_versions().ok()?;
    let builder = builder.with_no_client_auth();
    let mut config = builder.with_cert_resolver(Arc::new(resolver));
    config.alpn_protocols = vec![PROTOCOL.to_vec()];
    // `accept_public` has a record layer of its own.
    config.enable_secret_extraction = true;
    Some(config)
}
