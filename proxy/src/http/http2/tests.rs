use std::future::poll_fn;
use std::task::Poll;
use std::time::Duration;

use h2::SendStream;
use http::{Request, Response};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::task::spawn_local;

use super::*;
use crate::filter::headers::HeaderChanges;
use crate::http::forward::{self, HeaderOverrides};
use crate::http::head::RequestHead;
use crate::http::parsed_heads::ParsedHeads as _;
use crate::testing::{long_link, run};

/// An empty application response after conversion to HTTP/1.
const EMPTY_RESPONSE: &[u8] = b"HTTP/1.1 200 \r\ncontent-length: 0\r\n\r\n";
/// Example header overrides that a proxy applies to a forwarded request.
const OVERRIDES: HeaderOverrides<'static> = HeaderOverrides {
    set: &[("x-request-id", "1"), ("x-forwarded-client-cert", "By=db")],
    add: &[("X-Added", "1")],
    removed: &["old"],
    changes: &HeaderChanges {
        set: Vec::new(),
        add: Vec::new(),
        remove: Vec::new(),
    },
    host: None,
    is_for_proxy: false,
};

fn serve_for_ever(
    near: tokio::io::DuplexStream,
    open: impl Fn(Http2RequestStream) + 'static,
) -> impl Future<Output = ()> {
    serve(
        near,
        crate::config::HttpSettings::default(),
        PeerDistance::ThisMachine,
        open,
        std::future::pending(),
    )
}

/// Connects an HTTP/2 client to an HTTP/2 application through an HTTP/1 hop. Returns the client handle.
async fn start_http1_bridge() -> h2::client::SendRequest<Bytes> {
    let (client, near) = tokio::io::duplex(BETWEEN_BYTES);
    let (far, application) = tokio::io::duplex(BETWEEN_BYTES);
    spawn_local(uppercase_echo_server(application));
    let called = Http2Connection::new(far, PeerDistance::ThisMachine)
        .await
        .unwrap();
    spawn_local(serve_for_ever(near, move |mut request| {
        let mut answering = called.connection();
        spawn_local(async move {
            let _ = tokio::io::copy_bidirectional(&mut request, &mut answering).await;
        });
    }));
    let (requests, connection) = h2::client::handshake(client).await.unwrap();
    spawn_local(async move {
        let _ = connection.await;
    });
    requests
}

/// Sends `data` as fast as flow control permits.
async fn send_data(to: &mut SendStream<Bytes>, mut data: Bytes) -> io::Result<()> {
    while !data.is_empty() {
        to.reserve_capacity(data.len());
        let room = poll_fn(|cx| to.poll_capacity(cx)).await;
        let room = room
            .ok_or(io::ErrorKind::BrokenPipe)?
            .map_err(io::Error::other)?;
        let part = data.split_to(room.min(data.len()));
        to.send_data(part, false).map_err(io::Error::other)?;
    }
    Ok(())
}

/// Runs an echo server that responds immediately, streams the request body back in uppercase, and sends the body length
/// in a trailer.
async fn uppercase_echo_server(io: tokio::io::DuplexStream) {
    let mut connection = h2::server::handshake(io).await.unwrap();
    while let Some(Ok((request, mut answer))) = connection.accept().await {
        spawn_local(async move {
            let mut response = Response::new(());
            let seen = format!("{} {}", request.method(), request.uri());
            response.headers_mut().insert("seen", seen.parse().unwrap());
            response
                .headers_mut()
                .insert("content-type", "application/grpc".parse().unwrap());
            if let Some(te) = request.headers().get("te") {
                response.headers_mut().insert("te-seen", te.clone());
            }
            let mut body = request.into_body();
            let mut stream = answer.send_response(response, false).unwrap();
            let mut bytes = 0;
            while let Some(data) = body.data().await {
                let data = data.unwrap();
                bytes += data.len();
                body.flow_control().release_capacity(data.len()).unwrap();
                send_data(&mut stream, data.to_ascii_uppercase().into())
                    .await
                    .unwrap();
            }
            let mut trailers = body.trailers().await.unwrap().unwrap_or_default();
            trailers.insert("grpc-status", "0".parse().unwrap());
            trailers.insert("bytes", bytes.into());
            stream.send_trailers(trailers).unwrap();
        });
    }
}

#[test]
fn bidirectional_streaming_delivers_data_and_trailers() {
    run(async {
        let requests = start_http1_bridge().await;
        let mut ready = requests.clone().ready().await.unwrap();
        let request = Request::post("http://db/call?x=1")
            .header("te", "trailers")
            .body(())
            .unwrap();
        let (response, mut stream) = ready.send_request(request, false).unwrap();
        let response = response.await.unwrap();
        assert_eq!(response.headers()["seen"], "POST http://db/call?x=1");
        assert_eq!(response.headers()["te-seen"], "trailers");
        let mut body = response.into_body();
        for word in ["one", "two"] {
            send_data(&mut stream, word.into()).await.unwrap();
            // The response to each part arrives before the next part is sent.
            let received = body.data().await.unwrap().unwrap();
            assert_eq!(received, word.to_uppercase());
            body.flow_control()
                .release_capacity(received.len())
                .unwrap();
        }
        let mut trailers = HeaderMap::new();
        trailers.insert("mine", "yes".parse().unwrap());
        stream.send_trailers(trailers).unwrap();
        assert!(body.data().await.is_none());
        let trailers = body.trailers().await.unwrap().unwrap();
        assert_eq!(trailers["grpc-status"], "0");
        assert_eq!(trailers["bytes"], "6");
        assert_eq!(trailers["mine"], "yes");
    });
}

#[test]
fn interim_responses_are_forwarded_before_final_response() {
    run(async {
        let (far, application) = tokio::io::duplex(BETWEEN_BYTES);
        spawn_local(async move {
            let mut connection = h2::server::handshake(application).await.unwrap();
            while let Some(Ok((_, mut response))) = connection.accept().await {
                let mut hints = Response::new(());
                *hints.status_mut() = http::StatusCode::EARLY_HINTS;
                hints.headers_mut().insert("link", "x".parse().unwrap());
                response.send_informational(hints).unwrap();
                response.send_response(Response::new(()), true).unwrap();
            }
        });
        let mut adapter = Http2Connection::new(far, PeerDistance::ThisMachine)
            .await
            .unwrap()
            .connection();
        let request = b"GET / HTTP/1.1\r\nhost: db\r\n\r\n";
        adapter.write_all(request).await.unwrap();
        let expected = "HTTP/1.1 103 \r\nlink: x\r\n\r\nHTTP/1.1 200 \r\ncontent-length: 0\r\n\r\n";
        let mut received = vec![0; expected.len()];
        adapter.read_exact(&mut received).await.unwrap();
        assert_eq!(String::from_utf8(received).unwrap(), expected);
    });
}

#[test]
fn head_and_304_responses_preserve_content_length() {
    run(async {
        let (far, application) = tokio::io::duplex(BETWEEN_BYTES);
        spawn_local(async move {
            let mut connection = h2::server::handshake(application).await.unwrap();
            while let Some(Ok((request, mut answer))) = connection.accept().await {
                let response = Response::builder()
                    .status(&request.uri().path()[1..])
                    .header("content-length", 42);
                let response = response.body(()).unwrap();
                answer.send_response(response, true).unwrap();
            }
        });
        let called = Http2Connection::new(far, PeerDistance::ThisMachine)
            .await
            .unwrap();
        let mut adapter = called.connection();
        for (request, expected) in [
            ("HEAD /200", "HTTP/1.1 200 \r\ncontent-length: 42\r\n\r\n"),
            ("GET /304", "HTTP/1.1 304 \r\ncontent-length: 42\r\n\r\n"),
            ("GET /204", "HTTP/1.1 204 \r\n\r\n"),
        ] {
            let request = format!("{request} HTTP/1.1\r\nhost: db\r\n\r\n");
            adapter.write_all(request.as_bytes()).await.unwrap();
            let mut received = vec![0; expected.len()];
            adapter.read_exact(&mut received).await.unwrap();
            assert_eq!(String::from_utf8(received).unwrap(), expected);
        }
    });
}

#[test]
fn small_body_is_sent_together_with_headers() {
    run(async {
        let (far, application) = tokio::io::duplex(BETWEEN_BYTES);
        let (report_tx, reported) = tokio::sync::oneshot::channel();
        spawn_local(async move {
            let mut connection = h2::server::handshake(application).await.unwrap();
            let (request, _answer) = connection.accept().await.unwrap().unwrap();
            let mut body = request.into_body();
            let has_data = poll_fn(|cx| Poll::Ready(body.poll_data(cx).is_ready())).await;
            report_tx.send(has_data).unwrap();
        });
        let mut adapter = Http2Connection::new(far, PeerDistance::ThisMachine)
            .await
            .unwrap()
            .connection();
        let request = b"PUT / HTTP/1.1\r\nhost: db\r\ncontent-length: 3\r\n\r\nabc";
        adapter.write_all(request).await.unwrap();
        assert!(reported.await.unwrap());
    });
}

#[test]
fn connection_is_reused_only_if_request_was_fully_sent() {
    // The last body is larger than the application's flow control window.
    assert_reused_until_last_request(65_535, &[0, 3, 0, 300_000]);
    assert_reused_until_last_request(0, &[0, 3]);
}

/// Sends requests with the given body sizes to an application that uses the given flow control `window` and responds
/// without reading the bodies.
fn assert_reused_until_last_request(window: u32, bodies: &[usize]) {
    run(async {
        let (far, application) = tokio::io::duplex(BETWEEN_BYTES);
        spawn_local(async move {
            let mut settings = h2::server::Builder::new();
            settings.initial_window_size(window);
            let handshake = settings.handshake::<_, Bytes>(application);
            let mut connection = handshake.await.unwrap();
            let mut unread = Vec::new();
            while let Some(Ok((request, mut response))) = connection.accept().await {
                response.send_response(Response::new(()), true).unwrap();
                unread.push(request);
            }
        });
        let called = Http2Connection::new(far, PeerDistance::ThisMachine)
            .await
            .unwrap();
        let mut adapter = called.connection();
        let expected = "HTTP/1.1 200 \r\ncontent-length: 0\r\n\r\n";
        for &bytes in bodies {
            let head = format!("PUT / HTTP/1.1\r\nhost: db\r\ncontent-length: {bytes}\r\n\r\n");
            let request = [head.into_bytes(), vec![b'x'; bytes]].concat();
            adapter.write_all(&request).await.unwrap();
            let mut received = vec![0; expected.len()];
            adapter.read_exact(&mut received).await.unwrap();
            assert_eq!(String::from_utf8(received).unwrap(), expected);
        }
        assert_eq!(adapter.read(&mut [0]).await.unwrap(), 0);
        assert!(adapter.write_all(b"GET ").await.is_err());
        assert!(called.has_room() && !called.is_closing());
    });
}

#[test]
fn concurrent_large_requests_share_single_connection() {
    run(async {
        let requests = start_http1_bridge().await;
        let one = |n: usize| {
            let requests = requests.clone();
            async move {
                let mut ready = requests.ready().await.unwrap();
                let request = Request::put(format!("http://db/{n}")).body(()).unwrap();
                let (response, mut stream) = ready.send_request(request, false).unwrap();
                let sent = vec![b'a' + (n % 26) as u8; 300_000 + n];
                let sending = async {
                    send_data(&mut stream, sent.clone().into()).await.unwrap();
                    stream.send_data(Bytes::new(), true).unwrap();
                };
                let receiving = async {
                    let mut body = response.await.unwrap().into_body();
                    let mut received = Vec::new();
                    while let Some(data) = body.data().await {
                        let data = data.unwrap();
                        body.flow_control().release_capacity(data.len()).unwrap();
                        received.extend_from_slice(&data);
                    }
                    received
                };
                let ((), received) = tokio::join!(sending, receiving);
                assert!(received == sent.to_ascii_uppercase(), "request {n}");
            }
        };
        let all: Vec<_> = (0..20).map(|n| spawn_local(one(n))).collect();
        for done in all {
            done.await.unwrap();
        }
    });
}

#[test]
fn incomplete_response_resets_stream() {
    run(async {
        let ok = "HTTP/1.1 200 OK\r\n";
        // Each case lists the headers and body written, whether the writer shuts down cleanly, and the body the client
        // should receive (`None` for a reset).
        for (fields, body, closes, expected) in [
            ("content-length: 4\r\n", "body", false, Some("body")),
            ("content-length: 5\r\n", "body", true, None),
            ("", "body", true, Some("body")),
            ("", "body", false, None),
            (
                "transfer-encoding: chunked\r\n",
                "4\r\nbody\r\n0\r\n\r\n",
                false,
                Some("body"),
            ),
            (
                "transfer-encoding: chunked\r\n",
                "4\r\nbody\r\n",
                true,
                None,
            ),
        ] {
            let (client, near) = tokio::io::duplex(BETWEEN_BYTES);
            let written = format!("{ok}{fields}\r\n{body}");
            spawn_local(serve_for_ever(near, move |mut query| {
                let written = written.clone();
                spawn_local(async move {
                    query.write_all(written.as_bytes()).await.unwrap();
                    query.flush().await.unwrap();
                    if closes {
                        // Ignore the result, because shutdown fails if the response is incomplete.
                        let _ = query.shutdown().await;
                    }
                });
            }));
            let (requests, connection) = h2::client::handshake(client).await.unwrap();
            spawn_local(async move {
                let _ = connection.await;
            });
            let mut ready = requests.ready().await.unwrap();
            let request = Request::get("http://db/").body(()).unwrap();
            let (response, _) = ready.send_request(request, true).unwrap();
            let receiving = async {
                let mut body = response.await?.into_body();
                let mut received = Vec::new();
                while let Some(data) = body.data().await {
                    received.extend_from_slice(&data?);
                }
                Ok::<_, h2::Error>(received)
            };
            let received = receiving.await.ok();
            assert_eq!(
                received.as_deref(),
                expected.map(str::as_bytes),
                "{fields}{body}"
            );
        }
    });
}

#[test]
fn cancelled_stream_is_reported_as_eof() {
    run(async {
        let (client, near) = tokio::io::duplex(BETWEEN_BYTES);
        let (report_tx, mut reported) = tokio::sync::mpsc::unbounded_channel();
        spawn_local(serve_for_ever(near, move |mut query| {
            let report_tx = report_tx.clone();
            spawn_local(async move {
                let mut bytes = Vec::new();
                let ended = query.read_to_end(&mut bytes).await.is_ok();
                report_tx.send((ended, bytes)).unwrap();
            });
        }));
        let (requests, connection) = h2::client::handshake(client).await.unwrap();
        spawn_local(async move {
            let _ = connection.await;
        });
        let mut ready = requests.ready().await.unwrap();
        let request = Request::get("http://db/slow").body(()).unwrap();
        let (response, mut stream) = ready.send_request(request, true).unwrap();
        stream.send_reset(h2::Reason::CANCEL);
        assert!(response.await.is_err());
        let (ended, bytes) = reported.recv().await.unwrap();
        assert!(ended);
        // Depending on scheduling, the reset may be processed before or after the head is read.
        assert!(bytes.is_empty() || bytes.starts_with(b"GET /slow HTTP/1.1\r\nhost: db\r\n"));
        let _ = poll_fn(|_| Poll::Ready(())).await;
    });
}

#[test]
fn parsed_and_serialized_heads_produce_same_http2_request() {
    run(async {
        let (far, application) = tokio::io::duplex(BETWEEN_BYTES);
        let (report_tx, mut reported) = tokio::sync::mpsc::unbounded_channel();
        spawn_local(async move {
            let mut connection = h2::server::handshake(application).await.unwrap();
            let mut unread = Vec::new();
            while let Some(Ok((request, mut response))) = connection.accept().await {
                response.send_response(Response::new(()), true).unwrap();
                let (head, body) = request.into_parts();
                unread.push(body);
                report_tx
                    .send((head.method, head.uri, head.headers))
                    .unwrap();
            }
        });
        let mut adapter = Http2Connection::new(far, PeerDistance::ThisMachine)
            .await
            .unwrap()
            .connection();
        for (lines, body) in [
            ("GET / HTTP/1.0", ""),
            (
                "GET / HTTP/1.1|Host: db:80|Cookie: a=1|Cookie: b|Old: 1",
                "",
            ),
            (
                "GET / HTTP/1.1|Host: db|TE: gzip, trailers|Connection: x-own|X-Own: 1",
                "",
            ),
            (
                "GET / HTTP/1.1|Host: db|Upgrade: websocket|Connection: Upgrade",
                "",
            ),
            ("PUT / HTTP/1.1|Host: db|Content-Length: 0", ""),
            (
                "PUT / HTTP/1.1|Host: db|Content-Length: 3|Expect: 100-continue",
                "abc",
            ),
            (
                "POST / HTTP/1.1|Host: db|Transfer-Encoding: chunked",
                "3\r\nabc\r\n0\r\n\r\n",
            ),
        ] {
            let text = lines.replace('|', "\r\n") + "\r\n\r\n";
            let mut head = RequestHead::default();
            head.parse(text.as_bytes()).unwrap().unwrap();
            let mut seen = Vec::new();
            for has_text in [true, false] {
                if has_text {
                    let written = forward::request(&head, text.as_bytes(), "/x?y=1", OVERRIDES);
                    adapter.write_all(&written).await.unwrap();
                } else {
                    let request = forwarded_request(
                        &head,
                        text.as_bytes(),
                        http::uri::Scheme::HTTP,
                        "/x?y=1",
                        OVERRIDES,
                    );
                    adapter.begin(request, head.length);
                }
                adapter.write_all(body.as_bytes()).await.unwrap();
                adapter.flush().await.unwrap();
                seen.push(reported.recv().await.unwrap());
                let mut response = [0; EMPTY_RESPONSE.len()];
                adapter.read_exact(&mut response).await.unwrap();
                assert_eq!(response, EMPTY_RESPONSE);
            }
            assert_eq!(seen[0], seen[1], "{lines}");
            assert_eq!(seen[0].2["x-added"], "1");
        }
    });
}

#[test]
fn request_id_is_excluded_from_hpack_table() {
    let text = b"GET / HTTP/1.1\r\nHost: db\r\n\r\n";
    let mut head = RequestHead::default();
    head.parse(text).unwrap().unwrap();
    let request = forwarded_request(&head, text, http::uri::Scheme::HTTPS, "/", OVERRIDES).unwrap();
    assert_eq!(request.uri().scheme_str(), Some("https"));
    let is_sensitive = |name: &str| request.headers()[name].is_sensitive();
    assert!(is_sensitive("x-request-id"));
    assert!(!is_sensitive("x-forwarded-client-cert"));
}

#[test]
fn server_stream_exchanges_heads_in_parsed_form() {
    run(async {
        let (client, near) = tokio::io::duplex(BETWEEN_BYTES);
        spawn_local(serve_for_ever(near, |mut query| {
            let mut taken = RequestHead::default();
            let mut parsed = RequestHead::default();
            let text = query.take_request(&mut taken).unwrap();
            assert_eq!(parsed.parse(&text).unwrap(), Some(text.len()));
            assert_eq!(format!("{taken:?}"), format!("{parsed:?}"));
            assert!(query.take_request(&mut taken).is_none());
            spawn_local(async move {
                let mut hints = Response::new(());
                *hints.status_mut() = http::StatusCode::EARLY_HINTS;
                query.send_response(hints, BodyLength::None).unwrap();
                let response = Response::new(());
                query.send_response(response, BodyLength::Bytes(4)).unwrap();
                query.write_all(b"body").await.unwrap();
            });
        }));
        let (requests, connection) = h2::client::handshake(client).await.unwrap();
        spawn_local(async move {
            let _ = connection.await;
        });
        let mut ready = requests.ready().await.unwrap();
        let request = Request::get("http://db/a?b=c")
            .header("te", "trailers")
            .header("cookie", "a=1")
            .header("cookie", "b=2")
            .header("x-long", "x".repeat(1_000));
        let (response, _) = ready.send_request(request.body(()).unwrap(), true).unwrap();
        let mut body = response.await.unwrap().into_body();
        assert_eq!(body.data().await.unwrap().unwrap(), "body");
        assert!(body.data().await.is_none());
    });
}

#[test]
fn invalid_head_falls_back_to_http1_parser() {
    run(async {
        let (client, near) = tokio::io::duplex(BETWEEN_BYTES);
        // The method exceeds the maximum length of 32 bytes.
        let method = "A".repeat(33);
        let expected = method.clone();
        spawn_local(serve_for_ever(near, move |mut query| {
            let expected = expected.clone();
            spawn_local(async move {
                let mut head = RequestHead::default();
                assert!(query.take_request(&mut head).is_none());
                let mut received = vec![0; expected.len()];
                query.read_exact(&mut received).await.unwrap();
                assert_eq!(received, expected.as_bytes());
                let response = b"HTTP/1.1 400 \r\ncontent-length: 0\r\n\r\n";
                query.write_all(response).await.unwrap();
            });
        }));
        let (requests, connection) = h2::client::handshake(client).await.unwrap();
        spawn_local(async move {
            let _ = connection.await;
        });
        let mut ready = requests.ready().await.unwrap();
        let request = Request::builder().method(&*method).uri("http://db/");
        let (response, _) = ready.send_request(request.body(()).unwrap(), true).unwrap();
        assert_eq!(response.await.unwrap().status(), 400);
    });
}

/// Runs a server that responds to `/SIZE/COUNT` with COUNT frames of SIZE bytes each. The server never reads request
/// bodies.
async fn streaming_application(io: tokio::io::DuplexStream) {
    let mut connection = h2::server::handshake(io).await.unwrap();
    while let Some(Ok((request, mut response))) = connection.accept().await {
        spawn_local(async move {
            let (size, count) = request.uri().path()[1..].split_once('/').unwrap();
            let [size, count] = [size, count].map(|text| text.parse::<usize>().unwrap());
            let head = Response::builder()
                .header("content-length", size * count)
                .body(())
                .unwrap();
            let mut stream = response.send_response(head, false).unwrap();
            for number in 0..count {
                let _ = send_data(&mut stream, vec![number as u8; size].into()).await;
            }
            let _ = stream.send_data(Bytes::new(), true);
        });
    }
}

/// Size and number of the data frames in a response body.
#[derive(Clone, Copy)]
struct BodyFrames {
    size: usize,
    count: usize,
}

/// Sends a request to [`streaming_application`], and reads the head of its response.
async fn begin_download(called: &Http2Connection, frames: BodyFrames) -> Http1OverHttp2 {
    let BodyFrames { size, count } = frames;
    let mut stream = called.connection();
    stream
        .write_all(format!("GET /{size}/{count} HTTP/1.1\r\nhost: db\r\n\r\n").as_bytes())
        .await
        .unwrap();
    let mut head = Vec::new();
    while !head.ends_with(b"\r\n\r\n") {
        head.push(stream.read_u8().await.unwrap());
    }
    stream
}

async fn finish_download(mut stream: Http1OverHttp2, frames: BodyFrames) {
    let BodyFrames { size, count } = frames;
    let mut body = vec![0; size * count];
    stream.read_exact(&mut body).await.unwrap();
    assert!(
        body.chunks(size)
            .enumerate()
            .all(|(number, frame)| frame == vec![number as u8; size])
    );
}

#[test]
fn stalled_readers_do_not_block_other_streams_or_lose_data() {
    for (readers, size, count) in [(24, 16_384, 32), (1, 8, 40_000)] {
        let frames = BodyFrames { size, count };
        let test = async move {
            tokio::time::pause();
            let (far, application) = tokio::io::duplex(BETWEEN_BYTES);
            spawn_local(streaming_application(application));
            let called = Http2Connection::new(far, PeerDistance::ThisMachine)
                .await
                .unwrap();
            let mut stalled = Vec::new();
            for _ in 0..readers {
                stalled.push(begin_download(&called, frames).await);
            }
            // With the clock paused, this sleep returns once the application has filled all flow control windows.
            tokio::time::sleep(Duration::from_secs(1)).await;
            let other = BodyFrames {
                size: 1_000,
                count: 1_000,
            };
            finish_download(begin_download(&called, other).await, other).await;
            for stream in stalled {
                finish_download(stream, frames).await;
            }
        };
        // Spawn the test as a task, like a real request, so that it is scheduled fairly with the connection task. The
        // future passed to `run` is polled much less often.
        run(async { spawn_local(test).await.unwrap() });
    }
}

#[test]
fn connection_with_stalled_upload_has_no_capacity_for_new_requests() {
    run(async {
        tokio::time::pause();
        let (far, application) = tokio::io::duplex(BETWEEN_BYTES);
        spawn_local(streaming_application(application));
        let called = Http2Connection::new(far, PeerDistance::ThisMachine)
            .await
            .unwrap();
        let mut upload = called.connection();
        upload
            .write_all(b"PUT /9999/999 HTTP/1.1\r\nhost: db\r\ncontent-length: 1000000\r\n\r\n")
            .await
            .unwrap();
        assert!(called.has_room());
        tokio::time::timeout(
            Duration::from_secs(1),
            upload.write_all(&vec![0; 1_000_000]),
        )
        .await
        .unwrap_err();
        assert!(!called.has_room());
        drop(upload);
        assert!(called.has_room());
    });
}

#[test]
fn windows_grow_on_high_latency_link_and_shrink_for_stalled_readers() {
    run(async {
        tokio::time::pause();
        let (far, application) = long_link(Duration::from_millis(40));
        spawn_local(streaming_application(application));
        let called = Http2Connection::new(far, PeerDistance::Unknown)
            .await
            .unwrap();
        let began = tokio::time::Instant::now();
        let frames = BodyFrames {
            size: 1 << 20,
            count: 40,
        };
        finish_download(begin_download(&called, frames).await, frames).await;
        // Count round trips in simulated time. With the initial window size, the download would take 160 round trips.
        let round_trips = began.elapsed().as_millis() / 80;
        assert!(round_trips <= 12, "{round_trips}");

        let mut stalled = Vec::new();
        let frames = BodyFrames {
            size: 1 << 16,
            count: 64,
        };
        for _ in 0..40 {
            stalled.push(begin_download(&called, frames).await);
        }
        finish_download(begin_download(&called, frames).await, frames).await;
        assert!(!called.is_closing());
        for stream in stalled {
            finish_download(stream, frames).await;
        }
    });
}

#[test]
fn interrupted_response_yields_grpc_unavailable_or_internal_error_reset() {
    run(async {
        let (client, near) = tokio::io::duplex(BETWEEN_BYTES);
        let (opened, mut streams) = tokio::sync::mpsc::channel(1);
        spawn_local(serve_for_ever(near, move |stream| {
            assert!(opened.try_send(stream).is_ok())
        }));
        let (mut requests, connection) = h2::client::handshake(client).await.unwrap();
        spawn_local(connection);
        for (kind, expected) in [
            ("application/grpc+proto", Ok("14")),
            ("application/grpc-web", Err(h2::Reason::INTERNAL_ERROR)),
        ] {
            let request = Request::post("http://db/")
                .header("content-type", kind)
                .body(())
                .unwrap();
            let (response, _) = requests.send_request(request, true).unwrap();
            let mut stream = streams.recv().await.unwrap();
            stream
                .write_all(b"HTTP/1.1 200 \r\ntransfer-encoding: chunked\r\n\r\n")
                .await
                .unwrap();
            let mut body = response.await.unwrap().into_body();
            drop(stream);
            let end = body
                .trailers()
                .await
                .map(|trailers| trailers.unwrap()["grpc-status"].clone());
            assert_eq!(
                end.map_err(|error| error.reason().unwrap()),
                expected.map(HeaderValue::from_static)
            );
        }
    });
}
