//! Timeouts for clients that stall while sending a request head or reading a response.
//!
//! [`TimeoutStream`] fails a read if a new connection sends nothing or a request head remains incomplete for too long.
//! It fails a write if the client does not read the response. Request bodies are handled in [`super::body_timeout`].
//!
//! Idle connections are never closed, because clients pool them and the number of connections is limited anyway.
//! hyper's own header timeout is not used, because it includes idle time and creates a timer for every request. This
//! module creates a timer only while it is waiting for expected data.

use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::task::{Context, Poll};
use std::time::Duration;

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::time::Sleep;

/// Length of the HTTP/2 client connection preface (RFC 9113 §3.4). After the preface, unresponsive clients are detected
/// with pings.
const PREFACE_BYTES: usize = 24;
/// Vectored writes up to this total size are copied into a single buffer, because the copy plus a plain write is
/// cheaper than a vectored write.
const JOINED_BYTES_MAX: usize = 1_024;
/// Number of pipelined requests after which a connection yields to other tasks. With hyper's own limit of 16, thousands
/// of pipelining clients could delay all other requests, including TTL check updates, by seconds.
const REQUESTS_PER_TURN: u64 = 4;

tokio::task_local! {
    /// The progress of the HTTP/1 connection that the current task serves.
    static PROGRESS: RequestProgress;
}

/// Cancels the current request if the client has reset the connection. hyper normally detects a reset itself, but not
/// if the client has pipelined further requests, because hyper then stops reading.
pub(crate) async fn end_if_client_is_gone() {
    let request =
        |progress: &RequestProgress| progress.0.wants_probe.store(true, Ordering::Relaxed);
    if PROGRESS.try_with(request).is_ok() {
        // Yield so that hyper flushes the stream, which runs the reset probe.
        tokio::task::yield_now().await;
    }
}

/// Tracks how many requests a connection has started and whether a request is in flight. Data that arrives during a
/// request is not treated as a new request head.
#[derive(Clone, Debug, Default)]
pub(crate) struct RequestProgress(Arc<RequestCounters>);

#[derive(Debug, Default)]
struct RequestCounters {
    busy: AtomicBool,
    begun: AtomicU64,
    /// Value of `begun` when data was last received.
    begun_at_read: AtomicU64,
    /// True if the next flush must check whether the connection was reset.
    wants_probe: AtomicBool,
}

impl RequestProgress {
    /// Runs `connection` with this tracker as the task-local value, so that its requests can call
    /// [`end_if_client_is_gone`].
    pub(crate) fn scope<F: Future>(
        &self,
        connection: F,
    ) -> impl Future<Output = F::Output> + use<F> {
        PROGRESS.scope(self.clone(), connection)
    }

    /// Records that a request head is complete. The request counts as in flight until the guard is dropped.
    pub(crate) fn begin(&self) -> RequestProgressGuard {
        self.0.busy.store(true, Ordering::Relaxed);
        self.0.begun.fetch_add(1, Ordering::Relaxed);
        RequestProgressGuard(self.clone())
    }
}

/// Guard that marks a request as in flight; see [`RequestProgress::begin`].
#[derive(Debug)]
pub(crate) struct RequestProgressGuard(RequestProgress);

impl RequestProgressGuard {
    /// Returns `true` if the connection should yield because it has handled `REQUESTS_PER_TURN` pipelined requests in a
    /// row.
    pub(crate) fn has_to_yield(&self) -> bool {
        let counters = &self.0.0;
        let together =
            counters.begun.load(Ordering::Relaxed) - counters.begun_at_read.load(Ordering::Relaxed);
        together > 0 && together.is_multiple_of(REQUESTS_PER_TURN)
    }
}

impl Drop for RequestProgressGuard {
    fn drop(&mut self) {
        self.0.0.busy.store(false, Ordering::Relaxed);
    }
}

/// Timeouts of a client connection.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ClientTimeouts {
    /// Timeout for receiving a complete request head, measured from its first byte.
    pub(crate) head: Duration,
    /// Timeout for the first byte on a new connection, and for a stalled response write.
    pub(crate) stall: Duration,
}

/// The data that the read timeout applies to.
#[derive(Debug)]
enum ExpectedData {
    /// The head of each HTTP/1 request.
    Heads(RequestProgress),
    /// The HTTP/2 preface, with the number of bytes still missing.
    Preface(usize),
}

/// The stream of a client connection, with timeouts.
#[derive(Debug)]
pub(crate) struct TimeoutStream<S> {
    stream: S,
    wait: ExpectedData,
    timeouts: ClientTimeouts,
    /// True until the first data arrives.
    silent: bool,
    /// True while a request head has been partially received.
    in_head: bool,
    /// Value of the `begun` counter when the head timeout was last reset.
    requests: u64,
    read_deadline: Option<Pin<Box<Sleep>>>,
    write_deadline: Option<Pin<Box<Sleep>>>,
}

impl<S> TimeoutStream<S> {
    /// Wraps the stream of an HTTP/1 connection.
    pub(crate) fn new(stream: S, answering: RequestProgress, timeouts: ClientTimeouts) -> Self {
        Self::waiting(stream, ExpectedData::Heads(answering), timeouts)
    }

    /// Wraps the stream of an HTTP/2 connection.
    pub(crate) fn preface(stream: S, timeouts: ClientTimeouts) -> Self {
        Self::waiting(stream, ExpectedData::Preface(PREFACE_BYTES), timeouts)
    }

    fn waiting(stream: S, wait: ExpectedData, timeouts: ClientTimeouts) -> Self {
        Self {
            stream,
            wait,
            timeouts,
            silent: true,
            in_head: false,
            requests: 0,
            read_deadline: None,
            write_deadline: None,
        }
    }

    /// Cancels the head timeout if the request head is complete or a request is in flight.
    fn reset_head_timeout(&mut self) {
        let ExpectedData::Heads(answering) = &self.wait else {
            return;
        };
        let requests = answering.0.begun.load(Ordering::Relaxed);
        if requests != self.requests || answering.0.busy.load(Ordering::Relaxed) {
            self.requests = requests;
            self.in_head = false;
            self.read_deadline = None;
        }
    }

    /// Records that `bytes` bytes were received. A value of 0 indicates the end of the stream.
    fn note_received(&mut self, bytes: usize) {
        if self.silent {
            self.silent = false;
            self.read_deadline = None;
        }
        self.in_head = match &mut self.wait {
            ExpectedData::Heads(RequestProgress(counters)) => {
                (counters.begun_at_read).store(self.requests, Ordering::Relaxed);
                !counters.busy.load(Ordering::Relaxed)
            }
            ExpectedData::Preface(left) => {
                *left = left.saturating_sub(bytes);
                *left > 0
            }
        };
        if !self.in_head {
            self.read_deadline = None;
        }
    }

    fn check_read(&mut self, cx: &mut Context<'_>) -> Poll<std::io::Error> {
        let (timeout, text) = if self.silent {
            let text = "the new connection was silent for too long (http_config.stall_timeout)";
            (self.timeouts.stall, text)
        } else if self.in_head {
            let text =
                "the request headers did not arrive in time (http_config.read_header_timeout)";
            (self.timeouts.head, text)
        } else {
            return Poll::Pending;
        };
        expired(&mut self.read_deadline, timeout, text, cx)
    }

    /// Fails a pending write if the client has not read any data within the stall timeout.
    fn watch_write<T>(
        &mut self,
        result: Poll<std::io::Result<T>>,
        cx: &mut Context<'_>,
    ) -> Poll<std::io::Result<T>> {
        if result.is_ready() {
            self.write_deadline = None;
            return result;
        }
        let text = "the client did not read the response in time (http_config.stall_timeout)";
        expired(&mut self.write_deadline, self.timeouts.stall, text, cx).map(Err)
    }
}

/// Returns a timeout error once `timeout` has elapsed since the first call. The first call creates the timer.
fn expired(
    deadline: &mut Option<Pin<Box<Sleep>>>,
    timeout: Duration,
    text: &'static str,
    cx: &mut Context<'_>,
) -> Poll<std::io::Error> {
    let deadline = deadline.get_or_insert_with(|| Box::pin(tokio::time::sleep(timeout)));
    deadline
        .as_mut()
        .poll(cx)
        .map(|()| std::io::Error::new(std::io::ErrorKind::TimedOut, text))
}

impl<S: AsyncRead + Unpin> AsyncRead for TimeoutStream<S> {
    fn poll_read(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<std::io::Result<()>> {
        let this = self.get_mut();
        this.reset_head_timeout();
        let before = buffer.filled().len();
        match Pin::new(&mut this.stream).poll_read(cx, buffer) {
            Poll::Pending => this.check_read(cx).map(Err),
            ready => {
                this.note_received(buffer.filled().len() - before);
                ready
            }
        }
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for TimeoutStream<S> {
    fn poll_write(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<std::io::Result<usize>> {
        let this = self.get_mut();
        let result = Pin::new(&mut this.stream).poll_write(cx, bytes);
        this.watch_write(result, cx)
    }

    fn poll_flush(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<std::io::Result<()>> {
        let this = self.get_mut();
        if let ExpectedData::Heads(answering) = &this.wait
            && answering.0.wants_probe.load(Ordering::Relaxed)
        {
            answering.0.wants_probe.store(false, Ordering::Relaxed);
            // An empty write sends nothing, but fails if the connection was reset. `Pending` means that the connection
            // is still open.
            let _ = Pin::new(&mut this.stream).poll_write(cx, &[])?;
        }
        let result = Pin::new(&mut this.stream).poll_flush(cx);
        this.watch_write(result, cx)
    }

    fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<std::io::Result<()>> {
        let this = self.get_mut();
        let result = Pin::new(&mut this.stream).poll_shutdown(cx);
        this.watch_write(result, cx)
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        slices: &[std::io::IoSlice<'_>],
    ) -> Poll<std::io::Result<usize>> {
        let this = self.get_mut();
        let stream = Pin::new(&mut this.stream);
        let length: usize = slices.iter().map(|slice| slice.len()).sum();
        let result = if length <= JOINED_BYTES_MAX {
            let mut joined = [0; JOINED_BYTES_MAX];
            let mut end = 0;
            for slice in slices {
                joined[end..end + slice.len()].copy_from_slice(slice);
                end += slice.len();
            }
            stream.poll_write(cx, &joined[..end])
        } else {
            stream.poll_write_vectored(cx, slices)
        };
        this.watch_write(result, cx)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }
}

#[cfg(test)]
mod tests {
    use std::cell::{Cell, RefCell};

    use hyper_util::rt::TokioIo;
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

    use super::*;

    const TIMEOUTS: ClientTimeouts = ClientTimeouts {
        head: Duration::from_secs(10),
        stall: Duration::from_secs(30),
    };

    #[tokio::test(start_paused = true)]
    async fn write_times_out_for_stalled_reader_but_not_slow_reader() {
        let (ours, _theirs) = tokio::io::duplex(16);
        let mut watched = TimeoutStream::new(ours, RequestProgress::default(), TIMEOUTS);
        let error = watched.write_all(&[0; 64]).await.unwrap_err();
        assert!(
            error.to_string().contains("http_config.stall_timeout"),
            "{error}"
        );

        let (ours, mut theirs) = tokio::io::duplex(16);
        let mut watched = TimeoutStream::new(ours, RequestProgress::default(), TIMEOUTS);
        let taker = tokio::spawn(async move {
            for _ in 0..4 {
                tokio::time::sleep(TIMEOUTS.stall * 2 / 3).await;
                theirs.read_exact(&mut [0; 16]).await.unwrap();
            }
        });
        watched.write_all(&[0; 64]).await.unwrap();
        taker.await.unwrap();
    }

    #[tokio::test(start_paused = true)]
    async fn head_timeout_is_cancelled_when_request_completes_between_reads() {
        let (ours, mut theirs) = tokio::io::duplex(64);
        let answering = RequestProgress::default();
        let mut watched = TimeoutStream::new(ours, answering.clone(), TIMEOUTS);
        theirs.write_all(b"head").await.unwrap();
        watched.read_exact(&mut [0; 4]).await.unwrap();
        drop(answering.begin());
        let idle = tokio::time::timeout(TIMEOUTS.head * 3, watched.read_u8()).await;
        assert!(idle.is_err(), "an idle connection was ended: {idle:?}");
    }

    #[tokio::test]
    async fn vectored_writes_preserve_order_for_all_sizes() {
        for size in [0, 1, JOINED_BYTES_MAX - 4, JOINED_BYTES_MAX - 3] {
            let (ours, mut theirs) = tokio::io::duplex(4 * JOINED_BYTES_MAX);
            let mut watched = TimeoutStream::new(ours, RequestProgress::default(), TIMEOUTS);
            let body = vec![b'x'; size];
            let parts = [b"head".as_slice(), &body].map(std::io::IoSlice::new);
            assert_eq!(watched.write_vectored(&parts).await.unwrap(), size + 4);
            drop(watched);
            let mut received = Vec::new();
            theirs.read_to_end(&mut received).await.unwrap();
            assert_eq!(received, [b"head".as_slice(), &body].concat());
        }
    }

    /// Returns `true` if the first of two pipelined requests continues after a wait. If `is_reset` is true, the client
    /// resets the connection during the wait.
    async fn continues_after_waiting(is_reset: bool) -> bool {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let client = tokio::net::TcpStream::connect(listener.local_addr().unwrap());
        let mut client = client.await.unwrap();
        let (stream, _) = listener.accept().await.unwrap();
        let requests = "PUT / HTTP/1.1\r\nconnection: close\r\n\r\n".repeat(2);
        client.write_all(requests.as_bytes()).await.unwrap();
        client.set_zero_linger().unwrap();

        let client = RefCell::new(Some(client));
        let continued = Cell::new(false);
        let service = hyper::service::service_fn(|_| async {
            tokio::task::yield_now().await;
            client.borrow_mut().take_if(|_| is_reset);
            tokio::time::sleep(Duration::from_millis(50)).await;
            end_if_client_is_gone().await;
            continued.set(true);
            Ok::<_, std::io::Error>(http::Response::new(String::new()))
        });
        let progress = RequestProgress::default();
        let stream = TokioIo::new(TimeoutStream::new(stream, progress.clone(), TIMEOUTS));
        let connection =
            hyper::server::conn::http1::Builder::new().serve_connection(stream, service);
        assert_eq!(progress.scope(connection).await.is_err(), is_reset);
        continued.get()
    }

    #[tokio::test]
    async fn request_is_cancelled_when_client_resets_connection() {
        assert!(continues_after_waiting(false).await);
        assert!(!continues_after_waiting(true).await);
    }

    #[tokio::test(start_paused = true)]
    async fn incomplete_http2_preface_times_out() {
        let (ours, mut theirs) = tokio::io::duplex(64);
        let mut watched = TimeoutStream::preface(ours, TIMEOUTS);
        theirs.write_all(&[0; 20]).await.unwrap();
        let error = watched
            .read_exact(&mut [0; PREFACE_BYTES])
            .await
            .unwrap_err();
        assert_eq!(error.kind(), std::io::ErrorKind::TimedOut);

        let (ours, mut theirs) = tokio::io::duplex(64);
        let mut watched = TimeoutStream::preface(ours, TIMEOUTS);
        theirs.write_all(&[0; PREFACE_BYTES]).await.unwrap();
        watched.read_exact(&mut [0; PREFACE_BYTES]).await.unwrap();
        let later = tokio::time::timeout(TIMEOUTS.stall * 3, watched.read_u8()).await;
        assert!(
            later.is_err(),
            "only pings detect a dead connection now: {later:?}"
        );
    }
}
