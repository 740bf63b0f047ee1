//! Runs an HTTP/2 ping check, which sends a single PING frame on a new connection and no requests (RFC 9113 §6.7).

use futures::FutureExt as _;
use h2::Ping;
use weft_config::definition::CheckStatus;
use weft_config::definition::H2PingCheck;
use weft_outbound::OutboundStream;

use super::connector::CheckConnector;
use super::dial::host_of;

/// Connects, sends a PING and waits for its acknowledgement. The caller cancels this future at the check's timeout.
pub(crate) async fn run(
    check: &H2PingCheck,
    check_connector: &CheckConnector,
) -> (CheckStatus, String) {
    match attempt(check, check_connector).await {
        Ok(()) => (CheckStatus::Passing, "HTTP2 ping was successful".to_owned()),
        Err(error) => (CheckStatus::Critical, error),
    }
}

async fn attempt(check: &H2PingCheck, check_connector: &CheckConnector) -> Result<(), String> {
    let failed = |error: String| format!("Failed to dial to {}: {error}", check.address);
    let stream = check_connector.dial(&check.address).await.map_err(failed)?;
    if check.use_tls {
        let host = host_of(&check.address);
        let stream = check_connector
            .secure(stream, &check.tls, host, &["h2"])
            .await;
        ping(Box::new(stream.map_err(failed)?)).await
    } else {
        ping(Box::new(stream)).await
    }
}

async fn ping(stream: Box<dyn OutboundStream>) -> Result<(), String> {
    let failed = |error: h2::Error| format!("HTTP2 ping failed: {error}");
    // Keep the sender alive, because h2 closes the connection when the sender is dropped.
    let (_requests, mut connection) = h2::client::handshake(stream).await.map_err(failed)?;
    let Some(mut pings) = connection.ping_pong() else {
        return Err("HTTP2 ping failed: cannot send a ping on this connection".to_owned());
    };
    let mut pong = std::pin::pin!(pings.ping(Ping::opaque()));
    let mut connection = std::pin::pin!(connection);
    let ended = tokio::select! {
        biased;
        pong = &mut pong => return pong.map(drop).map_err(failed),
        ended = &mut connection => ended,
    };
    // The connection is closed, but the acknowledgement may have been received before that.
    match (pong.now_or_never(), ended) {
        (Some(Ok(_)), _) => Ok(()),
        (_, Ok(())) => Err("HTTP2 ping failed: the connection was closed".to_owned()),
        (_, Err(error)) => Err(failed(error)),
    }
}
