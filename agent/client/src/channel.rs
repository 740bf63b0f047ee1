//! Adapter that lets generated gRPC clients send requests through the connection pool.
//!
//! Converts each gRPC request to a call without inspecting its contents.

use std::sync::Arc;
use std::task::{Context, Poll};

use futures::future::BoxFuture;
use http::{Request, Response};
use http_body_util::BodyExt as _;
use tonic::body::Body;

use crate::call::{CallPayload, ResponseTimeout, ServerBody, ServerCall};
use crate::error::ServerCallError;
use crate::server_client::ServerClient;

/// A gRPC transport for `AgentsClient::new` that sends each request to an available server.
#[derive(Clone)]
pub struct ServerChannel {
    client: ServerClient,
    limit: ResponseTimeout,
    is_stream: bool,
    /// If set, requests are sent only to the server at this address.
    only: Option<Arc<str>>,
}

impl ServerClient {
    /// Returns a channel for unary requests. The requests must be idempotent, because they may be retried.
    #[must_use]
    pub fn channel(&self, limit: ResponseTimeout) -> ServerChannel {
        ServerChannel {
            client: self.clone(),
            limit,
            is_stream: false,
            only: None,
        }
    }

    /// Like [`ServerClient::channel`], but sends requests only to the server named `server_name`. Falls back to any
    /// server if gossip does not report a server with that name.
    pub(crate) fn channel_to(&self, server_name: &str, limit: ResponseTimeout) -> ServerChannel {
        let servers = self.inner.pool.servers.lock();
        let named = servers.order().iter().find(|one| one.name == server_name);
        ServerChannel {
            only: named.map(|server| server.address.as_str().into()),
            ..self.channel(limit)
        }
    }

    /// Returns a channel for streaming requests. Each stream is pinned to one server and closes with the connection.
    #[must_use]
    pub fn stream(&self) -> ServerChannel {
        ServerChannel {
            client: self.clone(),
            limit: ResponseTimeout::Unlimited,
            is_stream: true,
            only: None,
        }
    }
}

impl tower::Service<Request<Body>> for ServerChannel {
    type Response = Response<ServerBody>;
    type Error = ServerCallError;
    type Future = BoxFuture<'static, Result<Self::Response, ServerCallError>>;

    fn poll_ready(&mut self, _cx: &mut Context<'_>) -> Poll<Result<(), ServerCallError>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: Request<Body>) -> Self::Future {
        let Self {
            client,
            limit,
            is_stream: once,
            only,
        } = self.clone();
        Box::pin(async move {
            let (head, body) = request.into_parts();
            let payload = if once {
                CallPayload::Streamed(body)
            } else {
                let whole = body.collect().await.map_err(|_| ServerCallError::Body)?;
                CallPayload::Whole(whole.to_bytes())
            };
            let call = ServerCall {
                head,
                payload,
                is_idempotent: true,
                limit,
            };
            let answer = match only {
                Some(address) => client.internal_call_to(&address, call).await,
                None => client.internal_call(call).await,
            };
            answer.map(|answer| answer.response)
        })
    }
}
