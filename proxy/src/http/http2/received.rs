//! Receive buffering and flow control for an HTTP/2 connection (ADR 62).
//!
//! A stalled reader must not block other streams, so the connection window is sized to cover all stream windows. Unread
//! data is also moved out of `h2`, which uses a few hundred bytes per frame and closes the connection if too many small
//! frames are unread.
//!
//! A stream's flow control capacity is released only after its data has been read.

use std::cell::{Cell, RefCell};
use std::io::{self, IoSlice};
use std::pin::Pin;
use std::rc::{Rc, Weak};
use std::task::{Context, Poll, Waker, ready};

use bytes::{Bytes, BytesMut};
use h2::{Ping, PingPong, RecvStream};
use http::HeaderMap;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::time::Instant;

use crate::http::protocol_detection::DetectedProtocol;
use crate::receive_window::{ReceiveWindow, RoundTripProbe, WindowFit, WindowMemory};

/// Initial flow control window of a stream.
pub(super) const STREAM_WINDOW: u32 = 256 * 1024;
/// Base size of the connection's flow control window. The stream windows are added on top.
pub(super) const CONNECTION_WINDOW: u32 = 2 * 1024 * 1024;
/// Number of bytes read from the connection after which unread data is moved out of `h2`.
const COLLECT_EVERY_BYTES: usize = 64 * 1024;
/// Memory budget in `h2` for unread small frames. `h2` charges 255 bytes for the smallest frame, which is 10 bytes on
/// the wire.
pub(super) const SMALL_FRAME_BUDGET: usize = 4 * COLLECT_EVERY_BYTES / 10 * 255;
/// Maximum size of the chunks in which buffered data is returned to the reader.
const PIECE_BYTES: usize = 16 * 1024;
/// Maximum number of bytes that stalled streams may buffer beyond their initial windows. At this limit the stream
/// window, which applies to all streams of the connection, shrinks back to its initial size.
const EXCESS_BYTES_MAX: u32 = 16 << 20;
/// Maximum flow control window size (RFC 9113 §6.9.1).
const WINDOW_MAX: u32 = (1 << 31) - 1;

/// Location of a connection's peer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PeerDistance {
    ThisMachine,
    /// The peer may be remote, so window sizes adapt to the round-trip time.
    Unknown,
}

/// Receive state shared by a connection and its streams.
#[derive(Debug, Default)]
pub(super) struct ReceivedData {
    bodies: RefCell<Vec<Weak<RefCell<BodyBuffer>>>>,
    /// Number of bytes read from the connection since the last call to `collect`.
    arrived: Cell<usize>,
    /// Number of bytes consumed by readers since the window size was last evaluated.
    read: Cell<usize>,
    /// True if a smaller stream window has been announced but has not taken effect yet.
    is_narrowing: Cell<bool>,
    /// The first bytes received from the peer, and the number of valid bytes in the array.
    first_bytes: Cell<([u8; 5], usize)>,
}

impl ReceivedData {
    /// Returns the server's protocol, detected from the first bytes it sent.
    pub(super) fn detected_protocol(&self) -> DetectedProtocol {
        let (bytes, known) = self.first_bytes.get();
        DetectedProtocol::of_server(&bytes[..known])
    }

    pub(super) fn body(self: &Rc<Self>, stream: RecvStream) -> ReceivedBody {
        let buffer = Rc::new(RefCell::new(BodyBuffer {
            stream,
            collected: BytesMut::new(),
            reader: Waker::noop().clone(),
            is_wide: false,
        }));
        let mut bodies = self.bodies.borrow_mut();
        if bodies.len() == bodies.capacity() {
            bodies.retain(|body| body.strong_count() > 0);
            let open = bodies.len();
            bodies.reserve(open);
        }
        bodies.push(Rc::downgrade(&buffer));
        ReceivedBody {
            buffer,
            connection: self.clone(),
        }
    }

    /// Moves unread data from `h2` into per-stream buffers. Returns the number of open bodies and the total number of
    /// buffered bytes in excess of [`STREAM_WINDOW`].
    fn collect(&self) -> (u32, u32) {
        self.arrived.set(0);
        let mut count = 0;
        let mut excess = 0;
        for body in self.bodies.borrow().iter().filter_map(Weak::upgrade) {
            let body = &mut *body.borrow_mut();
            // Poll with the reader's waker, because `h2` only wakes the task that polled last. EOF and errors can be
            // ignored, because the reader's next poll returns them again.
            let mut cx = Context::from_waker(&body.reader);
            while let Poll::Ready(Some(Ok(data))) = body.stream.poll_data(&mut cx) {
                body.collected.extend_from_slice(&data);
            }
            count += 1;
            excess += (body.collected.len() as u32).saturating_sub(STREAM_WINDOW);
        }
        (count, excess)
    }

    /// Triggers the window updates that streams need after their window has shrunk. `h2` defers small updates and does
    /// not re-check them when the window size changes.
    fn finish_narrowing(&self) {
        for body in self.bodies.borrow().iter().filter_map(Weak::upgrade) {
            let mut body = body.borrow_mut();
            let flow = body.stream.flow_control();
            let _ = flow.release_capacity(0);
            let is_wide =
                flow.available_capacity() + flow.used_capacity() as isize > STREAM_WINDOW as isize;
            if std::mem::replace(&mut body.is_wide, is_wide) && !is_wide {
                self.is_narrowing.set(false);
            }
        }
    }
}

#[derive(Debug)]
struct BodyBuffer {
    stream: RecvStream,
    collected: BytesMut,
    reader: Waker,
    /// True if the stream's window was above its initial size at the last call to [`ReceivedData::finish_narrowing`].
    is_wide: bool,
}

/// The receiving side of one stream.
#[derive(Debug)]
pub(super) struct ReceivedBody {
    buffer: Rc<RefCell<BodyBuffer>>,
    connection: Rc<ReceivedData>,
}

impl ReceivedBody {
    /// Returns the next chunk of data and releases the corresponding flow control capacity.
    pub(super) fn poll_data(&self, cx: &mut Context<'_>) -> Poll<Result<Option<Bytes>, h2::Error>> {
        let body = &mut *self.buffer.borrow_mut();
        body.reader.clone_from(cx.waker());
        let data = match body.collected.len() {
            0 => match ready!(body.stream.poll_data(cx)) {
                Some(data) => data?,
                None => return Poll::Ready(Ok(None)),
            },
            1..=PIECE_BYTES => std::mem::take(&mut body.collected).freeze(),
            _ => body.collected.split_to(PIECE_BYTES).freeze(),
        };
        body.stream.flow_control().release_capacity(data.len())?;
        self.connection
            .read
            .update(|read| read.saturating_add(data.len()));
        Poll::Ready(Ok(Some(data)))
    }

    pub(super) fn poll_trailers(
        &self,
        cx: &mut Context<'_>,
    ) -> Poll<Result<Option<HeaderMap>, h2::Error>> {
        self.buffer.borrow_mut().stream.poll_trailers(cx)
    }

    /// Returns the underlying stream if it has been received completely.
    pub(super) fn into_ended(self) -> Option<RecvStream> {
        Some(Rc::into_inner(self.buffer)?.into_inner().stream).filter(RecvStream::is_end_stream)
    }
}

/// Window sizes for the connection task to apply.
pub(super) struct WindowSizes {
    pub(super) connection: u32,
    /// New stream window size, or `None` if unchanged.
    pub(super) stream: Option<u32>,
    /// True if stalled streams with enlarged windows may exhaust the connection window. New requests must then use a
    /// different connection.
    pub(super) is_window_at_risk: bool,
}

/// Computes the flow control window sizes for a connection.
pub(super) struct ConnectionWindows {
    data: Rc<ReceivedData>,
    stream: ReceiveWindow,
    announced: u32,
    /// Memory reserved for data that stalled streams buffer beyond [`STREAM_WINDOW`].
    excess: WindowMemory,
    /// Ping handle for measuring the round-trip time. `None` if the peer is on the same host.
    pings: Option<PingPong>,
    round_trip: RoundTripProbe,
}

impl ConnectionWindows {
    pub(super) fn new(
        data: Rc<ReceivedData>,
        pings: Option<PingPong>,
        distance: PeerDistance,
    ) -> Self {
        Self {
            data,
            stream: ReceiveWindow::new(STREAM_WINDOW),
            announced: STREAM_WINDOW,
            excess: WindowMemory::default(),
            pings: pings.filter(|_| distance == PeerDistance::Unknown),
            round_trip: RoundTripProbe::default(),
        }
    }

    /// Collects unread data when due and returns the new window sizes. Must be called before each poll of the
    /// connection, or the connection stops reading.
    pub(super) fn update(&mut self, cx: &mut Context<'_>) -> Option<WindowSizes> {
        let is_due = self.data.arrived.get() >= COLLECT_EVERY_BYTES;
        if let Some(pings) = &mut self.pings {
            // Only ping while data is being received, because gRPC servers close the connection if they are pinged
            // while idle.
            if is_due && self.round_trip.begin(Instant::now()) {
                let _ = pings.send_ping(Ping::opaque());
            }
            if self.round_trip.is_waiting() && pings.poll_pong(cx).is_ready() {
                self.round_trip.end(Instant::now());
            }
        }
        if !is_due {
            return None;
        }
        let (bodies, excess) = self.data.collect();
        let is_window_at_risk = !self
            .excess
            .resize(excess.saturating_sub(CONNECTION_WINDOW / 2));
        let window = self.stream.bytes();
        if is_window_at_risk || excess >= EXCESS_BYTES_MAX {
            self.stream = ReceiveWindow::new(STREAM_WINDOW);
        } else if self.data.read.get() >= window as usize / 2 {
            self.data.read.set(0);
            let fit = self
                .stream
                .half_read(Instant::now(), self.round_trip.shortest());
            if fit == WindowFit::Narrow && self.announced == window {
                // Grow twice at once, because the next change must wait a round trip until this change is acknowledged.
                self.stream.grow();
                self.stream.grow();
            }
        }
        let window = self.stream.bytes();
        let shared = CONNECTION_WINDOW + window + self.excess.bytes();
        Some(WindowSizes {
            connection: bodies
                .saturating_mul(STREAM_WINDOW)
                .saturating_add(shared)
                .min(WINDOW_MAX),
            stream: (window != self.announced).then_some(window),
            is_window_at_risk,
        })
    }

    /// Records that [`WindowSizes::stream`] was sent to the peer.
    pub(super) fn announced(&mut self) {
        self.data
            .is_narrowing
            .set(self.stream.bytes() < self.announced);
        self.announced = self.stream.bytes();
    }
}

/// I/O wrapper that pauses reading every `COLLECT_EVERY_BYTES` until [`ConnectionWindows::update`] has collected the
/// unread data.
pub(super) struct MeteredConnection<Io> {
    pub(super) io: Io,
    pub(super) data: Rc<ReceivedData>,
}

impl<Io: AsyncRead + Unpin> AsyncRead for MeteredConnection<Io> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        into: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        if self.data.is_narrowing.get() {
            self.data.finish_narrowing();
        }
        if self.data.arrived.get() >= COLLECT_EVERY_BYTES {
            // Yield so that readers run first. Then only the data of stalled streams has to be copied.
            cx.waker().wake_by_ref();
            return Poll::Pending;
        }
        let before = into.filled().len();
        ready!(Pin::new(&mut self.io).poll_read(cx, into))?;
        let fresh = &into.filled()[before..];
        self.data.arrived.update(|arrived| arrived + fresh.len());
        let (mut bytes, known) = self.data.first_bytes.get();
        if known < bytes.len() {
            let count = fresh.len().min(bytes.len() - known);
            bytes[known..known + count].copy_from_slice(&fresh[..count]);
            self.data.first_bytes.set((bytes, known + count));
        }
        Poll::Ready(Ok(()))
    }
}

impl<Io: AsyncWrite + Unpin> AsyncWrite for MeteredConnection<Io> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.io).poll_write(cx, bytes)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        parts: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        match parts {
            // For a single slice, a plain write is cheaper than a vectored write.
            [part] => Pin::new(&mut self.io).poll_write(cx, part),
            parts => Pin::new(&mut self.io).poll_write_vectored(cx, parts),
        }
    }

    fn is_write_vectored(&self) -> bool {
        self.io.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.io).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.io).poll_shutdown(cx)
    }
}
