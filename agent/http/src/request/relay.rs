//! Forwards requests from a client agent to a server.
//!
//! Filters the request headers, and adds this agent's default token if the request has no token. Responses are passed
//! through unchanged. Server selection and retries are handled by [`RequestRelay`].

use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use http::header::{
    CONNECTION, CONTENT_LENGTH, CONTENT_TYPE, EXPECT, HOST, HeaderMap, HeaderName, HeaderValue,
    PROXY_AUTHENTICATE, PROXY_AUTHORIZATION, TE, TRAILER, TRANSFER_ENCODING, UPGRADE,
};
use http::request::Parts;
use http_body_util::BodyExt as _;
use hyper::body::{Body as _, Incoming};
use tokio::sync::mpsc;
use tokio_util::sync::CancellationToken;
use weft_cluster::{
    CLIENT_HEADER, NODE_HEADER, RelayBody, RelayCall, RelayTimeout, RelayedBody, RequestRelay,
};

use super::call::content_length;
use super::error::ApiError;
use super::options::ReadOptions;
use super::origin::RequestOrigin;
use super::query::QueryString;
use super::reply::{ApiReply, ReplyContent};
use crate::api::HttpApi;
use crate::auth::request_token::{DEFAULT_TOKEN_ADDED, TOKEN, sent_token};
use crate::endpoints::config::proxy_wait::requested_wait;
use crate::overload::waiting::BlockingQueryPermit;
use crate::transport::body_timeout::PacedBody;

/// Bodies up to this size are read completely before they are forwarded, so that the request can be retried.
const BUFFERED_BODY_MAX_BYTES: u64 = 64 * 1024;

/// Path of the event stream endpoint.
const EVENTS: &str = "/v1/internal/ui/events";

/// Hop-by-hop headers, which are not forwarded (RFC 9110 §7.6.1).
const HOP_BY_HOP: [HeaderName; 11] = [
    CONNECTION,
    HOST,
    TE,
    TRAILER,
    TRANSFER_ENCODING,
    UPGRADE,
    EXPECT,
    PROXY_AUTHENTICATE,
    PROXY_AUTHORIZATION,
    HeaderName::from_static("keep-alive"),
    HeaderName::from_static("proxy-connection"),
];

impl HttpApi {
    /// Forwards the request to a server.
    pub(crate) async fn forward_to_server(
        self: &Arc<Self>,
        relay: &dyn RequestRelay,
        head: Parts,
        body: RelayBody,
        query: &QueryString,
        origin: RequestOrigin<'_>,
    ) -> Result<ApiReply, ApiError> {
        self.may_relay(origin.client)?;
        // Ignore parse errors here, because the server rejects invalid parameters.
        let options = ReadOptions::parse(query, &head.headers).ok();
        let waits = options.filter(|options| options.index > 0);
        let proxy_wait = requested_wait(query).ok().flatten();
        let is_stream = head.uri.path() == EVENTS;
        let slot = if waits.is_some() || proxy_wait.is_some() || is_stream {
            Some(self.blocking_queries.enter(&self.limits(), None)?)
        } else {
            None
        };
        let limit = match (&waits, proxy_wait) {
            (Some(options), _) => RelayTimeout::Blocking(self.longest_wait(options.wait)),
            (None, Some(wait)) => RelayTimeout::Blocking(wait),
            // Snapshot requests have no timeout, because they transfer the entire state.
            _ if head.uri.path() == "/v1/snapshot" => RelayTimeout::Unlimited,
            _ => RelayTimeout::Ordinary,
        };
        let body = match body {
            RelayBody::Whole(bytes) => RelayBody::Whole(bytes),
            RelayBody::Streamed(body) if body.is_end_stream() => RelayBody::Whole(Bytes::new()),
            // Box the future, because it is large and read requests have no body.
            RelayBody::Streamed(body) => {
                Box::pin(self.buffer_small_body(&head.headers, body)).await?
            }
        };
        let head = self.forwarded_head(head, query, origin);
        let answering = relay.relay(RelayCall { head, body, limit });
        let answer = match waits {
            None => answering.await?,
            Some(_) => tokio::select! {
                biased;
                answer = answering => answer?,
                () = self.stopping.cancelled() => {
                    return Err(ApiError::internal("http.stopping", "this agent is stopping"));
                }
            },
        };
        let content_type = answer.headers().get(CONTENT_TYPE);
        let is_endless = content_type.is_some_and(|text| text == "text/event-stream");
        let mut reply = ApiReply::relayed(answer);
        if let (true, ReplyContent::Relayed(body)) = (is_endless, &mut reply.content) {
            let body = std::mem::take(body);
            let body = until_stopped(body, self.stopping.clone(), slot);
            reply.content = ReplyContent::Stream(body);
        }
        Ok(reply)
    }

    /// Builds the request head to send to a server, adding this agent's default token if the client sent no token.
    pub(crate) fn forwarded_head(
        &self,
        head: Parts,
        query: &QueryString,
        origin: RequestOrigin<'_>,
    ) -> Parts {
        let has_token = !sent_token(query, &head.headers).is_empty();
        let client = origin.client;
        let Some(node) = origin.forwarded_by else {
            let of_machine = || self.machine_token(head.uri.path(), &head.headers, client);
            let token = (!has_token).then(|| self.default_token().or_else(of_machine));
            let mut head = forwarded_head(head, client, &self.deps.info.node_name);
            if let Some(token) = token.flatten() {
                add_default_token(&mut head.headers, &token);
            }
            return head;
        };
        // Preserve the header with which the agent at `node` marked that it added its default token.
        let mark = head.headers.get(DEFAULT_TOKEN_ADDED).cloned();
        let mut head = forwarded_head(head, client, node);
        if let Some(mark) = mark {
            head.headers.insert(DEFAULT_TOKEN_ADDED, mark);
        }
        head
    }

    /// Returns the timeout for a forwarded blocking query. The timeout allows for the server waiting longer than
    /// `requested` because of its defaults.
    pub(crate) fn longest_wait(&self, requested: Duration) -> Duration {
        let most = self
            .config
            .max_query_time
            .max(self.config.default_query_time);
        let wait = requested.max(most);
        wait + wait / 16
    }

    async fn buffer_small_body(
        &self,
        headers: &HeaderMap,
        body: Incoming,
    ) -> Result<RelayBody, ApiError> {
        let small = content_length(headers).is_some_and(|size| size <= BUFFERED_BODY_MAX_BYTES);
        if !small {
            return Ok(RelayBody::Streamed(body));
        }
        let stall = self.limits().stall_timeout;
        let mut body = PacedBody::new(body, Arc::clone(&self.deps.clock), stall);
        let mut whole = BytesMut::new();
        while let Some(piece) = body.next().await {
            whole.extend_from_slice(&piece?);
        }
        Ok(RelayBody::Whole(whole.freeze()))
    }
}

/// Forwards an unbounded streaming response, and ends the stream when this agent stops so that it does not delay the
/// shutdown.
fn until_stopped(
    mut body: RelayedBody,
    stopping: CancellationToken,
    slot: Option<BlockingQueryPermit>,
) -> mpsc::Receiver<Result<Bytes, std::io::Error>> {
    let (sender, receiver) = mpsc::channel(1);
    let client = sender.clone();
    let forwarding = async move {
        while let Some(frame) = body.frame().await {
            // Event streams have no trailers, so only data frames matter.
            let piece = frame.map(|frame| frame.into_data().unwrap_or_default());
            if sender.send(piece).await.is_err() {
                return;
            }
        }
    };
    tokio::spawn(async move {
        tokio::select! {
            biased;
            () = stopping.cancelled() => {}
            () = client.closed() => {}
            () = forwarding => {}
        }
        drop(slot);
    });
    receiver
}

pub(crate) fn forwarded_head(mut head: Parts, client: Option<IpAddr>, node: &str) -> Parts {
    let headers = &mut head.headers;
    // The `Connection` header can list additional hop-by-hop headers.
    let named: Vec<HeaderName> = headers
        .get_all(CONNECTION)
        .iter()
        .filter_map(|value| value.to_str().ok())
        .flat_map(|names| names.split(','))
        .filter_map(|name| name.trim().parse().ok())
        .collect();
    for name in HOP_BY_HOP.iter().chain(&named) {
        headers.remove(name);
    }
    if headers.contains_key(CONTENT_LENGTH) && content_length(headers).is_none() {
        headers.remove(CONTENT_LENGTH);
    }
    headers.remove(CLIENT_HEADER);
    let address = client.and_then(|client| HeaderValue::from_str(&client.to_string()).ok());
    if let Some(address) = address {
        headers.insert(CLIENT_HEADER, address);
    }
    headers.remove(DEFAULT_TOKEN_ADDED);
    headers.remove(NODE_HEADER);
    if let Ok(node) = HeaderValue::from_bytes(node.as_bytes()) {
        headers.insert(NODE_HEADER, node);
    }
    head.extensions.clear();
    head
}

/// Adds this agent's default token to a request that has no token. The server checks the token's permissions.
pub(crate) fn add_default_token(headers: &mut HeaderMap, token: &str) {
    // A token that is not a valid header value cannot be a valid token, so the request remains anonymous.
    if let Ok(mut token) = HeaderValue::from_str(token) {
        token.set_sensitive(true);
        headers.insert(TOKEN, token);
        headers.insert(DEFAULT_TOKEN_ADDED, HeaderValue::from_static("true"));
    }
}

/// Removes the headers with the client's address and the forwarding agent's node, and returns their values.
pub(crate) fn take_origin(head: &mut Parts) -> (Option<IpAddr>, Option<String>) {
    let address = head.headers.remove(CLIENT_HEADER);
    let client = address.and_then(|address| address.to_str().ok()?.parse().ok());
    let node = head.headers.remove(NODE_HEADER);
    let node = node.and_then(|node| String::from_utf8(node.as_bytes().to_vec()).ok());
    (client, node)
}

#[cfg(test)]
mod tests {
    use http_body_util::StreamBody;
    use hyper::body::Frame;

    use super::*;

    #[tokio::test]
    async fn forwarded_stream_ends_when_agent_stops() {
        let (pieces, mut source) = mpsc::channel::<Result<Frame<Bytes>, std::io::Error>>(1);
        let body = futures::stream::poll_fn(move |cx| source.poll_recv(cx));
        let body = StreamBody::new(body).boxed_unsync();
        let stopping = CancellationToken::new();
        let mut received = until_stopped(body, stopping.clone(), None);
        pieces.send(Ok(Frame::data("a".into()))).await.unwrap();
        assert_eq!(received.recv().await.unwrap().unwrap(), "a");
        stopping.cancel();
        assert!(received.recv().await.is_none());
    }

    #[test]
    fn default_token_marker_cannot_be_forged_by_client() {
        let request = http::Request::builder()
            .uri("/v1/kv/a")
            .header("x-weft-default-token", "true");
        let (head, ()) = request.body(()).unwrap().into_parts();
        let mut head = forwarded_head(head, None, "c1");
        assert!(!head.headers.contains_key(DEFAULT_TOKEN_ADDED));
        add_default_token(&mut head.headers, "secret");
        assert_eq!(sent_token(&QueryString::default(), &head.headers), "secret");
        assert!(head.headers.contains_key(DEFAULT_TOKEN_ADDED));
        assert!(!format!("{:?}", head.headers).contains("secret"));
    }

    #[test]
    fn forwarding_strips_hop_by_hop_headers_and_adds_origin() {
        let request = http::Request::builder()
            .uri("/v1/kv/a?index=7")
            .header("connection", "close, X-Mine")
            .header("x-mine", "1")
            .header("host", "localhost:8500")
            .header("x-consul-token", "t")
            .header("x-weft-client", "10.0.0.1")
            .header("accept-encoding", "gzip");
        let (head, ()) = request.body(()).unwrap().into_parts();
        let mut head = forwarded_head(head, Some([127, 0, 0, 9].into()), "c1");
        let mut names: Vec<_> = head.headers.keys().map(HeaderName::as_str).collect();
        names.sort_unstable();
        assert_eq!(
            names,
            [
                "accept-encoding",
                "x-consul-token",
                "x-weft-client",
                "x-weft-node"
            ]
        );
        let node = Some("c1".to_owned());
        let expected = (Some([127, 0, 0, 9].into()), node.clone());
        assert_eq!(take_origin(&mut head), expected);
        assert_eq!(
            take_origin(&mut forwarded_head(head, None, "c1")),
            (None, node)
        );
    }
}
