//! Forwards an application's connection as a stream of a tunnel.

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::{Buf as _, BufMut as _, BytesMut};
use tokio::io::AsyncWrite as _;

use super::{FRAME_BYTES, StreamState, Tunnel, TunnelState};
use crate::app_socket::AppSocket;
use crate::byte_counter::ByteCounter;
use crate::scratch;
use crate::wire::{self, DATA_BYTES_MAX, HEADER_BYTES, RECORD_BYTES, ResetReason, TunnelFrame};

/// Maximum number of frames read from one application before yielding to other tasks.
const FRAMES_PER_POLL: usize = 4;

/// Result of a forwarded connection.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ConnectionOutcome {
    /// Bytes from the local application into the tunnel.
    pub sent: u64,
    /// Bytes from the tunnel to the local application.
    pub received: u64,
    /// Reason why the connection was reset, or `None` if both sides closed it cleanly.
    pub reset: Option<ResetReason>,
}

/// Future that forwards bytes between an application and the tunnel until both directions are closed or an error
/// occurs.
///
/// Dropping the future before it completes resets the stream.
pub struct ForwardedStream {
    tunnel: Tunnel,
    id: u32,
    is_done: bool,
    /// The application's connection, if the peer refused the stream.
    refused: Option<AppSocket>,
}

impl ForwardedStream {
    pub(super) fn new(tunnel: Tunnel, id: u32) -> Self {
        Self {
            tunnel,
            id,
            is_done: false,
            refused: None,
        }
    }

    /// Returns the stream's id within its tunnel.
    #[must_use]
    pub const fn id(&self) -> u32 {
        self.id
    }

    /// Adds the stream's bytes to `counter`.
    #[must_use]
    pub fn counted_by(self, counter: ByteCounter) -> Self {
        if let Some(slot) = self.tunnel.state.borrow_mut().streams.get_mut(&self.id) {
            counter.add_local(slot.sent, slot.received);
            if slot.finished_in {
                counter.closed_remotely();
            }
            slot.counter = counter;
        }
        self
    }

    /// Takes the application's socket for a retry, if the peer refused the stream before its application received any
    /// data. Call this after the future completes.
    ///
    /// The socket replays the bytes that were already sent. If it is not taken, the connection is reset.
    pub fn take_refused(&mut self) -> Option<AppSocket> {
        self.refused.take()
    }
}

impl Future for ForwardedStream {
    type Output = ConnectionOutcome;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<ConnectionOutcome> {
        let tunnel = self.tunnel.clone();
        let mut state = tunnel.state.borrow_mut();
        let Poll::Ready(reset) = state.poll_transfer(self.id, cx) else {
            return Poll::Pending;
        };
        self.is_done = true;
        self.refused = state.take_refused(self.id, reset);
        Poll::Ready(state.remove_finished(self.id, reset))
    }
}

impl Drop for ForwardedStream {
    fn drop(&mut self) {
        if !self.is_done {
            let mut state = self.tunnel.state.borrow_mut();
            state.reset(self.id, ResetReason::Reset);
            state.remove_finished(self.id, Some(ResetReason::Reset));
        }
        if let Some(local) = &self.refused {
            local.abort_on_close();
        }
    }
}

impl TunnelState {
    /// Transfers as much of a stream's data as possible. Returns `Ready` when the stream has finished.
    fn poll_transfer(&mut self, id: u32, cx: &mut Context<'_>) -> Poll<Option<ResetReason>> {
        let Some(slot) = self.streams.get_mut(&id) else {
            return Poll::Ready(Some(ResetReason::Reset));
        };
        match &mut slot.waker {
            Some(waker) => waker.clone_from(cx.waker()),
            none => *none = Some(cx.waker().clone()),
        }
        if slot.reset.is_some() {
            return Poll::Ready(slot.reset);
        }
        let queued = self.out.len();
        let carried = slot
            .write_to_application(id, self.round_trip.shortest(), &mut self.out, cx)
            .and_then(|()| self.read_from_application(id, cx));
        if carried.is_err() {
            if let Some(slot) = self.streams.get(&id) {
                slot.counter.closed_locally();
            }
            self.reset(id, ResetReason::Reset);
            return Poll::Ready(Some(ResetReason::Reset));
        }
        if self.out.len() != queued {
            self.wake_driver();
        } else if self.out.is_empty() {
            // The application had no data, so release the buffer that was reserved for it.
            scratch::recycle(std::mem::take(&mut self.out));
        }
        match self.streams.get(&id) {
            Some(slot) if slot.finished_out && slot.end_forwarded => Poll::Ready(None),
            _ => Poll::Pending,
        }
    }

    /// Forwards data from the application to the tunnel.
    fn read_from_application(&mut self, id: u32, cx: &mut Context<'_>) -> io::Result<()> {
        let limits = [false, true].map(|is_bulk| self.out_limit(is_bulk));
        let Some(slot) = self.streams.get_mut(&id) else {
            return Ok(());
        };
        // Wait for send credit. The next `Credit` frame will wake the task.
        if !slot.can_send() {
            return Ok(());
        }
        if self.out.len() >= limits[usize::from(slot.is_bulk)] {
            self.held_back.insert(id);
            return Ok(());
        }
        for _ in 0..FRAMES_PER_POLL {
            if slot.is_bulk && self.batch > FRAME_BYTES {
                scratch::make_room(&mut self.out);
            }
            match slot.frame(id, self.send_queue.bytes(), &mut self.out, cx)? {
                Poll::Pending => return Ok(()),
                Poll::Ready(()) => slot.touched = self.tick.get(),
            }
            if !slot.can_send() {
                return Ok(());
            }
            // Stop here, so that the batch is sent while it is still in the CPU cache.
            if slot.is_bulk && self.out.len() + FRAME_BYTES > self.batch {
                break;
            }
        }
        self.last_sender = id;
        cx.waker().wake_by_ref();
        Ok(())
    }

    /// Returns the application's socket with the sent bytes queued for replay, if the stream can be retried on another
    /// instance.
    fn take_refused(&mut self, id: u32, reset: Option<ResetReason>) -> Option<AppSocket> {
        if !reset?.is_unprocessed() {
            return None;
        }
        let slot = self.streams.get_mut(&id)?;
        let sent = slot.unanswered.take()?;
        Some(slot.local.take()?.replay(sent))
    }

    /// Removes a finished stream, and wakes the driver in case the tunnel is draining.
    fn remove_finished(&mut self, id: u32, reset: Option<ResetReason>) -> ConnectionOutcome {
        self.wake_driver();
        let Some(slot) = self.streams.remove(&id) else {
            return ConnectionOutcome {
                reset,
                ..ConnectionOutcome::default()
            };
        };
        if let Some(local) = &slot.local
            && reset.is_some()
        {
            local.abort_on_close();
        }
        ConnectionOutcome {
            sent: slot.sent,
            received: slot.received,
            reset,
        }
    }
}

impl StreamState {
    /// Writes buffered data to the application.
    fn write_to_application(
        &mut self,
        id: u32,
        round_trip: Option<Duration>,
        out: &mut BytesMut,
        cx: &mut Context<'_>,
    ) -> io::Result<()> {
        let Some(local) = &mut self.local else {
            return Ok(());
        };
        let mut taken = 0;
        while !self.waiting.is_empty() {
            let Poll::Ready(count) = Pin::new(&mut *local).poll_write(cx, &self.waiting)? else {
                break;
            };
            self.waiting.advance(count);
            taken += count;
        }
        if self.waiting.is_empty() {
            self.waiting = BytesMut::new();
            if self.finished_in && !self.end_forwarded {
                self.end_forwarded = local.poll_finish(cx).is_ready();
            }
        }
        // Flush, because a TLS socket may buffer ciphertext. If the flush is pending, the task will be woken to
        // continue.
        if let Poll::Ready(Err(error)) = Pin::new(local).poll_flush(cx) {
            return Err(error);
        }
        self.grant_credit(id, taken, round_trip, out);
        Ok(())
    }

    /// Grants the peer credit for bytes that the application has consumed.
    pub(super) fn grant_credit(
        &mut self,
        id: u32,
        taken: usize,
        round_trip: Option<Duration>,
        out: &mut BytesMut,
    ) {
        if taken > 0
            && let Some(bytes) = self.took(taken as u32, round_trip)
        {
            wire::encode(TunnelFrame::Credit { stream: id, bytes }, out);
        }
    }

    const fn can_send(&self) -> bool {
        !self.finished_out && self.credit > 0
    }

    /// Reads data from the application directly into a DATA frame of the output buffer.
    fn frame(
        &mut self,
        id: u32,
        bytes_max: usize,
        out: &mut BytesMut,
        cx: &mut Context<'_>,
    ) -> io::Result<Poll<()>> {
        let Some(local) = &mut self.local else {
            return Ok(Poll::Pending);
        };
        let most = if self.is_bulk {
            DATA_BYTES_MAX.min(bytes_max - HEADER_BYTES)
        } else {
            RECORD_BYTES - HEADER_BYTES
        };
        let most = most.min(self.credit as usize);
        out.reserve(HEADER_BYTES + most);
        let at = wire::begin_data(out);
        let mut room = (&mut *out).limit(most);
        let read = local.poll_append(cx, &mut room);
        let count = wire::end_data(out, at, id);
        if let Some(sent) = &mut self.unanswered {
            sent.extend_from_slice(&out[out.len() - count..]);
        }
        if count > 0 {
            self.is_bulk = count >= RECORD_BYTES - HEADER_BYTES;
        }
        self.credit -= count as u32;
        self.sent += count as u64;
        self.counter.add_local(count as u64, 0);
        Ok(match read? {
            Poll::Pending => Poll::Pending,
            Poll::Ready(0) => {
                self.finished_out = true;
                self.counter.closed_locally();
                wire::encode(TunnelFrame::Fin { stream: id }, out);
                Poll::Ready(())
            }
            Poll::Ready(_) => Poll::Ready(()),
        })
    }
}
