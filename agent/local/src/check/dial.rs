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
    // As in Go, an address without a host is on this machine.
    let local = host_of(address)
        .is_empty()
        .then(|| format!("127.0.0.1{address}"));
    weft_outbound::connect(local.as_deref().unwrap_or(address), refuse)
        .await
        .map_err(|error| match error {
            ConnectError::Lookup(error) => {
                format!("dial tcp: lookup {address}: {}", lookup_error_text(&error))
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
            lookup_error_text(&error)
        )),
    }
}

/// Formats the error of a name lookup. For a timeout (`EAI_AGAIN`), musl's text is only "Try again".
fn lookup_error_text(error: &std::io::Error) -> String {
    let text = go_error_text(error);
    if text.ends_with("try again") || text.ends_with("temporary failure in name resolution") {
        "temporary failure in name resolution: the DNS server timed out or returned an error"
            .to_owned()
    } else {
        text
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_dns_timeout_is_named_with_musl_and_glibc() {
        let text = |cause: &str| {
            let message = format!("failed to lookup address information: {cause}");
            lookup_error_text(&std::io::Error::other(message))
        };
        assert!(text("Try again").contains("the DNS server timed out"));
        assert!(text("Temporary failure in name resolution").contains("the DNS server timed out"));
        assert!(text("Name does not resolve").ends_with("name does not resolve"));
    }

    #[tokio::test]
    async fn an_address_without_a_host_is_on_this_machine_and_may_be_refused() {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = format!(":{}", listener.local_addr().unwrap().port());
        assert!(connect_unless_refused(&address, |_| None).await.is_ok());
        let refused = connect_unless_refused(&address, |to| Some(to.ip().to_string())).await;
        assert_eq!(refused.unwrap_err(), "127.0.0.1");
    }
}
