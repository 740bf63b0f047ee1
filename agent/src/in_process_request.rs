//! Sends in-process requests to this agent's own HTTP API.
//!
//! Each request uses a new connection and has a response size limit. Interpreting the response is left to the caller.

use bytes::Bytes;
use http::{Method, Request, Response, header};
use http_body_util::{BodyExt as _, Full, Limited};
use hyper_util::rt::TokioIo;
use weft_http::{InProcessApi, percent_encode};

/// Builds a GET request. `token` is the ACL token secret, or an empty string to send no token.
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

/// Sends a request and reads the full response body, which must not exceed `max_bytes`.
pub(crate) async fn send_request(
    api: &InProcessApi,
    request: Request<Full<Bytes>>,
    max_bytes: usize,
) -> Result<Response<Bytes>, String> {
    let stream = api.connect()?;
    let (mut sender, connection) = hyper::client::conn::http1::handshake(TokioIo::new(stream))
        .await
        .map_err(|error| error.to_string())?;
    // The connection task exits after the response, when `sender` is dropped and the stream closes.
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
