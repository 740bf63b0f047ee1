//! A Kubernetes API for unit tests. The test responds to each request itself; there is no socket, so time can be paused.

use std::convert::Infallible;
use std::time::Duration;

use bytes::Bytes;
use futures::StreamExt as _;
use futures::channel::{mpsc, oneshot};
use http::{Request, Response};
use http_body_util::StreamBody;
use hyper::body::Frame;
use serde_json::{Value, json};
use tokio::time::{Instant, timeout};
use weft_proto::clock::Clock;
use weft_proto::ids::UnixMillis;

use crate::kube_api::KubeApi;

pub(crate) struct FakeKube(mpsc::UnboundedReceiver<FakeRequest>);

impl FakeKube {
    pub(crate) fn start() -> (KubeApi, Self) {
        let (sender, requests) = mpsc::unbounded();
        let service = tower::service_fn(move |request: Request<kube::client::Body>| {
            let sender = sender.clone();
            async move {
                let (head, body) = request.into_parts();
                let (responder, response) = oneshot::channel();
                sender.unbounded_send(FakeRequest {
                    line: format!("{} {}", head.method, head.uri),
                    body: serde_json::from_slice(&body.collect_bytes().await?).unwrap_or_default(),
                    responder,
                })?;
                let frame = |text| Ok::<_, Infallible>(Frame::data(Bytes::from(text)));
                Ok::<_, tower::BoxError>(
                    response.await?.map(|body| StreamBody::new(body.map(frame))),
                )
            }
        });
        (
            KubeApi::new(kube::Client::new(service, "default"), "weft"),
            Self(requests),
        )
    }

    /// Returns the next request, and asserts that its method and URI contain `part`.
    pub(crate) async fn expect(&mut self, part: &str) -> FakeRequest {
        let request = timeout(Duration::from_mins(1), self.0.next())
            .await
            .expect(part)
            .unwrap();
        assert!(request.line.contains(part), "{} lacks {part}", request.line);
        request
    }
}

pub(crate) struct FakeRequest {
    pub(crate) line: String,
    pub(crate) body: Value,
    responder: oneshot::Sender<Response<mpsc::UnboundedReceiver<String>>>,
}

impl FakeRequest {
    pub(crate) fn reply(self, body: &Value) {
        self.stream(200).send(body.to_string());
    }

    pub(crate) fn fail(self, code: u16, reason: &str) {
        self.stream(code)
            .send(json!({"code": code, "reason": reason}).to_string());
    }

    pub(crate) fn stream(self, status: u16) -> FakeBody {
        let (sender, body) = mpsc::unbounded();
        // The client may have dropped the request.
        let _ = self
            .responder
            .send(Response::builder().status(status).body(body).unwrap());
        FakeBody(sender)
    }
}

/// A streaming response body, which ends when this value is dropped.
pub(crate) struct FakeBody(mpsc::UnboundedSender<String>);

impl FakeBody {
    /// Sends a watch event. The `type` field comes first, as in responses from Kubernetes.
    pub(crate) fn event(&self, kind: &str, object: &Value) {
        self.send(format!("{{\"type\":{kind:?},\"object\":{object}}}\n"));
    }

    fn send(&self, text: String) {
        let _ = self.0.unbounded_send(text);
    }
}

/// A clock that follows tokio's paused time.
pub(crate) struct PausedTestClock(pub(crate) Instant);

impl Clock for PausedTestClock {
    fn monotonic(&self) -> Duration {
        self.0.elapsed()
    }

    fn wall(&self) -> UnixMillis {
        UnixMillis(self.0.elapsed().as_millis().try_into().unwrap())
    }
}
