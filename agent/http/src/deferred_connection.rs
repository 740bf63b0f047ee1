//! Leaves new connections of a flood of writes unread until the servers have time for them.
//!
//! A client that gives up on a write connects again. Setting up HTTP for the new connection and parsing a request that
//! will be abandoned as well costs as much as executing a write, and thousands of clients do that every second.
//!
//! Owns: which connections are deferred, and noticing that their clients have left. [`super::write_queue`] decides when
//! they go on.
//! Never: consumes data, refuses a connection, or delays one that begins with anything but a write of the flood's kind.

use std::io;
use std::time::Duration;

use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::io::Errno;
use rustix::net::{RecvFlags, recv};
use tokio::net::TcpStream;
use tokio::time::timeout;

use super::write_queue::{WriteQueue, WriteQueues};

/// Number of connections of an address that are read in any case. So a flood does not delay small clients, and one large
/// client cannot take all turns from another.
pub(super) const UNDEFERRED_PER_CLIENT: usize = 64;
/// Beginning of a request that writes a key.
const KEY_WRITE: &[u8] = b"PUT /v1/kv/";
/// Beginning of a request that registers or deregisters in the catalog.
const CATALOG_WRITE: &[u8] = b"PUT /v1/catalog/";
/// Maximum time to wait for the first bytes. After it, the connection is served like any other.
const FIRST_BYTES_TIMEOUT: Duration = Duration::from_millis(500);

/// Returns the connection when it is to be served. `None`: its client has left. If it begins with a write, `must_wait` is
/// called with the queue of that write.
///
/// Errors: the runtime cannot watch the socket.
pub(super) async fn admit(
    stream: TcpStream,
    queues: &WriteQueues,
    must_wait: impl FnOnce(&WriteQueue) -> bool,
) -> io::Result<Option<TcpStream>> {
    let queue = queue_of_request(&stream, queues).await;
    let Some(queue) = queue.filter(|queue| must_wait(queue)) else {
        return Ok(Some(stream));
    };
    // The runtime does not watch the socket meanwhile, so that nothing the client sends wakes it.
    let stream = stream.into_std()?;
    match queue.defer(|| has_left(&stream)).await {
        true => TcpStream::from_std(stream).map(Some),
        false => Ok(None),
    }
}

/// The queue of the write with which a connection begins. `None`: it begins with something else.
async fn queue_of_request<'a>(
    stream: &TcpStream,
    queues: &'a WriteQueues,
) -> Option<&'a WriteQueue> {
    let mut start = [0; CATALOG_WRITE.len()];
    // Usually the request is there already, and needs neither a timer nor an event. After an error, `start` is as it was.
    if recv(stream, &mut start, RecvFlags::PEEK) == Err(Errno::WOULDBLOCK) {
        let _ = timeout(FIRST_BYTES_TIMEOUT, stream.peek(&mut start)).await;
    }
    if start.starts_with(KEY_WRITE) {
        return Some(&queues.keys);
    }
    start.starts_with(CATALOG_WRITE).then_some(&queues.catalog)
}

/// Whether the client has closed or reset the connection. hyper would drop its request in both cases.
fn has_left(stream: &std::net::TcpStream) -> bool {
    let mut socket = [PollFd::new(stream, PollFlags::RDHUP)];
    poll(&mut socket, Some(&Timespec::default())).is_ok_and(|ready| ready > 0)
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
    use tokio::net::TcpListener;

    use super::*;
    use crate::write_queue::WriteQueueMetrics;

    const WRITE: &str = "PUT /v1/kv/a HTTP/1.1\r\n";

    /// The client's and the server's end of a connection on which the client has sent `text`.
    async fn connection(text: &str) -> (TcpStream, TcpStream) {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let mut client = TcpStream::connect(address).await.unwrap();
        client.write_all(text.as_bytes()).await.unwrap();
        (client, listener.accept().await.unwrap().0)
    }

    /// Ends a turn while `admitting` waits.
    async fn after_a_turn<F: Future>(admitting: F, queue: &WriteQueue) -> F::Output {
        tokio::join!(biased; admitting, async { drop(queue.turn(0).await) }).0
    }

    #[tokio::test]
    async fn only_writes_of_the_flooded_queue_wait_and_no_byte_is_lost() {
        let metrics = WriteQueueMetrics::default();
        let queues = WriteQueues::new(&metrics);
        let (keys, catalog) = (&queues.keys, &queues.catalog);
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
            let admitting = admit(server, &queues, |queue| std::ptr::eq(queue, flooded));
            let counting = async { metrics.deferred.get() };
            let both = async { tokio::join!(biased; admitting, counting) };
            let (admitted, deferred) = after_a_turn(both, flooded).await;
            assert_eq!(deferred, i64::from(waits), "{text:?}");
            drop(client);
            let (mut server, mut received) = (admitted.unwrap().unwrap(), String::new());
            server.read_to_string(&mut received).await.unwrap();
            assert_eq!(received, text);
        }
    }

    #[tokio::test]
    async fn a_connection_is_dropped_if_its_client_has_closed_or_reset_it() {
        let metrics = WriteQueueMetrics::default();
        let queues = WriteQueues::new(&metrics);
        for resets in [false, true] {
            let (client, server) = connection(WRITE).await;
            if resets {
                client.set_zero_linger().unwrap();
            }
            let admitting = admit(server, &queues, |_| {
                drop(client);
                true
            });
            let admitted = after_a_turn(admitting, &queues.keys).await;
            assert!(admitted.unwrap().is_none());
        }
        assert_eq!((metrics.abandoned.get(), metrics.deferred.get()), (2, 0));
    }
}
