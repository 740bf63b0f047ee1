//! Tests what the connection of a sidecar permits, using an in-memory server with ACLs that deny.

use bytes::Bytes;
use http::{Method, Request, StatusCode};
use http_body_util::{BodyExt as _, Full};
use hyper::client::conn::http2::{self, SendRequest};
use hyper_util::rt::{TokioExecutor, TokioIo};
use prost::Message as _;
use weft_cluster::sidecar_node;
use weft_proto::v1::{self, stamped::Command};

use crate::access::tests::{MANAGEMENT, create_token, service};
use crate::config::{BootstrapMode, ServerConfig, default_deny_for_tests};
use crate::server::Server;
use crate::sidecar_protocol::{LEASE_PATH, LeaseRequest, node_id};
use crate::test_servers::{member_config, start};
use crate::transport::ServerTransport;

/// Starts a server with the token `web`, which may write the service `web`. Also returns the server's address.
async fn server() -> (Server, String) {
    let config = ServerConfig {
        acl: default_deny_for_tests(MANAGEMENT),
        ..member_config("s1", BootstrapMode::Alone)
    };
    let address = config.rpc_bind.to_string();
    let server = start(config).await;
    server.parts.access.catch_up().await.unwrap();
    create_token(&server, "web", &[(v1::AclRuleResource::Service, "web")], 0).await;
    (server, address)
}

fn node_name(secret: &str) -> String {
    sidecar_node::name(&node_id(secret), "web")
}

struct TestSidecar(SendRequest<Full<Bytes>>);

impl TestSidecar {
    async fn connect(
        address: &str,
        node: &str,
        secret: &str,
        token: &str,
    ) -> std::io::Result<Self> {
        let greeting = v1::AgentGreeting {
            datacenter: "dc1".into(),
            node_name: node.into(),
            node_id: secret.into(),
            token: token.into(),
            ..v1::AgentGreeting::default()
        };
        let transport = ServerTransport::new(None, std::time::Duration::from_secs(30));
        let (stream, _) = transport.dial_sidecar(address, &greeting).await?;
        let handshake = http2::handshake(TokioExecutor::new(), TokioIo::new(stream));
        let (sender, connection) = handshake.await.unwrap();
        tokio::spawn(connection);
        Ok(Self(sender))
    }

    async fn with_token(address: &str, secret: &str, token: &str) -> Self {
        let connected = Self::connect(address, &node_name(secret), secret, token).await;
        connected.unwrap()
    }

    async fn send(&mut self, path: &str, body: Vec<u8>) -> (StatusCode, Bytes) {
        let request = Request::builder().method(Method::POST).uri(path);
        let request = request.header("content-type", "application/grpc");
        let response = self.0.send_request(request.body(body.into()).unwrap());
        let (head, body) = response.await.unwrap().into_parts();
        (head.status, body.collect().await.unwrap().to_bytes())
    }

    async fn lease(&mut self, service: &str, lease_millis: u64) -> StatusCode {
        let request = LeaseRequest {
            service: service.into(),
            address: "192.0.2.1".into(),
            lease_millis,
        };
        self.send(LEASE_PATH, request.encode_to_vec()).await.0
    }

    /// Sends a registration or deregistration, and returns `true` if the server wrote it.
    async fn sync(&mut self, command: Command) -> bool {
        let stamped = v1::Stamped {
            command: Some(command),
            ..v1::Stamped::default()
        };
        let request = v1::SyncRequest {
            command: stamped.encode_to_vec().into(),
            token: "web".into(),
        };
        let length = u32::try_from(request.encoded_len()).unwrap().to_be_bytes();
        let frame = [&[0], &length[..], &request.encode_to_vec()].concat();
        let (_, reply) = self.send("/weft.v1.Agents/Sync", frame).await;
        let result = v1::WriteReply::decode(&reply[5..]).unwrap().result;
        matches!(result, Some(v1::write_reply::Result::Outcome(_)))
    }
}

/// Returns a command that registers an instance of `name` on `node`.
fn register(node: &str, name: &str) -> Command {
    let mut command = service("w1", name);
    if let Command::Register(register) = &mut command {
        register.skip_node_update = true;
        register.node.as_mut().unwrap().name = node.into();
    }
    command
}

fn deregister(node: &str) -> Command {
    Command::Deregister(v1::Deregister {
        node: node.into(),
        service_id: "w1".into(),
        ..v1::Deregister::default()
    })
}

#[tokio::test]
async fn sidecar_changes_only_its_own_service_on_its_own_node() {
    let (server, address) = server().await;
    server.write_as(service("w1", "web"), "").await.unwrap();
    let mut first = TestSidecar::with_token(&address, "first", "web").await;
    let mut second = TestSidecar::with_token(&address, "second", "web").await;
    let own = node_name("first");
    assert!(!first.sync(register(&own, "web")).await, "it has no lease");
    assert_eq!(first.lease("db", 30_000).await, StatusCode::FORBIDDEN);
    assert_eq!(first.lease("web", 0).await, StatusCode::BAD_REQUEST);
    assert_eq!(first.lease("web", 30_000).await, StatusCode::OK);
    assert_eq!(second.lease("web", 30_000).await, StatusCode::OK);
    assert!(first.sync(register(&own, "web")).await);
    assert!(!first.sync(register(&own, "db")).await);
    for other in [&own, "n1"] {
        assert!(!second.sync(register(other, "web")).await, "{other}");
        assert!(!second.sync(deregister(other)).await, "{other}");
    }
    let as_agent =
        |token| super::sidecar::protect_sidecars(&server.parts.agents, deregister(&own), token);
    assert!(as_agent("web").is_err() && as_agent(MANAGEMENT).is_ok());
    assert!(first.sync(deregister(&own)).await);
}

#[tokio::test]
async fn sidecar_cannot_take_the_name_of_another_node() {
    let (_server, address) = server().await;
    let other_id = node_id("first");
    for (node, secret) in [("s1", "second"), (&node_name("first"), &other_id)] {
        let refused = TestSidecar::connect(&address, node, secret, "web").await;
        assert!(
            refused
                .err()
                .unwrap()
                .to_string()
                .contains("rpc.wrong_node")
        );
    }
}

#[tokio::test]
async fn requests_need_a_service_token_and_a_permitted_path() {
    let (_server, address) = server().await;
    for (token, path, expected) in [
        ("", "/weft.v1.Views/Subscribe", StatusCode::FORBIDDEN),
        ("", LEASE_PATH, StatusCode::FORBIDDEN),
        (
            "unknown",
            "/weft.v1.Agents/ResolveToken",
            StatusCode::FORBIDDEN,
        ),
        (MANAGEMENT, "/v1/catalog/deregister", StatusCode::NOT_FOUND),
        (
            MANAGEMENT,
            "/weft.v1.Agents/RelayReads",
            StatusCode::NOT_FOUND,
        ),
    ] {
        let mut sidecar = TestSidecar::with_token(&address, "first", token).await;
        assert_eq!(
            sidecar.send(path, Vec::new()).await.0,
            expected,
            "{token} {path}"
        );
    }
}
