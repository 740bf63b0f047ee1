//! Sends a single HTTP/2 request on a dedicated connection.

use std::pin::pin;

use bytes::Bytes;
use futures::FutureExt as _;
use h2::Reason;
use h2::client::SendRequest;
use http::header::USER_AGENT;
use http::{HeaderMap, Request, Response};

use crate::transport::{CLIENT_NAME, OutboundStream};

/// A response extension containing the HTTP trailers.
#[derive(Clone, Debug)]
pub struct ResponseTrailers(pub HeaderMap);

/// Sends a request and returns the buffered response. The connection is polled here instead of in a spawned task, so
/// that it closes when the caller's timeout drops this future.
pub(crate) async fn exchange(
    stream: Box<dyn OutboundStream>,
    request: Request<Bytes>,
    body_bytes_max: usize,
) -> Result<Response<Bytes>, String> {
    let mut builder = h2::client::Builder::new();
    builder.enable_push(false).max_header_list_size(64 << 10);
    let (sender, connection) = builder.handshake(stream).await.map_err(describe)?;
    let mut connection = pin!(connection);
    let mut response = pin!(send(sender, request, body_bytes_max));
    tokio::select! {
        biased;
        response = &mut response => {
            // Polling the idle connection sends GOAWAY, so that the server logs no error.
            let _ = connection.now_or_never();
            response
        }
        // The whole response may have arrived before the connection ended.
        ended = &mut connection => response.now_or_never().unwrap_or_else(|| {
            Err(ended.map_or_else(describe, |()| "the server closed the connection".to_owned()))
        }),
    }
}

async fn send(
    sender: SendRequest<Bytes>,
    request: Request<Bytes>,
    body_bytes_max: usize,
) -> Result<Response<Bytes>, String> {
    let (mut head, body) = request.into_parts();
    head.headers.insert(USER_AGENT, CLIENT_NAME);
    let mut sender = sender.ready().await.map_err(describe)?;
    let (response, mut request_stream) = sender
        .send_request(Request::from_parts(head, ()), false)
        .map_err(describe)?;
    request_stream.send_data(body, true).map_err(describe)?;

    let (mut head, mut response_stream) = response.await.map_err(describe)?.into_parts();
    let mut body = Vec::new();
    while let Some(data) = ignore_early_end(response_stream.data().await.transpose())? {
        if body.len() + data.len() > body_bytes_max {
            return Err(format!("the response has more than {body_bytes_max} bytes"));
        }
        body.extend_from_slice(&data);
        // This fails only if the stream is closed, and the next read reports that error.
        let _ = response_stream.flow_control().release_capacity(data.len());
    }
    if let Some(trailers) = ignore_early_end(response_stream.trailers().await)? {
        head.extensions.insert(ResponseTrailers(trailers));
    }
    Ok(Response::from_parts(head, body.into()))
}

/// Treats a stream reset with `NO_ERROR` as the end of the stream. A server sends this reset when it responds before
/// reading the whole request, and the response remains valid (RFC 9113 §8.1).
fn ignore_early_end<T>(result: Result<Option<T>, h2::Error>) -> Result<Option<T>, String> {
    match result {
        Err(error) if error.is_reset() && error.reason() == Some(Reason::NO_ERROR) => Ok(None),
        other => other.map_err(describe),
    }
}

fn describe(error: h2::Error) -> String {
    format!("the HTTP/2 request failed: {error}")
}

#[cfg(test)]
mod tests {
    use h2::RecvStream;
    use h2::server::SendResponse;
    use tokio::io::AsyncWriteExt as _;

    use super::*;

    /// A body size larger than the initial flow-control window.
    const BODY_BYTES: usize = 200_000;

    fn request() -> Request<Bytes> {
        let body = Bytes::from(vec![b'x'; BODY_BYTES]);
        Request::post("http://server/").body(body).unwrap()
    }

    async fn call<F: Future<Output = ()> + Send + 'static>(
        handler: fn(RecvStream, SendResponse<Bytes>) -> F,
        body_bytes_max: usize,
    ) -> Result<Response<Bytes>, String> {
        let (client, server) = tokio::io::duplex(16 << 10);
        tokio::spawn(async move {
            let mut connection = h2::server::handshake(server).await.unwrap();
            while let Some(Ok((request, responder))) = connection.accept().await {
                tokio::spawn(handler(request.into_body(), responder));
            }
        });
        exchange(Box::new(client), request(), body_bytes_max).await
    }

    async fn echo(mut request: RecvStream, mut responder: SendResponse<Bytes>) {
        let mut response = responder.send_response(Response::new(()), false).unwrap();
        while let Some(Ok(data)) = request.data().await {
            let _ = request.flow_control().release_capacity(data.len());
            let _ = response.send_data(data, false);
        }
        let mut trailers = HeaderMap::new();
        trailers.insert("grpc-status", 0.into());
        let _ = response.send_trailers(trailers);
    }

    #[tokio::test]
    async fn response_includes_body_and_trailers() {
        let response = call(echo, BODY_BYTES).await.unwrap();
        assert_eq!(response.body().len(), BODY_BYTES);
        let trailers: &ResponseTrailers = response.extensions().get().unwrap();
        assert_eq!(trailers.0["grpc-status"], "0");
    }

    #[tokio::test]
    async fn response_larger_than_limit_is_rejected() {
        let error = call(echo, BODY_BYTES - 1).await.unwrap_err();
        assert!(error.contains("more than 199999 bytes"), "{error}");
    }

    #[tokio::test]
    async fn early_response_is_returned_before_request_body_completes() {
        let refuse = |_, mut responder: SendResponse<Bytes>| async move {
            let response = Response::builder().header("grpc-status", 16).body(());
            responder.send_response(response.unwrap(), true).unwrap();
        };
        let response = call(refuse, BODY_BYTES).await.unwrap();
        assert_eq!(response.headers()["grpc-status"], "16");
    }

    #[tokio::test]
    async fn request_to_http1_server_fails() {
        let (client, mut server) = tokio::io::duplex(1 << 20);
        server
            .write_all(b"HTTP/1.1 400 Bad Request\r\n\r\n")
            .await
            .unwrap();
        let error = exchange(Box::new(client), request(), BODY_BYTES)
            .await
            .unwrap_err();
        assert!(error.contains("HTTP/2"), "{error}");
    }
}
