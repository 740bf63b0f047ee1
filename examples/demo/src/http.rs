//! A minimal HTTP/1.1 client and server for the demo's services.

use std::convert::Infallible;
use std::net::SocketAddr;
use std::rc::Rc;
use std::time::Duration;

use anyhow::{Context as _, Result};
use bytes::Bytes;
use http_body_util::{BodyExt as _, Full};
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use tokio::net::{TcpListener, TcpStream};
use tokio::task::LocalSet;

const TIME_LIMIT: Duration = Duration::from_secs(12);

/// An HTTP response. `reason` is set if a proxy generated the response, and `kind` is the content type.
#[derive(Clone, Debug)]
pub(crate) struct DemoResponse {
    pub(crate) status: u16,
    pub(crate) reason: String,
    pub(crate) kind: &'static str,
    pub(crate) body: String,
}

impl DemoResponse {
    pub(crate) fn json(status: u16, body: &serde_json::Value) -> Self {
        Self {
            status,
            reason: String::new(),
            kind: "application/json",
            body: format!("{body}\n"),
        }
    }

    pub(crate) fn value(&self) -> serde_json::Value {
        serde_json::from_str(&self.body).unwrap_or_default()
    }
}

/// Serves requests forever. `answer` maps the request path to a response.
pub(crate) async fn serve(
    listen: SocketAddr,
    answer: impl AsyncFn(String) -> DemoResponse + 'static,
) -> Result<()> {
    let listener = TcpListener::bind(listen).await?;
    let answer = Rc::new(answer);
    let serving = async {
        loop {
            let (stream, _) = listener.accept().await?;
            let answer = answer.clone();
            let service = service_fn(move |request: hyper::Request<hyper::body::Incoming>| {
                let answer = answer.clone();
                async move {
                    let answer = answer(request.uri().path().to_owned()).await;
                    let mut response = hyper::Response::new(Full::new(Bytes::from(answer.body)));
                    *response.status_mut() =
                        hyper::StatusCode::from_u16(answer.status).unwrap_or_default();
                    let kind = hyper::header::HeaderValue::from_static(answer.kind);
                    let headers = response.headers_mut();
                    headers.insert(hyper::header::CONTENT_TYPE, kind);
                    Ok::<_, Infallible>(response)
                }
            });
            tokio::task::spawn_local(async move {
                let connection = hyper::server::conn::http1::Builder::new();
                // Ignore errors: the client may close the connection at any time.
                let _ = connection
                    .serve_connection(TokioIo::new(stream), service)
                    .await;
            });
        }
    };
    LocalSet::new().run_until(serving).await
}

/// Sends one request over a new connection.
pub(crate) async fn get(address: &str, path: &str) -> Result<DemoResponse> {
    request(address, "GET", path, "").await
}

pub(crate) async fn request(
    address: &str,
    method: &str,
    path: &str,
    body: &str,
) -> Result<DemoResponse> {
    let asking = async {
        let stream = TcpStream::connect(address).await?;
        let (mut requests, connection) =
            hyper::client::conn::http1::handshake(TokioIo::new(stream)).await?;
        let request = hyper::Request::builder()
            .method(method)
            .uri(path)
            .header("host", address)
            .body(Full::new(Bytes::copy_from_slice(body.as_bytes())))?;
        let answering = async {
            let response = requests.send_request(request).await?;
            let status = response.status().as_u16();
            let reason = response.headers().get("x-weft-reason");
            let reason = reason.and_then(|reason| reason.to_str().ok());
            let reason = reason.unwrap_or_default().to_owned();
            let body = response.into_body().collect().await?.to_bytes();
            anyhow::Ok(DemoResponse {
                status,
                reason,
                kind: "",
                body: String::from_utf8_lossy(&body).into_owned(),
            })
        };
        tokio::pin!(answering);
        tokio::select! {
            answer = &mut answering => answer,
            // If the connection closes first, finish reading the response that it has already delivered.
            _ = connection => answering.await,
        }
    };
    let query = tokio::time::timeout(TIME_LIMIT, asking).await;
    query.with_context(|| format!("{address} does not respond"))?
}
