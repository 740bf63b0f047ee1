//! Leaves new connections of a flood of writes unread until the servers have time for them.
//!
//! A client that gives up on a write connects again. Setting up HTTP for the new connection and parsing a request that
//! will be abandoned as well costs as much as executing a write, and thousands of clients do that every second.
//!
//! Owns: which connections are deferred, and noticing that their clients have left. [`super::write_queue`] decides when
//! they go on.
//! Never: consumes data, refuses a connection, or delays one that begins with anything but a write of a key.

use std::io;
use std::time::Duration;

use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::io::Errno;
use rustix::net::{RecvFlags, recv};
use tokio::net::TcpStream;
use tokio::time::timeout;

use super::write_queue::WriteQueue;

/// Number of connections of an address that are read in any case. So a flood does not delay small clients, and one large
/// client cannot take all turns from another.
pub(super) const UNDEFERRED_PER_CLIENT: usize = 64;
/// Beginning of a request that writes a key.
const KEY_WRITE: &[u8; 11] = b"PUT /v1/kv/";
/// Maximum time to wait for the first bytes. After it, the connection is served like any other.
const FIRST_BYTES_TIMEOUT: Duration = Duration::from_millis(500);

/// Returns the connection when it is to be served. `None`: its client has left. `on_deferred` is called if it has to wait.
///
/// Errors: the runtime cannot watch the socket.
pub(super) async fn admit(
    stream: TcpStream,
    queue: &WriteQueue,
    on_deferred: impl FnOnce(),
) -> io::Result<Option<TcpStream>> {
    if !begins_with_write(&stream).await {
        return Ok(Some(stream));
    }
    on_deferred();
    // The runtime does not watch the socket meanwhile, so that nothing the client sends wakes it.
    let stream = stream.into_std()?;
    match queue.defer(|| has_left(&stream)).await {
        true => TcpStream::from_std(stream).map(Some),
        false => Ok(None),
    }
}

async fn begins_with_write(stream: &TcpStream) -> bool {
    let mut start = [0; KEY_WRITE.len()];
    // Usually the request is there already, and needs neither a timer nor an event. After an error, `start` is as it was.
    if recv(stream, &mut start, RecvFlags::PEEK) == Err(Errno::WOULDBLOCK) {
        let _ = timeout(FIRST_BYTES_TIMEOUT, stream.peek(&mut start)).await;
    }
    start == *KEY_WRITE
}

/// Whether the client has closed or reset the connection. hyper would drop its request in both cases.
fn has_left(stream: &std::net::TcpStream) -> bool {
    let mut socket = [PollFd::new(stream, PollFlags::RDHUP)];
    poll(&mut socket, Some(&Timespec::default())).is_ok_and(|ready| ready > 0)
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
    use tokio::net::TcpListener;

    use super::*;
    use crate::write_queue::{WriteQueueMetrics, WriteQueues};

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
    async fn only_writes_of_keys_wait_and_no_byte_is_lost() {
        let queues = WriteQueues::new(&WriteQueueMetrics::default());
        for (text, waits) in [
            (WRITE, true),
            ("PUT /v1/agent/check/pass/web HTTP/1.1\r\n", false),
            ("PUT /v1/session/renew/1 HTTP/1.1\r\n", false),
            ("GET /v1/kv/a HTTP/1.1\r\n", false),
            ("PUT /v1/", false),
            ("", false),
        ] {
            let (client, server) = connection(text).await;
            let has_waited = Cell::new(false);
            let admitting = admit(server, &queues.keys, || has_waited.set(true));
            let admitted = after_a_turn(admitting, &queues.keys).await;
            assert_eq!(has_waited.get(), waits, "{text:?}");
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
            let admitting = admit(server, &queues.keys, || drop(client));
            let admitted = after_a_turn(admitting, &queues.keys).await;
            assert!(admitted.unwrap().is_none());
        }
        assert_eq!((metrics.abandoned.get(), metrics.deferred.get()), (2, 0));
    }
}
