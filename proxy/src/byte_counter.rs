//! Counts bytes and exchanges as they occur, so that metrics include connections and streams that are still open.
//!
//! The counters are not tied to services here. The shard's recorder collects them.

use std::cell::{Cell, RefCell};
use std::fmt;
use std::rc::Rc;
use std::sync::Arc;

use weft_proto::clock::Clock;

use crate::observe::exchanges::{
    ConnectionSide, ExchangeEvent, ExchangeTimer, UncollectedExchanges,
};

/// The traffic of one service pair since the last collection.
#[derive(Debug, Default)]
pub(crate) struct UncollectedTraffic {
    /// Bytes received from callers, and bytes sent to callers.
    pub(crate) bytes: Cell<(u64, u64)>,
    pub(crate) exchanges: RefCell<UncollectedExchanges>,
}

/// Handle for counting the bytes of a connection or request. The default value is a no-op.
#[derive(Debug, Default)]
pub struct ByteCounter {
    /// Outbound and inbound totals. Traffic between two services on the same node is added to both.
    totals: [Option<Rc<UncollectedTraffic>>; 2],
    /// True if the local application is the destination of the traffic.
    is_inbound: bool,
    /// Set for a connection that is forwarded as TCP. Boxed, because every tunnel stream has a counter.
    connection: Option<Box<TimedConnection>>,
}

struct TimedConnection {
    clock: Arc<dyn Clock>,
    timer: ExchangeTimer,
}

impl ByteCounter {
    pub(crate) const fn new(total: Rc<UncollectedTraffic>, is_inbound: bool) -> Self {
        let totals = if is_inbound {
            [None, Some(total)]
        } else {
            [Some(total), None]
        };
        Self {
            totals,
            is_inbound,
            connection: None,
        }
    }

    /// Makes this counter also measure the exchanges of a TCP connection that starts now.
    pub(crate) fn with_exchanges(mut self, clock: Arc<dyn Clock>) -> Self {
        let timer = ExchangeTimer::new(clock.monotonic());
        self.connection = Some(Box::new(TimedConnection { clock, timer }));
        self
    }

    /// Makes this counter also add to the destination service's totals, taken from `inbound`.
    pub(crate) fn set_inbound(&mut self, mut inbound: Self) {
        self.totals[1] = inbound.totals[1].take();
    }

    /// Adds `request` bytes received from the caller and `response` bytes sent to the caller.
    pub(crate) fn add(&self, request: u64, response: u64) {
        for total in self.totals.iter().flatten() {
            total
                .bytes
                .update(|(from, to)| (from + request, to + response));
        }
        let Some(TimedConnection { clock, timer }) = self.connection.as_deref() else {
            return;
        };
        if request > 0 {
            timer.request(request, clock.monotonic(), |event| self.record(event));
        }
        if response > 0 && timer.expects_response() {
            timer.response(clock.monotonic(), |event| self.record(event));
        }
    }

    /// Adds the bytes `sent` and `received` by the local application.
    pub(crate) fn add_local(&self, sent: u64, received: u64) {
        if self.is_inbound {
            self.add(received, sent)
        } else {
            self.add(sent, received)
        }
    }

    /// Records that the local application has closed or reset the connection.
    pub(crate) fn closed_locally(&self) {
        self.closed_by(self.is_inbound);
    }

    /// Records that the application at the other end has closed or reset the connection.
    pub(crate) fn closed_remotely(&self) {
        self.closed_by(!self.is_inbound);
    }

    fn closed_by(&self, is_destination: bool) {
        let side = if is_destination {
            ConnectionSide::Destination
        } else {
            ConnectionSide::Source
        };
        if let Some(TimedConnection { clock, timer }) = self.connection.as_deref() {
            timer.close(side, clock.monotonic(), |event| self.record(event));
        }
    }

    fn record(&self, event: ExchangeEvent) {
        for total in self.totals.iter().flatten() {
            total.exchanges.borrow_mut().record(event);
        }
    }
}

impl Drop for ByteCounter {
    fn drop(&mut self) {
        if let Some(connection) = &self.connection {
            connection.timer.end_wait(|event| self.record(event));
        }
    }
}

impl fmt::Debug for TimedConnection {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.timer.fmt(f)
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use weft_proto::clock::SystemClock;

    use super::*;

    #[test]
    fn bytes_are_counted_from_caller_perspective() {
        let outbound = Rc::<UncollectedTraffic>::default();
        let inbound = Rc::<UncollectedTraffic>::default();
        let mut caller = ByteCounter::new(outbound.clone(), false);
        let called = ByteCounter::new(inbound.clone(), true);
        called.add_local(3, 5);
        assert_eq!(inbound.bytes.take(), (5, 3));
        caller.set_inbound(called);
        caller.add_local(3, 5);
        assert_eq!([outbound.bytes.get(), inbound.bytes.get()], [(3, 5); 2]);
    }

    #[test]
    fn dropped_connection_no_longer_counts_as_stalled() {
        let total = Rc::<UncollectedTraffic>::default();
        let take = |seconds| {
            total
                .exchanges
                .borrow_mut()
                .take(Duration::from_secs(seconds))
        };
        let counter =
            ByteCounter::new(total.clone(), true).with_exchanges(Arc::new(SystemClock::new()));
        counter.add_local(0, 100);
        take(1_000_000);
        assert_eq!(take(1_000_001).stalled_millis, 1_000);
        counter.closed_locally();
        drop(counter);
        let metrics = take(1_000_002);
        assert_eq!(
            (metrics.stalled_millis, metrics.closed_by_destination),
            (0, 1)
        );
    }
}
