//! HTTP/2 and gRPC client and server for the mesh benchmarks.

use std::rc::Rc;

use anyhow::{Result, bail};
use bytes::Bytes;
use h2::client::SendRequest;
use http::{HeaderMap, HeaderValue, Method, Request, Response, StatusCode};
use tokio::net::TcpStream;
use tokio::task::spawn_local;

use super::application::{CallerStream, MESSAGE_BYTES};

/// Answers every request on a connection with the first [`MESSAGE_BYTES`] of `answer`.
pub(super) async fn answer(stream: TcpStream, answer: Rc<[u8]>, is_grpc: bool) -> Result<()> {
    stream.set_nodelay(true)?;
    let mut connection = h2::server::handshake(stream).await?;
    let body = Bytes::copy_from_slice(&answer[..MESSAGE_BYTES]);
    while let Some(query) = connection.accept().await {
        let (request, mut to) = query?;
        let body = body.clone();
        spawn_local(async move {
            let mut query = request.into_body();
            while let Some(Ok(piece)) = query.data().await {
                // Cannot fail: exactly the received bytes are released.
                let _ = query.flow_control().release_capacity(piece.len());
            }
            let head = Response::builder().header("content-type", kind(is_grpc));
            let answered = head.body(()).ok().and_then(|head| {
                let mut stream = to.send_response(head, false).ok()?;
                stream.send_data(body, !is_grpc).ok()?;
                if is_grpc {
                    let mut trailers = HeaderMap::new();
                    trailers.insert("grpc-status", HeaderValue::from_static("0"));
                    stream.send_trailers(trailers).ok()?;
                }
                Some(())
            });
            // Ignore errors: the client may close the connection at any time.
            answered.unwrap_or_default();
        });
    }
    Ok(())
}

const fn kind(is_grpc: bool) -> &'static str {
    if is_grpc {
        "application/grpc"
    } else {
        "application/json"
    }
}

/// An HTTP/2 connection to the application.
#[derive(Debug)]
pub(super) struct Http2Caller {
    requests: SendRequest<Bytes>,
    is_grpc: bool,
    uri: &'static str,
}

impl Http2Caller {
    pub(super) async fn over(
        stream: Box<dyn CallerStream>,
        is_grpc: bool,
        is_secure: bool,
    ) -> Result<Self> {
        let (requests, connection) = h2::client::handshake(stream).await?;
        tokio::spawn(async move {
            // Ignore the result: connection errors are also reported by the requests.
            let _ = connection.await;
        });
        let uri = if is_secure {
            "https://db/v1/orders/4711?lines=all"
        } else {
            "http://db/v1/orders/4711?lines=all"
        };
        Ok(Self {
            requests,
            is_grpc,
            uri,
        })
    }

    /// Sends one request and reads the whole response. Returns the marker byte that identifies the responding
    /// application.
    pub(super) async fn exchange(&mut self) -> Result<u8> {
        let method = if self.is_grpc {
            Method::POST
        } else {
            Method::GET
        };
        let request = Request::builder()
            .method(method)
            .uri(self.uri)
            .header("user-agent", "weft-bench")
            .header("content-type", kind(self.is_grpc))
            .header("te", "trailers");
        let mut requests = self.requests.clone().ready().await?;
        let (answer, mut body) = requests.send_request(request.body(())?, !self.is_grpc)?;
        if self.is_grpc {
            // gRPC message header: no compression, and the length.
            let mut message = vec![0; 5 + MESSAGE_BYTES];
            message[4] = u8::try_from(MESSAGE_BYTES)?;
            body.send_data(message.into(), true)?;
        }
        let answer = answer.await?;
        if answer.status() != StatusCode::OK {
            bail!("{answer:?}");
        }
        let mut received = 0;
        let mut mark = 0;
        let mut body = answer.into_body();
        while let Some(piece) = body.data().await {
            let piece = piece?;
            mark = piece.first().copied().unwrap_or(mark);
            received += piece.len();
            body.flow_control().release_capacity(piece.len())?;
        }
        let trailers = body.trailers().await?;
        let status = trailers.as_ref().and_then(|all| all.get("grpc-status"));
        if received != MESSAGE_BYTES || self.is_grpc && status.is_none_or(|status| status != "0") {
            bail!("{received} bytes, and {trailers:?}");
        }
        Ok(mark)
    }
}
