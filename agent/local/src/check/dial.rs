//! Resolves host names and connects to the targets of checks.
//!
//! Owns: errors in the wording of Go, as in Consul's check output.
//! Never: decides which addresses are allowed; the caller does.

use std::net::SocketAddr;

use tokio::net::TcpStream;
use weft_outbound::ConnectError;

/// Returns `host` of `host:port`.
pub(super) fn host_of(address: &str) -> &str {
    address.rsplit_once(':').map_or(address, |(host, _)| host)
}

/// Connects to the first address of `host:port` that accepts a connection. Addresses for which `refuse` returns a
/// reason are skipped. The error is that of the last address.
pub(super) async fn connect_unless_refused(
    address: &str,
    refuse: impl Fn(SocketAddr) -> Option<String>,
) -> Result<TcpStream, String> {
    weft_outbound::connect(address, refuse)
        .await
        .map_err(|error| match error {
            ConnectError::Lookup(error) => {
                format!("dial tcp: lookup {address}: {}", go_error_text(&error))
            }
            ConnectError::NoAddress => format!("dial tcp: lookup {address}: no such host"),
            ConnectError::Forbidden(reason) => reason,
            ConnectError::Connect(to, error) => {
                format!("dial tcp {to}: connect: {}", go_error_text(&error))
            }
        })
}

/// Resolves `host:port`. `network` (`tcp` or `udp`) appears only in the error text.
pub(super) async fn resolve(network: &str, address: &str) -> Result<Vec<SocketAddr>, String> {
    match tokio::net::lookup_host(address).await {
        Ok(resolved) => Ok(resolved.collect()),
        Err(error) => Err(format!(
            "dial {network}: lookup {address}: {}",
            go_error_text(&error)
        )),
    }
}

/// Formats a system error as Go does: lower case, without the error number.
pub(super) fn go_error_text(error: &std::io::Error) -> String {
    let text = error.to_string();
    text.split(" (os error")
        .next()
        .unwrap_or_default()
        .to_lowercase()
}
