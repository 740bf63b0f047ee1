use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::task::{JoinHandle, spawn_local};

use super::super::forward::{self, HeaderOverrides};
use super::super::head::RequestHead;
use super::super::http2::forwarded_response;
use super::*;
use crate::testing::{pair, run};

/// Response timeouts that are long enough never to expire during a test.
const TIMEOUTS: ResponseTimeouts = ResponseTimeouts {
    beginning: Duration::from_secs(50),
    whole: Duration::ZERO,
    idle: Duration::ZERO,
};

impl RelayStream for TcpStream {
    fn abort(&self) {}
}

/// Test fixture: a client and an application connected by a running exchange.
struct ExchangeFixture {
    client: TcpStream,
    application: TcpStream,
    outcome: JoinHandle<Result<ExchangeOutcome, ExchangeError>>,
}

async fn start_exchange(request: &str) -> ExchangeFixture {
    let (mut client, a) = pair().await;
    let (b, application) = pair().await;
    client.write_all(request.as_bytes()).await.unwrap();
    let outcome = spawn_local(async move {
        let mut downstream = HttpConnection::new(a);
        let mut upstream = HttpConnection::new(b);
        let mut head = RequestHead::default();
        let length = loop {
            if let Some(length) = head.parse(&downstream.input).unwrap() {
                break length;
            }
            assert!(poll_fn(|cx| downstream.poll_more(cx)).await.unwrap() > 0);
        };
        let bytes = downstream.input.split_to(length);
        let sent = forward::request(&head, &bytes, "/", HeaderOverrides::default());
        let mut flow = MessageTransfer::new(sent, head.length);
        let request_summary = RequestSummary::by(&head, &bytes);
        let response = |answered: ReceivedResponse<'_>, out: &mut ForwardedResponse| {
            forwarded_response(
                answered,
                request_summary.chunks,
                HeaderOverrides::default(),
                out,
            );
            true
        };
        exchange(
            &mut downstream,
            &mut upstream,
            &mut flow,
            request_summary,
            TIMEOUTS,
            response,
        )
        .await
    });
    ExchangeFixture {
        client,
        application,
        outcome,
    }
}

/// Reads until the data ends with `end`.
async fn read(from: &mut TcpStream, end: &str) -> String {
    let mut found = String::new();
    while !found.ends_with(end) {
        let mut bytes = [0; 1];
        assert_eq!(from.read(&mut bytes).await.unwrap(), 1, "after {found:?}");
        found.push(char::from(bytes[0]));
    }
    found
}

#[test]
fn request_and_response_are_forwarded() {
    // Each case lists: the request sent by the client, the request received by the application, the response sent by
    // the application, the response received by the client, and whether each connection is reusable.
    type Case<'a> = (&'a str, &'a str, &'a str, &'a str, (bool, bool));
    let cases: &[Case<'_>] = &[
        (
            "GET / HTTP/1.1\r\nHost: a\r\n\r\n",
            "GET / HTTP/1.1\r\nhost: a\r\n\r\n",
            "HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\nhi",
            "HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\nhi",
            (true, true),
        ),
        (
            "POST / HTTP/1.1\r\nHost: a\r\nTransfer-Encoding: chunked\r\n\r\n3;x\r\nabc\r\n0\r\nt: 1\r\n\r\n",
            "POST / HTTP/1.1\r\nhost: a\r\ntransfer-encoding: chunked\r\n\r\n3\r\nabc\r\n0\r\nt: 1\r\n\r\n",
            "HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n2\r\nhi\r\n0\r\n\r\n",
            "HTTP/1.1 200 OK\r\ntransfer-encoding: chunked\r\n\r\n2\r\nhi\r\n0\r\n\r\n",
            (true, true),
        ),
        (
            "HEAD / HTTP/1.1\r\nHost: a\r\n\r\n",
            "HEAD / HTTP/1.1\r\nhost: a\r\n\r\n",
            "HTTP/1.1 200 OK\r\nContent-Length: 2\r\nConnection: close\r\n\r\n",
            "HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\n",
            (true, false),
        ),
        (
            "GET / HTTP/1.1\r\nHost: a\r\n\r\n",
            "GET / HTTP/1.1\r\nhost: a\r\n\r\n",
            "HTTP/1.1 103 Early Hints\r\nLink: x\r\n\r\nHTTP/1.1 204 No Content\r\n\r\n",
            "HTTP/1.1 103 Early Hints\r\nLink: x\r\n\r\nHTTP/1.1 204 No Content\r\n\r\n",
            (true, true),
        ),
        (
            "GET / HTTP/1.0\r\nHost: a\r\nConnection: keep-alive\r\n\r\n",
            "GET / HTTP/1.1\r\nhost: a\r\n\r\n",
            "HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n2\r\nhi\r\n0\r\n\r\n",
            "HTTP/1.1 200 OK\r\nconnection: close\r\n\r\nhi",
            (false, true),
        ),
        // HTTP/1.0 clients do not receive interim responses.
        (
            "GET / HTTP/1.0\r\nHost: a\r\nConnection: keep-alive\r\n\r\n",
            "GET / HTTP/1.1\r\nhost: a\r\n\r\n",
            "HTTP/1.1 103 Early Hints\r\nLink: x\r\n\r\nHTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\nhi",
            "HTTP/1.1 200 OK\r\nContent-Length: 2\r\nconnection: keep-alive\r\n\r\nhi",
            (true, true),
        ),
    ];
    run(async {
        for (request, request_summary, response, answered, stays) in cases {
            let mut fixture = start_exchange(request).await;
            let end = &request_summary[request_summary.len() - 4..];
            let mut seen = read(&mut fixture.application, end).await;
            while seen.len() < request_summary.len() {
                seen += &read(&mut fixture.application, end).await;
            }
            assert_eq!(seen, *request_summary);
            fixture
                .application
                .write_all(response.as_bytes())
                .await
                .unwrap();
            let done = fixture.outcome.await.unwrap().unwrap();
            assert_eq!(
                (done.downstream_reusable, done.upstream_reusable),
                *stays,
                "{request}"
            );
            let mut found = String::new();
            fixture.client.read_to_string(&mut found).await.unwrap();
            assert_eq!(found, *answered);
        }
    });
}

#[test]
fn response_without_length_ends_when_connection_closes() {
    run(async {
        let mut fixture = start_exchange("GET / HTTP/1.1\r\nHost: a\r\n\r\n").await;
        read(&mut fixture.application, "\r\n\r\n").await;
        let response = b"HTTP/1.1 200 OK\r\n\r\nall there is";
        fixture.application.write_all(response).await.unwrap();
        drop(fixture.application);
        let done = fixture.outcome.await.unwrap().unwrap();
        assert!(!done.downstream_reusable && !done.upstream_reusable);
        let mut found = String::new();
        fixture.client.read_to_string(&mut found).await.unwrap();
        assert!(
            found.ends_with("connection: close\r\n\r\nall there is"),
            "{found}"
        );
    });
}

#[test]
fn large_bodies_stream_in_both_directions_concurrently() {
    run(async {
        const BYTES: usize = 5_000_000;
        let head = format!("POST / HTTP/1.1\r\nHost: a\r\nContent-Length: {BYTES}\r\n\r\n");
        let fixture = start_exchange(&head).await;
        let mut client = fixture.client;
        let mut application = fixture.application;
        let echo_task = spawn_local(async move {
            read(&mut application, "\r\n\r\n").await;
            let head = format!("HTTP/1.1 200 OK\r\nContent-Length: {BYTES}\r\n\r\n");
            application.write_all(head.as_bytes()).await.unwrap();
            let (mut from, mut to) = application.into_split();
            tokio::io::copy(&mut from, &mut to).await.unwrap()
        });
        let (mut from, mut to) = client.split();
        let body: Vec<u8> = (0..BYTES).map(|n| ((n * 31) >> 3) as u8).collect();
        let sending = to.write_all(&body);
        let receiving = async {
            let mut found = Vec::new();
            from.read_to_end(&mut found).await.unwrap();
            found
        };
        let (sent, found) = tokio::join!(sending, receiving);
        sent.unwrap();
        assert!(found.ends_with(&body));
        let done = fixture.outcome.await.unwrap().unwrap();
        assert_eq!(done.bytes, (BYTES as u64, BYTES as u64));
        assert_eq!(echo_task.await.unwrap(), BYTES as u64);
    });
}

#[test]
fn application_100_continue_is_forwarded_to_client() {
    run(async {
        let request =
            "PUT / HTTP/1.1\r\nHost: a\r\nExpect: 100-continue\r\nContent-Length: 2\r\n\r\n";
        let mut fixture = start_exchange(request).await;
        read(&mut fixture.application, "\r\n\r\n").await;
        let go_on = b"HTTP/1.1 100 Continue\r\n\r\n";
        fixture.application.write_all(go_on).await.unwrap();
        read(&mut fixture.client, "Continue\r\n\r\n").await;
        fixture.client.write_all(b"hi").await.unwrap();
        read(&mut fixture.application, "hi").await;
        let thanks = b"HTTP/1.1 204 Done\r\n\r\n";
        fixture.application.write_all(thanks).await.unwrap();
        assert!(fixture.outcome.await.unwrap().unwrap().downstream_reusable);

        // The application rejects the request before the client sends the body.
        let mut fixture = start_exchange(request).await;
        read(&mut fixture.application, "\r\n\r\n").await;
        let refusal = b"HTTP/1.1 413 Too Large\r\nContent-Length: 0\r\n\r\n";
        fixture.application.write_all(refusal).await.unwrap();
        let seen = read(&mut fixture.client, "\r\n\r\n").await;
        assert!(seen.contains("connection: close"), "{seen}");
        let done = fixture.outcome.await.unwrap().unwrap();
        assert!(!done.downstream_reusable && !done.upstream_reusable);
    });
}

#[test]
fn exchange_failures_map_to_distinct_errors() {
    run(async {
        let get = "GET / HTTP/1.1\r\nHost: a\r\n\r\n";
        let mut fixture = start_exchange(get).await;
        read(&mut fixture.application, "\r\n\r\n").await;
        drop(fixture.application);
        let broken = fixture.outcome.await.unwrap().unwrap_err();
        assert!(
            matches!(broken, ExchangeError::Upstream { begun: false, .. }),
            "{broken:?}"
        );

        let mut fixture = start_exchange(get).await;
        read(&mut fixture.application, "\r\n\r\n").await;
        let half = b"HTTP/1.1 200 OK\r\nContent-Length: 9\r\n\r\nhalf";
        fixture.application.write_all(half).await.unwrap();
        drop(fixture.application);
        let broken = fixture.outcome.await.unwrap().unwrap_err();
        assert!(
            matches!(broken, ExchangeError::Upstream { begun: true, .. }),
            "{broken:?}"
        );

        let mut fixture = start_exchange(get).await;
        read(&mut fixture.application, "\r\n\r\n").await;
        let both = b"HTTP/1.1 200 OK\r\nContent-Length: 9\r\nContent-Length: 8\r\n\r\n";
        fixture.application.write_all(both).await.unwrap();
        let broken = fixture.outcome.await.unwrap().unwrap_err();
        assert!(
            matches!(
                broken,
                ExchangeError::MalformedResponse { begun: false, .. }
            ),
            "{broken:?}"
        );

        // The application sends a non-HTTP response without an empty line and leaves the connection open.
        let mut fixture = start_exchange(get).await;
        read(&mut fixture.application, "\r\n\r\n").await;
        let other = b"-ERR unknown command 'GET'\r\n";
        fixture.application.write_all(other).await.unwrap();
        let broken = fixture.outcome.await.unwrap().unwrap_err();
        assert!(
            matches!(
                broken,
                ExchangeError::MalformedResponse { begun: false, .. }
            ),
            "{broken:?}"
        );

        let chunked = "PUT / HTTP/1.1\r\nHost: a\r\nTransfer-Encoding: chunked\r\n\r\nx";
        let broken = start_exchange(chunked)
            .await
            .outcome
            .await
            .unwrap()
            .unwrap_err();
        assert!(
            matches!(broken, ExchangeError::Request { begun: false, .. }),
            "{broken:?}"
        );

        let fixture =
            start_exchange("PUT / HTTP/1.1\r\nHost: a\r\nContent-Length: 3\r\n\r\nx").await;
        drop(fixture.client);
        let broken = fixture.outcome.await.unwrap().unwrap_err();
        assert!(matches!(broken, ExchangeError::Downstream(_)), "{broken:?}");
    });
}
