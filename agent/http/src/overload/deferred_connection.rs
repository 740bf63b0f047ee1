//! Defers reading from new connections during a flood of writes or reads, until the servers have capacity.
//!
//! A client that times out on a request reconnects. Setting up HTTP on the new connection and parsing a request that
//! will also be abandoned costs as much as executing a write, and thousands of clients do this every second.
//!
//! This module selects the connections to defer, and [`super::write_queue`] and [`super::read_backlog`] decide when to
//! resume them. It only peeks at the data and never rejects a connection. A connection is deferred only if its first
//! request is of the kind that is flooding.

use std::io;
use std::net::TcpStream;
use std::time::Duration;

use tokio::time::timeout;
use weft_base::platform::{DisconnectWatch, peek_when_readable};

use super::read_backlog::{ReadBacklog, ReadBacklogs};
use super::write_queue::{WriteQueue, WriteQueues};

/// Number of connections per client address that are never deferred. This prevents a flood from delaying small clients,
/// and one large client from starving another.
pub(crate) const UNDEFERRED_PER_CLIENT: usize = 64;
/// Prefix of a request that writes a key.
const KEY_WRITE: &[u8] = b"PUT /v1/kv/";
/// Prefix of a catalog register or deregister request.
const CATALOG_WRITE: &[u8] = b"PUT /v1/catalog/";
/// Number of bytes to peek. A read with a longer request target is not deferred.
const PEEKED_BYTES: usize = 256;
/// Timeout for the first bytes of a connection. When the timeout expires, the connection is served normally.
const FIRST_BYTES_TIMEOUT: Duration = Duration::from_millis(500);

/// The queue for one kind of request.
#[derive(Clone, Copy)]
pub(crate) enum RequestQueue<'a> {
    Writes(&'a WriteQueue),
    Reads(&'a ReadBacklog),
}

impl<'a> RequestQueue<'a> {
    /// Returns the queue for the request that starts with `start`, or `None` if such a request is never deferred.
    fn of(start: &[u8], writes: &'a WriteQueues, reads: &'a ReadBacklogs) -> Option<Self> {
        if start.starts_with(KEY_WRITE) {
            return Some(Self::Writes(&writes.keys));
        }
        if start.starts_with(CATALOG_WRITE) {
            return Some(Self::Writes(&writes.catalog));
        }
        let rest = start.strip_prefix(b"GET ")?;
        let target = &rest[..rest.iter().position(|byte| *byte == b' ')?];
        reads.of(str::from_utf8(target).ok()?).map(Self::Reads)
    }

    pub(crate) fn is_flooded(self) -> bool {
        match self {
            Self::Writes(queue) => queue.is_flooded(),
            Self::Reads(backlog) => backlog.is_flooded(),
        }
    }
}

/// Waits until the connection should be served and returns it, or returns `None` if the client disconnects first. If
/// the first request belongs to a queue, `must_wait` is called with that queue to decide whether to defer the
/// connection.
pub(crate) async fn admit(
    stream: TcpStream,
    disconnects: &DisconnectWatch,
    writes: &WriteQueues,
    reads: &ReadBacklogs,
    must_wait: impl FnOnce(RequestQueue<'_>) -> bool,
) -> Option<TcpStream> {
    let queue = RequestQueue::of(&first_bytes(&stream).await, writes, reads);
    // Detect disconnects while waiting, so that closed connections do not use up `limits.http_max_conns`.
    let left = || disconnects.client_left(&stream);
    let is_connected = match queue.filter(|queue| must_wait(*queue)) {
        None => true,
        Some(RequestQueue::Writes(queue)) => queue.defer(left()).await,
        Some(RequestQueue::Reads(backlog)) => backlog.defer(left()).await,
    };
    is_connected.then_some(stream)
}

/// Peeks at the first bytes that the client has sent. The result is padded with zeros.
async fn first_bytes(stream: &TcpStream) -> [u8; PEEKED_BYTES] {
    let mut start = [0; PEEKED_BYTES];
    // Usually the request has already arrived, so peek once before creating a timer and registering the socket. On
    // error, `start` remains unchanged.
    let peeked = stream.peek(&mut start);
    if peeked.is_err_and(|error| error.kind() == io::ErrorKind::WouldBlock) {
        let _ = timeout(FIRST_BYTES_TIMEOUT, peek_when_readable(stream, &mut start)).await;
    }
    start
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
    use tokio::net::{TcpListener, TcpStream};

    use super::*;
    use crate::overload::write_metrics::WriteQueueMetrics;

    const READ: &str = "GET /v1/kv/a HTTP/1.1\r\n";
    const WRITE: &str = "PUT /v1/kv/a HTTP/1.1\r\n";

    /// Opens a connection, sends `text` from the client, and returns the client and server streams.
    async fn connection(text: &str) -> (TcpStream, TcpStream) {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let mut client = TcpStream::connect(address).await.unwrap();
        client.write_all(text.as_bytes()).await.unwrap();
        (client, listener.accept().await.unwrap().0)
    }

    /// Calls [`super::admit`] with a dedicated `DisconnectWatch`.
    async fn admit(
        stream: TcpStream,
        writes: &WriteQueues,
        reads: &ReadBacklogs,
        must_wait: impl FnOnce(RequestQueue<'_>) -> bool,
    ) -> Option<TcpStream> {
        let stream = stream.into_std().unwrap();
        let watch = DisconnectWatch::new().unwrap();
        tokio::select! {
            stream = super::admit(stream, &watch, writes, reads, must_wait) => Some(TcpStream::from_std(stream?).unwrap()),
            ended = watch.run() => panic!("{ended:?}"),
        }
    }

    /// Completes one write on `queue` while `admitting` is pending.
    async fn after_a_turn<F: Future>(admitting: F, queue: &WriteQueue) -> F::Output {
        tokio::join!(biased; admitting, async { drop(queue.turn(0).await) }).0
    }

    #[tokio::test]
    async fn only_writes_to_flooded_queue_are_deferred_without_losing_data() {
        let metrics = WriteQueueMetrics::default();
        let queues = WriteQueues::new(&metrics);
        let reads = ReadBacklogs::new(&metrics.deferred);
        let keys = &queues.keys;
        let catalog = &queues.catalog;
        for (flooded, text, waits) in [
            (keys, WRITE, true),
            (keys, "PUT /v1/catalog/register HTTP/1.1\r\n", false),
            (keys, "PUT /v1/agent/check/pass/web HTTP/1.1\r\n", false),
            (keys, "PUT /v1/session/renew/1 HTTP/1.1\r\n", false),
            (keys, "GET /v1/kv/a HTTP/1.1\r\n", false),
            (keys, "PUT /v1/", false),
            (keys, "", false),
            (catalog, "PUT /v1/catalog/register HTTP/1.1\r\n", true),
            (catalog, "GET /v1/catalog/nodes HTTP/1.1\r\n", false),
            (catalog, "PUT /v1/agent/check/pass/web HTTP/1.1\r\n", false),
            (catalog, WRITE, false),
        ] {
            let (client, server) = connection(text).await;
            let admitting = admit(
                server,
                &queues,
                &reads,
                |queue| matches!(queue, RequestQueue::Writes(queue) if std::ptr::eq(queue, flooded)),
            );
            let counting = async { metrics.deferred.get() };
            let both = async { tokio::join!(biased; admitting, counting) };
            let (admitted, deferred) = after_a_turn(both, flooded).await;
            assert_eq!(deferred, i64::from(waits), "{text:?}");
            drop(client);
            let mut server = admitted.unwrap();
            let mut received = String::new();
            server.read_to_string(&mut received).await.unwrap();
            assert_eq!(received, text);
        }
    }

    #[tokio::test]
    async fn deferred_connection_is_dropped_when_client_disconnects() {
        let metrics = WriteQueueMetrics::default();
        let queues = WriteQueues::new(&metrics);
        let reads = ReadBacklogs::new(&metrics.deferred);
        let _flood = reads.of("/v1/kv/a").unwrap().flood().await;
        for (text, resets) in [(WRITE, false), (WRITE, true), (READ, false), (READ, true)] {
            let (mut client, server) = connection(text).await;
            if resets {
                client.set_zero_linger().unwrap();
            }
            let leaving = async {
                client.write_all(b"\r\n").await.unwrap();
                tokio::time::sleep(Duration::from_millis(10)).await;
                assert_eq!(metrics.deferred.get(), 1, "data does not end the wait");
                drop(client);
            };
            // No write completes here, so only the disconnect can make `admit` return `None`. On timeout it would
            // return the connection.
            let admitting = admit(server, &queues, &reads, |_| true);
            assert!(tokio::join!(biased; admitting, leaving).0.is_none());
        }
        assert_eq!((metrics.abandoned.get(), metrics.deferred.get()), (2, 0));
    }

    #[tokio::test]
    async fn only_reads_of_flooded_kind_are_deferred() {
        let metrics = WriteQueueMetrics::default();
        let queues = WriteQueues::new(&metrics);
        let reads = ReadBacklogs::new(&metrics.deferred);
        for (flooded, text, waits) in [
            ("/v1/kv/a", "GET /v1/kv/b HTTP/1.1", true),
            ("/v1/kv/a", "GET /v1/kv/stale?raw&consistent ", true),
            ("/v1/kv/a", "GET /v1/kv/a?raw&stale= ", false),
            ("/v1/kv/a", "GET /v1/kv/a?index=7 ", false),
            ("/v1/kv/a", "GET /v1/kv/a?dc=far ", false),
            ("/v1/kv/a", "GET /v1/kv/a?ind", false),
            ("/v1/kv/a", "GET /v1/health/service/web ", false),
            ("/v1/kv/a", WRITE, false),
            ("/v1/kv/a?stale", "GET /v1/kv/b?stale ", true),
            ("/v1/catalog/nodes", "GET /v1/health/service/web ", true),
            (
                "/v1/catalog/nodes",
                "GET /v1/health/service/web?cached ",
                false,
            ),
            (
                "/v1/catalog/nodes",
                "GET /v1/agent/health/service/name/web ",
                false,
            ),
            ("/v1/catalog/nodes", "GET /v1/status/leader ", false),
        ] {
            let (_client, server) = connection(text).await;
            let flood = reads.of(flooded).unwrap().flood().await;
            let admitting = admit(server, &queues, &reads, |queue| queue.is_flooded());
            let ending = async {
                assert_eq!(metrics.deferred.get(), i64::from(waits), "{text:?}");
                drop(flood);
            };
            assert!(tokio::join!(biased; admitting, ending).0.is_some());
        }
    }
}
