//! Resolves hostnames and connects to check targets.
//!
//! Error messages use Go's wording to match Consul's check output. The caller decides which addresses are allowed.

use std::net::SocketAddr;

use tokio::net::TcpStream;
use weft_outbound::ConnectError;

/// Returns the host part of `host:port`.
pub(super) fn host_of(address: &str) -> &str {
    address.rsplit_once(':').map_or(address, |(host, _)| host)
}

/// Connects to the first resolved address of `host:port` that accepts a connection, skipping addresses for which
/// `refuse` returns a reason. If all addresses fail, returns the last error.
pub(super) async fn connect_unless_refused(
    address: &str,
    refuse: impl Fn(SocketAddr) -> Option<String>,
) -> Result<TcpStream, String> {
    // As in Go, an empty host refers to localhost.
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
        // Windows ends its messages with a period.
        .trim_end_matches('.')
        .to_lowercase()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn dns_timeout_is_recognized_for_musl_and_glibc() {
        let text = |cause: &str| {
            let message = format!("failed to lookup address information: {cause}");
            lookup_error_text(&std::io::Error::other(message))
        };
        assert!(text("Try again").contains("the DNS server timed out"));
        assert!(text("Temporary failure in name resolution").contains("the DNS server timed out"));
        assert!(text("Name does not resolve").ends_with("name does not resolve"));
    }

    #[tokio::test]
    async fn empty_host_dials_localhost_and_is_subject_to_filter() {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = format!(":{}", listener.local_addr().unwrap().port());
        assert!(connect_unless_refused(&address, |_| None).await.is_ok());
        let refused = connect_unless_refused(&address, |to| Some(to.ip().to_string())).await;
        assert_eq!(refused.unwrap_err(), "127.0.0.1");
    }
}
