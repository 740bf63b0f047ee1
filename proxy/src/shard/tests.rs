//! Tests for connections through the proxies of two nodes that share a CA, using loopback sockets.

pub(super) mod containers;
pub(super) mod fixtures;
mod mesh_gateway;
mod node;
mod peers;
mod pods;
mod terminating;

use std::net::SocketAddr;

use rustls_pki_types::ServerName;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};
use weft_catalog::intention::requests::RequestRules;
use weft_proto::clock::SystemClock;

pub(super) use self::node::Node;
use self::node::intentions;
use super::*;
use crate::balance::{BalancingPolicy, Endpoint, EndpointBalancer, OutlierDetection};
use crate::config::MeshService;
use crate::config::{
    CaptureListener, ConcurrencyLimit, InboundListener, OutboundListener, PlaintextPolicy,
    TcpOrUnixAddress, UpstreamTarget,
};
use crate::observe::telemetry::TrafficDirection;
pub(super) use crate::testing::{CLUSTER, TestMesh};

pub(super) const ALLOW_WEB: &str = r#"[{"Name":"web","Action":"allow"}]"#;
const DENY_WEB: &str = r#"[{"Name":"web","Action":"deny"}]"#;

/// Returns an address with no listener. The port stays reserved until the test process exits.
pub(super) async fn unused_address() -> SocketAddr {
    if !weft_base::platform::CAN_SHARE_PORTS {
        use std::sync::atomic::{AtomicU16, Ordering};
        // A reserved port could not be bound again. The kernel assigns no port below 32768, so count down from there instead.
        static NEXT_PORT: AtomicU16 = AtomicU16::new(32_767);
        let next = || SocketAddr::from(([127, 0, 0, 1], NEXT_PORT.fetch_sub(1, Ordering::Relaxed)));
        let mut addresses = std::iter::repeat_with(next);
        return addresses
            .find(|address| weft_base::platform::bind_tcp(*address).is_ok())
            .unwrap();
    }
    // Raise the open file limit, because the reserved ports of all tests exceed the usual soft limit of 1,024.
    weft_base::platform::raise_open_file_limit();

    let socket = socket2::Socket::new(socket2::Domain::IPV4, socket2::Type::STREAM, None).unwrap();
    weft_base::platform::share_port(&socket).unwrap();
    // Other sockets can still bind to this port explicitly, but the kernel will not assign it as an ephemeral port.
    socket.set_reuse_address(true).unwrap();
    let any: SocketAddr = "127.0.0.1:0".parse().unwrap();
    socket.bind(&any.into()).unwrap();
    let address = socket.local_addr().unwrap().as_socket().unwrap();
    std::mem::forget(socket);
    address
}

/// Starts an application that sends its name and then echoes its input.
pub(super) async fn application(name: &'static str) -> SocketAddr {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    tokio::spawn(async move {
        while let Ok((mut stream, _)) = listener.accept().await {
            tokio::spawn(async move {
                let (mut reading, mut writing) = stream.split();
                writing.write_all(name.as_bytes()).await.unwrap();
                let _ = tokio::io::copy(&mut reading, &mut writing).await;
            });
        }
    });
    address
}

/// Sends `text` to an application, and returns its response.
pub(super) async fn send_and_receive(address: SocketAddr, text: &str) -> std::io::Result<String> {
    let mut stream = TcpStream::connect(address).await?;
    stream.write_all(text.as_bytes()).await?;
    stream.shutdown().await?;
    let mut received = String::new();
    stream.read_to_string(&mut received).await?;
    // Wine reports a reset as the end of the stream, and sets this variable only for Windows programs.
    if received.is_empty() && std::env::var_os("WINECONFIGDIR").is_some() {
        return Err(std::io::ErrorKind::ConnectionReset.into());
    }
    Ok(received)
}

fn run(test: impl Future<Output = ()>) {
    crate::testing::run(test);
}

#[test]
fn port_conflict_affects_only_conflicting_proxy() {
    run(async {
        let mesh = TestMesh::new(CLUSTER);
        let node = Node::new(&mesh);
        let other_program = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let taken = other_program.local_addr().unwrap();
        let service = |name: &str, bind| {
            let (service, _) = node.service(&mesh, name);
            let captured = CaptureListener {
                container: None,
                bind,
                address_requests: Arc::default(),
                outside_calls: Arc::default(),
            };
            Arc::new(MeshService {
                captured: Some(captured),
                ..service
            })
        };
        let config = RunningConfig {
            services: vec![
                service("api", unused_address().await),
                service("web", taken),
            ],
            ..RunningConfig::default()
        };
        let failures = node.running.apply(Arc::new(config)).await;
        let proxies: Vec<&str> = failures.iter().map(|failure| &*failure.proxy).collect();
        assert_eq!(proxies, ["web-proxy"], "{failures:?}");
    });
}

#[test]
fn intentions_allow_or_deny_connections_by_caller() {
    run(async {
        let mesh = TestMesh::new(CLUSTER);
        let near = Node::new(&mesh);
        let far = Node::new(&mesh);
        let db = far
            .add_service(&mesh, "db", application("db:").await, ALLOW_WEB)
            .await;
        let web = near.add_caller(&mesh, "web", "db", &[db]).await;
        for n in 0..20 {
            assert_eq!(
                send_and_receive(web, &format!("hello {n}")).await.unwrap(),
                format!("db:hello {n}")
            );
        }
        let api = near.add_caller(&mesh, "api", "db", &[db]).await;
        assert!(send_and_receive(api, "hello").await.is_err());
        far.until_reason("intention.default_deny").await;
        near.until_reason("intention.denied").await;
        let metrics = far.running.metrics().await;
        let pairs: Vec<_> = metrics
            .pairs()
            .iter()
            .map(|(pair, counts)| (&*pair.source, counts.opened, counts.request_bytes))
            .collect();
        assert_eq!(pairs, [("api", 0, 0), ("web", 20, 150)]);
    });
}

#[test]
fn connections_reach_named_port_and_fail_for_unknown_port() {
    run(async {
        let mesh = TestMesh::new(CLUSTER);
        for is_older in [false, true] {
            let mut near = Node::new(&mesh);
            let mut far = Node::new(&mesh);
            far.protocols = is_older.then_some(&[crate::wire::ALPN]);
            let admin = TcpOrUnixAddress::Tcp(application("admin:").await);
            far.ports = [("admin".to_owned(), admin)].into();
            let db = far
                .add_service(&mesh, "db", application("db:").await, ALLOW_WEB)
                .await;
            for (port, expected) in [(None, "db:x"), (Some("admin"), "admin:x"), (Some("z"), "")] {
                near.port = port.map(Arc::from);
                let web = near.add_caller(&mesh, "web", "db", &[db]).await;
                let received = send_and_receive(web, "x").await.unwrap_or_default();
                let expected = if is_older && port.is_some() {
                    ""
                } else {
                    expected
                };
                assert_eq!(received, expected, "{port:?}, older: {is_older}");
            }
            near.until_reason("proxy.no_port").await;
        }
        // Repeat the test with both services on the same node.
        let mut node = Node::new(&mesh);
        let admin = TcpOrUnixAddress::Tcp(application("admin:").await);
        node.ports = [("admin".to_owned(), admin)].into();
        node.add_service(&mesh, "db", application("db:").await, ALLOW_WEB)
            .await;
        let nowhere = unused_address().await;
        let here = Some("db-proxy");
        for (port, expected) in [("admin", "admin:x"), ("z", "")] {
            node.port = Some(port.into());
            let web = node
                .add_caller_expecting(&mesh, "web", mesh.spiffe("db"), &[nowhere], here)
                .await;
            assert_eq!(
                send_and_receive(web, "x").await.unwrap_or_default(),
                expected,
                "{port}"
            );
        }
        node.until_reason("proxy.no_port").await;
    });
}

#[test]
fn intention_change_closes_only_denied_connections() {
    run(async {
        let mesh = TestMesh::new(CLUSTER);
        let near = Node::new(&mesh);
        let far = Node::new(&mesh);
        let app = application("db:").await;
        let both = r#"[{"Name":"web","Action":"allow"},{"Name":"api","Action":"allow"}]"#;
        let db = far.add_service(&mesh, "db", app, both).await;
        let mut open = Vec::new();
        for name in ["web", "api"] {
            let at = near.add_caller(&mesh, name, "db", &[db]).await;
            let mut stream = TcpStream::connect(at).await.unwrap();
            let mut hello = [0; 3];
            stream.read_exact(&mut hello).await.unwrap();
            open.push((at, stream));
        }
        let only_api = r#"[{"Name":"web","Action":"deny"},{"Name":"api","Action":"allow"}]"#;
        far.add_service_at(&mesh, "db", db, app, only_api).await;
        let (web, mut denied) = open.remove(0);
        assert!(denied.read_u8().await.is_err(), "reset");
        assert!(send_and_receive(web, "again").await.is_err());
        let (_, mut allowed) = open.remove(0);
        allowed.write_all(b"x").await.unwrap();
        assert_eq!(allowed.read_u8().await.unwrap(), b'x', "untouched");
        far.add_service_at(&mesh, "db", db, app, both).await;
        assert_eq!(send_and_receive(web, "back").await.unwrap(), "db:back");
    });
}

#[test]
fn same_node_connections_skip_tls_but_enforce_intentions() {
    run(async {
        let mesh = TestMesh::new(CLUSTER);
        let node = Node::new(&mesh);
        let app = application("db:").await;
        let db = node.add_service(&mesh, "db", app, ALLOW_WEB).await;
        // A wrong address, which must not be used.
        let nowhere = unused_address().await;
        let id = Some("db-proxy");
        let web = node
            .add_caller_expecting(&mesh, "web", mesh.spiffe("db"), &[nowhere], id)
            .await;
        assert_eq!(send_and_receive(web, "hello").await.unwrap(), "db:hello");
        let api = node
            .add_caller_expecting(&mesh, "api", mesh.spiffe("db"), &[nowhere], id)
            .await;
        assert!(send_and_receive(api, "hello").await.is_err());
        node.until_reason("intention.default_deny").await;
        let mut open = TcpStream::connect(web).await.unwrap();
        let mut hello = [0; 3];
        open.read_exact(&mut hello).await.unwrap();
        node.add_service_at(&mesh, "db", db, app, DENY_WEB).await;
        assert!(open.read_u8().await.is_err());
        let metrics = node.running.metrics().await;
        let of = |direction, source: &str| {
            let mut pairs = metrics.pairs().iter();
            let found = pairs.find(|(p, _)| p.direction == direction && *p.source == *source);
            found
                .map(|(_, counts)| (counts.opened, counts.request_bytes))
                .unwrap()
        };
        assert_eq!(of(TrafficDirection::Inbound, "web"), (2, 5));
        assert_eq!(of(TrafficDirection::Outbound, "web"), (2, 5));
    });
}

#[test]
fn callers_without_tunnel_support_are_served_over_plain_mtls() {
    run(async {
        let mesh = TestMesh::new(CLUSTER);
        let far = Node::new(&mesh);
        let app = application("db:").await;
        let db = far.add_service(&mesh, "db", app, ALLOW_WEB).await;
        let tls = ProxyTls::new(mesh.bundle());
        let leaf = mesh.leaf(&tls, "web");
        for protocols in [Vec::new(), vec![b"h2".to_vec()], vec![b"http/1.1".to_vec()]] {
            let mut client = (*tls.client(&leaf, vec![mesh.spiffe("db")]).unwrap()).clone();
            client.alpn_protocols = protocols;
            let connector = tokio_rustls::TlsConnector::from(Arc::new(client));
            let stream = TcpStream::connect(db).await.unwrap();
            let name = ServerName::try_from("db").unwrap();
            let mut stream = connector.connect(name, stream).await.unwrap();
            stream.write_all(b"plain").await.unwrap();
            stream.shutdown().await.unwrap();
            let mut received = String::new();
            stream.read_to_string(&mut received).await.unwrap();
            assert_eq!(received, "db:plain");
        }
    });
}

#[test]
fn endpoints_without_tunnel_support_are_called_over_plain_mtls() {
    run(async {
        let mesh = TestMesh::new(CLUSTER);
        let near = Node::new(&mesh);
        let tls = ProxyTls::new(mesh.bundle());
        let identity = tls.identity(&mesh.leaf(&tls, "db"), 1).unwrap();
        let acceptor = tokio_rustls::TlsAcceptor::from(identity.plain_server);
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let db = listener.local_addr().unwrap();
        let serving = tokio::spawn(async move {
            for _ in 0..5 {
                let (stream, _) = listener.accept().await.unwrap();
                let mut stream = acceptor.accept(stream).await.unwrap();
                let mut all = Vec::new();
                stream.read_to_end(&mut all).await.unwrap();
                all.reverse();
                stream.write_all(&all).await.unwrap();
                stream.shutdown().await.unwrap();
            }
        });
        let web = near.add_caller(&mesh, "web", "db", &[db]).await;
        for _ in 0..5 {
            assert_eq!(send_and_receive(web, "abc").await.unwrap(), "cba");
        }
        serving.await.unwrap();
    });
}

#[test]
fn identity_and_tls_failures_report_specific_reasons() {
    run(async {
        let mesh = TestMesh::new(CLUSTER);
        let other = TestMesh::new("99999999-2222-3333-4444-555555555555");
        let near = Node::new(&mesh);
        let far = Node::new(&mesh);
        let stranger = Node::new(&other);
        let app = application("db:").await;
        let db = far.add_service(&mesh, "db", app, ALLOW_WEB).await;
        // The caller expects `billing`, but the endpoint presents the certificate of `db`.
        let web = near.add_caller(&mesh, "web", "billing", &[db]).await;
        assert!(send_and_receive(web, "x").await.is_err());
        near.until_reason("identity.not_the_target").await;
        // The caller belongs to another mesh.
        let web = stranger.add_caller(&other, "web", "db", &[db]).await;
        assert!(send_and_receive(web, "x").await.is_err());
        stranger.until_reason("identity.trust_domain.foreign").await;
        // The client does not use TLS.
        let mut plain = TcpStream::connect(db).await.unwrap();
        plain.write_all(b"GET / HTTP/1.1\r\n\r\n").await.unwrap();
        let mut received = Vec::new();
        let _ = plain.read_to_end(&mut received).await;
        assert!(!String::from_utf8_lossy(&received).contains("db:"));
        // The endpoint does not use TLS.
        let echo = application("db:").await;
        let web = near.add_caller(&mesh, "web", "db", &[echo]).await;
        assert!(send_and_receive(web, "x").await.is_err());
        near.until_reason("tls.not_tls").await;
    });
}

#[test]
fn tcp_health_check_is_not_counted_as_failure() {
    run(async {
        let mesh = TestMesh::new(CLUSTER);
        let far = Node::new(&mesh);
        let app = application("db:").await;
        let db = far.add_service(&mesh, "db", app, ALLOW_WEB).await;
        drop(TcpStream::connect(db).await.unwrap());
        // Connections are handled in order, so once this second connection is counted, the first has been handled too.
        let _ = send_and_receive(db, "no TLS at all").await;
        far.until_reason("tls.not_tls").await;
        assert_eq!(far.reasons().await, ["tls.not_tls"]);
    });
}

#[test]
fn connection_fails_over_and_reports_missing_endpoints() {
    run(async {
        let mesh = TestMesh::new(CLUSTER);
        let near = Node::new(&mesh);
        let far = Node::new(&mesh);
        let db = far
            .add_service(&mesh, "db", application("db:").await, ALLOW_WEB)
            .await;
        let gone = unused_address().await;
        let web = near.add_caller(&mesh, "web", "db", &[gone, db]).await;
        for _ in 0..6 {
            assert_eq!(send_and_receive(web, "x").await.unwrap(), "db:x");
        }
        let none = near.add_caller(&mesh, "lonely", "db", &[]).await;
        assert!(send_and_receive(none, "x").await.is_err());
        near.until_reason("proxy.no_endpoint").await;
        let silent = far
            .add_service(&mesh, "db", unused_address().await, ALLOW_WEB)
            .await;
        let web = near.add_caller(&mesh, "web", "db", &[silent]).await;
        assert!(send_and_receive(web, "x").await.is_err());
        near.until_reason("proxy.no_application").await;
    });
}

#[test]
fn connection_fails_over_if_application_is_not_listening() {
    run(async {
        let mesh = TestMesh::new(CLUSTER);
        let near = Node::new(&mesh);
        let dead = Node::new(&mesh);
        let live = Node::new(&mesh);
        let unserved = dead
            .add_service(&mesh, "db", unused_address().await, ALLOW_WEB)
            .await;
        let served = live
            .add_service(&mesh, "db", application("db:").await, ALLOW_WEB)
            .await;
        let web = near
            .add_caller(&mesh, "web", "db", &[unserved, served])
            .await;
        // The last length equals a stream's initial flow control window.
        for length in [0, 1, 10, 1_000, 20_000, 64 * 1024] {
            for _ in 0..2 {
                let text = "x".repeat(length);
                let received = send_and_receive(web, &text).await.unwrap();
                assert!(received == format!("db:{text}"), "{length} bytes");
            }
        }
        dead.until_reason("proxy.no_application").await;
        assert_eq!(near.reasons().await, Vec::<String>::new());
    });
}

#[test]
fn connection_fails_over_if_remote_proxy_has_no_intentions_yet() {
    run(async {
        let mesh = TestMesh::new(CLUSTER);
        let near = Node::new(&mesh);
        let mut new = Node::new(&mesh);
        let old = Node::new(&mesh);
        new.has_intentions = false;
        let new_app = application("new:").await;
        let old_app = application("old:").await;
        let unserved = new.add_service(&mesh, "db", new_app, ALLOW_WEB).await;
        let served = old.add_service(&mesh, "db", old_app, ALLOW_WEB).await;
        let web = near
            .add_caller(&mesh, "web", "db", &[unserved, served])
            .await;
        for _ in 0..6 {
            assert_eq!(send_and_receive(web, "x").await.unwrap(), "old:x");
        }
        new.until_reason("intention.unknown").await;
        assert_eq!(near.reasons().await, Vec::<String>::new());

        let alone = near.add_caller(&mesh, "web", "db", &[unserved]).await;
        assert!(send_and_receive(alone, "x").await.is_err());
        near.until_reason("intention.unknown").await;
    });
}

#[test]
fn connection_is_not_retried_if_application_accepts_then_closes() {
    run(async {
        let mesh = TestMesh::new(CLUSTER);
        let near = Node::new(&mesh);
        let closing = Node::new(&mesh);
        let live = Node::new(&mesh);
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let app = listener.local_addr().unwrap();
        tokio::spawn(async move { while listener.accept().await.is_ok() {} });
        let closes = closing.add_service(&mesh, "db", app, ALLOW_WEB).await;
        let answers = live
            .add_service(&mesh, "db", application("db:").await, ALLOW_WEB)
            .await;
        let web = near
            .add_caller(&mesh, "web", "db", &[closes, answers])
            .await;
        let mut received = Vec::new();
        for _ in 0..4 {
            received.push(send_and_receive(web, "").await.unwrap_or_default());
        }
        received.sort();
        assert_eq!(received, ["", "", "db:", "db:"]);
    });
}

#[test]
fn leaf_rotation_keeps_existing_connections_open() {
    run(async {
        let mesh = TestMesh::new(CLUSTER);
        let near = Node::new(&mesh);
        let far = Node::new(&mesh);
        let app = application("db:").await;
        let db = far.add_service(&mesh, "db", app, ALLOW_WEB).await;
        let old = near.add_caller(&mesh, "web", "db", &[db]).await;
        let mut open = TcpStream::connect(old).await.unwrap();
        let mut hello = [0; 3];
        open.read_exact(&mut hello).await.unwrap();
        // Both sides receive new leaf certificates.
        far.add_service_at(&mesh, "db", db, app, ALLOW_WEB).await;
        let new = near.add_caller(&mesh, "web", "db", &[db]).await;
        assert_eq!(send_and_receive(new, "new").await.unwrap(), "db:new");
        for byte in *b"still" {
            open.write_all(&[byte]).await.unwrap();
            assert_eq!(open.read_u8().await.unwrap(), byte);
        }
    });
}

#[test]
fn draining_proxy_stops_listening_and_exits_after_last_connection() {
    run(async {
        let mesh = TestMesh::new(CLUSTER);
        let near = Node::new(&mesh);
        let far = Node::new(&mesh);
        let db = far
            .add_service(&mesh, "db", application("db:").await, ALLOW_WEB)
            .await;
        let web = near.add_caller(&mesh, "web", "db", &[db]).await;
        let mut open = TcpStream::connect(web).await.unwrap();
        let mut hello = [0; 3];
        open.read_exact(&mut hello).await.unwrap();
        let Node { running, .. } = far;
        running.drain(Duration::from_secs(50)).await;
        let ending = tokio::task::spawn_blocking(move || running.join());
        while TcpStream::connect(db).await.is_ok() {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
        open.write_all(b"x").await.unwrap();
        assert_eq!(open.read_u8().await.unwrap(), b'x');
        assert!(!ending.is_finished(), "it waits for what is open");
        open.shutdown().await.unwrap();
        let mut rest = Vec::new();
        open.read_to_end(&mut rest).await.unwrap();
        ending.await.unwrap();
    });
}

/// Starts `db` with the inbound settings modified by `change`, and a caller on another node.
async fn limited(
    mesh: &TestMesh,
    change: impl FnOnce(&mut InboundListener),
) -> (Node, Node, SocketAddr, SocketAddr) {
    let near = Node::new(mesh);
    let far = Node::new(mesh);
    let (mut service, _) = far.service(mesh, "db");
    let bind = unused_address().await;
    let mut inbound = InboundListener {
        authorizers: Default::default(),
        bind,
        application: TcpOrUnixAddress::Tcp(application("db:").await),
        ports: Default::default(),
        connect_timeout: Duration::from_secs(10),
        handshake_timeout: Duration::from_secs(30),
        idle_timeout: Duration::ZERO,
        gate: ConcurrencyLimit::new(100),
        intentions: intentions(ALLOW_WEB),
        rules: RequestRules::default(),
        tokens: Default::default(),
        http: None,
        rates: Vec::new(),
        plaintext: PlaintextPolicy::NotCaptured,
        external: None,
        peers: Vec::new(),
    };
    change(&mut inbound);
    service.inbound = Some(Arc::new(inbound));
    far.with(service).await;
    let web = near.add_caller(mesh, "web", "db", &[bind]).await;
    (near, far, web, bind)
}

async fn greeted(at: SocketAddr) -> TcpStream {
    let mut stream = TcpStream::connect(at).await.unwrap();
    let mut hello = [0; 3];
    stream.read_exact(&mut hello).await.unwrap();
    stream
}

#[test]
fn connections_above_limit_are_rejected() {
    run(async {
        let mesh = TestMesh::new(CLUSTER);
        let (_near, far, web, _) = limited(&mesh, |db| db.gate = ConcurrencyLimit::new(1)).await;
        let first = greeted(web).await;
        assert!(send_and_receive(web, "second").await.is_err());
        far.until_reason("proxy.limit").await;
        drop(first);
        while send_and_receive(web, "third").await.is_err() {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    });
}

#[test]
fn idle_connection_is_closed_after_timeout() {
    run(async {
        let mesh = TestMesh::new(CLUSTER);
        let second = Duration::from_secs(1);
        let (near, _far, web, _) = limited(&mesh, |db| db.idle_timeout = second).await;
        let mut silent = greeted(web).await;
        assert!(silent.read_u8().await.is_err());
        near.until_reason("proxy.idle").await;
    });
}

#[test]
fn handshake_times_out_if_caller_sends_nothing() {
    run(async {
        let mesh = TestMesh::new(CLUSTER);
        let short = Duration::from_millis(200);
        let (_near, far, _, bind) = limited(&mesh, |db| db.handshake_timeout = short).await;
        let mut mute = TcpStream::connect(bind).await.unwrap();
        let mut received = Vec::new();
        let _ = mute.read_to_end(&mut received).await;
        far.until_reason("tls.handshake_timeout").await;
    });
}

#[test]
fn revocation_closes_open_connections() {
    run(async {
        let mesh = TestMesh::new(CLUSTER);
        let (_near, far, web, bind) = limited(&mesh, |_| ()).await;
        let mut open = greeted(web).await;
        let later = weft_proto::ids::UnixMillis(SystemClock::new().wall().get() + 3_600_000);
        far.tls
            .replace(mesh.bundle().cut_off(mesh.spiffe("web"), later));
        far.add_service_at(&mesh, "db", bind, application("db:").await, ALLOW_WEB)
            .await;
        assert!(open.read_u8().await.is_err());
        assert!(send_and_receive(web, "again").await.is_err());
    });
}

#[test]
fn unix_socket_upstream_applies_configured_file_mode() {
    run(async {
        let mesh = TestMesh::new(CLUSTER);
        let near = Node::new(&mesh);
        let far = Node::new(&mesh);
        let db = far
            .add_service(&mesh, "db", application("db:").await, ALLOW_WEB)
            .await;
        near.add_caller(&mesh, "web", "db", &[db]).await;
        let folder = std::env::temp_dir().join(format!("weft-proxy-{}", std::process::id()));
        std::fs::create_dir_all(&folder).unwrap();
        let path = folder.join("db.sock");
        for mode in [0o600, 0o660] {
            let (mut service, leaf) = near.service(&mesh, "web");
            let endpoint = Endpoint {
                address: db,
                weight: 1,
                local_proxy_id: None,
                state: Arc::default(),
                behind: None,
                is_plaintext: false,
            };
            let target = UpstreamTarget {
                service: "db".into(),
                port: None,
                server_name: ServerName::try_from("db").unwrap(),
                client: near.tls.client(&leaf, vec![mesh.spiffe("db")]).unwrap(),
                balancer: EndpointBalancer::new(
                    vec![endpoint],
                    BalancingPolicy::LeastLoad,
                    OutlierDetection::default(),
                ),
                is_outside_mesh: false,
                backend: None,
                peer: None,
            };
            let bind = TcpOrUnixAddress::Unix(path.clone(), Some(mode));
            service.outbounds = vec![Arc::new(OutboundListener::new("db", bind, vec![target]))];
            near.with(service).await;
            let seen = weft_base::platform::file_mode(&path).unwrap();
            assert_eq!(seen & 0o777, mode);
            let mut stream = weft_base::platform::async_unix::UnixStream::connect(&path)
                .await
                .unwrap();
            let mut hello = [0; 3];
            stream.read_exact(&mut hello).await.unwrap();
            assert_eq!(&hello, b"db:");
        }
        std::fs::remove_dir_all(&folder).unwrap();
    });
}
