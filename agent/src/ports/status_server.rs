//! A minimal HTTP server for status and metrics ports.
//!
//! It limits the number and duration of connections, and ignores request bodies and tokens.

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt as _;
use futures::future::BoxFuture;
use http::{Request, Response};
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper_util::rt::TokioIo;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

const CONNECTIONS_MAX: usize = 32;
/// Timeout for a connection, which serves a single request.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

/// Callback that builds the response for a request path.
pub(crate) type StatusResponder =
    Arc<dyn Fn(String) -> BoxFuture<'static, Response<String>> + Send + Sync>;

/// Accepts and serves connections. Never returns.
pub(crate) async fn serve(listener: TcpListener, respond: StatusResponder) {
    let permits = Arc::new(Semaphore::new(CONNECTIONS_MAX));
    while let Ok(permit) = permits.clone().acquire_owned().await {
        match listener.accept().await {
            Ok((stream, _)) => answer(stream, respond.clone(), permit),
            Err(_) => tokio::time::sleep(ACCEPT_PAUSE).await,
        }
    }
}

fn answer(stream: TcpStream, respond: StatusResponder, permit: OwnedSemaphorePermit) {
    let service = hyper::service::service_fn(move |request: Request<Incoming>| {
        let responding = respond(request.uri().path().to_owned());
        async move { Ok::<_, Infallible>(responding.await) }
    });
    let serving = http1::Builder::new()
        .keep_alive(false)
        .serve_connection(TokioIo::new(stream), service);
    // Errors are ignored, because they affect only this client.
    tokio::spawn(tokio::time::timeout(REQUEST_TIMEOUT, serving).map(move |_| drop(permit)));
}
