//! Opens the gRPC ports from which external Envoy proxies fetch their configuration. Requests are served by `weft_xds`.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt as _;
use parking_lot::Mutex;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::registry::Registry;
use tokio::sync::mpsc;
use tokio_rustls::rustls::{self, AlertDescription};
use weft_base::LogThrottle;
use weft_config::RuntimeConfig;
use weft_http::InProcessApi;
use weft_proto::clock::Clock;
use weft_server::{EnvoyConnections, Server};
use weft_xds::{CertificateCheck, HandshakeObserver, XdsServer};

use crate::settings::xds::{grpc_addresses, peering_port_envoys};
use crate::tls::ConfiguredTls;

/// Maximum number of connections from the peering port that are queued for the xDS server.
const CONNECTIONS_WAITING_MAX: usize = 64;
/// Minimum interval between log messages about the same address rejecting the agent's certificate.
const REJECTION_LOG_INTERVAL: Duration = Duration::from_mins(1);

/// Binds the configured gRPC ports, or returns `None` if no port is configured. `role` is `Some` on a server, which
/// also accepts Envoy connections on its peering port.
///
/// Returns an error if a port is in use or TLS is not configured.
pub(crate) async fn bind(
    config: &RuntimeConfig,
    tls: &ConfiguredTls,
    role: Option<&Server>,
    registry: &Mutex<Registry>,
) -> anyhow::Result<Option<XdsServer>> {
    let addresses = grpc_addresses(config, tls)?;
    let at_peering_port = peering_port_envoys(config, tls)?;
    if addresses.is_empty() && at_peering_port.is_none() {
        return Ok(None);
    }
    tls.write_envoy_ca();
    let rejections = Counter::default();
    let on_failed_handshake = report_rejections(rejections.clone(), tls.clock());
    let mut server = match XdsServer::bind(&addresses, on_failed_handshake.clone()).await {
        Ok(server) => server,
        // `-dev` enables the port by default, and another agent on this machine may already be using it.
        Err(why) if config.dev => {
            tracing::warn!(error = %why, "Envoy cannot connect to this agent");
            return Ok(None);
        }
        Err(why) => return Err(why.into()),
    };
    if let (Some(role), Some((tls, addresses))) = (role, at_peering_port) {
        let (accepted, connections) = mpsc::channel(CONNECTIONS_WAITING_MAX);
        server.accept_from(connections);
        role.attach_envoys(EnvoyConnections {
            tls,
            addresses,
            accepted,
            on_failed_handshake,
        });
    }
    server.register_metrics(&mut registry.lock());
    registry.lock().register(
        "weft_xds_certificate_rejections",
        "TLS handshakes at the gRPC port in which an Envoy or another client rejected this agent's certificate",
        rejections,
    );
    Ok(Some(server))
}

/// Returns a check that rejects certificates of revoked machines on the gRPC ports, using the same logic as the HTTP
/// API.
pub(crate) fn certificate_check(api: InProcessApi) -> CertificateCheck {
    Arc::new(move |certificate| {
        let api = api.clone();
        Box::pin(async move {
            let revocation = api.admit_certificate(&certificate).await?;
            Some(revocation.boxed())
        })
    })
}

/// Returns an observer that logs and counts clients that reject the agent's certificate. Envoy keeps running with its
/// last configuration in that case, so the failure would otherwise go unnoticed.
fn report_rejections(rejections: Counter, clock: Arc<dyn Clock>) -> HandshakeObserver {
    let throttle = Mutex::new(LogThrottle::new(REJECTION_LOG_INTERVAL));
    Arc::new(move |peer, error| {
        if !is_certificate_rejection(error) {
            return;
        }
        rejections.inc();
        if throttle.lock().should_log(clock.monotonic(), peer.ip()) {
            tracing::warn!(reason = "grpc.certificate_rejected", peer.addr = %peer, %error, "a client of the gRPC port has rejected this agent's certificate; after a replacement of the CA, give Envoy the new CA with -grpc-ca-file, and restart it");
        }
    })
}

/// Returns `true` if the client aborted the handshake with an alert about the server's certificate (RFC 8446 §6.2).
fn is_certificate_rejection(error: &io::Error) -> bool {
    matches!(
        error.get_ref().and_then(|cause| cause.downcast_ref()),
        Some(rustls::Error::AlertReceived(
            AlertDescription::UnknownCA
                | AlertDescription::BadCertificate
                | AlertDescription::CertificateUnknown
                | AlertDescription::CertificateExpired
                | AlertDescription::UnsupportedCertificate
        ))
    )
}

#[cfg(test)]
mod tests {
    use weft_proto::clock::SystemClock;

    use super::*;

    #[test]
    fn only_certificate_alerts_are_counted_as_rejections() {
        let rejections = Counter::default();
        let observer = report_rejections(rejections.clone(), Arc::new(SystemClock::new()));
        let alert = |alert| io::Error::other(rustls::Error::AlertReceived(alert));
        for (error, total) in [
            (io::ErrorKind::UnexpectedEof.into(), 0),
            (alert(AlertDescription::ProtocolVersion), 0),
            (io::Error::other(rustls::Error::NoCertificatesPresented), 0),
            (alert(AlertDescription::UnknownCA), 1),
            (alert(AlertDescription::BadCertificate), 2),
        ] {
            observer(([127, 0, 0, 1], 1).into(), &error);
            assert_eq!(rejections.get(), total, "{error}");
        }
    }
}
