//! Tests for requests that browsers send on behalf of web pages.

use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;

use super::permissions::DENY;
use super::world::World;

#[tokio::test]
async fn cross_origin_browser_requests_are_rejected() {
    let world = World::start().await;
    let cross = "Sec-Fetch-Site: cross-site\r\nOrigin: http://evil.example\r\n";
    for request in ["PUT /v1/kv/a", "GET /v1/kv/a", "PUT /v1/agent/leave"] {
        let answer = world.send(request, b"1", cross).await;
        assert_eq!(
            (answer.status, answer.header("X-Weft-Reason")),
            (403, "http.cross_origin"),
            "{request}"
        );
        assert!(answer.text().contains("http://evil.example"));
        assert!(answer.text().contains("http_config.response_headers"));
    }
    assert!(world.cluster.requests.lock().is_empty());
    for headers in [
        "Origin: http://localhost\r\nSec-Fetch-Site: same-origin\r\n",
        "Origin: http://localhost\r\n",
        "Sec-Fetch-Site: none\r\n",
        "",
    ] {
        let answer = world.send("PUT /v1/kv/a", b"1", headers).await;
        assert_eq!(answer.text(), "true", "{headers}");
    }
    world.stop().await;
    let open = World::with(|config| {
        let header = ("access-control-allow-origin", "http://evil.example");
        let header = (header.0.parse().unwrap(), header.1.parse().unwrap());
        config.response_headers.push(header);
    })
    .await;
    let answer = open.send("PUT /v1/kv/a", b"1", cross).await;
    assert_eq!(answer.text(), "true");
    let other = cross.replace("evil", "other");
    assert_eq!(open.send("PUT /v1/kv/a", b"1", &other).await.status, 403);
    open.stop().await;
}

#[tokio::test]
async fn loopback_listener_rejects_unknown_host_header() {
    let world = World::with(|config| config.allowed_hosts.push("weft.example".to_owned())).await;
    for (host, status) in [
        ("localhost", 200),
        ("a.localhost:8500", 200),
        ("127.0.0.1:8500", 200),
        ("[::1]:8500", 200),
        ("n1", 200),
        ("N1.node.dc1.consul:8500", 200),
        ("host.docker.internal:8500", 200),
        ("weft.example", 200),
        ("n1.evil.example", 403),
        ("n1consul", 403),
        ("evil.example:8500", 403),
    ] {
        let answer = world.get(&format!("http://{host}/v1/status/leader")).await;
        assert_eq!(answer.status, status, "{host}: {}", answer.text());
        if status == 403 {
            assert_eq!(answer.header("X-Weft-Reason"), "http.host");
            assert!(answer.text().contains("http_config.allowed_hosts"));
        }
    }
    let mut stream = TcpStream::connect(world.address).await.unwrap();
    let request = b"GET /v1/status/leader HTTP/1.0\r\n\r\n";
    stream.write_all(request).await.unwrap();
    let mut answer = String::new();
    stream.read_to_string(&mut answer).await.unwrap();
    assert_eq!(answer.split(' ').nth(1), Some("200"), "{answer}");
    world.stop().await;
    // With ACLs enabled, the `Host` check is skipped, because a malicious page has no token.
    let closed = World::with_acls(DENY).await;
    let answer = closed.get("http://evil.example/v1/status/leader").await;
    assert_eq!(answer.status, 200);
    closed.stop().await;
}
