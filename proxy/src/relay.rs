//! Copies bytes between two connections when no tunnel is used, i.e. for peers without tunnel support and between
//! services on the same node.
//!
//! Handles backpressure, half-close and shutdown. The caller is responsible for connecting and authorizing, and stops a
//! connection that is no longer allowed through its [`RelayHandle`].

use std::cell::{Cell, RefCell};
use std::io;
use std::pin::Pin;
use std::rc::Rc;
use std::task::{Context, Poll, Waker, ready};

use bytes::{Buf as _, BytesMut};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio_util::io::InspectReader;

use crate::app_socket::AppSocket;
use crate::byte_counter::ByteCounter;
use crate::http::parsed_heads::ParsedHeads;
use crate::scratch;
use crate::tunnel::{ConnectionOutcome, ShardClock, StreamPipe};
use crate::wire::ResetReason;

/// Maximum number of reads from one side before yielding to other tasks.
const READS_PER_POLL: usize = 4;

/// One of the two connections of a relay.
pub trait RelayStream: AsyncRead + AsyncWrite + Unpin {
    /// Arranges for the connection to be reset instead of shut down cleanly when it is closed.
    fn abort(&self);

    /// Returns access to already parsed message heads if this is an HTTP/2 stream.
    fn parsed_heads(&mut self) -> Option<&mut dyn ParsedHeads> {
        None
    }

    /// Returns the number of written bytes that the peer has not read yet, or `None` if the connection cannot report
    /// this. Costs several system calls.
    fn unread_bytes(&self) -> Option<u64> {
        None
    }
}

impl RelayStream for AppSocket {
    fn abort(&self) {
        self.abort_on_close();
    }

    fn unread_bytes(&self) -> Option<u64> {
        self.queued_bytes()
    }
}

impl<E: RelayStream> RelayStream for &mut E {
    fn abort(&self) {
        (**self).abort();
    }

    fn parsed_heads(&mut self) -> Option<&mut dyn ParsedHeads> {
        (**self).parsed_heads()
    }
}

impl<Io: AsyncRead + AsyncWrite + Unpin> RelayStream for crate::tls::DirectTlsStream<Io> {
    // Nothing to do: the peer detects the truncation because no `close_notify` is sent.
    fn abort(&self) {}
}

impl RelayStream for StreamPipe {
    // Dropping the pipe resets the stream.
    fn abort(&self) {}
}

impl<Io: RelayStream, F: FnMut(&[u8])> RelayStream for InspectReader<Io, F> {
    fn abort(&self) {
        self.get_ref().abort();
    }
}

/// A handle for stopping a relay and checking how long it has been idle.
#[derive(Debug)]
pub struct RelayHandle {
    tick: ShardClock,
    touched: Cell<u32>,
    stopped: Cell<Option<ResetReason>>,
    waker: RefCell<Option<Waker>>,
}

impl RelayHandle {
    /// Creates a handle. The idle time is measured from now.
    #[must_use]
    pub fn new(tick: ShardClock) -> Rc<Self> {
        let touched = Cell::new(tick.get());
        Rc::new(Self {
            tick,
            touched,
            stopped: Cell::new(None),
            waker: RefCell::new(None),
        })
    }

    /// Returns the number of seconds since bytes were last transferred.
    #[must_use]
    pub fn idle_seconds(&self) -> u32 {
        self.tick.get().saturating_sub(self.touched.get())
    }

    /// Returns `true` if the relay was stopped for a reason other than idleness, in which case the client must see an
    /// error.
    pub fn was_aborted(&self) -> bool {
        let reason = self.stopped.get();
        reason.is_some_and(|reason| reason != ResetReason::Idle)
    }

    /// Completes when [`RelayHandle::stop`] is called. Used for connections that are not driven by a
    /// [`ConnectionRelay`].
    pub async fn stopped(&self) {
        std::future::poll_fn(|cx| {
            if self.stopped.get().is_some() {
                return Poll::Ready(());
            }
            match &mut *self.waker.borrow_mut() {
                Some(waker) => waker.clone_from(cx.waker()),
                none => *none = Some(cx.waker().clone()),
            }
            Poll::Pending
        })
        .await;
    }

    /// Stops the relay with `reason`.
    pub fn stop(&self, reason: ResetReason) {
        self.stopped.set(Some(reason));
        if let Some(waker) = self.waker.borrow().as_ref() {
            waker.wake_by_ref();
        }
    }
}

/// Copies bytes in both directions until both directions are closed.
pub struct ConnectionRelay<A, B> {
    a: A,
    b: B,
    out: RelayDirection,
    back: RelayDirection,
    counter: ByteCounter,
    relay_handle: Rc<RelayHandle>,
}

/// One direction of a relay.
#[derive(Debug, Default)]
struct RelayDirection {
    waiting: BytesMut,
    has_ended: bool,
    has_failed_to_read: bool,
    end_forwarded: bool,
    unflushed: bool,
    bytes: u64,
}

impl<A: RelayStream, B: RelayStream> ConnectionRelay<A, B> {
    /// Creates a relay between `a` and `b`. Bytes read from `a` are counted as sent.
    pub fn new(a: A, b: B, relay_handle: Rc<RelayHandle>, counter: ByteCounter) -> Self {
        Self {
            a,
            b,
            out: RelayDirection::default(),
            back: RelayDirection::default(),
            counter,
            relay_handle,
        }
    }

    fn outcome(&self, reset: Option<ResetReason>) -> ConnectionOutcome {
        if reset.is_some() {
            self.a.abort();
            self.b.abort();
        }
        ConnectionOutcome {
            sent: self.out.bytes,
            received: self.back.bytes,
            reset,
        }
    }
}

impl<A: RelayStream, B: RelayStream> Future for ConnectionRelay<A, B> {
    type Output = ConnectionOutcome;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<ConnectionOutcome> {
        let this = &mut *self;
        if let Some(reason) = this.relay_handle.stopped.get() {
            return Poll::Ready(this.outcome(Some(reason)));
        }
        match &mut *this.relay_handle.waker.borrow_mut() {
            Some(waker) => waker.clone_from(cx.waker()),
            none => *none = Some(cx.waker().clone()),
        }
        let moved = (this.out.bytes, this.back.bytes);
        let out = this.out.poll_copy(&mut this.a, &mut this.b, cx);
        let back = this.back.poll_copy(&mut this.b, &mut this.a, cx);
        if (this.out.bytes, this.back.bytes) != moved {
            this.counter
                .add_local(this.out.bytes - moved.0, this.back.bytes - moved.1);
            this.relay_handle.touched.set(this.relay_handle.tick.get());
        }
        // An error that did not come from reading came from writing to the other side.
        let has_closed =
            |reading: &RelayDirection, writing: &RelayDirection, written: &Poll<io::Result<()>>| {
                reading.has_ended
                    || reading.has_failed_to_read
                    || (matches!(written, Poll::Ready(Err(_))) && !writing.has_failed_to_read)
            };
        if has_closed(&this.out, &this.back, &back) {
            this.counter.closed_locally();
        }
        if has_closed(&this.back, &this.out, &out) {
            this.counter.closed_remotely();
        }
        match (out, back) {
            (Poll::Ready(Err(_)), _) | (_, Poll::Ready(Err(_))) => {
                Poll::Ready(this.outcome(Some(ResetReason::Reset)))
            }
            (Poll::Ready(Ok(())), Poll::Ready(Ok(()))) => Poll::Ready(this.outcome(None)),
            _ => Poll::Pending,
        }
    }
}

impl RelayDirection {
    /// Copies bytes until the source reaches EOF and the destination has been shut down for writing.
    fn poll_copy(
        &mut self,
        from: &mut impl RelayStream,
        to: &mut impl RelayStream,
        cx: &mut Context<'_>,
    ) -> Poll<io::Result<()>> {
        if self.end_forwarded {
            return Poll::Ready(Ok(()));
        }
        for _ in 0..READS_PER_POLL {
            while !self.waiting.is_empty() {
                let count = ready!(Pin::new(&mut *to).poll_write(cx, &self.waiting))?;
                self.unflushed = true;
                if count == 0 {
                    return Poll::Ready(Err(io::ErrorKind::WriteZero.into()));
                }
                self.waiting.advance(count);
            }
            self.waiting = BytesMut::new();
            if self.has_ended {
                ready!(Pin::new(&mut *to).poll_shutdown(cx))?;
                self.end_forwarded = true;
                return Poll::Ready(Ok(()));
            }
            if self.read(from, to, cx)?.is_pending() {
                if self.unflushed {
                    ready!(Pin::new(&mut *to).poll_flush(cx))?;
                    self.unflushed = false;
                }
                return Poll::Pending;
            }
        }
        cx.waker().wake_by_ref();
        Poll::Pending
    }

    /// Reads once and writes as much as the destination accepts. Only the unwritten remainder is buffered.
    fn read(
        &mut self,
        from: &mut impl RelayStream,
        to: &mut impl RelayStream,
        cx: &mut Context<'_>,
    ) -> io::Result<Poll<()>> {
        scratch::with(|scratch| {
            let mut buffer = ReadBuf::new(scratch);
            let Poll::Ready(read) = Pin::new(from).poll_read(cx, &mut buffer) else {
                return Ok(Poll::Pending);
            };
            read.inspect_err(|_| self.has_failed_to_read = true)?;
            let mut bytes = buffer.filled();
            self.has_ended = bytes.is_empty();
            self.bytes += bytes.len() as u64;
            while !bytes.is_empty() {
                let Poll::Ready(count) = Pin::new(&mut *to).poll_write(cx, bytes)? else {
                    self.waiting.extend_from_slice(bytes);
                    break;
                };
                if count == 0 {
                    return Err(io::ErrorKind::WriteZero.into());
                }
                self.unflushed = true;
                bytes = &bytes[count..];
            }
            Ok(Poll::Ready(()))
        })
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
    use tokio::net::TcpStream;
    use tokio::task::{JoinHandle, spawn_local};

    use super::*;
    use crate::testing::{pair, run};

    /// Returns two application sockets connected through a relay.
    async fn relayed() -> (
        TcpStream,
        TcpStream,
        Rc<RelayHandle>,
        JoinHandle<ConnectionOutcome>,
    ) {
        let (one, a) = pair().await;
        let (b, other) = pair().await;
        let relay_handle = RelayHandle::new(Rc::new(Cell::new(0)));
        let relay = ConnectionRelay::new(
            AppSocket::from(a),
            AppSocket::from(b),
            relay_handle.clone(),
            ByteCounter::default(),
        );
        (one, other, relay_handle, spawn_local(relay))
    }

    #[test]
    fn relay_delivers_all_bytes_and_supports_half_close() {
        run(async {
            let (mut one, mut other, _, outcome) = relayed().await;
            let sent: Vec<u8> = (0..3_000_000_u32).map(|n| (n * 7) as u8).collect();
            let expected = sent.clone();
            let writing = spawn_local(async move {
                one.write_all(&sent).await.unwrap();
                one.shutdown().await.unwrap();
                let mut response = Vec::new();
                one.read_to_end(&mut response).await.unwrap();
                assert_eq!(response, b"thanks");
            });
            let mut received = Vec::new();
            other.read_to_end(&mut received).await.unwrap();
            assert!(received == expected);
            other.write_all(b"thanks").await.unwrap();
            drop(other);
            writing.await.unwrap();
            let outcome = outcome.await.unwrap();
            assert_eq!((outcome.sent, outcome.received), (3_000_000, 6));
            assert_eq!(outcome.reset, None);
        });
    }

    #[test]
    fn stop_and_reset_propagate_as_connection_reset() {
        run(async {
            let (mut one, mut other, relay_handle, outcome) = relayed().await;
            relay_handle.stop(ResetReason::Denied);
            assert_eq!(outcome.await.unwrap().reset, Some(ResetReason::Denied));
            for end in [&mut one, &mut other] {
                let error = end.read_u8().await.unwrap_err();
                assert_eq!(error.kind(), io::ErrorKind::ConnectionReset);
            }
            let (mut one, other, _, outcome) = relayed().await;
            socket2::SockRef::from(&other)
                .set_linger(Some(Duration::ZERO))
                .unwrap();
            drop(other);
            assert_eq!(outcome.await.unwrap().reset, Some(ResetReason::Reset));
            let error = one.read_u8().await.unwrap_err();
            assert_eq!(error.kind(), io::ErrorKind::ConnectionReset);
        });
    }

    #[test]
    fn slow_reader_applies_backpressure_to_writer() {
        run(async {
            let (mut one, _other, _, _outcome) = relayed().await;
            let flood = vec![0_u8; 64 << 20];
            let writing = one.write_all(&flood);
            let written = tokio::time::timeout(Duration::from_millis(300), writing).await;
            assert!(written.is_err(), "64 MiB were swallowed");
        });
    }
}
