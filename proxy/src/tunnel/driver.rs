//! Reads and writes the tunnel's connection.

use std::io::{self, IoSlice};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::Buf as _;
use socket2::SockRef;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;
use tokio::time::{Instant, Sleep};
use weft_base::platform;

use super::liveness::keepalive;
use super::{
    AcceptStream, OUT_MAX_BYTES, ROUND_TRIP_PING, STREAMS_MAX, StreamState, Tunnel, TunnelState,
    WINDOW,
};
use crate::scratch::{self, SCRATCH_BYTES};
use crate::tls::READ_BYTES_MIN;
use crate::wire::{self, FrameDecoder, ResetReason, TunnelFrame};

/// Time that the peer is given to read the last frames and close its side. Closing a socket while data is still
/// arriving sends a reset, and the peer would lose any unread data.
const LINGER: Duration = Duration::from_secs(10);
/// Maximum number of DATA frame payloads combined into one write to an application.
const PARTS_MAX: usize = 16;

/// Future that reads and writes a tunnel's frames. Resolves to the reason why the tunnel closed.
pub struct TunnelDriver<Io> {
    tunnel: Tunnel,
    io: Io,
    decoder: FrameDecoder,
    accept: Option<AcceptStream>,
    unflushed: bool,
    /// Accessor for the TCP socket underlying `io`.
    socket: Option<fn(&Io) -> &TcpStream>,
    /// Socket options that were last applied: the unsent bytes limit, and the outage timeout in seconds.
    socket_options: (usize, u32),
    /// Linger timer, set once all data has been sent and the driver is only waiting for the peer's EOF.
    lingering: Option<Pin<Box<Sleep>>>,
}

impl<Io> TunnelDriver<Io> {
    pub(super) fn new(tunnel: Tunnel, io: Io, accept: Option<AcceptStream>) -> Self {
        Self {
            tunnel,
            io,
            decoder: FrameDecoder::default(),
            accept,
            unflushed: false,
            socket: None,
            socket_options: (0, 0),
            lingering: None,
        }
    }

    /// Enables the driver to set options on the underlying TCP socket, which `socket` returns.
    #[must_use]
    pub fn with_socket(self, socket: fn(&Io) -> &TcpStream) -> Self {
        Self {
            socket: Some(socket),
            ..self
        }
    }

    /// Updates the socket's send queue limit and keepalive. Errors are ignored, because the tunnel works without these
    /// options.
    fn set_socket_options(&mut self, state: &TunnelState) {
        let wanted = (state.send_queue.bytes(), state.outage_seconds);
        let before = std::mem::replace(&mut self.socket_options, wanted);
        let Some(socket) = self.socket.filter(|_| wanted != before) else {
            return;
        };
        let socket = socket(&self.io);
        let _ = platform::limit_unsent_bytes(socket, wanted.0 as u32);
        if wanted.1 != before.1 {
            let _ = platform::set_keepalive(&SockRef::from(socket), keepalive(wanted.1));
        }
    }
}

impl<Io: AsyncRead + AsyncWrite + Unpin> Future for TunnelDriver<Io> {
    type Output = ResetReason;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<ResetReason> {
        let this = &mut *self;
        if this.lingering.is_some() {
            return this.linger(cx);
        }
        {
            let mut state = this.tunnel.state.borrow_mut();
            match &mut state.driver {
                Some(waker) => waker.clone_from(cx.waker()),
                none => *none = Some(cx.waker().clone()),
            }
        }
        let reason = match this.read(cx).and_then(|()| this.write(cx)) {
            Ok(()) => {
                let state = this.tunnel.state.borrow();
                match state.ended {
                    Some(reason) => reason,
                    // The tunnel has drained and all data has been sent.
                    None if state.is_drained() && state.out.is_empty() && !this.unflushed => {
                        ResetReason::Drained
                    }
                    None => return Poll::Pending,
                }
            }
            Err(reason) => reason,
        };
        this.tunnel.state.borrow_mut().close_immediately(reason);
        if reason == ResetReason::Drained {
            this.lingering = Some(Box::pin(tokio::time::sleep(LINGER)));
            return this.linger(cx);
        }
        // Send close_notify if that is possible without waiting, so that the peer does not assume truncated data.
        let _ = Pin::new(&mut this.io).poll_shutdown(cx);
        Poll::Ready(reason)
    }
}

impl<Io: AsyncRead + AsyncWrite + Unpin> TunnelDriver<Io> {
    /// Closes the connection for writing, and reads until the peer has closed its side.
    fn linger(&mut self, cx: &mut Context<'_>) -> Poll<ResetReason> {
        let drained = Poll::Ready(ResetReason::Drained);
        if let Some(limit) = &mut self.lingering
            && limit.as_mut().poll(cx).is_ready()
        {
            return drained;
        }
        if let Poll::Ready(Err(_)) = Pin::new(&mut self.io).poll_shutdown(cx) {
            return drained;
        }
        scratch::with(|scratch| {
            loop {
                let mut buffer = ReadBuf::new(scratch);
                match Pin::new(&mut self.io).poll_read(cx, &mut buffer) {
                    Poll::Pending => return Poll::Pending,
                    Poll::Ready(Ok(())) if !buffer.filled().is_empty() => {}
                    Poll::Ready(_) => return drained,
                }
            }
        })
    }

    fn read(&mut self, cx: &mut Context<'_>) -> Result<(), ResetReason> {
        scratch::with_batch(|scratch| {
            let mut buffer = ReadBuf::new(scratch);
            let filled = self.fill(&mut buffer, cx);
            if !buffer.filled().is_empty() {
                self.take(buffer.filled())?;
            }
            if filled?.is_ready() {
                // More data may be available, but yield to other tasks before reading it.
                cx.waker().wake_by_ref();
            }
            Ok(())
        })
    }

    /// Reads several records into `buffer`, to reduce the number of writes to applications. Returns `Ready` when the
    /// buffer has no room for another record.
    fn fill(
        &mut self,
        buffer: &mut ReadBuf<'_>,
        cx: &mut Context<'_>,
    ) -> Result<Poll<()>, ResetReason> {
        while buffer.remaining() >= READ_BYTES_MIN {
            let before = buffer.remaining();
            match Pin::new(&mut self.io).poll_read(cx, buffer) {
                Poll::Pending => return Ok(Poll::Pending),
                Poll::Ready(Ok(())) if buffer.remaining() < before => {}
                Poll::Ready(_) => return Err(ResetReason::Lost),
            }
        }
        Ok(Poll::Ready(()))
    }

    fn take(&mut self, mut input: &[u8]) -> Result<(), ResetReason> {
        let mut state = self.tunnel.state.borrow_mut();
        state.last_received = state.tick.get();
        state.pinged = None;
        state.opened = None;
        let mut next = self.decoder.next(&mut input);
        loop {
            let Some(frame) = next.map_err(|_| ResetReason::Protocol)? else {
                return Ok(());
            };
            // Close the tunnel if the peer is not reading, so that replies to its frames cannot exhaust memory.
            if state.out.len() > OUT_MAX_BYTES {
                return Err(ResetReason::Protocol);
            }
            if let TunnelFrame::Data { stream, bytes } = frame {
                // Combine consecutive DATA frames of the same stream into one write, to save system calls.
                let mut parts = [IoSlice::new(bytes); PARTS_MAX];
                let mut count = 1;
                next = loop {
                    match self.decoder.next(&mut input) {
                        Ok(Some(TunnelFrame::Data {
                            stream: same,
                            bytes,
                        })) if same == stream && count < PARTS_MAX => {
                            parts[count] = IoSlice::new(bytes);
                            count += 1;
                        }
                        other => break other,
                    }
                };
                state.data(stream, &parts[..count])?;
                continue;
            }
            if let Some(opened) = state.take(frame)? {
                let Some(accept) = &self.accept else {
                    return Err(ResetReason::Protocol);
                };
                // Release the borrow, because `accept` also borrows the state.
                drop(state);
                accept(&self.tunnel, opened);
                state = self.tunnel.state.borrow_mut();
            }
            next = self.decoder.next(&mut input);
        }
    }

    fn write(&mut self, cx: &mut Context<'_>) -> Result<(), ResetReason> {
        let tunnel = self.tunnel.clone();
        let mut state = tunnel.state.borrow_mut();
        if state.streams.is_empty()
            && let Some(reason) = state.last_goaway.take()
        {
            wire::encode(TunnelFrame::GoAway(reason), &mut state.out);
        }
        self.set_socket_options(&state);
        let queued = state.out.len();
        let flushed = self.flush(&mut state, cx);
        if queued > 0 {
            let written = queued - state.out.len();
            let round_trip = state.round_trip.shortest();
            state
                .send_queue
                .wrote(written, flushed.is_pending(), round_trip, Instant::now);
            state.adapt_batch(flushed.is_ready());
        }
        match flushed {
            Poll::Ready(Err(_)) => return Err(ResetReason::Lost),
            Poll::Ready(Ok(())) => scratch::recycle(std::mem::take(&mut state.out)),
            Poll::Pending => {}
        }
        if state.out.len() < state.out_limit(true) / 2 && !state.held_back.is_empty() {
            state.release();
        }
        Ok(())
    }

    fn flush(&mut self, state: &mut TunnelState, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        while !state.out.is_empty() {
            let count = ready!(Pin::new(&mut self.io).poll_write(cx, &state.out))?;
            if count == 0 {
                return Poll::Ready(Err(io::ErrorKind::WriteZero.into()));
            }
            self.unflushed = true;
            state.out.advance(count);
        }
        if self.unflushed {
            ready!(Pin::new(&mut self.io).poll_flush(cx))?;
            self.unflushed = false;
        }
        Poll::Ready(Ok(()))
    }
}

impl TunnelState {
    /// Processes a frame. Returns the stream id if the frame opened a new stream.
    fn take(&mut self, frame: TunnelFrame<'_>) -> Result<Option<u32>, ResetReason> {
        match frame {
            TunnelFrame::Open {
                stream,
                window,
                port,
            } => return self.opened(stream, window, port),
            TunnelFrame::Data { stream, bytes } => self.data(stream, &[IoSlice::new(bytes)])?,
            TunnelFrame::Fin { stream } => {
                if let Some(slot) = self.streams.get_mut(&stream) {
                    slot.finished_in = true;
                    slot.counter.closed_remotely();
                    slot.unanswered = None;
                    slot.wake();
                }
            }
            TunnelFrame::Reset { stream, reason } => {
                if let Some(slot) = self.streams.get_mut(&stream) {
                    slot.reset.get_or_insert(reason);
                    // The other reasons are decisions of a proxy, not of an application.
                    if reason == ResetReason::Reset {
                        slot.counter.closed_remotely();
                    }
                    slot.wake();
                }
            }
            TunnelFrame::Credit { bytes: 0, .. } => return Err(ResetReason::Protocol),
            TunnelFrame::Credit { stream, bytes } => {
                if let Some(slot) = self.streams.get_mut(&stream) {
                    slot.credit = slot
                        .credit
                        .checked_add(bytes)
                        .ok_or(ResetReason::Protocol)?;
                    slot.unanswered = None;
                    slot.wake();
                }
            }
            TunnelFrame::Ping(value) => {
                wire::encode(TunnelFrame::Pong(value), &mut self.out);
            }
            TunnelFrame::Pong(ROUND_TRIP_PING) => {
                self.round_trip.end(Instant::now());
                self.measure_round_trip();
            }
            TunnelFrame::Pong(_) => {}
            TunnelFrame::GoAway(_) => {
                self.draining = true;
                self.peer_opens_no_more = true;
            }
        }
        Ok(None)
    }

    fn opened(
        &mut self,
        stream: u32,
        window: u32,
        port: Option<Arc<str>>,
    ) -> Result<Option<u32>, ResetReason> {
        if self.opens || stream <= self.last_opened {
            return Err(ResetReason::Protocol);
        }
        self.last_opened = stream;
        let reason = if self.draining && self.peer_opens_no_more {
            ResetReason::Drained
        } else if self.streams.len() >= STREAMS_MAX {
            ResetReason::Limit
        } else {
            let slot = StreamState {
                port,
                ..StreamState::new(window, self.tick.get())
            };
            self.streams.insert(stream, slot);
            return Ok(Some(stream));
        };
        wire::encode(TunnelFrame::Reset { stream, reason }, &mut self.out);
        Ok(None)
    }

    /// Handles a stream's incoming data. Writes directly to the application if no earlier data is buffered, and buffers
    /// the remainder.
    fn data(&mut self, stream: u32, parts: &[IoSlice<'_>]) -> Result<(), ResetReason> {
        let Some(slot) = self.streams.get_mut(&stream) else {
            // Data for a closed stream may have been sent before our reset arrived. Data for a stream that never
            // existed is a protocol error.
            let known = self.opens && stream < self.next_stream || stream <= self.last_opened;
            return if known {
                Ok(())
            } else {
                Err(ResetReason::Protocol)
            };
        };
        let length: usize = parts.iter().map(|part| part.len()).sum();
        let count = length as u32;
        if slot.granted < count || slot.finished_in {
            return Err(ResetReason::Protocol);
        }
        if slot.reset.is_some() {
            return Ok(()); // The peer sent this data before our reset arrived.
        }
        slot.unanswered = None;
        slot.awaits_response = false;
        slot.granted -= count;
        slot.counter.add_local(0, count.into());
        slot.received += u64::from(count);
        slot.touched = self.tick.get();
        let mut taken = 0;
        if slot.waiting.is_empty()
            && let Some(local) = &slot.local
        {
            taken = local.try_write(parts).unwrap_or_default();
        }
        if taken < length {
            let mut written = taken;
            for part in parts {
                let (_, rest) = part.split_at(written.min(part.len()));
                written -= part.len() - rest.len();
                slot.waiting.extend_from_slice(rest);
            }
            slot.wake();
        }
        slot.grant_credit(stream, taken, self.round_trip.shortest(), &mut self.out);
        Ok(())
    }
}

const _: () = assert!(
    WINDOW as usize <= SCRATCH_BYTES,
    "a window's worth is read at once"
);
