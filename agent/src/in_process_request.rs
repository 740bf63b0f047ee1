//! Requests of this agent to its own HTTP API, within the process.
//!
//! Owns: one connection per request, and the limit of its response. Never: interprets a response.

use bytes::Bytes;
use http::{Method, Request, Response, header};
use http_body_util::{BodyExt as _, Full, Limited};
use hyper_util::rt::TokioIo;
use weft_http::{InProcessApi, percent_encode};

/// A GET request. `token`: secret of its token; empty: none.
pub(crate) fn get_request<'a>(
    path: &str,
    query: impl Iterator<Item = (&'a str, &'a str)>,
    token: &str,
) -> Result<Request<Full<Bytes>>, String> {
    let mut uri = percent_encode(path, true);
    for (nth, (name, value)) in query.enumerate() {
        uri.push(if nth == 0 { '?' } else { '&' });
        uri.push_str(name);
        uri.push('=');
        uri.push_str(&percent_encode(value, false));
    }
    let mut request = Request::builder()
        .method(Method::GET)
        .uri(uri)
        .header(header::HOST, "localhost");
    if !token.is_empty() {
        request = request.header("X-Consul-Token", token);
    }
    request
        .body(Full::default())
        .map_err(|error| error.to_string())
}

/// Sends a request and reads the whole response, of at most `max_bytes`.
pub(crate) async fn send_request(
    api: &InProcessApi,
    request: Request<Full<Bytes>>,
    max_bytes: usize,
) -> Result<Response<Bytes>, String> {
    let stream = api.connect()?;
    let (mut sender, connection) = hyper::client::conn::http1::handshake(TokioIo::new(stream))
        .await
        .map_err(|error| error.to_string())?;
    // This task ends after the response, when the sender and with it the stream is dropped.
    tokio::spawn(connection);
    let response = sender
        .send_request(request)
        .await
        .map_err(|error| error.to_string())?;
    let (head, body) = response.into_parts();
    let body = Limited::new(body, max_bytes).collect().await;
    let body = body.map_err(|error| error.to_string())?.to_bytes();
    Ok(Response::from_parts(head, body))
}
