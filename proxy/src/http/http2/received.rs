//! Received data of an HTTP/2 connection that waits for its readers (ADR 62).
//!
//! A reader that stalls must not stop the other streams. So the connection's window has room for the windows of all
//! streams. And waiting data is taken out of the library, which keeps some hundred bytes for each frame and closes the
//! connection if too many small ones are unread.
//!
//! Owns: that data, and the sizes of the windows. Never: lets a stream's sender go on before its data was read.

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

use crate::http::spoken_protocol::SpokenProtocol;
use crate::receive_window::{ReceiveWindow, RoundTripProbe, WindowFit, WindowMemory};

/// First flow control window of a stream.
pub(super) const STREAM_WINDOW: u32 = 256 * 1024;
/// Flow control window of a connection, in addition to those of its streams.
pub(super) const CONNECTION_WINDOW: u32 = 2 * 1024 * 1024;
/// Waiting data is collected each time that the connection has read this much.
const COLLECT_EVERY_BYTES: usize = 64 * 1024;
/// What the library may keep for small frames. It counts 255 for the smallest one, which has 10 bytes on the wire.
pub(super) const SMALL_FRAME_BUDGET: usize = 4 * COLLECT_EVERY_BYTES / 10 * 255;
/// Size of the pieces in which collected data is read.
const PIECE_BYTES: usize = 16 * 1024;
/// A wide window applies to all streams of a connection. It is taken back when stalled ones hold this much beyond the first.
const EXCESS_BYTES_MAX: u32 = 16 << 20;
/// RFC 9113 §6.9.1.
const WINDOW_MAX: u32 = (1 << 31) - 1;

/// Where the other end of a connection is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PeerDistance {
    ThisMachine,
    /// Windows follow the round-trip time.
    Unknown,
}

/// What the parts of one connection share.
#[derive(Debug, Default)]
pub(super) struct ReceivedData {
    bodies: RefCell<Vec<Weak<RefCell<BodyBuffer>>>>,
    /// Bytes from the connection since waiting data was collected.
    arrived: Cell<usize>,
    /// Bytes that readers have taken since the window was last checked.
    read: Cell<usize>,
    /// A narrower window was announced, and is not in force yet.
    is_narrowing: Cell<bool>,
    /// The first bytes from the peer, and their number.
    greeting: Cell<([u8; 5], usize)>,
}

impl ReceivedData {
    /// What a server speaks, by the first bytes that it has sent.
    pub(super) fn greeting(&self) -> SpokenProtocol {
        let (bytes, known) = self.greeting.get();
        SpokenProtocol::of_server(&bytes[..known])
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

    /// Collects the waiting data. Returns the number of bodies, and the bytes by which they exceed [`STREAM_WINDOW`].
    fn collect(&self) -> (u32, u32) {
        self.arrived.set(0);
        let mut count = 0;
        let mut excess = 0;
        for body in self.bodies.borrow().iter().filter_map(Weak::upgrade) {
            let body = &mut *body.borrow_mut();
            // The library wakes the task that has polled last. The reader gets an end or an error again.
            let mut cx = Context::from_waker(&body.reader);
            while let Poll::Ready(Some(Ok(data))) = body.stream.poll_data(&mut cx) {
                body.collected.extend_from_slice(&data);
            }
            count += 1;
            excess += (body.collected.len() as u32).saturating_sub(STREAM_WINDOW);
        }
        (count, excess)
    }

    /// The library holds small window updates back. Streams need them once their window is narrow, and it does not check that.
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
    /// Whether its window was wide when [`ReceivedData::finish_narrowing`] last looked.
    is_wide: bool,
}

/// The receiving side of one stream.
#[derive(Debug)]
pub(super) struct ReceivedBody {
    buffer: Rc<RefCell<BodyBuffer>>,
    connection: Rc<ReceivedData>,
}

impl ReceivedBody {
    /// The next piece, for which the peer may then send more.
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

    /// The stream, if nothing more can arrive on it.
    pub(super) fn into_ended(self) -> Option<RecvStream> {
        Some(Rc::into_inner(self.buffer)?.into_inner().stream).filter(RecvStream::is_end_stream)
    }
}

/// Sizes that the task of a connection has to set.
pub(super) struct WindowSizes {
    pub(super) connection: u32,
    /// `None`: unchanged.
    pub(super) stream: Option<u32>,
    /// Stalled streams with wide windows may use up that of the connection, so new requests need another one.
    pub(super) is_crowded: bool,
}

/// Decides about the windows of one connection.
pub(super) struct ConnectionWindows {
    data: Rc<ReceivedData>,
    stream: ReceiveWindow,
    announced: u32,
    /// For what stalled streams hold beyond [`STREAM_WINDOW`].
    excess: WindowMemory,
    /// `None`: the peer is on this machine.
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

    /// To be called before each poll of the connection, which reads no more otherwise.
    pub(super) fn update(&mut self, cx: &mut Context<'_>) -> Option<WindowSizes> {
        let is_due = self.data.arrived.get() >= COLLECT_EVERY_BYTES;
        if let Some(pings) = &mut self.pings {
            // Only while data arrives: servers of gRPC close the connection after other pings.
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
        let is_crowded = !self
            .excess
            .resize(excess.saturating_sub(CONNECTION_WINDOW / 2));
        let window = self.stream.bytes();
        if is_crowded || excess >= EXCESS_BYTES_MAX {
            self.stream = ReceiveWindow::new(STREAM_WINDOW);
        } else if self.data.read.get() >= window as usize / 2 {
            self.data.read.set(0);
            let fit = self
                .stream
                .half_read(Instant::now(), self.round_trip.shortest());
            if fit == WindowFit::Narrow && self.announced == window {
                // Twice, because the next change has to wait a round trip for the acknowledgement of this one.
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
            is_crowded,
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

/// A connection that stops reading until [`ConnectionWindows::update`] has collected the waiting data.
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
            // The readers run first, so that only the data of stalled ones is copied.
            cx.waker().wake_by_ref();
            return Poll::Pending;
        }
        let before = into.filled().len();
        ready!(Pin::new(&mut self.io).poll_read(cx, into))?;
        let fresh = &into.filled()[before..];
        self.data.arrived.update(|arrived| arrived + fresh.len());
        let (mut bytes, known) = self.data.greeting.get();
        if known < bytes.len() {
            let count = fresh.len().min(bytes.len() - known);
            bytes[known..known + count].copy_from_slice(&fresh[..count]);
            self.data.greeting.set((bytes, known + count));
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
            // The system call for one part is cheaper.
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
