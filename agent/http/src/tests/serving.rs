//! Connections: keep-alive, unix sockets, limits.

use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use weft_base::platform::async_unix::UnixStream;

use super::world::{World, exchange};
use crate::ListenAddress;

#[tokio::test]
async fn connection_is_reused_for_multiple_requests() {
    let world = World::start().await;
    let mut stream = TcpStream::connect(world.address).await.unwrap();
    for _ in 0..3 {
        stream
            .write_all(b"GET /v1/status/leader HTTP/1.1\r\nHost: localhost\r\n\r\n")
            .await
            .unwrap();
        let mut answer = vec![0; 4_096];
        let size = stream.read(&mut answer).await.unwrap();
        assert!(answer[..size].ends_with(b"\r\n\r\n\"127.0.0.1:8300\""));
    }
    world.stop().await;
}

#[tokio::test]
async fn pipelining_client_does_not_starve_other_tasks() {
    use std::io::{Read as _, Write as _};
    const REQUESTS: usize = 64;
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("http.sock");
    let listen = ListenAddress::Unix {
        path: path.clone(),
        mode: None,
    };
    let world = World::with(|config| config.addresses = vec![listen]).await;
    let mut stream = weft_base::platform::UnixStream::connect(&path).unwrap();
    let request = "GET /v1/status/leader HTTP/1.1\r\nHost: localhost\r\n\r\n";
    stream
        .write_all(request.repeat(REQUESTS).as_bytes())
        .unwrap();
    stream.set_nonblocking(true).unwrap();
    // This task shares a thread with the server, and counts the responses that arrive between consecutive polls.
    let turns = tokio::spawn(async move {
        let mut turns = Vec::new();
        let mut buffer = vec![0; 64 << 10];
        while turns.iter().sum::<usize>() < REQUESTS {
            tokio::task::yield_now().await;
            if let Ok(size) = stream.read(&mut buffer) {
                assert!(size > 0, "the connection was closed");
                let responses = String::from_utf8_lossy(&buffer[..size]);
                turns.push(responses.matches("HTTP/1.1 200").count());
            }
        }
        turns
    });
    let turns = turns.await.unwrap();
    // The server yields after four responses, but may be polled twice in a row.
    assert!(turns.iter().all(|responses| *responses <= 8), "{turns:?}");
    world.stop().await;
}

#[tokio::test]
async fn unix_socket_is_served_and_stale_socket_file_is_replaced() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("http.sock");
    for _ in 0..2 {
        let listen = ListenAddress::Unix {
            path: path.clone(),
            mode: Some(0o600),
        };
        let world = World::with(|config| config.addresses = vec![listen]).await;
        let stream = UnixStream::connect(&path).await.unwrap();
        let answer = exchange(stream, "GET /v1/catalog/datacenters", b"", "").await;
        assert_eq!(answer.text(), "[\"dc1\"]");
        assert_eq!(weft_base::platform::file_mode(&path).unwrap(), 0o600);
        world.stop().await;
        assert!(path.exists(), "the second round must find a left-over file");
    }
}

#[tokio::test]
async fn writes_are_accepted_only_from_allowed_networks() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("http.sock");
    let world = World::with(|config| {
        config.allow_write_from = vec!["10.0.0.0/8".parse().unwrap()];
        config.addresses.push(ListenAddress::Unix {
            path: path.clone(),
            mode: None,
        });
    })
    .await;
    for write in [
        "PUT /v1/kv/a",
        "DELETE /v1/kv/a",
        "PUT /v1/agent/service/register",
    ] {
        let answer = world.ask(write, "x").await;
        assert_eq!(
            (
                answer.status,
                answer.text().as_str(),
                answer.header("X-Weft-Reason")
            ),
            (403, "Access is restricted", "http.write_restricted"),
            "{write}"
        );
    }
    assert_eq!(
        world.get("/v1/kv/a").await.status,
        404,
        "nothing was written"
    );
    let local = UnixStream::connect(&path).await.unwrap();
    let answer = exchange(local, "PUT /v1/kv/a", b"x", "").await;
    assert_eq!(answer.text(), "true");
    assert_eq!(world.get("/v1/kv/a").await.status, 200);
    world.stop().await;
    let open = World::with(|config| {
        config.allow_write_from = vec!["127.0.0.0/8".parse().unwrap()];
    })
    .await;
    assert_eq!(open.ask("PUT /v1/kv/a", "x").await.text(), "true");
    open.stop().await;
}

#[tokio::test]
async fn connections_per_client_are_limited() {
    let world = World::with(|config| config.limits.max_conns_per_client = 2).await;
    let mut held = Vec::new();
    for _ in 0..2 {
        let mut stream = TcpStream::connect(world.address).await.unwrap();
        stream
            .write_all(b"GET /v1/status/leader HTTP/1.1\r\nHost: localhost\r\n\r\n")
            .await
            .unwrap();
        assert!(stream.read(&mut [0; 512]).await.unwrap() > 0);
        held.push(stream);
    }
    let mut refused = String::new();
    TcpStream::connect(world.address)
        .await
        .unwrap()
        .read_to_string(&mut refused)
        .await
        .unwrap();
    assert!(
        refused.starts_with("HTTP/1.1 429 Too Many Requests\r\n"),
        "{refused}"
    );
    assert!(refused.contains("Your IP is issuing too many concurrent connections"));
    assert!(refused.contains("limits.http_max_conns_per_client"));
    drop(held);
    for _ in 0..2_000 {
        if let Ok(answer) = try_get(&world).await {
            assert_eq!(answer, 200);
            world.stop().await;
            return;
        }
        tokio::time::sleep(std::time::Duration::from_millis(1)).await;
    }
    panic!("the places did not come back");
}

async fn try_get(world: &World) -> Result<u16, ()> {
    let answer = world.get("/v1/status/leader").await;
    if answer.status == 429 {
        Err(())
    } else {
        Ok(answer.status)
    }
}

#[tokio::test]
async fn header_timeout_closes_slow_request_but_not_idle_connection() {
    let timeout = std::time::Duration::from_millis(60);
    let world = World::with(|config| config.limits.header_timeout = timeout).await;
    let request = b"GET /v1/status/leader HTTP/1.1\r\nHost: localhost\r\n\r\n";
    let mut idle = TcpStream::connect(world.address).await.unwrap();
    let mut slow = TcpStream::connect(world.address).await.unwrap();
    idle.write_all(request).await.unwrap();
    assert!(idle.read(&mut [0; 4_096]).await.unwrap() > 0);
    slow.write_all(&request[..20]).await.unwrap();
    let mut rest = Vec::new();
    let _ = slow.read_to_end(&mut rest).await;
    assert!(
        !String::from_utf8_lossy(&rest).starts_with("HTTP/1.1 200"),
        "an unfinished head was answered"
    );
    tokio::time::sleep(timeout * 2).await;
    idle.write_all(request).await.unwrap();
    assert!(
        idle.read(&mut [0; 4_096]).await.unwrap() > 0,
        "the idle connection was closed"
    );
    let waited = world.get("/v1/kv/a?index=9&wait=150ms").await;
    assert_eq!(waited.status, 404);
    world.stop().await;
}

const STALL: std::time::Duration = std::time::Duration::from_millis(150);

async fn with_short_stall_timeout() -> World {
    World::with(|config| config.limits.stall_timeout = STALL).await
}

/// Declares a `Content-Length` of 4,000 bytes and sends `pieces` chunks of 400 bytes, pausing for a third of the stall
/// timeout after each chunk.
async fn upload(world: &World, request: &str, pieces: usize) -> (u16, String) {
    let mut stream = TcpStream::connect(world.address).await.unwrap();
    let head = format!("{request} HTTP/1.1\r\nHost: localhost\r\nContent-Length: 4000\r\n\r\n");
    stream.write_all(head.as_bytes()).await.unwrap();
    for _ in 0..pieces {
        stream.write_all(&[b'x'; 400]).await.unwrap();
        tokio::time::sleep(STALL / 3).await;
    }
    let mut answer = vec![0; 4_096];
    let size = stream.read(&mut answer).await.unwrap();
    let text = String::from_utf8_lossy(&answer[..size]).into_owned();
    let status = text.split(' ').nth(1).unwrap().parse().unwrap();
    (status, text)
}

#[tokio::test]
async fn stalled_body_times_out_but_slow_body_is_accepted() {
    let world = with_short_stall_timeout().await;
    for request in [
        "PUT /v1/kv/slow",
        "PUT /v1/txn",
        "PUT /v1/agent/service/register",
        "PUT /v1/snapshot",
    ] {
        let (status, text) = upload(&world, request, 1).await;
        assert_eq!(status, 408, "{request}: {text}");
        assert!(
            text.contains("X-Weft-Reason: http.body.stalled\r\n"),
            "{text}"
        );
        assert!(
            text.contains("The request body stalled: 400 bytes arrived in")
                && text.contains("http_config.stall_timeout (150ms)"),
            "{text}"
        );
    }
    assert_eq!(world.get("/v1/kv/slow").await.status, 404);
    assert_eq!(*world.cluster.requests.lock(), Vec::<String>::new());
    for request in ["PUT /v1/kv/slow", "PUT /v1/snapshot"] {
        let (status, text) = upload(&world, request, 10).await;
        assert_eq!(
            status, 200,
            "{request}: three times the timeout, but never silent: {text}"
        );
    }
    assert_eq!(world.get("/v1/kv/slow").await.status, 200);
    assert_eq!(
        *world.cluster.requests.lock(),
        ["restore 4000 bytes", "fire"]
    );
    world.stop().await;
}

#[tokio::test]
async fn connection_that_sends_no_data_is_closed() {
    let world = with_short_stall_timeout().await;
    let mut silent = TcpStream::connect(world.address).await.unwrap();
    let mut nothing = Vec::new();
    let ended = tokio::time::timeout(STALL * 20, silent.read_to_end(&mut nothing)).await;
    assert!(ended.is_ok(), "it is still open");
    assert_eq!(nothing, b"");
    world.stop().await;
}

#[tokio::test]
async fn oversized_headers_are_rejected_and_server_keeps_running() {
    let world = World::start().await;
    let answer = world
        .send(
            "GET /v1/status/leader",
            b"",
            &format!("X-Big: {}\r\n", "x".repeat(70_000)),
        )
        .await;
    assert_eq!(
        (answer.status, answer.header("X-Weft-Reason")),
        (431, "http.head.too_large")
    );
    assert!(answer.text().contains("http_config.max_header_bytes"));
    let fits = world
        .send(
            "GET /v1/status/leader",
            b"",
            &format!("X-Big: {}\r\n", "x".repeat(30_000)),
        )
        .await;
    assert_eq!(fits.status, 200);
    world.stop().await;
}

#[tokio::test]
async fn bind_error_names_address_in_use() {
    let world = World::start().await;
    let address = world.address;
    let config = crate::HttpApiConfig {
        addresses: vec![ListenAddress::Tcp(address)],
        ..Default::default()
    };
    let error = World::try_with(config).await.err().unwrap().to_string();
    assert!(
        error.contains(&address.to_string()) && error.contains("-http-port"),
        "{error}"
    );
    world.stop().await;
}
