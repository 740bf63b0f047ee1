//! A tunnel stream that the proxy reads and writes directly, used for HTTP. See
//! [`ForwardedStream`](super::ForwardedStream) for forwarding an application's connection.

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll};

use bytes::{Buf as _, BytesMut};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

use super::{StreamState, Tunnel, TunnelState, WINDOW};
use crate::wire::{self, DATA_BYTES_MAX, HEADER_BYTES, ResetReason, TunnelFrame, TunnelVersion};

/// Writes of at least this size are treated as part of a bulk transfer.
const SMALL_BYTES_MAX: usize = 8 * 1024;

/// One end of a tunnel stream. Dropping the pipe before both directions are closed resets the stream.
pub struct StreamPipe {
    tunnel: Tunnel,
    id: u32,
}

impl Tunnel {
    /// Opens a stream. Returns `None` if the tunnel cannot accept another stream.
    #[must_use]
    pub fn open_pipe(&self) -> Option<StreamPipe> {
        if !self.has_room() {
            return None;
        }
        let mut state = self.state.borrow_mut();
        let id = state.next_stream;
        state.next_stream += 1;
        let open = TunnelFrame::Open {
            stream: id,
            window: WINDOW,
            port: state.port.clone(),
        };
        wire::encode(open, &mut state.out);
        let slot = StreamState::new(WINDOW, state.tick.get());
        state.streams.insert(id, slot);
        // Do not wake the driver until the first write, so that the OPEN and DATA frames share a TLS record.
        Some(StreamPipe {
            tunnel: self.clone(),
            id,
        })
    }

    /// Returns a pipe for a stream that the peer has opened.
    #[must_use]
    pub fn pipe(&self, id: u32) -> StreamPipe {
        StreamPipe {
            tunnel: self.clone(),
            id,
        }
    }
}

impl StreamPipe {
    /// Returns the reason why the stream was reset, if it was.
    #[must_use]
    pub fn reset(&self) -> Option<ResetReason> {
        let state = self.tunnel.state.borrow();
        state
            .streams
            .get(&self.id)
            .map_or(Some(ResetReason::Lost), |slot| slot.reset)
    }

    /// Returns `true` if the tunnel is not closing and the peer is responsive.
    #[must_use]
    pub fn accepts_more_requests(&self) -> bool {
        let state = self.tunnel.state.borrow();
        state.ended.is_none() && !state.draining && !state.is_unresponsive()
    }

    /// Returns `true` if the peer dedicates its application connection to this stream after a login.
    pub(crate) fn peer_pins_logins(&self) -> bool {
        self.tunnel.state.borrow().version >= TunnelVersion::Pins
    }

    /// Marks the start of a request, so that it fails quickly if the peer becomes unresponsive before responding.
    pub fn expect_response(&self) {
        if let Some(slot) = self.tunnel.state.borrow_mut().streams.get_mut(&self.id) {
            slot.awaits_response = true;
        }
    }

    /// Resets the stream with `reason`.
    pub fn refuse(self, reason: ResetReason) {
        self.tunnel.state.borrow_mut().reset(self.id, reason);
    }

    /// Runs `act` on the stream's state, and registers the task to be woken. Fails if the stream was reset.
    fn with<T>(
        &self,
        cx: &Context<'_>,
        reads: bool,
        act: impl FnOnce(&mut StreamState, &mut BytesMut) -> Poll<T>,
    ) -> Poll<io::Result<T>> {
        let mut state = self.tunnel.state.borrow_mut();
        let state = &mut *state;
        let Some(slot) = state.streams.get_mut(&self.id) else {
            return Poll::Ready(Err(io::ErrorKind::ConnectionReset.into()));
        };
        match &mut slot.waker {
            Some(waker) => waker.clone_from(cx.waker()),
            none => *none = Some(cx.waker().clone()),
        }
        // Data that arrived before a reset or a lost connection can still be read.
        let has_left = matches!(slot.reset, Some(ResetReason::Reset | ResetReason::Lost));
        let is_to_be_read = !slot.waiting.is_empty() || slot.finished_in && has_left;
        if let Some(reason) = slot.reset
            && !(reads && is_to_be_read)
        {
            let why = io::Error::new(io::ErrorKind::ConnectionReset, reason.id());
            return Poll::Ready(Err(why));
        }
        let queued = state.out.len();
        let result = act(slot, &mut state.out);
        if state.out.len() != queued {
            let now = state.tick.get();
            slot.touched = now;
            if !reads {
                state.opened.get_or_insert(now);
            }
            state.wake_driver();
        }
        result.map(Ok)
    }
}

impl AsyncRead for StreamPipe {
    fn poll_read(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        into: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let id = self.id;
        let round_trip = self.tunnel.state.borrow().round_trip.shortest();
        self.with(cx, true, |slot, out| {
            if slot.waiting.is_empty() {
                slot.end_forwarded = slot.finished_in;
                return if slot.finished_in {
                    Poll::Ready(())
                } else {
                    Poll::Pending
                };
            }
            let count = slot.waiting.len().min(into.remaining());
            into.put_slice(&slot.waiting[..count]);
            slot.waiting.advance(count);
            if slot.waiting.is_empty() {
                slot.waiting = BytesMut::new();
            }
            slot.grant_credit(id, count, round_trip, out);
            Poll::Ready(())
        })
    }
}

impl AsyncWrite for StreamPipe {
    fn poll_write(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        let id = self.id;
        let mut state = self.tunnel.state.borrow_mut();
        let is_bulk = bytes.len() >= SMALL_BYTES_MAX;
        if state.out.len() >= state.out_limit(is_bulk) {
            state.held_back.insert(id);
            drop(state);
            return self.with(cx, false, |_, _| Poll::Pending);
        }
        state.last_sender = id;
        let most = state.send_queue.bytes().min(4 * DATA_BYTES_MAX);
        drop(state);
        self.with(cx, false, |slot, out| {
            let count = bytes.len().min(slot.credit as usize).min(most);
            if count == 0 && !bytes.is_empty() {
                // The send window is exhausted. The next `Credit` frame will wake the task.
                return Poll::Pending;
            }
            out.reserve(HEADER_BYTES + count);
            wire::encode(
                TunnelFrame::Data {
                    stream: id,
                    bytes: &bytes[..count],
                },
                out,
            );
            slot.credit -= count as u32;
            slot.sent += count as u64;
            Poll::Ready(count)
        })
    }

    fn poll_flush(self: Pin<&mut Self>, _cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let id = self.id;
        self.with(cx, false, |slot, out| {
            if !std::mem::replace(&mut slot.finished_out, true) {
                wire::encode(TunnelFrame::Fin { stream: id }, out);
            }
            Poll::Ready(())
        })
    }
}

impl Drop for StreamPipe {
    fn drop(&mut self) {
        let mut state = self.tunnel.state.borrow_mut();
        let is_finished = |slot: &StreamState| slot.finished_out && slot.end_forwarded;
        if !state.streams.get(&self.id).is_some_and(is_finished) {
            state.reset(self.id, ResetReason::Reset);
        }
        state.remove_stream(self.id);
    }
}

impl TunnelState {
    /// Removes a stream, and wakes the driver in case the tunnel is draining.
    fn remove_stream(&mut self, id: u32) {
        self.streams.remove(&id);
        self.held_back.remove(&id);
        self.wake_driver();
    }
}
