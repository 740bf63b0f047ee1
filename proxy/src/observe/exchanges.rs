//! Measures request and response exchanges on TCP connections, without knowing their protocol.
//!
//! A database that hangs or closes its connections causes no error that a proxy could count. The direction changes of
//! the data are therefore timed instead: a response is the first data from the destination after data from the caller.

use std::cell::Cell;
use std::time::Duration;

use weft_base::saturating_millis;
use weft_proto::duration_histogram::{REQUEST_BOUNDS_MICROS, bucket_counts};
use weft_proto::v1;

/// Minimum pause between two writes of the caller for the first write to count as a message without a response.
const MESSAGE_PAUSE: Duration = Duration::from_millis(2);
/// Maximum size of a message with which a client ends its session, such as PostgreSQL's `Terminate` within TLS.
const TERMINATION_BYTES_MAX: u64 = 64;
/// Maximum time within which a server closes the connection after such a message.
const TERMINATION_DELAY_MAX: Duration = Duration::from_millis(250);

/// Exchange metrics for one service pair. See [`v1::ConnectionCounts`] for the fields.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ExchangeMetrics {
    pub first_bytes: [u64; REQUEST_BOUNDS_MICROS.len() + 1],
    pub first_byte_sum_micros: u64,
    pub stalled_millis: u64,
    pub unanswered_writes: u64,
    pub closed_by_source: u64,
    pub closed_by_destination: u64,
}

impl ExchangeMetrics {
    pub(crate) fn add(&mut self, other: &Self) {
        let sum = self.combine(other, |ours, theirs| Some(ours.saturating_add(theirs)));
        *self = sum.unwrap_or_default();
    }

    pub(crate) fn checked_since(&self, before: &Self) -> Option<Self> {
        self.combine(before, u64::checked_sub)
    }

    fn combine(&self, other: &Self, with: fn(u64, u64) -> Option<u64>) -> Option<Self> {
        let mut first_bytes = self.first_bytes;
        for (ours, theirs) in first_bytes.iter_mut().zip(other.first_bytes) {
            *ours = with(*ours, theirs)?;
        }
        Some(Self {
            first_bytes,
            first_byte_sum_micros: with(self.first_byte_sum_micros, other.first_byte_sum_micros)?,
            stalled_millis: with(self.stalled_millis, other.stalled_millis)?,
            unanswered_writes: with(self.unanswered_writes, other.unanswered_writes)?,
            closed_by_source: with(self.closed_by_source, other.closed_by_source)?,
            closed_by_destination: with(self.closed_by_destination, other.closed_by_destination)?,
        })
    }
}

impl From<&ExchangeMetrics> for v1::ConnectionCounts {
    fn from(metrics: &ExchangeMetrics) -> Self {
        Self {
            closed_by_source: metrics.closed_by_source,
            closed_by_destination: metrics.closed_by_destination,
            first_bytes: metrics.first_bytes.to_vec(),
            first_byte_sum_micros: metrics.first_byte_sum_micros,
            stalled_millis: metrics.stalled_millis,
            unanswered_writes: metrics.unanswered_writes,
            ..Self::default()
        }
    }
}

impl From<v1::ConnectionCounts> for ExchangeMetrics {
    fn from(counts: v1::ConnectionCounts) -> Self {
        Self {
            first_bytes: bucket_counts(&counts.first_bytes),
            first_byte_sum_micros: counts.first_byte_sum_micros,
            stalled_millis: counts.stalled_millis,
            unanswered_writes: counts.unanswered_writes,
            closed_by_source: counts.closed_by_source,
            closed_by_destination: counts.closed_by_destination,
        }
    }
}

/// An end of a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ConnectionSide {
    Source,
    Destination,
}

/// An observation that a [`ExchangeTimer`] passes to the [`UncollectedExchanges`] of its service pairs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ExchangeEvent {
    /// The caller began to wait for a response in the given second of the monotonic clock.
    WaitBegan(u64),
    /// The wait that began in the given second has ended.
    WaitEnded(u64),
    Response(Duration),
    UnansweredWrite,
    ClosedBy(ConnectionSide),
}

/// Follows the exchanges of one connection.
#[derive(Debug)]
pub(crate) struct ExchangeTimer {
    /// Time of the caller's last write, or of the connection's start.
    last_write: Cell<Duration>,
    /// The second in which the caller began to wait, and the bytes that it has sent since.
    wait: Cell<Option<(u64, u64)>>,
    has_response: Cell<bool>,
    is_closing: Cell<bool>,
}

impl ExchangeTimer {
    pub(crate) fn new(now: Duration) -> Self {
        Self {
            last_write: Cell::new(now),
            wait: Cell::default(),
            has_response: Cell::default(),
            is_closing: Cell::default(),
        }
    }

    /// Returns `true` if data from the destination would begin a response. Other data from the destination needs no
    /// clock reading, which keeps downloads cheap.
    pub(crate) fn expects_response(&self) -> bool {
        self.wait.get().is_some() || !self.has_response.get()
    }

    pub(crate) fn request(&self, bytes: u64, now: Duration, emit: impl Fn(ExchangeEvent)) {
        let pause = now.saturating_sub(self.last_write.replace(now));
        if let Some((second, sent)) = self.wait.get() {
            self.wait.set(Some((second, sent.saturating_add(bytes))));
            if pause >= MESSAGE_PAUSE {
                emit(ExchangeEvent::UnansweredWrite);
            }
        } else if !self.is_closing.get() {
            self.wait.set(Some((now.as_secs(), bytes)));
            emit(ExchangeEvent::WaitBegan(now.as_secs()));
        }
    }

    pub(crate) fn response(&self, now: Duration, emit: impl Fn(ExchangeEvent)) {
        self.has_response.set(true);
        emit(ExchangeEvent::Response(
            now.saturating_sub(self.last_write.get()),
        ));
        self.end_wait(emit);
    }

    /// Records that `side` has closed or reset the connection. Only the first side to do so is counted.
    pub(crate) fn close(&self, side: ConnectionSide, now: Duration, emit: impl Fn(ExchangeEvent)) {
        if self.is_closing.replace(true) {
            return;
        }
        // A client that sends a termination message closes at the same moment as its server, and either may be seen first.
        let is_terminated = self.has_response.get()
            && self
                .wait
                .get()
                .is_some_and(|(_, sent)| sent <= TERMINATION_BYTES_MAX)
            && now.saturating_sub(self.last_write.get()) <= TERMINATION_DELAY_MAX;
        let side = if is_terminated {
            ConnectionSide::Source
        } else {
            side
        };
        emit(ExchangeEvent::ClosedBy(side));
    }

    pub(crate) fn end_wait(&self, emit: impl Fn(ExchangeEvent)) {
        if let Some((second, _)) = self.wait.take() {
            emit(ExchangeEvent::WaitEnded(second));
        }
    }
}

/// The exchanges of all connections of a service pair since the last collection.
#[derive(Debug, Default)]
pub(crate) struct UncollectedExchanges {
    metrics: ExchangeMetrics,
    /// Number of connections that are waiting for a response.
    waiting: u64,
    /// For the two latest seconds, the second and the number of unfinished waits that began in it. All other waits have
    /// lasted for more than a second, so stalled connections are counted without visiting each connection.
    recent_waits: [(u64, u64); 2],
    collected_at: Option<Duration>,
}

impl UncollectedExchanges {
    pub(crate) fn record(&mut self, event: ExchangeEvent) {
        let metrics = &mut self.metrics;
        match event {
            ExchangeEvent::WaitBegan(second) => {
                self.waiting += 1;
                let slot = &mut self.recent_waits[(second % 2) as usize];
                *slot = (second, if slot.0 == second { slot.1 + 1 } else { 1 });
            }
            ExchangeEvent::WaitEnded(second) => {
                self.waiting = self.waiting.saturating_sub(1);
                let slot = &mut self.recent_waits[(second % 2) as usize];
                slot.1 = slot.1.saturating_sub(u64::from(slot.0 == second));
            }
            ExchangeEvent::Response(took) => {
                let micros = u64::try_from(took.as_micros()).unwrap_or(u64::MAX);
                let bucket = REQUEST_BOUNDS_MICROS.partition_point(|bound| *bound < micros);
                metrics.first_bytes[bucket] += 1;
                metrics.first_byte_sum_micros =
                    metrics.first_byte_sum_micros.saturating_add(micros);
            }
            ExchangeEvent::UnansweredWrite => metrics.unanswered_writes += 1,
            ExchangeEvent::ClosedBy(ConnectionSide::Source) => metrics.closed_by_source += 1,
            ExchangeEvent::ClosedBy(ConnectionSide::Destination) => {
                metrics.closed_by_destination += 1
            }
        }
    }

    /// Returns the metrics since the last call. Must be called about once a second to measure stalls.
    pub(crate) fn take(&mut self, now: Duration) -> ExchangeMetrics {
        let recent = self
            .recent_waits
            .iter()
            .filter(|(second, _)| second + 1 >= now.as_secs());
        let stalled = self
            .waiting
            .saturating_sub(recent.map(|(_, waits)| waits).sum());
        let elapsed = now.saturating_sub(self.collected_at.replace(now).unwrap_or(now));
        self.metrics.stalled_millis = stalled.saturating_mul(saturating_millis(elapsed));
        std::mem::take(&mut self.metrics)
    }
}

#[cfg(test)]
mod tests {
    use std::cell::RefCell;

    use super::ConnectionSide::{Destination, Source};
    use super::*;

    enum Step {
        Request(u64),
        Response,
        Close(ConnectionSide),
        Collect,
    }
    use Step::{Close, Collect, Request, Response};

    /// Runs the steps of one connection, each at the given millisecond, and returns the collected metrics.
    fn metrics_of(steps: &[(u64, Step)]) -> ExchangeMetrics {
        let timer = ExchangeTimer::new(Duration::ZERO);
        let exchanges = RefCell::new(UncollectedExchanges::default());
        let emit = |event| exchanges.borrow_mut().record(event);
        let mut sum = ExchangeMetrics::default();
        for (millis, step) in steps {
            let now = Duration::from_millis(*millis);
            match step {
                Request(bytes) => timer.request(*bytes, now, emit),
                Response if timer.expects_response() => timer.response(now, emit),
                Response => {}
                Close(side) => timer.close(*side, now, emit),
                Collect => sum.add(&exchanges.borrow_mut().take(now)),
            }
        }
        sum
    }

    #[test]
    fn each_response_is_timed_from_last_write_of_caller() {
        let metrics = metrics_of(&[
            (3, Response),
            (100, Request(10)),
            (101, Request(10)),
            (131, Response),
            (140, Response),
            (200, Collect),
        ]);
        assert_eq!(metrics.first_bytes.iter().sum::<u64>(), 2);
        assert_eq!(metrics.first_byte_sum_micros, 33_000);
        assert_eq!(metrics.unanswered_writes, 0);
    }

    #[test]
    fn connection_is_stalled_only_while_it_waits_for_more_than_one_second() {
        let metrics = metrics_of(&[
            (10_000, Collect),
            (10_500, Request(10)),
            (11_000, Collect),
            (12_000, Collect),
            (13_000, Collect),
            (13_100, Response),
            (14_000, Collect),
            (20_000, Collect),
        ]);
        assert_eq!(metrics.stalled_millis, 2_000);
    }

    #[test]
    fn one_way_messages_are_counted() {
        let metrics = metrics_of(&[(0, Request(9)), (50, Request(9)), (60, Collect)]);
        assert_eq!(metrics.unanswered_writes, 1);
    }

    #[test]
    fn first_side_to_close_is_counted_unless_caller_ended_its_session() {
        let closers = |steps: &[(u64, Step)]| {
            let metrics = metrics_of(steps);
            (metrics.closed_by_source, metrics.closed_by_destination)
        };
        let rejected = [
            (1, Request(9)),
            (2, Response),
            (2, Close(Destination)),
            (3, Close(Source)),
            (4, Collect),
        ];
        assert_eq!(closers(&rejected), (0, 1));
        assert_eq!(
            closers(&[(1, Request(9)), (2, Close(Destination)), (4, Collect)]),
            (0, 1)
        );
        let termination = [
            (1, Response),
            (2, Request(5)),
            (3, Close(Destination)),
            (4, Collect),
        ];
        assert_eq!(closers(&termination), (1, 0));
    }
}
