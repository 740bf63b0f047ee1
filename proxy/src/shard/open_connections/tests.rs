//! Tests for configuration changes while connections and requests are open.

use std::net::SocketAddr;
use std::sync::atomic::{AtomicU64, Ordering};

use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};
use weft_proto::clock::{Clock, SystemClock};
use weft_proto::ids::UnixMillis;

use super::super::TIMEOUT_CHECK_INTERVAL;
use super::super::tests::{CLUSTER, Node, TestMesh, application, unused_address};
use super::*;
use crate::config::HttpSettings;
use crate::testing::run;

const ALLOW_WEB: &str = r#"[{"Name":"web","Action":"allow"}]"#;
/// Response size that exceeds the socket and tunnel buffers.
const BYTES: usize = 8_000_000;

#[test]
fn drain_period_is_cancelled_when_service_reappears() {
    let absence = DrainPeriod::default();
    absence.note(true, 0);
    assert!(!absence.has_elapsed(1_000));
    absence.note(false, 10);
    // Further configurations do not extend the drain period.
    absence.note(false, 20);
    assert!(!absence.has_elapsed(9 + DRAIN_SECONDS));
    assert!(absence.has_elapsed(10 + DRAIN_SECONDS));
    absence.note(true, 30);
    assert!(!absence.has_elapsed(1_000));
}

/// An application that accepts one request and lets the test write the response.
struct Application {
    listener: TcpListener,
    address: SocketAddr,
}

impl Application {
    async fn new() -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        Self { listener, address }
    }

    async fn summary(&self) -> TcpStream {
        let (mut stream, _) = self.listener.accept().await.unwrap();
        let mut received = Vec::new();
        while !received.ends_with(b"\r\n\r\n") {
            assert!(stream.read_buf(&mut received).await.unwrap() > 0);
        }
        stream
    }
}

/// Configuration changes during a request.
#[derive(Clone, Copy, Debug)]
enum Change {
    ServiceRemoved,
    PortMoved,
    ProtocolChanged,
    CallerRemoved,
    /// The upstream gets a new certificate, new endpoints and a new port.
    UpstreamChanged,
}

impl Change {
    const ALL: [Self; 5] = [
        Self::ServiceRemoved,
        Self::PortMoved,
        Self::ProtocolChanged,
        Self::CallerRemoved,
        Self::UpstreamChanged,
    ];

    async fn apply(
        self,
        mesh: &TestMesh,
        near: &Node,
        far: &mut Node,
        bind: SocketAddr,
        app: SocketAddr,
    ) {
        match self {
            Self::ServiceRemoved => far.without("db-proxy").await,
            Self::PortMoved => {
                far.add_service_at(mesh, "db", unused_address().await, app, ALLOW_WEB)
                    .await;
            }
            Self::ProtocolChanged => {
                far.http = None;
                far.add_service_at(mesh, "db", bind, app, ALLOW_WEB).await;
            }
            Self::CallerRemoved => near.without("web-proxy").await,
            Self::UpstreamChanged => {
                near.add_caller(mesh, "web", "db", &[unused_address().await])
                    .await;
            }
        }
    }
}

#[test]
fn in_flight_response_completes_despite_configuration_changes() {
    run(async {
        let mesh = TestMesh::new(CLUSTER);
        for speaks_http in [true, false] {
            for change in Change::ALL {
                let mut near = Node::new(&mesh);
                let mut far = Node::new(&mesh);
                let http = speaks_http.then(HttpSettings::default);
                near.http = http;
                far.http = http;
                let app = Application::new().await;
                let db = far.add_service(&mesh, "db", app.address, ALLOW_WEB).await;
                let web = near.add_caller(&mesh, "web", "db", &[db]).await;
                let mut client = TcpStream::connect(web).await.unwrap();
                let request = b"GET / HTTP/1.1\r\nHost: db\r\n\r\n";
                client.write_all(request).await.unwrap();
                let mut query = app.summary().await;
                change.apply(&mesh, &near, &mut far, db, app.address).await;
                let answering = tokio::spawn(async move {
                    let head = format!("HTTP/1.1 200 OK\r\nContent-Length: {BYTES}\r\n\r\n");
                    query.write_all(head.as_bytes()).await.unwrap();
                    query.write_all(&vec![b'x'; BYTES]).await.unwrap();
                    query.shutdown().await.unwrap();
                    // Read until the peer closes the connection.
                    let _ = query.read_to_end(&mut Vec::new()).await;
                });
                let mut found = 0;
                let mut buffer = vec![0; 100_000];
                while found < BYTES {
                    let read = client.read(&mut buffer).await;
                    let read = read.unwrap_or_else(|error| panic!("{change:?}: {error}"));
                    assert!(
                        read > 0,
                        "{change:?} cut the answer off after {found} bytes"
                    );
                    found += buffer[..read].iter().filter(|byte| **byte == b'x').count();
                }
                drop(client);
                answering.await.unwrap();
            }
        }
    });
}

/// The system clock plus an offset that the test controls.
#[derive(Default)]
struct TestClock {
    system: SystemClock,
    added_seconds: AtomicU64,
}

impl TestClock {
    /// Advances the clock, and waits long enough for the shard to check its timeouts. Each step must be shorter than
    /// the tunnel's keepalive timeout.
    async fn advance(&self, seconds: u32) {
        let seconds = u64::from(seconds);
        self.added_seconds.fetch_add(seconds, Ordering::Relaxed);
        tokio::time::sleep(TIMEOUT_CHECK_INTERVAL * 3 / 2).await;
    }
}

impl Clock for TestClock {
    fn monotonic(&self) -> Duration {
        let added = self.added_seconds.load(Ordering::Relaxed);
        self.system.monotonic() + Duration::from_secs(added)
    }

    fn wall(&self) -> UnixMillis {
        self.system.wall()
    }
}

async fn assert_echoes(client: &mut TcpStream, when: &str) {
    client.write_all(b"x").await.expect(when);
    assert_eq!(client.read_u8().await.expect(when), b'x', "{when}");
}

/// Removes the caller or the destination service while a connection is open, and checks that the connection is reset
/// after the drain period.
async fn drain_one(mesh: &TestMesh, removes_caller: bool) {
    // Only the proxy of the removed service uses the test clock.
    let clock = Arc::new(TestClock::default());
    let draining = Node::with_clock(mesh, clock.clone());
    let other = Node::new(mesh);
    let (near, far) = if removes_caller {
        (&draining, &other)
    } else {
        (&other, &draining)
    };
    let app = application("").await;
    let db = far.add_service(mesh, "db", app, ALLOW_WEB).await;
    let web = near.add_caller(mesh, "web", "db", &[db]).await;
    let mut client = TcpStream::connect(web).await.unwrap();
    assert_echoes(&mut client, "before the removal").await;
    let removed = if removes_caller {
        "web-proxy"
    } else {
        "db-proxy"
    };
    draining.without(removed).await;
    assert_echoes(&mut client, "right after the removal").await;
    clock.advance(DRAIN_SECONDS / 2).await;
    assert_echoes(&mut client, "after half of the drain time").await;
    clock.advance(DRAIN_SECONDS / 2).await;
    let end = client.read_u8().await;
    assert!(end.is_err(), "a reset after the drain time, not {end:?}");
    draining.until_reason("proxy.drained").await;
}

#[test]
fn connection_of_removed_service_is_reset_after_drain_period() {
    run(async {
        let mesh = TestMesh::new(CLUSTER);
        tokio::join!(drain_one(&mesh, true), drain_one(&mesh, false));
    });
}
