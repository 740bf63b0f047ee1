//! Serves Prometheus metrics on `ports.metrics` without requiring a token. Requests are never forwarded to the HTTP
//! API.

use std::net::SocketAddr;
use std::sync::Arc;

use anyhow::Context as _;
use futures::FutureExt as _;
use http::{Response, StatusCode};
use tokio_util::sync::CancellationToken;
use weft_base::platform;
use weft_http::InProcessApi;

use crate::ports::status_server;

const PATH: &str = "/metrics";

/// Listens on `addresses` until `stop` is cancelled.
///
/// Returns an error if an address cannot be bound.
pub(crate) async fn start(
    addresses: &[SocketAddr],
    api: InProcessApi,
    stop: &CancellationToken,
) -> anyhow::Result<()> {
    for address in addresses {
        let listener = platform::listen_tcp(*address).with_context(|| {
            format!(
                "cannot listen on {address} for metrics; choose another port with ports.metrics"
            )
        })?;
        let api = api.clone();
        let serving = status_server::serve(
            listener,
            Arc::new(move |path| respond(api.clone(), path).boxed()),
        );
        tokio::spawn(stop.clone().run_until_cancelled_owned(serving));
    }
    Ok(())
}

async fn respond(api: InProcessApi, path: String) -> Response<String> {
    if path == PATH {
        return api.scrape_metrics().await;
    }
    let mut response = Response::new(format!("this port of weft serves only {PATH}\n"));
    *response.status_mut() = StatusCode::NOT_FOUND;
    response
}
