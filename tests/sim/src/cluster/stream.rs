//! Byte stream connections between simulated machines.
//!
//! Models data in flight, and what each end observes when its peer closes the connection or loses power.

use std::collections::VecDeque;
use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker, ready};

use bytes::{Buf as _, Bytes};
use parking_lot::Mutex;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::time::{Instant, Sleep, sleep_until};

use super::network::SimulatedNetwork;

/// Maximum number of bytes in flight before a writer blocks.
const WINDOW_BYTES: usize = 256 * 1024;

/// One direction of a connection.
struct StreamDirection {
    /// The sending machine.
    from: u64,
    /// The receiving machine.
    to: u64,
    /// Segments in flight, each with its arrival time.
    segments: VecDeque<(Instant, Bytes)>,
    in_flight_bytes: usize,
    last_arrival: Instant,
    /// Time at which the receiver observes that the sender has closed the connection.
    ends_at: Option<Instant>,
    /// True once the sender has observed that the receiver closed the connection.
    is_refused: bool,
    reader: Option<Waker>,
    writer: Option<Waker>,
}

impl StreamDirection {
    fn new(from: u64, to: u64) -> Arc<Mutex<Self>> {
        Arc::new(Mutex::new(Self {
            from,
            to,
            segments: VecDeque::new(),
            in_flight_bytes: 0,
            last_arrival: Instant::now(),
            ends_at: None,
            is_refused: false,
            reader: None,
            writer: None,
        }))
    }

    /// Returns the arrival time of the next segment or of EOF, or `None` if nothing is in flight.
    fn next_arrival(&self) -> Option<Instant> {
        let next = self.segments.front().map(|(at, _)| *at);
        next.or(self.ends_at)
    }

    /// Copies the data that has arrived by `now` into `buf`.
    fn receive(&mut self, now: Instant, buf: &mut ReadBuf<'_>) {
        while let Some((at, data)) = self.segments.front_mut()
            && *at <= now
            && buf.remaining() > 0
        {
            let count = data.len().min(buf.remaining());
            buf.put_slice(&data[..count]);
            data.advance(count);
            self.in_flight_bytes -= count;
            if data.is_empty() {
                self.segments.pop_front();
            }
        }
        if let Some(writer) = self.writer.take() {
            writer.wake();
        }
    }
}

/// One end of a connection.
pub(super) struct SimulatedStream {
    network: SimulatedNetwork,
    input: Arc<Mutex<StreamDirection>>,
    output: Arc<Mutex<StreamDirection>>,
    /// Timer that fires when the next segment arrives.
    arrival: Pin<Box<Sleep>>,
}

impl SimulatedStream {
    /// Creates a connection and returns its two ends, for the machines `near` and `far`.
    pub(super) fn pair(network: &SimulatedNetwork, near: u64, far: u64) -> (Self, Self) {
        let request = StreamDirection::new(near, far);
        let reply = StreamDirection::new(far, near);
        let end = |input, output| Self {
            network: network.clone(),
            input,
            output,
            arrival: Box::pin(sleep_until(Instant::now())),
        };
        (end(reply.clone(), request.clone()), end(request, reply))
    }

    /// Shuts down the write half. EOF arrives after the data in flight.
    fn end(&self) {
        let mut output = self.output.lock();
        let at = self.network.end_arrival(output.from, output.to);
        let at = at.max(output.last_arrival);
        output.ends_at.get_or_insert(at);
        if let Some(reader) = output.reader.take() {
            reader.wake();
        }
    }
}

impl AsyncRead for SimulatedStream {
    fn poll_read(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let this = self.get_mut();
        loop {
            let next = {
                let mut input = this.input.lock();
                let now = Instant::now();
                match input.next_arrival() {
                    None => {
                        input.reader = Some(cx.waker().clone());
                        return Poll::Pending;
                    }
                    Some(at) if at <= now => {
                        input.receive(now, buf);
                        return Poll::Ready(Ok(()));
                    }
                    Some(at) => at,
                }
            };
            this.arrival.as_mut().reset(next);
            ready!(this.arrival.as_mut().poll(cx));
        }
    }
}

impl AsyncWrite for SimulatedStream {
    fn poll_write(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &[u8],
    ) -> Poll<io::Result<usize>> {
        let mut output = self.output.lock();
        if output.is_refused {
            return Poll::Ready(Err(io::ErrorKind::BrokenPipe.into()));
        }
        if output.in_flight_bytes >= WINDOW_BYTES {
            output.writer = Some(cx.waker().clone());
            return Poll::Pending;
        }
        let at = self.network.send(output.from, output.to, buf);
        let at = at.max(output.last_arrival);
        output.last_arrival = at;
        output.in_flight_bytes += buf.len();
        output.segments.push_back((at, Bytes::copy_from_slice(buf)));
        if let Some(reader) = output.reader.take() {
            reader.wake();
        }
        Poll::Ready(Ok(buf.len()))
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.end();
        Poll::Ready(Ok(()))
    }
}

impl Drop for SimulatedStream {
    fn drop(&mut self) {
        let (machine, peer) = {
            let output = self.output.lock();
            (output.from, output.to)
        };
        if !self.network.has_power(machine) {
            return;
        }
        self.end();
        if self.network.is_cut(machine, peer) {
            return;
        }
        let mut input = self.input.lock();
        input.is_refused = true;
        if let Some(writer) = input.writer.take() {
            writer.wake();
        }
    }
}
