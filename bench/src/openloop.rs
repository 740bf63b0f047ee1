//! A single-threaded open-loop load generator: requests start on a fixed schedule, whether or not earlier requests have
//! been answered.
//!
//! A response that arrives after [`ANSWER_LIMIT`] does not count as served.
//!
//! Requests that are due together are pipelined (HTTP/1.1). This makes a request so cheap that one CPU can send many
//! times more requests than servers with the same CPU can serve.

use std::cell::{Cell, Ref, RefCell};
use std::collections::VecDeque;
use std::io;
use std::net::SocketAddr;
use std::rc::Rc;
use std::time::Duration;

use tokio::net::TcpStream;
use tokio::task::JoinSet;

use crate::http;
use crate::stopwatch::BenchStopwatch;

/// Client timeout. When it expires, the client closes the connection, and all requests pending on that connection fail.
pub(crate) const ANSWER_LIMIT: Duration = Duration::from_secs(2);
/// Maximum delay in sending a request, in addition to [`OpenLoad::pause`]. Later requests are skipped, because their
/// latency would reflect the load generator rather than the server.
const SEND_LIMIT: Duration = Duration::from_millis(100);
/// Length of the time windows into which results are grouped.
pub(crate) const WINDOW: Duration = Duration::from_millis(250);
/// Maximum number of pending requests per connection. Further requests fail.
const WAITING_MAX: usize = 1_024;
const READ_BYTES: usize = 16 << 10;
/// Delay before reconnecting after a connection fails.
const RECONNECT_PAUSE: Duration = Duration::from_millis(50);
/// Time after which the kernel retransmits a SYN, for example one that was dropped because the accept queue was full.
const SYN_RETRY: Duration = Duration::from_secs(1);

/// Parameters of a fixed-rate load.
#[derive(Debug, Clone)]
pub(crate) struct OpenLoad {
    pub(crate) target: SocketAddr,
    pub(crate) per_second: f64,
    pub(crate) connections: u32,
    /// Minimum time between two writes to a connection.
    pub(crate) pause: Duration,
    /// Period over which the connections' start times are staggered, so that they do not all time out together.
    pub(crate) ramp: Duration,
    pub(crate) time: Duration,
}

/// Callback that writes the next request into a buffer.
pub(crate) type MakeRequest = Rc<dyn Fn(&mut Vec<u8>)>;

/// Times at which the requests of one connection are due.
#[derive(Debug)]
pub(crate) struct RequestSchedule {
    next: Duration,
    every: Duration,
    end: Duration,
    delay_max: Duration,
}

impl RequestSchedule {
    /// Creates the schedule of connection `number`, starting at 0. The schedules of the connections are interleaved
    /// evenly.
    pub(crate) fn new(load: &OpenLoad, number: u32) -> Self {
        let every = Duration::from_secs_f64(f64::from(load.connections) / load.per_second);
        let every = every.max(Duration::from_micros(1));
        Self {
            next: (every + load.ramp) * number / load.connections,
            every,
            end: load.time,
            delay_max: load.pause + SEND_LIMIT,
        }
    }

    /// Takes the next request if it is due at `now`. Returns the time at which it was due.
    pub(crate) fn take_due(&mut self, now: Duration) -> Option<Duration> {
        let due = Some(self.next).filter(|due| *due <= now && !self.is_over())?;
        self.next += self.every;
        Some(due)
    }

    /// Like [`Self::take_due`], but also returns whether the request can still be sent on time.
    pub(crate) fn take_sendable(&mut self, now: Duration) -> Option<(Duration, bool)> {
        let due = self.take_due(now)?;
        Some((due, now.saturating_sub(due) < self.delay_max))
    }

    /// Returns the time until the next request is due.
    pub(crate) fn pause(&self, now: Duration) -> Duration {
        self.next.saturating_sub(now)
    }

    pub(crate) fn is_over(&self) -> bool {
        self.next >= self.end
    }
}

/// Results of one time window.
#[derive(Debug, Default)]
pub(crate) struct LoadWindow {
    /// Number of requests that were due in this window.
    pub(crate) due: usize,
    /// Latency of each served request, measured from its scheduled time.
    pub(crate) micros: Vec<u32>,
    /// Number of successful responses that arrived in this window.
    served: u32,
}

/// Counters and latencies shared by all connections.
#[derive(Debug, Default)]
pub(crate) struct OpenTally {
    windows: RefCell<Vec<LoadWindow>>,
    sent: Cell<u32>,
    refused: Cell<u32>,
    unconnected: Cell<u32>,
}

impl OpenTally {
    pub(crate) fn count_due(&self, due: Duration) {
        self.change(due, |window| window.due += 1);
    }

    pub(crate) fn count_sent(&self, requests: usize) {
        let requests = u32::try_from(requests).unwrap_or(u32::MAX);
        self.sent.update(|sent| sent.saturating_add(requests));
    }

    /// Records the response to a request that was due at `due`.
    pub(crate) fn count_answer(&self, due: Duration, now: Duration, is_ok: bool) {
        let took = now.saturating_sub(due);
        if !is_ok {
            self.refused.set(self.refused.get() + 1);
        } else if took <= ANSWER_LIMIT {
            let micros = u32::try_from(took.as_micros()).unwrap_or(u32::MAX);
            self.change(due, |window| window.micros.push(micros));
            self.change(now, |window| window.served += 1);
        }
    }

    fn change(&self, at: Duration, change: impl FnOnce(&mut LoadWindow)) {
        let index = window_at(at);
        let mut windows = self.windows.borrow_mut();
        if windows.len() <= index {
            windows.resize_with(index + 1, LoadWindow::default);
        }
        change(&mut windows[index]);
    }

    pub(crate) fn windows(&self) -> Ref<'_, Vec<LoadWindow>> {
        self.windows.borrow()
    }

    /// Returns the number of requests served per second between `from` and `to`.
    pub(crate) fn served_per_second(&self, from: Duration, to: Duration) -> f64 {
        let windows = self.windows.borrow();
        let between = window_at(from)..window_at(to).min(windows.len());
        let served = windows.get(between).unwrap_or_default().iter();
        let served: u32 = served.map(|window| window.served).sum();
        f64::from(served) / (to.saturating_sub(from)).as_secs_f64()
    }

    /// Returns the number of requests sent and the number of error responses.
    pub(crate) fn sent_and_refused(&self) -> (u32, u32) {
        (self.sent.get(), self.refused.get())
    }

    /// Returns the number of requests that were never sent because the server did not accept a connection in time.
    pub(crate) fn unconnected(&self) -> u32 {
        self.unconnected.get()
    }
}

/// Returns the index of the window that contains `time`.
pub(crate) fn window_at(time: Duration) -> usize {
    usize::try_from(time.as_millis() / WINDOW.as_millis()).unwrap_or_default()
}

/// Sends HTTP requests. Returns once all of them have a response or have failed. Must run in a `LocalSet`.
pub(crate) async fn send(load: OpenLoad, make: MakeRequest, tally: Rc<OpenTally>) {
    let load = Rc::new(load);
    let clock = BenchStopwatch::start();
    let mut clients = JoinSet::new();
    for number in 0..load.connections {
        let client = OpenClient {
            schedule: RequestSchedule::new(&load, number),
            load: Rc::clone(&load),
            make: Rc::clone(&make),
            tally: Rc::clone(&tally),
            clock,
        };
        clients.spawn_local(client.run());
    }
    while clients.join_next().await.is_some() {}
}

/// A client that sends requests on schedule over one connection, and reconnects when necessary.
struct OpenClient {
    schedule: RequestSchedule,
    load: Rc<OpenLoad>,
    make: MakeRequest,
    tally: Rc<OpenTally>,
    clock: BenchStopwatch,
}

/// Buffers and pending requests of an open connection.
#[derive(Default)]
struct PipelinedRequests {
    /// The most recently built request.
    request: Vec<u8>,
    /// Requests that the socket has not accepted yet.
    unsent: Vec<u8>,
    /// Scheduled times of the requests that are still waiting for a response.
    waiting: VecDeque<Duration>,
    answer: Vec<u8>,
}

impl OpenClient {
    async fn run(mut self) {
        tokio::time::sleep(self.schedule.pause(self.clock.elapsed())).await;
        while !self.schedule.is_over() {
            if let Some(stream) = self.connect().await {
                if self.use_connection(&stream).await.is_ok() {
                    continue;
                }
                // Count the requests that were due when the server closed the connection as failed.
                while let Some(due) = self.schedule.take_due(self.clock.elapsed()) {
                    self.tally.count_due(due);
                }
            }
            tokio::time::sleep(RECONNECT_PAUSE).await;
        }
    }

    /// Opens a connection, and counts the requests that missed their deadline because the server was slow to accept it.
    async fn connect(&mut self) -> Option<TcpStream> {
        let began = self.clock.elapsed();
        let connected = TcpStream::connect(self.load.target);
        let connected = tokio::time::timeout(ANSWER_LIMIT, connected).await;
        let stream = connected.ok().and_then(Result::ok);
        let now = self.clock.elapsed();
        let missed_until = match stream {
            None => now,
            Some(_) if now >= began + SYN_RETRY => now.saturating_sub(self.schedule.delay_max),
            // A delay shorter than a SYN retransmission may be caused by the load generator itself.
            Some(_) => return stream,
        };
        while let Some(due) = self.schedule.take_due(missed_until) {
            self.tally.count_due(due);
            self.tally.unconnected.update(|count| count + 1);
        }
        stream
    }

    /// Sends requests until the schedule ends or a request gets no response within [`ANSWER_LIMIT`].
    ///
    /// Returns an error if the server closes the connection.
    async fn use_connection(&mut self, stream: &TcpStream) -> io::Result<()> {
        stream.set_nodelay(true)?;
        // A surge opens more connections than there are ports. Closing with a reset frees the port at once.
        stream.set_zero_linger()?;
        let mut requests = PipelinedRequests::default();
        let mut send_at = Duration::ZERO;
        loop {
            let now = self.clock.elapsed();
            if now >= send_at {
                self.add_due(now, &mut requests);
                send_at = now + self.schedule.pause(now).max(self.load.pause);
            }
            let expires = requests.waiting.front().map(|due| *due + ANSWER_LIMIT);
            if expires.map_or(self.schedule.is_over(), |expires| now >= expires) {
                return Ok(());
            }
            let wake = expires.map_or(send_at, |expires| expires.min(send_at));
            tokio::select! {
                ready = stream.writable(), if !requests.unsent.is_empty() => {
                    ready?;
                    self.write(stream, &mut requests)?;
                }
                ready = stream.readable() => {
                    ready?;
                    self.read(stream, &mut requests)?;
                }
                () = tokio::time::sleep(wake.saturating_sub(now)) => {}
            }
        }
    }

    fn add_due(&mut self, now: Duration, requests: &mut PipelinedRequests) {
        while let Some((due, is_in_time)) = self.schedule.take_sendable(now) {
            self.tally.count_due(due);
            if is_in_time && requests.waiting.len() < WAITING_MAX {
                (self.make)(&mut requests.request);
                requests.unsent.extend_from_slice(&requests.request);
                requests.waiting.push_back(due);
            }
        }
    }

    fn write(&self, stream: &TcpStream, requests: &mut PipelinedRequests) -> io::Result<()> {
        let length = requests.request.len().max(1);
        let before = requests.unsent.len().div_ceil(length);
        match stream.try_write(&requests.unsent) {
            Ok(written) => drop(requests.unsent.drain(..written)),
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
            Err(error) => return Err(error),
        }
        // Estimate the number of requests from the byte count, since all requests have almost the same length.
        let left = requests.unsent.len().div_ceil(length);
        self.tally.count_sent(before - left);
        Ok(())
    }

    fn read(&self, stream: &TcpStream, requests: &mut PipelinedRequests) -> io::Result<()> {
        requests.answer.reserve(READ_BYTES);
        match stream.try_read_buf(&mut requests.answer) {
            Ok(0) => return Err(io::ErrorKind::UnexpectedEof.into()),
            Ok(_) => {}
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => return Ok(()),
            Err(error) => return Err(error),
        }
        let now = self.clock.elapsed();
        let mut from = 0;
        while let Some((status, length)) = http::first_response(&requests.answer[from..])? {
            let due = requests.waiting.pop_front();
            let due = due.ok_or(io::ErrorKind::InvalidData)?;
            self.tally.count_answer(due, now, status < 300);
            from += length;
        }
        requests.answer.drain(..from);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn load(target: SocketAddr) -> OpenLoad {
        OpenLoad {
            target,
            per_second: 1_000.0,
            connections: 4,
            pause: Duration::from_millis(1),
            ramp: Duration::ZERO,
            time: Duration::from_millis(100),
        }
    }

    #[test]
    fn connection_schedules_add_up_to_requested_rate() {
        let load = load(([127, 0, 0, 1], 1).into());
        let mut due = Vec::new();
        for number in 0..4 {
            let mut schedule = RequestSchedule::new(&load, number);
            due.extend(std::iter::from_fn(|| schedule.take_due(Duration::MAX)));
        }
        due.sort();
        let expected: Vec<_> = (0..100).map(Duration::from_millis).collect();
        assert_eq!(due, expected);
    }

    #[test]
    fn late_and_refused_responses_are_not_counted_as_served() {
        let tally = OpenTally::default();
        let ms = Duration::from_millis;
        for _ in 0..3 {
            tally.count_due(ms(100));
        }
        tally.count_answer(ms(100), ms(2_050), true);
        tally.count_answer(ms(100), ms(2_101), true);
        tally.count_answer(ms(100), ms(110), false);
        assert_eq!(tally.sent_and_refused().1, 1);
        let windows = tally.windows();
        assert_eq!((windows[0].due, windows[0].micros.len()), (3, 1));
        drop(windows);
        assert_eq!(tally.served_per_second(ms(2_000), ms(3_000)), 1.0);
        assert_eq!(tally.served_per_second(ms(0), ms(2_000)), 0.0);
    }

    #[tokio::test]
    async fn requests_are_sent_without_waiting_for_responses() {
        use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let target = listener.local_addr().unwrap();
        let server = async {
            let (mut stream, _) = listener.accept().await.unwrap();
            // Respond only after all requests have arrived.
            let mut requests = [0; 100];
            stream.read_exact(&mut requests).await.unwrap();
            let answer = "HTTP/1.1 200 OK\r\nContent-Length: 0\r\n\r\n".repeat(100);
            stream.write_all(answer.as_bytes()).await.unwrap();
            stream.read(&mut requests).await.unwrap_or_default()
        };
        let load = OpenLoad {
            connections: 1,
            ..load(target)
        };
        let tally = Rc::new(OpenTally::default());
        let make = |out: &mut Vec<u8>| {
            out.clear();
            out.push(b'x');
        };
        let clients = send(load, Rc::new(make), Rc::clone(&tally));
        let both = async { tokio::join!(server, clients) };
        tokio::task::LocalSet::new().run_until(both).await;
        let served: usize = tally
            .windows()
            .iter()
            .map(|window| window.micros.len())
            .sum();
        assert_eq!((served, tally.sent_and_refused()), (100, (100, 0)));
        assert_eq!(tally.unconnected(), 0);
    }

    #[tokio::test]
    async fn requests_without_a_connection_are_not_counted_as_sent() {
        // Bind the port without listening, so that connections are refused.
        let socket = tokio::net::TcpSocket::new_v4().unwrap();
        socket.bind(([127, 0, 0, 1], 0).into()).unwrap();
        let load = load(socket.local_addr().unwrap());
        let tally = Rc::new(OpenTally::default());
        let clients = send(load, Rc::new(|_| {}), Rc::clone(&tally));
        tokio::task::LocalSet::new().run_until(clients).await;
        assert_eq!(
            (tally.unconnected(), tally.sent_and_refused()),
            (100, (0, 0))
        );
    }
}
