//! Sends a scenario's HTTP requests with the ACL token of the server under test.

use std::net::SocketAddr;
use std::time::Duration;

use anyhow::{Context, Result};
use weft_harness::http::{Reply, Request};

/// Adds the ACL token header, unless `token` is empty or `headers` already contains a token.
pub(crate) fn with_token(mut headers: Vec<(String, String)>, token: &str) -> Vec<(String, String)> {
    const TOKEN: &str = "X-Consul-Token";
    let has_one = headers.iter().any(|(name, _)| {
        name.eq_ignore_ascii_case(TOKEN) || name.eq_ignore_ascii_case("Authorization")
    });
    if !token.is_empty() && !has_one {
        headers.push((TOKEN.to_owned(), token.to_owned()));
    }
    headers
}

/// Sends one request and reads the response. `timeout` applies to each read and write.
pub(crate) fn send(
    address: SocketAddr,
    method: &str,
    target: &str,
    headers: &[(String, String)],
    body: Option<&[u8]>,
    timeout: Duration,
) -> Result<Reply> {
    let request = Request {
        method,
        target,
        headers,
        body,
    };
    let reply = request.send(address, timeout);
    reply.with_context(|| format!("request to {address}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn token_header_is_added_unless_already_present() {
        let header = |name: &str| vec![(name.to_owned(), "x".to_owned())];
        assert_eq!(with_token(header("A"), "t").len(), 2);
        assert_eq!(with_token(header("A"), "").len(), 1);
        assert_eq!(with_token(header("authorization"), "t").len(), 1);
        assert_eq!(with_token(header("x-consul-token"), "t").len(), 1);
    }
}
