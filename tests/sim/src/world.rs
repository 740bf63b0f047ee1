//! A discrete-event simulation of hosts and a network, driven by a single event queue.
//!
//! Models virtual time, randomness, latency, packet loss, partitions, pauses and clock jumps, and counts bytes. Message
//! contents are opaque to the simulation.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BinaryHeap};
use std::net::SocketAddr;
use std::time::Duration;

use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

/// Overhead of a datagram in bytes: encryption, frame header, UDP and IP.
const DATAGRAM_OVERHEAD: u64 = 39 + 28;
/// Per-frame overhead of a stream in bytes (encryption and length prefix). The next two constants give the TCP segment
/// size and the TCP/IP overhead per segment.
const FRAME_OVERHEAD: u64 = 43;
const SEGMENT_BYTES: u64 = 1_400;
const SEGMENT_OVERHEAD: u64 = 40;
/// Bytes for opening and closing a TCP connection: seven segments without payload.
const HANDSHAKE_BYTES: u64 = 7 * 40;
/// Maximum number of datagrams in the socket buffer of a paused host.
const SOCKET_DATAGRAMS_MAX: usize = 256;
/// TCP's retransmission timeout.
const RETRANSMIT: Duration = Duration::from_millis(200);

/// A protocol that runs on a simulated host. Each callback receives the host's local time and writes outgoing messages
/// to the [`HostOutbox`].
pub trait SimulatedNode {
    /// Handles a datagram.
    fn on_datagram(&mut self, now: Duration, from: SocketAddr, data: &[u8], out: &mut HostOutbox);
    /// Handles a frame from a stream. A returned frame is sent back over the stream; `None` closes it.
    fn on_frame(
        &mut self,
        now: Duration,
        from: SocketAddr,
        data: &[u8],
        out: &mut HostOutbox,
    ) -> Option<Vec<u8>>;
    /// Called when [`Self::next_timer`] has expired.
    fn on_timer(&mut self, now: Duration, out: &mut HostOutbox);
    /// Returns the next time at which [`Self::on_timer`] must be called, on the host's local clock.
    fn next_timer(&self) -> Option<Duration>;
}

/// A host's outgoing messages.
#[derive(Debug, Default)]
pub struct HostOutbox {
    /// Datagrams with their destinations.
    pub datagrams: Vec<(SocketAddr, Vec<u8>)>,
    /// Streams to open: destination and first frame.
    pub streams: Vec<(SocketAddr, Vec<u8>)>,
}

/// Network properties that apply to all hosts.
#[derive(Clone, Copy, Debug)]
pub struct NetworkConditions {
    /// Fraction of datagrams that are lost.
    pub loss: f64,
    /// Fraction of datagrams that arrive twice.
    pub duplicates: f64,
    /// Minimum one-way delay.
    pub latency: Duration,
    /// Maximum additional delay, uniformly distributed.
    pub jitter: Duration,
}

impl Default for NetworkConditions {
    fn default() -> Self {
        Self {
            loss: 0.0,
            duplicates: 0.0,
            latency: Duration::from_micros(200),
            jitter: Duration::from_micros(2_800),
        }
    }
}

/// A simulated host.
#[derive(Debug)]
pub struct SimulatedHost<N> {
    /// The running protocol, or `None` after a crash or a stop.
    pub node: Option<N>,
    pub address: SocketAddr,
    /// Network partition ID. Only hosts with the same value can reach each other.
    pub side: u8,
    /// Fraction of this host's datagrams that are lost in each direction, in addition to the network's loss.
    pub loss: f64,
    /// Bytes sent, including all headers.
    pub sent: u64,
    /// Bytes received, including all headers.
    pub received: u64,
    /// Time until which the host is paused.
    paused_until: Duration,
    /// Offset by which the host's clock is ahead of the simulation clock.
    ahead: Duration,
    /// Time of the host's earliest scheduled wake-up.
    wakes_at: Option<Duration>,
    /// Number of datagrams queued in the host's socket buffer while it is paused.
    waiting: usize,
}

#[derive(Debug)]
enum SimulatedEvent {
    Wake(usize),
    Datagram {
        from: SocketAddr,
        to: SocketAddr,
        data: Vec<u8>,
        /// True if the datagram is queued in the socket buffer of a paused host.
        is_buffered: bool,
    },
    Frame {
        from: SocketAddr,
        to: SocketAddr,
        data: Vec<u8>,
    },
}

/// An event with its time, and a sequence number that breaks ties between simultaneous events.
struct ScheduledEvent(Duration, u64, SimulatedEvent);

impl PartialEq for ScheduledEvent {
    fn eq(&self, other: &Self) -> bool {
        (self.0, self.1) == (other.0, other.1)
    }
}

impl Eq for ScheduledEvent {}

impl PartialOrd for ScheduledEvent {
    fn partial_cmp(&self, other: &Self) -> Option<std::cmp::Ordering> {
        Some(self.cmp(other))
    }
}

impl Ord for ScheduledEvent {
    fn cmp(&self, other: &Self) -> std::cmp::Ordering {
        (self.0, self.1).cmp(&(other.0, other.1))
    }
}

/// A simulated network of hosts.
pub struct World<N> {
    /// Random number generator, which scenarios may use too.
    pub rng: StdRng,
    pub network: NetworkConditions,
    /// All hosts that were ever added, by number.
    pub hosts: Vec<SimulatedHost<N>>,
    now: Duration,
    queue: BinaryHeap<Reverse<ScheduledEvent>>,
    sequence: u64,
    host_numbers: BTreeMap<SocketAddr, usize>,
    /// End times of active one-way partitions, keyed by sender and receiver.
    cuts: BTreeMap<(SocketAddr, SocketAddr), Duration>,
    /// Size of the largest datagram body sent, in bytes.
    pub largest_datagram: usize,
    /// Total number of datagrams sent.
    pub datagrams: u64,
}

impl<N: SimulatedNode> World<N> {
    /// Creates a simulation without hosts. The same seed and the same calls give the same run.
    #[must_use]
    pub fn seed(seed: u64) -> Self {
        Self {
            rng: StdRng::seed_from_u64(seed),
            network: NetworkConditions::default(),
            hosts: Vec::new(),
            now: Duration::from_secs(1_000),
            queue: BinaryHeap::new(),
            sequence: 0,
            host_numbers: BTreeMap::new(),
            cuts: BTreeMap::new(),
            largest_datagram: 0,
            datagrams: 0,
        }
    }

    /// Returns the current virtual time.
    #[must_use]
    pub fn now(&self) -> Duration {
        self.now
    }

    /// Returns the time on the local clock of host `n`.
    #[must_use]
    pub fn time_at(&self, n: usize) -> Duration {
        self.now + self.hosts[n].ahead
    }

    /// Adds a host and returns its number.
    pub fn add(&mut self, address: SocketAddr, node: N) -> usize {
        let n = self.hosts.len();
        self.hosts.push(SimulatedHost {
            node: Some(node),
            address,
            side: 0,
            loss: 0.0,
            sent: 0,
            received: 0,
            paused_until: Duration::ZERO,
            ahead: Duration::ZERO,
            wakes_at: None,
            waiting: 0,
        });
        self.host_numbers.insert(address, n);
        self.schedule_wakeup(n);
        n
    }

    /// Restarts host `n` with a new node.
    pub fn restart(&mut self, n: usize, node: N) {
        let host = &mut self.hosts[n];
        host.node = Some(node);
        host.wakes_at = None;
        host.waiting = 0;
        host.paused_until = Duration::ZERO;
        self.schedule_wakeup(n);
    }

    /// Stops host `n` abruptly, without sending any further messages.
    pub fn crash(&mut self, n: usize) {
        self.hosts[n].node = None;
    }

    /// Pauses host `n` for `time`. Incoming messages are queued in its socket buffer.
    pub fn pause(&mut self, n: usize, time: Duration) {
        let until = self.now + time;
        let host = &mut self.hosts[n];
        host.paused_until = host.paused_until.max(until);
    }

    /// Drops all traffic from one address to another for `time`. The opposite direction is not affected.
    pub fn cut(&mut self, from: SocketAddr, to: SocketAddr, time: Duration) {
        let until = self.now + time;
        let cut = self.cuts.entry((from, to)).or_default();
        *cut = until.max(*cut);
    }

    fn is_cut(&self, from: SocketAddr, to: SocketAddr) -> bool {
        let until = self.cuts.get(&(from, to));
        until.is_some_and(|until| self.now < *until)
    }

    /// Moves the clock of host `n` forward.
    pub fn advance_clock(&mut self, n: usize, time: Duration) {
        self.hosts[n].ahead += time;
        self.schedule_wakeup(n);
    }

    /// Calls `act` on the node of host `n`, like an operator command, and sends the resulting messages.
    pub fn act<T>(
        &mut self,
        n: usize,
        act: impl FnOnce(&mut N, Duration, &mut HostOutbox) -> T,
    ) -> T {
        let mut out = HostOutbox::default();
        let now = self.time_at(n);
        let node = self.hosts[n].node.as_mut().expect("the host runs");
        let answer = act(node, now, &mut out);
        self.send_outbox(n, out);
        self.schedule_wakeup(n);
        answer
    }

    /// Returns the running hosts with their numbers.
    pub fn running(&self) -> impl Iterator<Item = (usize, &N)> {
        self.hosts
            .iter()
            .enumerate()
            .filter_map(|(n, host)| Some((n, host.node.as_ref()?)))
    }

    /// Runs the simulation for `time`.
    pub fn run(&mut self, time: Duration) {
        let end = self.now + time;
        while let Some(Reverse(ScheduledEvent(at, ..))) = self.queue.peek()
            && *at <= end
        {
            let Some(Reverse(ScheduledEvent(at, _, event))) = self.queue.pop() else {
                break;
            };
            self.now = self.now.max(at);
            self.process_event(event);
        }
        self.now = end;
    }

    /// Runs the simulation in increments of `step` until `done` returns `true`. Returns the elapsed time, or `None` if
    /// `limit` is reached first.
    pub fn run_until(
        &mut self,
        limit: Duration,
        step: Duration,
        mut done: impl FnMut(&mut Self) -> bool,
    ) -> Option<Duration> {
        let start = self.now;
        while !done(self) {
            if self.now >= start + limit {
                return None;
            }
            self.run(step);
        }
        Some(self.now - start)
    }

    fn process_event(&mut self, event: SimulatedEvent) {
        match event {
            SimulatedEvent::Wake(n) => self.wake(n),
            SimulatedEvent::Datagram {
                from,
                to,
                data,
                is_buffered,
            } => self.deliver(from, to, data, is_buffered),
            SimulatedEvent::Frame { from, to, data } => self.deliver_frame(from, to, data),
        }
    }

    fn wake(&mut self, n: usize) {
        let now = self.now;
        let local = self.time_at(n);
        let host = &mut self.hosts[n];
        if host.wakes_at.is_some_and(|at| at <= now) {
            host.wakes_at = None;
        }
        if host.paused_until > now {
            self.schedule_wakeup(n);
            return;
        }
        let mut out = HostOutbox::default();
        if let Some(node) = &mut host.node
            && node.next_timer().is_some_and(|at| at <= local)
        {
            node.on_timer(local, &mut out);
        }
        self.send_outbox(n, out);
        self.schedule_wakeup(n);
    }

    /// Delivers a datagram. Like the real driver, handles expired timers before datagrams from the socket buffer.
    fn deliver(&mut self, from: SocketAddr, to: SocketAddr, data: Vec<u8>, is_buffered: bool) {
        let Some(n) = self.host_numbers.get(&to).copied() else {
            return;
        };
        let now = self.now;
        let local = self.time_at(n);
        let side = self.host_numbers.get(&from).map(|n| self.hosts[*n].side);
        let is_cut = self.is_cut(from, to);
        let host = &mut self.hosts[n];
        if is_buffered {
            host.waiting = host.waiting.saturating_sub(1);
        }
        if host.node.is_none() || is_cut || side.is_some_and(|side| side != host.side) {
            return;
        }
        if host.paused_until > now {
            if host.waiting < SOCKET_DATAGRAMS_MAX {
                host.waiting += 1;
                let at = host.paused_until;
                self.push_datagram(at, from, to, data, true);
            }
            return;
        }
        host.received += data.len() as u64 + DATAGRAM_OVERHEAD;
        let mut out = HostOutbox::default();
        if let Some(node) = &mut host.node {
            if node.next_timer().is_some_and(|at| at <= local) {
                node.on_timer(local, &mut out);
            }
            node.on_datagram(local, from, &data, &mut out);
        }
        self.send_outbox(n, out);
        self.schedule_wakeup(n);
    }

    fn deliver_frame(&mut self, from: SocketAddr, to: SocketAddr, data: Vec<u8>) {
        let (Some(n), Some(back)) = (
            self.host_numbers.get(&to).copied(),
            self.host_numbers.get(&from),
        ) else {
            return;
        };
        // A stream requires connectivity in both directions.
        let reached = self.hosts[*back].side == self.hosts[n].side
            && self.hosts[*back].node.is_some()
            && !self.is_cut(from, to)
            && !self.is_cut(to, from);
        let now = self.now;
        let local = self.time_at(n);
        let host = &mut self.hosts[n];
        if host.node.is_none() || !reached {
            return;
        }
        if host.paused_until > now {
            let at = host.paused_until;
            self.push(at, SimulatedEvent::Frame { from, to, data });
            return;
        }
        host.received += wire_size(&data);
        let mut out = HostOutbox::default();
        let answer = host
            .node
            .as_mut()
            .and_then(|node| node.on_frame(local, from, &data, &mut out));
        if let Some(answer) = answer {
            self.frame(n, from, answer);
        }
        self.send_outbox(n, out);
        self.schedule_wakeup(n);
    }

    fn send_outbox(&mut self, n: usize, out: HostOutbox) {
        for (to, data) in out.datagrams {
            self.datagram(n, to, data);
        }
        for (to, data) in out.streams {
            self.hosts[n].sent += HANDSHAKE_BYTES;
            self.frame(n, to, data);
        }
    }

    fn datagram(&mut self, n: usize, to: SocketAddr, data: Vec<u8>) {
        self.datagrams += 1;
        self.largest_datagram = self.largest_datagram.max(data.len());
        let host = &mut self.hosts[n];
        host.sent += data.len() as u64 + DATAGRAM_OVERHEAD;
        let from = host.address;
        let loss = host.loss;
        let there = self
            .host_numbers
            .get(&to)
            .map_or(0.0, |n| self.hosts[*n].loss);
        for loss in [self.network.loss, loss, there] {
            if loss > 0.0 && self.rng.random_bool(loss) {
                return;
            }
        }
        if self.network.duplicates > 0.0 && self.rng.random_bool(self.network.duplicates) {
            let at = self.now + self.random_delay();
            self.push_datagram(at, from, to, data.clone(), false);
        }
        let at = self.now + self.random_delay();
        self.push_datagram(at, from, to, data, false);
    }

    /// Schedules the delivery of a datagram. `held` is true if it is queued in the socket buffer of a paused host.
    fn push_datagram(
        &mut self,
        at: Duration,
        from: SocketAddr,
        to: SocketAddr,
        data: Vec<u8>,
        is_buffered: bool,
    ) {
        let datagram = SimulatedEvent::Datagram {
            from,
            to,
            data,
            is_buffered,
        };
        self.push(at, datagram);
    }

    fn frame(&mut self, n: usize, to: SocketAddr, data: Vec<u8>) {
        let host = &mut self.hosts[n];
        host.sent += wire_size(&data);
        let from = host.address;
        let loss = host.loss.max(self.network.loss).min(0.9);
        // Model one round trip for the handshake or an acknowledgement, plus the one-way delay of the frame.
        let mut at = self.now + self.random_delay() + self.random_delay() + self.random_delay();
        while loss > 0.0 && self.rng.random_bool(loss) {
            at += RETRANSMIT;
        }
        self.push(at, SimulatedEvent::Frame { from, to, data });
    }

    fn random_delay(&mut self) -> Duration {
        let jitter = self.network.jitter.as_micros() as u64;
        self.network.latency + Duration::from_micros(self.rng.random_range(0..=jitter))
    }

    fn schedule_wakeup(&mut self, n: usize) {
        let host = &mut self.hosts[n];
        let Some(timer) = host.node.as_ref().and_then(SimulatedNode::next_timer) else {
            return;
        };
        let at = timer
            .saturating_sub(host.ahead)
            .max(host.paused_until)
            .max(self.now);
        if host.wakes_at.is_none_or(|planned| at < planned) {
            host.wakes_at = Some(at);
            self.push(at, SimulatedEvent::Wake(n));
        }
    }

    fn push(&mut self, at: Duration, event: SimulatedEvent) {
        self.sequence += 1;
        self.queue
            .push(Reverse(ScheduledEvent(at, self.sequence, event)));
    }
}

impl<N> std::fmt::Debug for World<N> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("World")
            .field("now", &self.now)
            .field("hosts", &self.hosts.len())
            .finish_non_exhaustive()
    }
}

/// Returns the size of a frame on the wire, excluding acknowledgements.
fn wire_size(data: &[u8]) -> u64 {
    let bytes = data.len() as u64 + FRAME_OVERHEAD;
    bytes + bytes.div_ceil(SEGMENT_BYTES) * SEGMENT_OVERHEAD
}
