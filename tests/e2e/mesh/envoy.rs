//! Tests the agent's xDS server with a minimal fake Envoy. Real Envoys are tested in
//! `tests/python/clients/mesh_xds.py`.

use std::convert::Infallible;

use bytes::Bytes;
use futures::channel::mpsc::{UnboundedSender, unbounded};
use http_body_util::{BodyExt as _, StreamBody};
use hyper::body::{Frame, Incoming};
use hyper_util::rt::{TokioExecutor, TokioIo};
use serde_json::Value;
use tokio::runtime::Runtime;
use weft_harness::mesh::{Application, ask, intend, problems, proxy, register};
use weft_harness::{World, output_text};

const CLUSTERS: &str = "type.googleapis.com/envoy.config.cluster.v3.Cluster";
const METHOD: &str =
    "/envoy.service.discovery.v3.AggregatedDiscoveryService/DeltaAggregatedResources";

/// Encodes a length-delimited protobuf field (a string or a nested message).
fn field(number: u8, content: &[u8]) -> Vec<u8> {
    let length = u8::try_from(content.len()).unwrap();
    assert!(length < 128, "longer ones need a second byte");
    [&[number << 3 | 2, length], content].concat()
}

/// An xDS stream like the one Envoy opens to its control plane.
struct EnvoyStream {
    requests: UnboundedSender<Result<Frame<Bytes>, Infallible>>,
    responses: Incoming,
}

impl EnvoyStream {
    async fn open(address: &str, token: &str) -> Self {
        let stream = tokio::net::TcpStream::connect(address).await.unwrap();
        let handshake =
            hyper::client::conn::http2::handshake(TokioExecutor::new(), TokioIo::new(stream));
        let (mut sender, connection) = handshake.await.unwrap();
        tokio::spawn(connection);
        let (requests, sent) = unbounded();
        let request = hyper::Request::post(format!("http://{address}{METHOD}"))
            .header("content-type", "application/grpc")
            .header("te", "trailers")
            .header("x-consul-token", token)
            .body(StreamBody::new(sent))
            .unwrap();
        let response = sender.send_request(request).await.unwrap();
        Self {
            requests,
            responses: response.into_body(),
        }
    }

    fn send(&self, message: &[Vec<u8>]) {
        let message = message.concat();
        let length = u32::try_from(message.len()).unwrap().to_be_bytes();
        let framed = [&[0], &length[..], &message].concat();
        self.requests
            .unbounded_send(Ok(Frame::data(framed.into())))
            .unwrap();
    }

    /// Returns the next response in wire format, or the gRPC status as an error if the stream has closed.
    async fn receive(&mut self) -> Result<Vec<u8>, String> {
        let mut message = Vec::new();
        loop {
            let frame = self.responses.frame().await.expect("an answer").unwrap();
            match frame.into_data() {
                Ok(data) => message.extend(data),
                Err(frame) => {
                    let trailers = frame.into_trailers().unwrap();
                    return Err(trailers["grpc-status"].to_str().unwrap().to_owned());
                }
            }
            let length = message.get(1..5).map(|length| length.try_into().unwrap());
            let length = length.map(u32::from_be_bytes);
            if length.is_some_and(|length| message.len() - 5 == length as usize) {
                return Ok(message);
            }
        }
    }
}

#[test]
fn envoy_receives_proxy_config_and_nack_is_reported() {
    let w = World::servers(1).clients(1).with("-grpc-port=8502").start();
    let at = w.at(11);
    intend(&at, "web", "db", "allow");
    let db = Application::start("db", &format!("{}:5432", w.address(11)));
    let web = Application::start("web", &format!("{}:8080", w.address(11)));
    let upstream = format!("{}:9191", w.address(11));
    register(&at, db.address(), &proxy("db", 21_000, db.address(), &[]));
    let calls_db = proxy("web", 21_001, web.address(), &[("db", &upstream)]);
    register(&at, web.address(), &calls_db);

    let as_web = at.as_service("web");
    let token = as_web.token();
    let printed = w.cli_with(
        11,
        token,
        &["connect", "envoy", "-sidecar-for=web", "-bootstrap"],
    );
    assert!(printed.status.success(), "{}", output_text(&printed));
    let bootstrap: Value = serde_json::from_slice(&printed.stdout).unwrap();
    assert_eq!(bootstrap["node"]["id"], "web-sidecar-proxy");
    let agent = &bootstrap["static_resources"]["clusters"][0]["load_assignment"]["endpoints"][0];
    let agent = &agent["lb_endpoints"][0]["endpoint"]["address"]["socket_address"];
    assert_eq!(
        (&agent["address"], &agent["port_value"]),
        (&w.address(11).to_string().into(), &8502.into())
    );

    let address = format!("{}:8502", w.address(11));
    let runtime = Runtime::new().unwrap();
    let kind = || field(2, CLUSTERS.as_bytes());
    let carried_by = || {
        let proxies = at.get("/v1/agent/connect/proxies").ok()?.json();
        let mut proxies = proxies.as_array()?.iter();
        let web = proxies.find(|proxy| proxy["ID"] == "web-sidecar-proxy")?;
        Some(web["CarriedBy"].as_str()?.to_owned())
    };
    let mut envoy = runtime.block_on(async {
        let mut unknown = EnvoyStream::open(&address, token).await;
        unknown.send(&[field(1, &field(1, b"nothing")), kind()]);
        assert_eq!(unknown.receive().await, Err("5".to_owned()));
        EnvoyStream::open(&address, token).await
    });
    envoy.send(&[field(1, &field(1, b"web-sidecar-proxy")), kind()]);
    let clusters = runtime.block_on(envoy.receive()).unwrap();
    for name in ["local_app", "db.default.dc1.internal"] {
        let mut parts = clusters.windows(name.len());
        assert!(parts.any(|part| part == name.as_bytes()), "{name}");
    }
    w.until("the agent to leave the proxy to Envoy", || {
        carried_by().filter(|name| name.starts_with("Envoy"))
    });

    let refusal = field(7, &field(2, b"this port is taken"));
    envoy.send(&[kind(), field(6, b"1"), refusal]);
    w.until("the status to have Envoy's message", || {
        let found = problems(&at);
        let is_it =
            |one: &&String| one.starts_with("envoy.rejected ") && one.contains("port is taken");
        found.iter().find(is_it).map(drop)
    });

    drop(envoy);
    w.until("the agent to run the proxy again", || {
        carried_by().filter(String::is_empty)
    });
    w.until("db to answer web", || ask(&upstream).ok());
}
