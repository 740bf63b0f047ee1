//! Diagnoses gateway client connections that fail before the first request.
//!
//! Only determines the reason id and detail. The caller decides whether a failure matters, since some clients on the
//! internet always fail.

use std::io;
use std::net::SocketAddr;

use rustls::{AlertDescription, Error};

use super::RefusalCause;
use crate::config::GatewayPort;
use crate::gateway::proxy_protocol;
use crate::gateway::served_certificates::ServedCertificates;
use crate::http::protocol_detection::DetectedProtocol;

/// Reason id: the client disconnected, and no certificate is valid for the server name that it requested.
const CERTIFICATE_NAME: &str = "gateway.certificate_name";

/// Returns a failure cause if `first`, the first bytes of a connection, belong to a protocol that the port does not
/// expect.
pub(super) fn wrong_protocol(
    port: &GatewayPort,
    peer: SocketAddr,
    first: &[u8],
) -> Option<RefusalCause> {
    let peer = peer.ip();
    if proxy_protocol::is_header(first) {
        let detail = if port.has_proxy_protocol {
            format!("{peer} sends a PROXY protocol header, but is not a trusted proxy")
        } else {
            format!("{peer} sends a PROXY protocol header, which is not enabled for this gateway")
        };
        return Some(RefusalCause::with("gateway.proxy_protocol", &detail));
    }
    match (DetectedProtocol::of_client(first)?, port.listeners.use_tls) {
        (DetectedProtocol::Http1, true) => Some(RefusalCause::with(
            "tls.not_tls",
            &format!("{peer} sends plain HTTP"),
        )),
        (DetectedProtocol::Tls, false) => Some(RefusalCause::with(
            "gateway.unexpected_tls",
            &format!("{peer} sends TLS"),
        )),
        _ => None,
    }
}

/// Returns a failure cause if no certificate matches the server name of a client that disconnected. Some clients check
/// the name only after the handshake.
pub(super) fn wrong_name(
    certificates: &ServedCertificates,
    server_name: &str,
) -> Option<RefusalCause> {
    Some(RefusalCause::with(
        CERTIFICATE_NAME,
        &certificates.name_mismatch(server_name)?,
    ))
}

/// Returns the failure cause for a handshake that failed after the ClientHello.
pub(super) fn failed_handshake(
    error: &io::Error,
    certificates: &ServedCertificates,
    server_name: &str,
) -> RefusalCause {
    let mut cause = RefusalCause::of_tls(error);
    match error
        .get_ref()
        .and_then(|inner| inner.downcast_ref::<Error>())
    {
        Some(Error::AlertReceived(AlertDescription::CertificateExpired)) => RefusalCause::with(
            cause.reason,
            &"the client reports that the certificate has expired",
        ),
        // Not all clients send an alert when they reject a certificate.
        Some(Error::AlertReceived(_)) | None => wrong_name(certificates, server_name)
            .unwrap_or_else(|| {
                if let Some(chain) = certificates.describe(server_name) {
                    cause.detail = format!("{chain}; {}", cause.detail);
                }
                cause
            }),
        Some(_) => cause,
    }
}
