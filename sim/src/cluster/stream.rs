//! Connections between simulated machines.
//!
//! Owns: data in flight, and what the two ends learn when one of them closes the connection or loses power.
//! Never: interprets what is sent.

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

/// Bytes in flight at which a writer has to wait.
const WINDOW_BYTES: usize = 256 * 1024;

/// One direction of a connection.
struct StreamDirection {
    /// The machine that sends.
    from: u64,
    /// The machine that receives.
    to: u64,
    /// Data in flight, with the time of its arrival.
    segments: VecDeque<(Instant, Bytes)>,
    in_flight_bytes: usize,
    last_arrival: Instant,
    /// When the receiver learns that the sender has closed the connection.
    ends_at: Option<Instant>,
    /// Whether the receiver has closed the connection, and the sender knows.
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

    /// When the next data or the end arrives. `None`: nothing is on its way.
    fn next_arrival(&self) -> Option<Instant> {
        let next = self.segments.front().map(|(at, _)| *at);
        next.or(self.ends_at)
    }

    /// Copies what has arrived by `now` into `buf`.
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
    /// Expires when the next data arrives.
    arrival: Pin<Box<Sleep>>,
}

impl SimulatedStream {
    /// Both ends of a new connection: the one at `near`, and the one at `far`.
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

    /// Ends the sending direction, after the data in flight.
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
