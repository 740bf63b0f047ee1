//! Tests for request mirroring, which must not affect the original requests.

use std::net::SocketAddr;
use std::time::Duration;

use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpListener;
use tokio::sync::mpsc;

use super::super::tests::{CLUSTER, Node, TestMesh};
use super::route_tests::route;
use super::tests::{ALLOW_WEB, application, http_request, node};
use crate::filter::mirror::MirrorPlan;
use crate::observe::telemetry::MirrorMetrics;
use crate::testing::run;

/// Starts an application that passes each request to the returned channel. It responds with `status`, or never responds
/// if `status` is `None`.
async fn recorder(status: Option<u16>) -> (SocketAddr, mpsc::UnboundedReceiver<String>) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    let (requests, received) = mpsc::unbounded_channel();
    tokio::spawn(async move {
        let mut open = Vec::new();
        while let Ok((mut stream, _)) = listener.accept().await {
            let mut request = Vec::new();
            while !request.ends_with(b"end") && !request.ends_with(b"end\r\n0\r\n\r\n") {
                if stream.read_buf(&mut request).await.unwrap_or_default() == 0 {
                    break;
                }
            }
            let _ = requests.send(String::from_utf8(request).unwrap());
            match status {
                Some(status) => {
                    let head = format!("HTTP/1.1 {status} So\r\nContent-Length: 0\r\n");
                    let head = format!("{head}Connection: close\r\n\r\n");
                    stream.write_all(head.as_bytes()).await.unwrap();
                }
                None => open.push(stream),
            }
        }
    });
    (address, received)
}

/// Starts a caller of `db` with a route that mirrors requests to `shadow`.
async fn mirrored(mesh: &TestMesh, shadow: SocketAddr) -> (SocketAddr, [Node; 3]) {
    let mut near = node(mesh);
    let one = node(mesh);
    let two = node(mesh);
    let mut copied = route("{}", 0);
    copied.mirrors = vec![MirrorPlan {
        branch: 1,
        share: 10_000,
    }];
    near.routes = vec![copied];
    let app = application("one").await;
    let db = one.add_service(mesh, "db", app, ALLOW_WEB).await;
    let other = two.add_service(mesh, "db", shadow, ALLOW_WEB).await;
    let web = near.add_caller(mesh, "web", "db", &[db, other]).await;
    (web, [near, one, two])
}

async fn until_counted(near: &Node, expected: MirrorMetrics) {
    let mut last = Vec::new();
    for _ in 0..5_000 {
        let metrics = near.running.metrics().await;
        last = metrics.pairs().values().map(|c| c.mirrors).collect();
        if last.contains(&expected) {
            return;
        }
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
    panic!("{last:?} instead of {expected:?}");
}

#[test]
fn mirror_receives_copy_and_statuses_are_compared() {
    run(async {
        let mesh = TestMesh::new(CLUSTER);
        let chunked = "Transfer-Encoding: chunked||3|end|0|";
        for (body, status, equal) in [
            ("Content-Length: 3||end", 201, 1),
            ("Content-Length: 3||end", 500, 0),
            (chunked, 200, 1),
        ] {
            let (shadow, mut received) = recorder(Some(status)).await;
            let (web, [near, _one, _two]) = mirrored(&mesh, shadow).await;
            let post = format!("POST /x HTTP/1.1|Host: db:80|X-Name: 1|{body}");
            let (found, _, text) = http_request(web, &post).await;
            assert!(
                found == 200 && text.starts_with("one/1 3 POST /x"),
                "{text}"
            );
            let copy = received.recv().await.unwrap();
            let head = "POST /x HTTP/1.1\r\nhost: db-shadow:80\r\nX-Name: 1\r\n";
            assert!(copy.starts_with(head), "{copy}");
            let expected = MirrorMetrics {
                equal,
                different: 1 - equal,
                skipped: 0,
            };
            until_counted(&near, expected).await;
        }
    });
}

#[test]
fn original_request_succeeds_when_mirror_hangs_or_is_skipped() {
    run(async {
        let mesh = TestMesh::new(CLUSTER);
        let (shadow, mut received) = recorder(None).await;
        let (web, [near, _one, _two]) = mirrored(&mesh, shadow).await;
        for _ in 0..5 {
            let post = "POST / HTTP/1.1|Host: db|Content-Length: 3||end";
            assert_eq!(http_request(web, post).await.0, 200);
        }
        assert!(received.recv().await.is_some());
        // Requests with a large body are not mirrored.
        let body = "x".repeat(70_000);
        let large = format!("POST / HTTP/1.1|Host: db|Content-Length: 70000||{body}");
        assert_eq!(http_request(web, &large).await.0, 200);
        let skipped = MirrorMetrics {
            skipped: 1,
            ..MirrorMetrics::default()
        };
        until_counted(&near, skipped).await;
    });
}
