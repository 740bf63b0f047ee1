//! Forwards HTTP requests to the servers.
//!
//! Converts between the agent's relay types and the call types. Server selection and retries are handled by
//! [`crate::call`].

use async_trait::async_trait;
use http_body_util::BodyExt as _;
use tonic::body::Body;
use weft_cluster::{RelayBody, RelayCall, RelayError, RelayTimeout, RelayedBody, RequestRelay};

use crate::call::{CallPayload, ResponseTimeout};
use crate::error::ServerCallError;
use crate::server_client::ServerClient;

#[async_trait]
impl RequestRelay for ServerClient {
    async fn relay(&self, call: RelayCall) -> Result<http::Response<RelayedBody>, RelayError> {
        let safe = matches!(call.head.method, http::Method::GET | http::Method::HEAD);
        let payload = match call.body {
            RelayBody::Whole(bytes) => CallPayload::Whole(bytes),
            RelayBody::Streamed(body) => CallPayload::Streamed(Body::new(body)),
        };
        let limit = match call.limit {
            RelayTimeout::Ordinary => ResponseTimeout::Ordinary,
            RelayTimeout::Blocking(wait) => ResponseTimeout::Blocking(wait),
            RelayTimeout::Unlimited => ResponseTimeout::Unlimited,
        };
        let answer = self.call(call.head, payload, safe, limit).await;
        let answer = answer.map_err(relay_failed)?;
        let permit = answer.permit;
        Ok(answer.response.map(|body| {
            let keep = move |cause: Box<dyn std::error::Error + Send + Sync>| {
                // Hold the call's permit until its response has been read.
                let _ = &permit;
                std::io::Error::other(cause)
            };
            body.map_err(keep).boxed_unsync()
        }))
    }
}

fn relay_failed(error: ServerCallError) -> RelayError {
    let text = error.to_string();
    match error {
        ServerCallError::NoServers => RelayError::NoServers,
        ServerCallError::NotSent(_) => RelayError::NotSent(text),
        ServerCallError::Unknown(_) => RelayError::Unknown(text),
        ServerCallError::Unanswered(_) => RelayError::Unanswered(text),
        ServerCallError::TooMany(_) => RelayError::TooMany(text),
        ServerCallError::Body => RelayError::Body,
    }
}
