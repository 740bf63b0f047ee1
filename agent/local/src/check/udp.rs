//! Runs a UDP check, which sends an empty datagram and waits for a response or an ICMP error.
//!
//! As in Consul, the check passes if there is no response, so a silent healthy service cannot be distinguished from
//! dropped packets.

use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr};
use std::time::Duration;

use tokio::net::UdpSocket;
use weft_config::definition::CheckStatus;
use weft_config::definition::UdpCheck;

use super::connector::CheckConnector;
use super::dial::{go_error_text, resolve};

/// Tries each resolved address until an attempt completes without an error. `limit` applies to each address separately.
pub(crate) async fn run(
    check: &UdpCheck,
    limit: Duration,
    check_connector: &CheckConnector,
) -> (CheckStatus, String) {
    match probe(&check.address, limit, check_connector).await {
        Ok(()) => (
            CheckStatus::Passing,
            format!("UDP connect {}: Success", check.address),
        ),
        Err(error) => (CheckStatus::Critical, error),
    }
}

async fn probe(
    address: &str,
    limit: Duration,
    check_connector: &CheckConnector,
) -> Result<(), String> {
    let mut failure = format!("dial udp: lookup {address}: no such host");
    let resolved = match tokio::time::timeout(limit, resolve("udp", address)).await {
        Ok(resolved) => resolved?,
        Err(_) => return Err(format!("dial udp: lookup {address}: i/o timeout")),
    };
    for address in resolved {
        if let Some(reason) = check_connector.refusal(address) {
            failure = reason;
            continue;
        }
        match exchange(address, limit).await {
            Ok(()) => return Ok(()),
            Err(error) => failure = format!("udp {address}: {}", go_error_text(&error)),
        }
    }
    Err(failure)
}

/// Both a response and a timeout count as success.
async fn exchange(address: SocketAddr, limit: Duration) -> std::io::Result<()> {
    let own: SocketAddr = match address {
        SocketAddr::V4(_) => (Ipv4Addr::UNSPECIFIED, 0).into(),
        SocketAddr::V6(_) => (Ipv6Addr::UNSPECIFIED, 0).into(),
    };
    let socket = UdpSocket::bind(own).await?;
    // Only a connected socket reports ICMP errors.
    socket.connect(address).await?;
    socket.send(&[]).await?;
    // Windows reports an error if the response is larger than the buffer.
    let mut response = Vec::with_capacity(usize::from(u16::MAX));
    match tokio::time::timeout(limit, socket.recv_buf(&mut response)).await {
        Ok(received) => received.map(drop),
        // Not every system wakes a receiver for an ICMP error.
        Err(_) => socket.take_error()?.map_or(Ok(()), Err),
    }
}
