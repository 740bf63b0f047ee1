//! Runs a TCP check, which opens a connection and optionally performs a TLS handshake. No application data is sent.

use std::net::{Ipv4Addr, SocketAddr};

use weft_config::definition::CheckStatus;
use weft_config::definition::TcpCheck;
use weft_config::definition::{CheckDefinition, CheckKind};

use super::connector::CheckConnector;
use super::dial::host_of;

/// Connects to any address that the name resolves to. The caller cancels this future at the check's timeout.
pub(crate) async fn run(
    check: &TcpCheck,
    check_connector: &CheckConnector,
) -> (CheckStatus, String) {
    match connect(check, check_connector).await {
        Ok(()) => (
            CheckStatus::Passing,
            format!("TCP connect {}: Success", check.address),
        ),
        Err(error) => (CheckStatus::Critical, error),
    }
}

async fn connect(check: &TcpCheck, check_connector: &CheckConnector) -> Result<(), String> {
    let stream = check_connector.dial(&check.address).await?;
    if check.use_tls {
        let host = host_of(&check.address);
        check_connector
            .secure(stream, &check.tls, host, &[])
            .await?;
    }
    Ok(())
}

/// Returns the target of a TCP check if it is a loopback address.
pub(crate) fn loopback_target(check: &CheckDefinition) -> Option<SocketAddr> {
    let CheckKind::Tcp(tcp) = &check.kind else {
        return None;
    };
    let address = match tcp.address.rsplit_once(':')? {
        ("" | "localhost" | "0.0.0.0", port) => {
            SocketAddr::new(Ipv4Addr::LOCALHOST.into(), port.parse().ok()?)
        }
        _ => tcp.address.parse().ok()?,
    };
    address.ip().is_loopback().then_some(address)
}
